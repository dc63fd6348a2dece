"""The manifest and the steps of the manual against a real kube-apiserver. No pod runs, as there is no kubelet."""

import contextlib
import json
import re
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path

from harness import BINARY, ROOT, STATEFUL_SET, attempt, eventually, run

MANIFEST = ROOT / "deploy/kubernetes.yaml"


class ApiServer(unittest.TestCase):
    def setUp(self):
        found = attempt(ROOT / ".ci/tools/kubernetes")
        if found.returncode == 3:
            self.skipTest(f"NOT RUN: {found.stderr.strip()}")
        self.tools = Path(found.stdout.strip())
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        with contextlib.ExitStack() as stack:
            sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
            store, peer, api = (f"127.0.0.1:{one.getsockname()[1]}" for one in sockets)
        self.start(
            "etcd",
            f"--listen-client-urls=http://{store}",
            f"--advertise-client-urls=http://{store}",
            f"--listen-peer-urls=http://{peer}",
        )
        run("openssl", "genrsa", "-out", "accounts.key", cwd=self.dir)
        (self.dir / "tokens").write_text("admin,admin,admin,system:masters\n")
        self.start(
            "kube-apiserver",
            f"--etcd-servers=http://{store}",
            "--bind-address=127.0.0.1",
            f"--secure-port={api.split(':')[1]}",
            "--advertise-address=192.0.2.1",
            "--endpoint-reconciler-type=none",
            "--cert-dir=certs",
            "--token-auth-file=tokens",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--service-account-issuer=https://localhost",
            "--service-cluster-ip-range=10.0.0.0/24",
            # No controller runs that would make the namespace's account.
            "--disable-admission-plugins=ServiceAccount",
        )
        self.command = [self.tools / "kubectl", f"--server=https://{api}", "--token=admin", "--warnings-as-errors"]
        self.command += ["--insecure-skip-tls-verify", f"--cache-dir={self.dir}", "--kubeconfig=/dev/null"]
        eventually(lambda: self.kubectl("get", "--raw=/readyz"))

    def start(self, program, *arguments):
        process = subprocess.Popen([self.tools / program, *arguments], cwd=self.dir, stderr=subprocess.DEVNULL)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)

    def kubectl(self, *arguments, **options):
        return run(*self.command, *arguments, cwd=self.dir, **options)

    def replicas(self):
        return self.kubectl("-n", "quoring", "get", "statefulset", "quoring", "--output=jsonpath={.spec.replicas}")

    def follow_the_manual(self):
        """Runs the steps up to the one that waits for the pods."""
        manual = (ROOT / "docs/operations/deployment.md").read_text()
        steps = re.search(r"```sh\n(quoring cert ca\n[^`]*?)kubectl -n quoring rollout", manual).group(1)
        (self.dir / "deploy").symlink_to(ROOT / "deploy")
        kubectl = " ".join(map(str, self.command))
        run("bash", "-euc", f'quoring() {{ {BINARY} "$@"; }}; kubectl() {{ {kubectl} "$@"; }}\n{steps}', cwd=self.dir)

    def test_the_manifest_is_restricted_and_undoes_no_scaling(self):
        self.follow_the_manual()
        self.assertEqual(self.replicas(), "3")
        names = run("openssl", "x509", "-in", "tls/node.pem", "-noout", "-ext", "subjectAltName", cwd=self.dir)
        spec = STATEFUL_SET["spec"]["template"]["spec"]
        allowed = next(it["value"] for it in spec["containers"][0]["env"] if it["name"] == "QUORING_ALLOWED_HOSTS")
        self.assertLessEqual(set(allowed.split(",")), set(re.findall(r"DNS:([^,\s]+)", names)))

        # The policy judges pods, so this makes the one that the StatefulSet would.
        volumes = [*spec["volumes"], {"name": "data", "persistentVolumeClaim": {"claimName": "data-quoring-0"}}]
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "quoring-0"}}
        pod["spec"] = spec | {"volumes": volumes}
        create = ["-n", "quoring", "create", "--dry-run=server", "--filename=-"]
        self.kubectl(*create, input=json.dumps(pod))
        pod["spec"]["securityContext"] = {}
        self.assertIn("restricted", attempt(*self.command, *create, input=json.dumps(pod)).stderr)

        self.kubectl("-n", "quoring", "scale", "statefulset", "quoring", "--replicas=5")
        self.kubectl("apply", f"--filename={MANIFEST}")
        self.assertEqual(self.replicas(), "5")

        # An earlier manifest had `replicas`, and kubectl resets a member that a manifest has dropped.
        earlier = STATEFUL_SET | {"spec": STATEFUL_SET["spec"] | {"replicas": 5}}
        self.kubectl("apply", "--filename=-", input=json.dumps(earlier))
        self.kubectl("apply", "set-last-applied", "--filename=-", input=json.dumps(STATEFUL_SET))
        self.kubectl("apply", f"--filename={MANIFEST}")
        self.assertEqual(self.replicas(), "5")
