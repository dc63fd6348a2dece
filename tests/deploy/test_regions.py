"""The runbooks of "Several data centres", with TLS and tokens, on real TCP between delayed network namespaces.

A machine is a directory and an address in its region's namespace. Small scripts stand in for `install-node.sh`, `ssh`
and `systemctl`, whose originals test_runbooks.py runs.
"""

import json
import os
import re
import sys
import tempfile
import unittest
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from harness import BINARY, ROOT, eventually, run
from runbook import follow, no_write_fails

sys.path.append(str(ROOT / "benches"))
from regions_network import OUTSIDE, PLACES, REGIONS, Network, Unavailable, links_of  # noqa: E402

INSTALL_NODE = """
name=$1 address=$2 machine=machines/$2
shift 2
quoring cert node $address --name $name
tls=etc/quoring/tls
mkdir -p $machine/$tls
cp tls/ca.pem tls/$name.pem tls/$name.key $machine/$tls
echo --listen $address "$@" --tls-client-auth optional \\
  --tls-ca $tls/ca.pem --tls-cert $tls/$name.pem --tls-key $tls/$name.key >$machine/options
ssh root@$address systemctl start quoring
"""

SSH = """
address=${1#root@}
shift
cd "$WORKSTATION/machines/$address"
exec nsenter --net="$WORKSTATION/namespaces/$(echo $address | cut -d . -f 3)" sh -c "$*"
"""

# The node inherits the lock, and holds it until it has ended.
SYSTEMCTL = """
exec 9>lock
case $1 in
start) flock -n 9; quoring serve --data-dir var/lib/quoring/node $(cat options) >>log 2>&1 </dev/null & echo $! >pid ;;
stop) kill $(cat pid); flock 9 ;;
kill) flock -n 9 || kill -KILL $(cat pid); flock 9 ;;
*) exit 2 ;;
esac
"""


