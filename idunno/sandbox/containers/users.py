"""The user namespace of an enclosure, in which the node's own user has no id."""

from __future__ import annotations

import fcntl
import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from idunno.sandbox import namespaces
from idunno.sandbox.containers import configuration

ROOT_FIRST_ID: Final = 0x7000_0000
ROOT_IDS: Final = 1 << 24
"""The ids for a node that runs as root. Neither useradd nor systemd hands them out."""
WAIT: Final = ("sh", "-c", "echo $$; cat; exit")
"""A command that prints its pid, and ends with its input. As process 1, it reaps orphans."""
_HOLDER: Final = ("unshare", "--user", *WAIT)
_THEN_CLEAN_UP: Final = """
home=$1; shift
"$@"
exec 2>/dev/null
kill -9 $(cat "$home/libpod/tmp/pause.pid")
rm -rf "$home"
"""
"""Podman leaves a process for its next use. A script removes it, also if we are killed."""
_GET_PARENT: Final = 0xB702  # <linux/nsfs.h>


class Users(NamedTuple):
    """A new user namespace."""

    descriptor: int
    root_id: int  # the user and group id of its root, as this process sees them
    parent: int | None  # the namespace that this process has entered; None: it was root already


def new_users() -> Users:
    """Create the namespace. This process gets root's rights over it and its files, so it must
    have one thread. Raises OSError."""
    if os.geteuid() == 0:
        with _held([*_HOLDER], dict(os.environ)) as holder:
            for name in ("uid_map", "gid_map"):
                (holder / name).write_text(f"0 {ROOT_FIRST_ID} {ROOT_IDS}")
            return Users(os.open(holder / "ns/user", os.O_RDONLY), ROOT_FIRST_ID, None)
    # Podman finds the subordinate ids, and may create namespaces where AppArmor forbids it to us.
    with _held_by_podman() as holder:
        descriptor = os.open(holder / "ns/user", os.O_RDONLY)
        parent = fcntl.ioctl(descriptor, _GET_PARENT)
        namespaces.enter(parent)
        for name in ("uid_map", "gid_map"):
            (holder / name).write_text(without_own_id(Path("/proc/self", name).read_text()))
        return Users(descriptor, 1, parent)


def without_own_id(parent_map: str) -> str:
    """The id map for a child of Podman's namespace, where the node's user is 0. Raises OSError."""
    ranges = [(int(first), int(count)) for first, _, count in map(str.split, parent_map.splitlines())]
    if len(ranges) < 2:
        raise OSError("its user has no subordinate ids")
    return "".join(f"{first - 1} {first} {count}\n" for first, count in ranges if first)


def await_pid(process: subprocess.Popen[bytes]) -> int:
    """What WAIT has printed. Raises OSError with the errors of a process that did not get there."""
    assert process.stdout is not None
    if line := process.stdout.readline():
        return int(line)
    raise OSError(configuration.error_in(process.communicate()[1]))


@contextmanager
def _held(command: list[str], variables: dict[str, str]) -> Iterator[Path]:
    pipe = subprocess.PIPE
    with subprocess.Popen(
        command, stdin=pipe, stdout=pipe, stderr=pipe, env=variables, cwd="/", start_new_session=True
    ) as process:
        yield Path(f"/proc/{await_pid(process)}")


@contextmanager
def _held_by_podman() -> Iterator[Path]:
    """This Podman has a home that shares nothing with the user's own, and needs no login
    session. It is in memory, because it must also work on a full disk."""
    with tempfile.TemporaryDirectory(prefix="idunno-", dir="/dev/shm") as home:
        configuration.write(Path(home), home, configuration.Storage(f"{home}/storage", driver="vfs"))
        command = ["sh", "-c", _THEN_CLEAN_UP, "sh", home, "podman", "unshare", *_HOLDER]
        with _held(command, configuration.variables(home)) as holder:
            yield holder
