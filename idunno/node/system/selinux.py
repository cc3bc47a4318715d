"""Whether SELinux lets systemd start a program.

Policies differ: RHEL's forbids most of a home folder, and Debian's does not. So the kernel is asked
about the loaded one, through the files that libselinux uses for security_compute_av(3).
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

SELINUXFS: Final = Path("/sys/fs/selinux")
SYSTEMD_CONTEXT: Final = Path("/proc/1/attr/current")
PERMISSIVE_DOMAIN: Final = 1
"""The flag of a decision that is logged, but not enforced."""


def denied_to_systemd(program: Path) -> list[Path]:
    """The links on the way to `program` that systemd may not follow, and its file if systemd may
    not execute that. Raises OSError if SELinux is enforcing and cannot be asked."""
    enforce = SELINUXFS / "enforce"
    if not enforce.exists() or enforce.read_text() != "1":
        return []
    file = Path(os.path.realpath(program, strict=True))  # first, because it raises for a loop of links
    needs = {**dict.fromkeys(_links_to(program), ("lnk_file", "read")), file: ("file", "execute")}
    return [path for path, (kind, permission) in needs.items() if not _may_systemd(path, kind, permission)]


def relabel_command(paths: Sequence[Path]) -> str:
    """The command that gives these files the type of those in /usr/bin."""
    return shlex.join(["sudo", "chcon", "-h", "-t", "bin_t", *map(str, paths)])


def _links_to(path: Path) -> Iterator[Path]:
    """Each symbolic link that the kernel follows to reach `path`, also those to folders."""
    for step in (*reversed(path.parents), path):
        if step.is_symlink():
            folder = step.parent.resolve()
            yield folder / step.name
            yield from _links_to(folder / step.readlink())


def _may_systemd(path: Path, kind: str, permission: str) -> bool:
    index = int((SELINUXFS / "class" / kind / "index").read_text())
    bit = 1 << (int((SELINUXFS / "class" / kind / "perms" / permission).read_text()) - 1)
    source = SYSTEMD_CONTEXT.read_text().rstrip("\0\n")
    target = os.getxattr(path, "security.selinux", follow_symlinks=False).decode().rstrip("\0")
    allowed, *_, flags = _ask_kernel(f"{source} {target} {index} {bit:x}").split()
    return bool(int(allowed, 16) & bit or int(flags, 16) & PERMISSIVE_DOMAIN)


def _ask_kernel(query: str) -> str:
    with open(SELINUXFS / "access", "r+b", buffering=0) as access:
        access.write(query.encode())
        return access.readall().decode()