class Regions(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="quoring-regions-")))
        try:
            self.network = self.enterContext(Network())
        except Unavailable as error:
            self.skipTest(f"NOT RUN: {error}")
        for directory in "bin", "machines", "namespaces":
            (self.root / directory).mkdir()
        for number, place in enumerate(PLACES):
            (self.root / f"namespaces/{number}").symlink_to(f"/proc/{os.getpid()}/fd/{self.network.namespaces[place]}")
        for name, script in {"install-node.sh": INSTALL_NODE, "bin/ssh": SSH, "bin/systemctl": SYSTEMCTL}.items():
            (self.root / name).write_text(f"#!/bin/sh\nset -eu{script}")
            (self.root / name).chmod(0o755)
        (self.root / "bin/quoring").symlink_to(BINARY)
        (self.root / "variables").touch()
        self.addCleanup(self.switch_off, "*")
        follow(self.shell, "production.md", heading="1. Create the CA and the backup key")

    def shell(self, script: str, place: str = OUTSIDE) -> str:
        """Runs a script on the workstation. Exported variables last from script to script."""
        variables = {"PATH": f"{self.root}/bin:{os.environ['PATH']}", "WORKSTATION": str(self.root)}
        script = f"exec 2>&1; source ./variables\n{script}\nexport -p >variables"
        with self.network.inside(place):
            return run("bash", "-eo", "pipefail", "-c", script, cwd=self.root, env=variables, input="")

    def follow(self, heading: str) -> None:
        # A machine's own files lie below its directory.
        follow(self.shell, "regions.md", lambda script: re.sub(r" /(etc|var)/", r" \1/", script), heading)

    def switch_off(self, addresses: str) -> None:
        for machine in (self.root / "machines").glob(addresses):
            self.shell(f"ssh root@{machine.name} systemctl kill quoring")

    def set_up(self, heading: str) -> None:
        self.follow(heading)
        follow(self.shell, "production.md", heading="4. Require access tokens")

    def get(self, host: str, path: str) -> dict[str, Any]:
        credentials = '--cacert "$QUORING_CA" --oauth2-bearer "$QUORING_TOKEN"'
        return json.loads(self.shell(f"curl -fsS --max-time 10 {credentials} https://{host}:8080{path}"))

    def check_layout(self, host: str, replicas: list[str], home: str) -> dict[str, Any]:
        """Checks the zones of each shard's voters and of its leader, and returns the cluster."""
        cluster = self.get(host, "/cluster")
        zones = {worker["id"]: worker["zone"] for worker in cluster["workers"]}
        for shard in cluster["shards"]:
            self.assertCountEqual([zones[voter] for voter in shard["voters"] or []], replicas, shard)
            self.assertEqual(zones.get(shard["leader"]), home, shard)
        self.assertEqual(cluster["moves"], [])
        return cluster

    def check_survived(self, replicas: list[str], survived: list[str]) -> None:
        cluster = self.check_layout("10.0.1.1", replicas, "east")
        self.assertCountEqual([zone["name"] for zone in cluster["zones"] if zone["survives_loss"]], survived)
        self.assertEqual([it for it in cluster["findings"] if it["kind"].startswith(("zone", "home"))], [])

    def test_three_regions_restart_by_zone_and_survive_the_loss_of_the_home(self) -> None:
        self.set_up("Three regions")
        eventually(lambda: self.check_survived(REGIONS, survived=REGIONS))

        with no_write_fails(self.shell):
            self.follow("Restarting by zone")
        self.assertEqual(int(self.shell("quoring get writes")), int(self.shell("wc -l <writes.log")))
        eventually(lambda: self.check_survived(REGIONS, survived=REGIONS))

        def check_east_is_awaited() -> None:
            findings = self.check_layout("10.0.2.1", REGIONS, "west")["findings"]
            self.assertIn("east", "".join(it["detail"] for it in findings if it["kind"] == "zone-silent"))

        with self.network.cut(links_of("east")):
            eventually(check_east_is_awaited)
            west = "--server https://10.0.2.1:8080"
            self.assertEqual(self.shell(f"quoring get orders 17 state {west}", "west"), "paid")
            self.shell(f"quoring put orders 17 state shipped {west}", "west")
        eventually(lambda: self.check_survived(REGIONS, survived=REGIONS))
        self.assertEqual(self.shell("quoring get orders 17 state", "east"), "shipped")

    def test_a_zone_that_misses_only_the_home_says_so(self) -> None:
        self.set_up("Three regions")
        eventually(lambda: self.check_survived(REGIONS, survived=REGIONS))
        west = "--server https://10.0.2.1:8080"

        def failing_checks() -> list[str]:
            script = f"quoring health --check $check {west} >/dev/null 2>&1 || echo $check"
            return self.shell(f"for check in ready connected; do {script}; done").split()

        def survived() -> list[str]:
            script = 'curl -fsS --cacert "$QUORING_CA" --oauth2-bearer "$(cat $token)" $url/cluster/diagnosis'
            token = "machines/10.0.2.1/var/lib/quoring/node/local.token"
            zones = json.loads(self.shell(f"token={token} url=https://10.0.2.1:8080; {script}", "west"))["zones"]
            return [zone["name"] for zone in zones if zone["survives_loss"]]

        def check_deaths_have_settled() -> None:
            """The two sides of the cut must not take back each other's events for as long as it lasts."""
            events = self.get("10.0.3.1", "/cluster/events")["events"]
            times = [datetime.fromisoformat(event["time"]) for event in events if event["kind"] in ("down", "up")]
            now = datetime.now(UTC)
            self.assertGreater(now - max(times, default=now), timedelta(seconds=15), events)

        eventually(lambda: self.assertEqual(failing_checks(), []))
        with self.network.cut([("east", "west"), ("west", "east")]):
            eventually(lambda: self.assertIn("connected", failing_checks()))
            eventually(lambda: self.assertEqual(survived(), ["west"]))
            self.shell("quoring health --check connected --wait 1m --server https://10.0.3.1:8080")
            eventually(check_deaths_have_settled)
        eventually(lambda: self.assertEqual(failing_checks(), []))

    def test_two_sites_survive_a_cut_link_and_recover_from_the_loss_of_the_home(self) -> None:
        self.set_up("Two sites")
        eventually(lambda: self.check_survived(["east", "east", "west"], survived=["west"]))
        for host in "10.0.2.1", "10.0.2.2":
            self.shell(f"quoring health --server https://{host}:8080 --check caught-up --wait 1m")

        with self.network.cut(links_of("west")):
            self.shell("quoring put orders 17 state shipped; quoring health --check linearizable", "east")
            self.switch_off("10.0.1.*")
            self.follow("Losing the home")
            # As the page warns, west lacks the write that followed the cut.
            self.assertEqual(eventually(lambda: self.shell("quoring get orders 17 state", "west")), "paid")
            self.shell("quoring put orders 18 state paid", "west")
