"""The manifests against the schemas of Kubernetes, and the units against systemd's own parser."""

import copy
import shutil
import tempfile
import unittest
from pathlib import Path

import kubernetes_validate
import yaml
from harness import BINARY, MANIFESTS, ROOT, STATEFUL_SET, attempt

KUBERNETES_VERSION = "1.34"
UNITS = "quoring.service", "quoring-standby.service"


def service_of(unit):
    """Returns the settings of a unit's section [Service]."""
    section = (ROOT / "deploy" / unit).read_text().partition("[Service]")[2].partition("[Install]")[0]
    return dict(line.split("=", 1) for line in section.splitlines() if line and not line.startswith("#"))


class Files(unittest.TestCase):
    def test_manifests_fit_the_schemas(self):
        for manifest in MANIFESTS.values():
            kubernetes_validate.validate(manifest, KUBERNETES_VERSION, strict=True)
        misspelled = copy.deepcopy(STATEFUL_SET)
        hooks = misspelled["spec"]["template"]["spec"]["containers"][0]["lifecycle"]
        hooks["prestop"] = hooks.pop("preStop")
        with self.assertRaises(kubernetes_validate.ValidationError):
            kubernetes_validate.validate(misspelled, KUBERNETES_VERSION, strict=True)

    def test_pods_start_together_and_see_each_other_before_they_are_ready(self):
        # No schema demands this, and the test of the StatefulSet in Docker takes it for granted.
        spec = STATEFUL_SET["spec"]
        headless = MANIFESTS["Service", spec["serviceName"]]["spec"]
        self.assertEqual(spec["podManagementPolicy"], "Parallel")
        self.assertEqual((headless["clusterIP"], headless["publishNotReadyAddresses"]), ("None", True))
        for selector in (manifest["spec"]["selector"] for manifest in MANIFESTS.values() if "spec" in manifest):
            self.assertEqual(selector.get("matchLabels", selector), spec["template"]["metadata"]["labels"])

    def test_one_service_builds_the_image(self):
        services = yaml.safe_load((ROOT / "compose.yaml").read_text())["services"]
        self.assertEqual([name for name, service in services.items() if "build" in service], ["coordinator-1"])

    def test_the_unit_has_no_writable_place_that_vanishes(self):
        lines = (ROOT / "deploy/quoring.service").read_text().splitlines()
        self.assertIn("InaccessiblePaths=-/tmp -/var/tmp", lines)
        self.assertEqual([line for line in lines if line.startswith(("PrivateTmp", "DynamicUser"))], [])

    def test_the_follower_is_confined_like_a_node_but_has_a_place_to_sort(self):
        node, follower = map(service_of, UNITS)
        directories = {"StateDirectory", "StateDirectoryMode", "LogsDirectory", "InaccessiblePaths"}
        command = {"EnvironmentFile", "ExecStart", "RestartPreventExitStatus"}
        self.assertEqual({key for key in node if node[key] != follower.get(key)}, directories | command)
        self.assertEqual((follower["PrivateTmp"], follower["Environment"]), ("yes", "TMPDIR=/var/tmp"))

    def test_the_follower_stays_down_after_a_promotion_or_without_arguments(self):
        follower = service_of("quoring-standby.service")
        self.assertEqual(follower["RestartPreventExitStatus"], "0 2")
        self.assertEqual(attempt(BINARY, *follower["ExecStart"].split()[1:-1]).returncode, 2)

    @unittest.skipUnless(shutil.which("systemd-analyze"), "NOT RUN: this machine has no systemd-analyze")
    def test_systemd_accepts_the_units(self):
        def complaints(name, text):
            with tempfile.TemporaryDirectory() as directory:
                unit = Path(directory, name)
                unit.write_text(text.replace("/usr/local/bin/quoring", BINARY))
                # An unknown key is only a warning, and other units of this machine may have some, too.
                lines = attempt("systemd-analyze", "verify", unit).stderr.splitlines()
                return [line for line in lines if unit.name in line]

        for name in UNITS:
            text = (ROOT / "deploy" / name).read_text()
            self.assertEqual(complaints(name, text), [])
            self.assertNotEqual(complaints(name, text.replace("RestartSec", "RestartSecs")), [])
