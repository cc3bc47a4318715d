"""What a machine needs to run containers, and how to get it."""

from __future__ import annotations

import os
import pwd
import sys
from pathlib import Path
from typing import Final

from idunno.sandbox.child.system_calls import MACHINES
from idunno.sandbox.containers.configuration import find_program

INSTALL: Final = "`sudo apt install podman runc uidmap`, or `sudo dnf install podman`"
IDS: Final = 65_536
FIRST_ID: Final = 100_000
_ID_FILES: Final = (Path("/etc/subuid"), Path("/etc/subgid"))
_CONTAINER_MARKS: Final = ("/.dockerenv", "/run/.containerenv", "/run/secrets/kubernetes.io")
_SYS_ADMIN: Final = 1 << 21
_FIXES: Final = {
    "/proc/sys": "run the node directly on a machine, and without ProtectKernelTunables in its unit",
    "cgroup": "install runc, which also works with hybrid cgroups",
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
    if _is_in_container():
        return "it runs in a container itself: run the node directly on a machine"
    if not find_program("podman"):
        return f"Podman is not installed: run {INSTALL}"
    if not (find_program("unshare") and find_program("nsenter")):
        return "it lacks the programs unshare and nsenter: install util-linux"
    if os.geteuid() == 0:
        return ""
    if not find_program("newuidmap"):
        return f"it lacks the program newuidmap: run {INSTALL}"
    return _why_no_ids()


def with_fix(error: str) -> str:
    """The error of a trial, and what usually helps."""
    fixes = [fix for word, fix in _FIXES.items() if word in error.lower()]
    return f"{error}: {fixes[0] if fixes else 'containers need Podman 4.3 and Linux 5.13, or later ones'}"


def _is_in_container() -> bool:
    """A virtual machine made from an image may have a mark too, but has all capabilities."""
    if not any(map(os.path.exists, _CONTAINER_MARKS)):
        return False
    bounding = Path("/proc/self/status").read_bytes().partition(b"CapBnd:")[2].split()[0]
    return not int(bounding, 16) & _SYS_ADMIN


def _why_no_ids() -> str:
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
