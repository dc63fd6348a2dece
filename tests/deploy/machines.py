"""Debian machines for the runbooks: containers that boot systemd and sshd, on a network without a way out."""

import shutil
import unittest
import uuid

from harness import attempt, eventually, run, tool

# systemd must manage the container's own cgroup, whose place differs between cgroups v1 and v2.
INIT = """
own=/sys/fs/cgroup/systemd; [ -d $own ] || own=/sys/fs/cgroup
mount -o remount,bind,rw $own && exec /lib/systemd/systemd
"""

SSH_CONFIG = "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel error\nConnectTimeout 10\n"


class Machines:
    """The machines 10.0.0.N. They share /mnt/backups, and root's SSH key. `cleanup` registers what removes them."""

    def __init__(self, cleanup):
        if not shutil.which("docker") or attempt("docker", "info").returncode != 0:
            raise unittest.SkipTest("NOT RUN: the runbooks are not tested, because no Docker answers here")
        self.name, self.cleanup = f"quoring-runbook-{uuid.uuid4().hex[:8]}", cleanup
        run("docker", "import", tool("debian", "systemd", "openssh-server", "openssl", "curl"), self.name)
        cleanup(run, "docker", "rmi", self.name)
        # This machine gets no address there, so it keeps its route to any real network 10.0.0.0.
        network = ["--internal", "--subnet=10.0.0.0/24", "--gateway=10.0.0.254"]
        run("docker", "network", "create", *network, "--opt=com.docker.network.bridge.inhibit_ipv4=true", self.name)
        cleanup(run, "docker", "network", "rm", self.name)
        self.shared = [f"--volume={self.name}-backups:/mnt/backups", f"--volume={self.name}-ssh:/root/.ssh"]
        cleanup(run, "docker", "volume", "rm", f"{self.name}-backups", f"{self.name}-ssh")
        keys = "cd /root/.ssh && ssh-keygen -qt ed25519 -N '' -f id_ed25519 && cp *.pub authorized_keys && cat >config"
        once = ["docker", "run", "--rm", "--interactive", "--network=none", *self.shared, self.name]
        run(*once, "sh", "-c", keys, input=SSH_CONFIG)

    def boot(self, number, *options):
        self.cleanup(self.destroy, number)
        run(
            *["docker", "run", "--detach", f"--name={self.name}-{number}", "--env=container=docker"],
            *[f"--network={self.name}", f"--ip=10.0.0.{number}", "--dns=127.0.0.1"],
            *["--cgroupns=private", "--tmpfs=/run", "--tmpfs=/run/lock"],
            # Without the right to mount, systemd would silently skip the unit's sandbox.
            *["--cap-add=SYS_ADMIN", "--security-opt=apparmor=unconfined"],
            *["--volume=/var/lib/quoring", *self.shared, *options, self.name, "sh", "-c", INIT],
        )
        eventually(lambda: self.run(number, "systemctl is-active ssh"))

    def destroy(self, number):
        """Cuts a machine's power, and discards its disk."""
        attempt("docker", "rm", "--force", "--volumes", f"{self.name}-{number}")

    def network_of(self, number):
        """Returns the words before a command that run a program of this machine in the network of that one."""
        pid = run("docker", "inspect", "--format={{.State.Pid}}", f"{self.name}-{number}")
        return ["nsenter", f"--net=/proc/{pid}/ns/net"]

    def run(self, number, script):
        """Runs a script as root without a terminal, and returns all its output. Every command must succeed."""
        return run("docker", "exec", f"{self.name}-{number}", "bash", "-eo", "pipefail", "-c", f"exec 2>&1\n{script}")
