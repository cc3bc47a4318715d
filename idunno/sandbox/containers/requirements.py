"""What a machine needs to run containers, and how to get it."""

from __future__ import annotations

import os
import pwd
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

from idunno.base.installing.system import Distribution, own_distribution
from idunno.sandbox.child.system_calls import MACHINES
from idunno.sandbox.containers.configuration import find_program

PODMAN_MIN: Final = (4, 3)
"""Older ones lack the log driver `passthrough`, or `rmi --no-prune`."""
VERSION_S: Final = 30.0
"""For `podman --version`, whose program is large, on a busy disk."""
IDS: Final = 65_536
FIRST_ID: Final = 100_000
_ID_FILES: Final = (Path("/etc/subuid"), Path("/etc/subgid"))
_CGROUP_V2_MARK: Final = Path("/sys/fs/cgroup/cgroup.controllers")
_WITH_OLD_PODMAN: Final = (("ubuntu", "22.04"), ("debian", "11"))
_NEWER_SYSTEM: Final = "containers need Podman 4.3, so use a system that has it, such as Ubuntu 24.04 or Debian 12"
_CONTAINER_MARKS: Final = ("/.dockerenv", "/run/.containerenv", "/run/secrets/kubernetes.io")
_SYS_ADMIN: Final = 1 << 21
_FIXES: Final = {
    "/proc/sys": "run the node directly on a machine, and without ProtectKernelTunables in its unit",
    "veth": "run `sudo modprobe veth`",
    "overlay": "put the node's directory on ext4, XFS or Btrfs",
    "newuidmap": "newuidmap must be setuid, and the node must not run with NoNewPrivileges",
    "unshare": "allow user namespaces: `sudo sysctl user.max_user_namespaces=15000`",
    "clone": "allow user namespaces: `sudo sysctl user.max_user_namespaces=15000`",
    "no space left": "free some space on the node's disk",
}
"""By a word in the error of a trial."""


def why_not() -> str:
    """Why this process cannot run containers, with the fix; "" if only a trial can tell."""
    if not sys.platform.startswith("linux") or os.uname().machine not in MACHINES:
        return "its system is not Linux on x86-64 or ARM64"
    if is_in_container():
        return "it runs in a container itself: run the node directly on a machine"
    system = own_distribution()
    return _why_old_system(system) or _why_no_programs(system) or _why_no_ids()


def why_old_podman() -> str:
    """Why the installed Podman is too old, or "". A trial reports one that prints no version."""
    command = [find_program("podman") or "podman", "--version"]
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=VERSION_S)
    except subprocess.TimeoutExpired:  # the machine may only be overloaded, and a trial waits longer
        return ""
    except OSError as error:
        return f"Podman does not start ({error}): install it again"
    version = re.search(rb"(\d+)\.(\d+)", done.stdout)
    if version and (int(version[1]), int(version[2])) < PODMAN_MIN:
        return f"it has Podman {version[0].decode()}: {_NEWER_SYSTEM}"
    return ""


def with_fix(error: str) -> str:
    """The error of a trial, and what usually helps."""
    if "cgroup" in error.lower() and _lacks_runc():
        return f"{error}: {own_distribution().how_to_install(['runc'])}"
    fixes = [fix for word, fix in _FIXES.items() if word in error.lower()]
    return f"{error}: {fixes[0] if fixes else 'containers need Podman 4.3 and Linux 5.13, or later ones'}"


def _why_old_system(system: Distribution) -> str:
    """Comes before other advice, which would be in vain. Such a system may have a newer build."""
    if (system.name, system.version) not in _WITH_OLD_PODMAN:
        return ""
    return why_old_podman() if find_program("podman") else f"its system offers only Podman 3: {_NEWER_SYSTEM}"


def _why_no_programs(system: Distribution) -> str:
    packages = {"podman": "podman", "unshare": "util-linux", "nsenter": "util-linux"}
    if not find_program("podman") and _lacks_runc():
        packages["runc"] = "runc"
    if os.geteuid() != 0:
        packages["newuidmap"] = "uidmap" if system.has_apt else "shadow-utils"
    missing = {program: package for program, package in packages.items() if not find_program(program)}
    if not missing:
        return ""
    return f"it lacks {', '.join(missing)}: {system.how_to_install(sorted(set(missing.values())))}"


def _lacks_runc() -> bool:
    """Podman's package brings crun, which suffices on cgroup v2. Docker's packages have a runc of
    their own, and conflict with the distribution's."""
    return not _CGROUP_V2_MARK.exists() and not find_program("runc")


def is_in_container() -> bool:
    """A virtual machine made from an image may have a mark too, but has all capabilities."""
    if not any(map(os.path.exists, _CONTAINER_MARKS)):
        return False
    bounding = Path("/proc/self/status").read_bytes().partition(b"CapBnd:")[2].split()[0]
    return not int(bounding, 16) & _SYS_ADMIN


def _why_no_ids() -> str:
    if os.geteuid() == 0:
        return ""
    if any(line.startswith("subid:") and "files" not in line for line in _lines(Path("/etc/nsswitch.conf"))):
        return ""  # a directory service has them
    try:
        user = pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return f"its user {os.geteuid()} has no account: create one with useradd"
    tables = [_ranges(path) for path in _ID_FILES]
    if all(any(owner in (user, str(os.geteuid())) for owner, _ in table) for table in tables):
        return ""
    first = max([FIRST_ID, *(end for table in tables for _, end in table)])
    free = f"{first}-{first + IDS - 1}"
    return f"its user has no subordinate ids: run `sudo usermod --add-subuids {free} --add-subgids {free} {user}`"


def _ranges(path: Path) -> list[tuple[str, int]]:
    """The owner and the end of each range."""
    rows = [line.strip().split(":") for line in _lines(path)]
    return [(row[0], int(row[1]) + int(row[2])) for row in rows if len(row) == 3 and all(map(str.isdecimal, row[1:]))]


def _lines(path: Path) -> list[str]:
    return path.read_text(errors="replace").splitlines() if os.access(path, os.R_OK) else []
