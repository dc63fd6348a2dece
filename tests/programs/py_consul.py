"""A round trip with the library py-consul: py_consul.py PORT. tests/it/consul/protocol.rs starts the cluster."""

import sys
from concurrent.futures import ThreadPoolExecutor

import consul

client = consul.Consul(host="127.0.0.1", port=int(sys.argv[1]))
index, nothing = client.kv.get("py/config")
assert nothing is None

with ThreadPoolExecutor() as pool:
    waiting = pool.submit(client.kv.get, "py/config", index=index, wait="60s")
    assert client.kv.put("py/config", b"\x00\xff", cas=0, flags=3)
    index, entry = waiting.result()
assert (entry["Value"], entry["Flags"], entry["ModifyIndex"]) == (b"\x00\xff", 3, int(index)), entry

holder, other = (client.session.create(name=name, ttl=3600, behavior="delete", lock_delay=0) for name in "ab")
assert [client.kv.put("py/jobs/lock", name, acquire=name) for name in (holder, other)] == [True, False]
assert client.session.renew(holder)["Name"] == "a"
assert client.kv.get("py/", keys=True, separator="/")[1] == ["py/config", "py/jobs/"]

fence = {"KV": {"Verb": "check-session", "Key": "py/jobs/lock", "Session": holder}}
assert client.txn.put([fence, {"KV": {"Verb": "delete-cas", "Key": "py/config", "Index": int(index)}}])["Results"]
assert client.session.destroy(holder)
assert client.session.info(holder)[1] is None
assert client.kv.get("py/", recurse=True)[1] is None
