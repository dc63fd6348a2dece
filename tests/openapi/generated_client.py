"""Generates a client from a node's /openapi.json, and uses it: generated_client.py URL

The working directory gets the client.
"""

import importlib
import io
import re
import subprocess
import sys
from pathlib import Path

import httpx

URL = sys.argv[1]

Path("api.json").write_bytes(httpx.get(f"{URL}/openapi.json", trust_env=False).content)
generate = ["openapi-python-client", "generate", "--path=api.json", "--output-path=generated", "--meta=none"]
subprocess.run([*generate, "--fail-on-warning"], check=True)
numbered = [path.name for path in Path("generated/models").iterdir() if re.search(r"type_\d", path.name)]
assert not numbered, f"these types have no name: {numbered}"

sys.path.insert(0, ".")
models, types = (importlib.import_module(f"generated.{name}") for name in ["models", "types"])
generated = importlib.import_module("generated")
client = generated.Client(URL, raise_on_unexpected_status=True, httpx_args={"trust_env": False})


def call(operation, *names, **options):
    return importlib.import_module(f"generated.api.{operation}").sync_detailed(*names, client=client, **options)


def value(data):
    return types.File(payload=io.BytesIO(data))


for put, get, delete, names in [
    ("keys.put_kv_key", "keys.get_kv_key", "keys.delete_kv_key", ["generated/é [1]"]),
    (*(f"tables.{verb}_data_table_row_column" for verb in ["put", "get", "delete"]), ["generated", "a/b", "c"]),
]:
    first = call(put, *names, body=value(b"\x00\xff"), if_none_match="*", ttl="1h")
    assert first.status_code == 200, first
    read = call(get, *names, consistency=models.Consistency.LINEARIZABLE)
    assert (read.parsed.payload.read(), read.headers["etag"]) == (b"\x00\xff", first.headers["etag"]), read

    assert call(put, *names, body=value(b"swapped"), if_match=first.headers["etag"]).status_code == 200
    late = call(put, *names, body=value(b"late"), if_match=first.headers["etag"])
    assert (late.status_code, late.parsed.outcome) == (412, models.ProblemOutcome.NONE), late
    assert call(get, *names).parsed.payload.read() == b"swapped"
    assert [call(delete, *names).status_code, call(get, *names).status_code] == [200, 404]

results = call(
    "batches.post_batch",
    body=[
        models.PutKey(key="generated/a", value="1"),
        models.PutKeyBytes(key="generated/b", base64="/w=="),
        models.PutCell(table="generated", row="r", column="c", value="2", if_version=0),
        models.DeleteKey(key="generated/none"),
    ],
).parsed
assert [result.status for result in results] == [200, 200, 200, 404], results
[found] = call("batches.post_batch", body=[models.GetKey(key="generated/a")]).parsed
assert (found.value, found.version) == ("1", results[0].version), found

page = call("keys.get_kv", prefix="generated/", limit=1).parsed
keys = page.keys
while page.next_:
    page = call("keys.get_kv", prefix="generated/", limit=1, cursor=page.next_).parsed
    keys += page.keys
assert sorted(key.key for key in keys) == ["generated/a", "generated/b"], keys
[row] = call("tables.get_data_table", "generated", values=True).parsed.rows
assert (row.row, row.columns["c"].value) == ("r", "2"), row
assert call("cluster.get_cluster").parsed.shards[0].leader

page = call("keys.get_kv", prefix="generated/", reverse=True, values=True, limit=1).parsed
assert [(key.key, key.base64) for key in page.keys] == [("generated/b", "/w==")], page
assert call("keys.get_kv", delimiter="/").parsed.prefixes == ["generated/"]
assert call("keys.get_kv", count=True).parsed.count == 2

added = call("keys.patch_kv_key", "generated/a", op=models.UpdateKind.ADD, body=value(b"9"))
assert (added.status_code, added.content) == (200, b"10"), added
transfer = models.Transaction(
    if_=[models.IfKeyExists(key="generated/c", exists=False)],
    then=[models.AddKey(key="generated/a", by=-3, min_=0), models.AddKey(key="generated/c", by=3)],
)
results = call("batches.post_txn", body=transfer).parsed.results
assert [result.value for result in results] == ["7", "3"], results
again = call("batches.post_txn", body=transfer)
assert (again.status_code, again.parsed.failed.index) == (412, 0), again

lists = [models.ListRange(prefix="generated/", limit=1), models.ListRange(table="generated")]
head, table = call("batches.post_txn", body=models.Transaction(then=lists)).parsed.results
assert (head.keys[0].value, head.more, table.rows[0].row) == ("7", True, "r"), (head, table)
swap = models.Transaction(
    if_=[models.IfRangeDigest(prefix="generated/", digest=head.digest), models.IfRangeExists(table="no", exists=False)],
    then=[models.PutKey(key="generated/a", value="8", ttl="keep")],
)
assert [call("batches.post_txn", body=swap).status_code for _ in range(2)] == [200, 412]
assert call("keys.delete_kv", prefix="generated/").parsed.deleted == 3
