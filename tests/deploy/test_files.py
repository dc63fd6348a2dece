"""The manifests against the schemas of Kubernetes, and the unit against systemd's own parser."""

import copy
import shutil
import tempfile
import unittest
from pathlib import Path

import kubernetes_validate
import yaml
from harness import BINARY, MANIFESTS, ROOT, STATEFUL_SET, attempt

KUBERNETES_VERSION = "1.34"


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

    @unittest.skipUnless(shutil.which("systemd-analyze"), "NOT RUN: this machine has no systemd-analyze")
    def test_systemd_accepts_the_unit(self):
        def complaints(text):
            with tempfile.TemporaryDirectory() as directory:
                unit = Path(directory, "quoring.service")
                unit.write_text(text.replace("/usr/local/bin/quoring", BINARY))
                # An unknown key is only a warning, and other units of this machine may have some, too.
                lines = attempt("systemd-analyze", "verify", unit).stderr.splitlines()
                return [line for line in lines if unit.name in line]

        text = (ROOT / "deploy/quoring.service").read_text()
        self.assertEqual(complaints(text), [])
        self.assertNotEqual(complaints(text.replace("RestartSec", "RestartSecs")), [])
