"""Machines on which a user without root runs nodes.

Each has its own processes, accounts and network, so it reaches no registry, and all ends with it.
It runs this checkout on conda-forge's Python, because that of the tests may be in root's home.
"""

from __future__ import annotations

import json
import os
import subprocess
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from idunno.sandbox.containers.configuration import SYSTEM_PATH
from tests.cluster.harness import TOP
from tests.deploy.hosts import Host, make_ssh_config, make_tree
from tests.deploy.pods import Network
from tests.deploy.programs import need_root, run
from tests.deploy.python import PREFIX, PROGRAM, VERSION, node_python

USER = "idunno-drill"
HOME = "/srv/home"
CLUSTER = f"{HOME}/cluster"
FILES = "/srv/files"
PYTHON = "/srv/venv/bin/python"
COMMAND_S = 300
_SET_UP = f"""
useradd --system --no-log-init --home-dir {HOME} {USER}
chown {USER} {HOME}
{PROGRAM} -m venv --without-pip /srv/venv
printf '/srv/source\n/srv/venv/lib/site-packages\n' >/srv/venv/lib/python{VERSION}/site-packages/tests.pth
"""
_BOOT = """
mount -t tmpfs -o mode=755 none /srv
mkdir /srv/etc /srv/work
mount -t overlay -o lowerdir=/etc,upperdir=/srv/etc,workdir=/srv/work none /etc
while [ $# -gt 0 ]; do mkdir -p "$1"; mount --bind "$2" "$1"; shift 2; done
for folder in /tmp /var/tmp /dev/shm /run; do mount -t tmpfs none $folder; done
mknod -m 666 /srv/fuse c 10 229  # as most systems have it
mount --bind /srv/fuse /dev/fuse
ip link set lo up
echo booted
cat
exit
"""


class Process(NamedTuple):
    pid: int  # in the machine
    parent: int
    uid: int
    command: str


class Machine:
    """`init`: the pid of its first process. It sees the folder `files` at FILES."""

    def __init__(self, init: int, files: Path, *, has_systemd: bool) -> None:
        self.init, self.files, self.has_systemd = init, files, has_systemd
        self.sudo("sh", "-ec", _SET_UP)

    def sudo(self, *words: object, given: str = "") -> str:
        enter = ["nsenter", f"--target={self.init}", "--mount", "--pid", "--net", "--cgroup", "--root", "--wd"]
        variables = {"PATH": SYSTEM_PATH, "HOME": HOME, "IDUNNO_CLUSTER": CLUSTER}
        return run(*enter, *words, env=variables, input=given, timeout_s=COMMAND_S, umask=0o022)

    def as_user(self, *words: object, given: str = "") -> str:
        return self.sudo("setpriv", "--reuid", USER, "--regid", USER, "--init-groups", *words, given=given)

    def idunno(self, *words: object, given: str = "") -> Any:
        return json.loads(self.as_user(PYTHON, "-m", "idunno", *words, "--json", given=given))

    def install_podman(self) -> str:
        """As the Ansible role does. Returns the changes."""
        script = TOP / "deploy/ansible/roles/idunno/files/install_podman.sh"
        return self.sudo("sh", "-c", script.read_text(), script.name, USER)

    def path(self, inside: str) -> Path:
        return Path(f"/proc/{self.init}/root{inside}")

    def processes(self) -> list[Process]:
        found = []
        for folder in self.path("/proc").glob("[0-9]*"):
            try:
                status = dict(line.split(":", 1) for line in (folder / "status").read_text().splitlines())
                command = (folder / "cmdline").read_text().replace("\0", " ")
            except OSError:  # it has just ended
                continue
            found.append(Process(int(folder.name), int(status["PPid"]), int(status["Uid"].split()[0]), command))
        return found

    def kill(self, process: Process) -> None:
        self.sudo("sh", "-c", f"kill -9 {process.pid}")

    def join_network(self) -> None:
        """Move the calling thread into it."""
        with open(f"/proc/{self.init}/ns/net") as network:
            os.setns(network, os.CLONE_NEWNET)


@contextmanager
def plain_machine(folder: Path) -> Iterator[Machine]:
    """It has this machine's programs."""
    need_root("create a user")
    (folder / "home").mkdir()
    shared = _shared(folder) | {HOME: folder / "home"}
    binds = [path for pair in shared.items() for path in pair]
    command = ["unshare", "--pid", "--kill-child", "--mount-proc", "--net", "sh", "-ec", _BOOT, "boot", *binds]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd="/", umask=0o022) as process:
        assert process.stdout.readline() == b"booted\n"
        yield Machine(_child(process.pid), shared[FILES], has_systemd=False)


@contextmanager
def systemd_machine(folder: Path) -> Iterator[Machine]:
    """A new Debian, without Podman."""
    need_root("boot a host", "debootstrap", "systemd-nspawn", "ssh")
    make_tree()
    make_ssh_config(folder)
    shared = _shared(folder)
    with Network(folder) as network, Host(network, "a", 10, shared) as host:
        host.wait_for_ssh()
        host.sudo("mount", "--mkdir", "-t", "tmpfs", "-o", "mode=755", "none", HOME)  # overlays do not nest
        # The kernel lets a user mount /proc only where a complete one exists, as on a real machine.
        host.sudo("mount", "--mkdir", "-t", "proc", "none", "/srv/proc")
        for settings in ("/proc/sys/user", "/proc/sys/net"):  # an enclosure sets those of its own namespaces
            host.sudo("mount", "--bind", f"/srv{settings}", settings)
        yield Machine(_child(_child(host.pid)), shared[FILES], has_systemd=True)


def _shared(folder: Path) -> dict[str, Path]:
    (folder / "files").mkdir()
    os.chmod(folder / "files", 0o755)
    packages = Path(sysconfig.get_path("purelib"))
    return {
        "/srv/source/idunno": TOP / "idunno",
        "/srv/venv/lib/site-packages": packages,
        PREFIX: node_python(),
        FILES: folder / "files",
    }


def _child(pid: int) -> int:
    return int(run("ps", "-o", "pid=", "--ppid", pid))
