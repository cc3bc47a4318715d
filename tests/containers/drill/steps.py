"""The steps of the drill. Each ends when all nodes serve again, and checks the load's results."""

from __future__ import annotations

import hashlib
import os
import secrets
import sys
from collections.abc import Callable
from pathlib import Path

from idunno.sandbox.containers.requirements import FIRST_ID
from tests.cluster.harness import until
from tests.containers.drill.apps import LEDGER_PORT, SCORE
from tests.containers.drill.load import MODEL, WAIT_S, Load, http_port
from tests.containers.drill.machines import CLUSTER, FILES, HOME, PYTHON, USER, Machine, Process

SMALL_DISK, SMALL_DISK_SIZE = f"{CLUSTER}/n3", "5g"


class Drill:
    """Three nodes. `save` writes the image of a version to a file."""

    def __init__(self, machine: Machine, save: Callable[[int, Path], None]) -> None:
        self.machine, self._save = machine, save
        self.nodes, self.version = ["n1", "n2", "n3"], 0
        self._secret = secrets.token_hex(16)
        machine.as_user("mkdir", "-p", SMALL_DISK)
        machine.sudo("mount", "-t", "tmpfs", "-o", f"size={SMALL_DISK_SIZE},mode=700,uid={USER}", "none", SMALL_DISK)
        machine.idunno("up", "--nodes", 3, "--http", http_port("n1"))
        if machine.has_systemd:
            machine.idunno("down")
            self._start_units()
        machine.idunno("secret", "set", "TOKEN", given=self._secret)
        self.load = Load(machine)

    def close(self) -> None:
        self.load.close()
        scores = sum(map(len, self.load.scores.values()))
        sys.stdout.write(f"{scores} scores, {len(self.load.confirmed)} orders; failed: {self.load.failed_orders}\n")

    def deploy(self, version: int) -> None:
        archive = self.machine.files / "app.tar"
        self._save(version, archive)
        options = ["--route", SCORE, "--secret", "TOKEN", "--network", LEDGER_PORT, "--min-workers", 3]
        try:
            self.machine.idunno("deploy", MODEL, f"image:{FILES}/app.tar", *options)
        finally:
            archive.unlink()
        self.version = version
        for node in set(self.nodes) - set(self.load.scores):
            self.load.add(node)
        self.serves()

    def roll_back(self, version: int) -> None:
        self.machine.idunno("rollback", MODEL)
        self.version = version
        self.serves()

    def serves(self) -> None:
        self.load.expect({"version": self.version, "hash": hashlib.sha256(self._secret.encode()).hexdigest()})

    def settle(self) -> None:
        """Wait until every node runs the serving version, and no other."""
        for node in self.nodes:
            until(lambda node=node: self._versions(node) == {self.version}, f"a container on {node}", timeout_s=WAIT_S)
        self.serves()

    def kill_container(self, node: str) -> None:
        self._kill(self._chains(node)[0][-1])
        self.settle()

    def kill_runner(self, node: str) -> None:
        self._kill(self._chains(node)[0][1])
        self.settle()

    def kill_node(self, *, role: str) -> None:
        node = next(member["name"] for member in self.machine.idunno("members") if member["role"] == role)
        with self.load.without(node):
            self._kill(self._chains(node)[0][0])
            self.serves()
            if not self.machine.has_systemd:
                self.machine.idunno("up")
        self.settle()

    def fill_disk(self) -> None:
        """It shrinks first, because it is in memory."""
        disk = os.statvfs(self.machine.path(SMALL_DISK))
        size = (disk.f_blocks - disk.f_bfree) * disk.f_frsize + 50 * 10**6
        self.machine.sudo("mount", "-o", f"remount,size={size}", SMALL_DISK)
        self.machine.sudo("sh", "-c", f"! cat /dev/zero >{SMALL_DISK}/filler")
        self.serves()
        self._kill(self._chains("n3")[0][-1])
        self.serves()

    def free_disk(self) -> None:
        self.machine.sudo("mount", "-o", f"remount,size={SMALL_DISK_SIZE}", SMALL_DISK)
        self.machine.path(f"{SMALL_DISK}/filler").unlink()
        self.settle()

    def add_node(self) -> None:
        self.machine.idunno("join", "--dir", f"{CLUSTER}/n4", "--name", "n4", "--http", f"127.0.0.1:{http_port('n4')}")
        if self.machine.has_systemd:
            self._start_units()
        else:
            self.machine.idunno("up")
        self.nodes.append("n4")
        with self.load.without("n4"):
            self.load.add("n4")
        self.settle()

    def check_secret_is_in_no_file(self) -> None:
        folders = f"{HOME} /tmp /var/tmp /dev/shm /run" + " /var/log" * self.machine.has_systemd
        self.machine.path("/tmp/control").write_text(self._secret)
        found = self.machine.sudo("sh", "-c", f"grep -rlsF -f - {folders} || true", given=self._secret)
        assert found.split() == ["/tmp/control"]
        assert not [one for one in self.machine.processes() if self._secret in one.command]

    def undeploy(self) -> None:
        self.load.close()
        self.machine.idunno("undeploy", MODEL, "--yes")
        try:
            until(lambda: not self._leftovers(), "the removal of all containers and layers", timeout_s=WAIT_S)
        finally:
            assert self._leftovers() == []

    def purge(self) -> None:
        self.load.close()
        if self.machine.has_systemd:
            self.machine.sudo("systemctl", "stop", "idunno-*")
        self.machine.idunno("down", "--purge", "--yes")
        assert list(self.machine.path(CLUSTER).rglob("*")) == [self.machine.path(SMALL_DISK)]
        assert self._leftovers() == []

    def _start_units(self) -> None:
        self.machine.sudo(PYTHON, "-m", "idunno", "service", "install", "--dir", CLUSTER)
        self.machine.sudo("sh", "-ec", "systemctl daemon-reload; cd /etc/systemd/system; systemctl start idunno-*")
        self.machine.idunno("status", "--wait", WAIT_S)

    def _leftovers(self) -> list[object]:
        processes = [one for one in self.machine.processes() if one.uid >= FIRST_ID or "podman" in one.command]
        patterns = ("n*/containers/scratch-*", "n*/containers/images/overlay/*/diff", "n*/image-records/*")
        files = [path for pattern in patterns for path in self.machine.path(CLUSTER).glob(pattern)]
        return [*processes, *files, *self.machine.path("/dev/shm").glob("idunno*")]

    def _ancestries(self) -> list[list[Process]]:
        """Each process, after its ancestors below process 1."""
        by_pid = {process.pid: process for process in self.machine.processes() if process.pid != 1}
        chains = [[process] for process in by_pid.values()]
        for chain in chains:
            while chain[0].parent in by_pid:
                chain.insert(0, by_pid[chain[0].parent])
        return chains

    def _chains(self, node: str) -> list[list[Process]]:
        """For each of its containers: the node, the runner, and so on down to the app's server."""
        own = [chain for chain in self._ancestries() if f"--dir {CLUSTER}/{node}" in chain[0].command]
        return [chain for chain in own if "drill_app" in chain[-1].command and "drill_app" not in chain[-2].command]

    def _versions(self, node: str) -> set[int]:
        files = [self.machine.path(f"/proc/{chain[-1].pid}/root/version") for chain in self._chains(node)]
        try:
            return {int(file.read_text()) for file in files}
        except OSError:  # one has just ended
            return set()

    def _kill(self, victim: Process) -> None:
        """kill -9, which must end all below it too."""
        doomed = {chain[-1].pid for chain in self._ancestries() if victim in chain}
        self.machine.kill(victim)
        until(lambda: doomed.isdisjoint(one.pid for one in self.machine.processes()), f"the end of all below {victim}")
