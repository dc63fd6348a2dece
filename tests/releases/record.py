"""Records the fixtures of a release, once: record.py COMMIT BINARY (docs/internals/testing.md)

The cluster's directories are taken as SIGKILL leaves them. Some cells are in its files, and the later ones only in
its logs. Shards were split, and one worker has missed the last writes and the last split.
"""

import json
import os
import re
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

from local import Local
from surface import surface

HERE = Path(__file__).resolve().parent

# Below the ports of the tests, whose nodes these would otherwise look for.
COORDINATORS, WORKERS = [1701, 1702, 1703], [1801, 1802, 1803]

SETTINGS = 'name = "fixture"\nshards = 2\nmax_value = "1MiB"\nping_interval = "500ms"\nreplace_after = "1h"'

# These say where and when a process ran, or let the reader in.
LEFT_OUT = re.compile(r"LOG(\.old.*)?|node\.(log|pid)|local\.token|.*\.lock")


def write(local, round):
    """Makes writes of every kind. Each round changes cells of those before it."""
    for number in range(12):
        local.call("PUT", f"/kv/{round}-{number}", f"value {round} {number}".encode(), {"Content-Type": "text/plain"})
        local.call("PUT", f"/kv/every-round-{number}", f"round {round}".encode())
    local.call("PUT", f"/kv/{round}-lasting?ttl=800000h", b"for a century")
    local.call("PUT", f"/kv/{round}-expired?ttl=1ms", b"gone")
    local.call("PUT", f"/data/files/%C3%A9%2F%00{round}/bytes", bytes(range(256)), {"Content-Type": "image/png"})
    local.call("PUT", f"/data/files/{round}/empty", b"")
    local.call("PATCH", f"/data/users/{round}", {"name": f"user {round}", "town": "Ulm"})
    version = local.call("GET", f"/kv/{round}-0")[1]["ETag"]
    local.call("PUT", f"/kv/{round}-0", b"swapped", {"If-Match": version, "Idempotency-Key": f"swap-{round}"})
    local.call("POST", "/batch", [{"op": "put", "key": f"{round}-1", "value": "refused", "if_version": 0}])
    if round > 0:
        local.call("DELETE", f"/kv/{round - 1}-2")
        local.call("PUT", f"/kv/{round - 1}-3?ttl=800000h", b"now with a TTL")
    if round % 2:
        local.call("DELETE", f"/data/users/{round - 1}")
        local.call("PUT", f"/kv/{round - 1}-lasting", b"now without a TTL")


def split(local, shard):
    child = json.loads(local.call("POST", f"/cluster/shards/{shard}/split")[0])["into"]
    while not any(it["id"] == child and it["leader"] for it in local.get("/cluster")["shards"]):
        time.sleep(0.1)


def kill(local, ports):
    for node in json.loads(local.run("status", "--json"))["nodes"]:
        if node["pid"] and int(node["addr"].rpartition(":")[2]) in ports:
            os.kill(node["pid"], signal.SIGKILL)
    time.sleep(1)


def kept(entry):
    return None if LEFT_OUT.fullmatch(Path(entry.name).name) else entry


def record_data(local, out):
    local.configure(SETTINGS, COORDINATORS, WORKERS)
    local.run("up", "--detach", "--wait")
    has_backups = "/backup" in local.get("/openapi.json")["paths"]
    write(local, 0)
    split(local, 1)
    write(local, 1)
    local.run("down")
    local.run("up", "--detach", "--wait")
    write(local, 2)
    kill(local, WORKERS[:1])
    write(local, 3)
    split(local, 2)
    write(local, 4)
    cells = {table: local.get(f"/data/{table}?limit=1000")["rows"] for table in local.get("/data")["tables"]}
    if has_backups:
        local.call("POST", "/auth/tokens", {"name": "reader", "rights": [{"table": "*", "can": ["read"]}]})
        (out / "backup").write_bytes(local.call("GET", "/backup")[0])
    kill(local, COORDINATORS + WORKERS)

    (out / "cells.json").write_text(json.dumps(cells, separators=(",", ":")).replace('{"row"', '\n{"row"') + "\n")
    with tarfile.open(out / "cluster.tar.gz", "w:gz") as archive:
        for name in ["cluster.toml", "data"]:
            archive.add(local.dir / name, name, filter=kept)


def declared_metrics(commit):
    """Returns the names in the sources, of which a running cluster shows only a part."""
    search = ["git", "grep", "-ohE", '= "quoring_[a-z_]+"', commit, "--"]
    search += [":/src/metrics.rs", ":/src/*metrics/names.rs"]
    lines = subprocess.check_output(search, cwd=HERE, text=True)
    return {f"declared {name}" for name in re.findall(r"quoring_\w+", lines)}


def main(commit, binary):
    out = HERE / commit
    out.mkdir()
    with tempfile.TemporaryDirectory() as directory:
        facts = surface(Local(binary, directory), [COORDINATORS[0], WORKERS[0]]) | declared_metrics(commit)
        (out / "surface.txt").write_text("".join(f"{fact}\n" for fact in sorted(facts)))
    with tempfile.TemporaryDirectory() as directory:
        local = Local(binary, directory)
        try:
            record_data(local, out)
        finally:
            local.run("down")


if __name__ == "__main__":
    main(*sys.argv[1:])
