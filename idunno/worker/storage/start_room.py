# Checks that a node's disk can take the folder of a new process.
#
# Rule 1: A process that serves is stopped for another only with a margin, since the disk may fill
#         further before the start. A start that stops nothing is tried with much less.
from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from idunno.base.causes.cause import Cause, Why
from idunno.base.errors import DiskFailed
from idunno.base.os_errors import reason
from idunno.sandbox.host.limits import megabytes
from idunno.worker.storage.working_folder import room_for_copy

START_BYTES: Final = 2 * 10**6
START_INODES: Final = 100
"""For a process's empty folder or layer, and the records that keep its files safe."""
MARGIN: Final = 32
"""The factor for both, as in rule 1."""


class NoRoomToStart(DiskFailed):
    """A process was neither stopped nor started, because the disk could not take a new one."""

    cause = Cause(Why.NO_ROOM_TO_START)


def check_start(directory: str | Path) -> None:
    """`directory`: a folder on the node's disk. It blocks. Raises NoRoomToStart."""
    _check(directory, START_BYTES, START_INODES)


def check_stop_and_start(directory: str | Path, copied: Path | None = None, other_bytes: int = 0) -> None:
    """As `check_start`. `copied`: the model's folder, if the new process gets a copy of it."""
    size, inodes = (0, 0) if copied is None else room_for_copy(copied)
    _check(directory, MARGIN * START_BYTES + size + other_bytes, MARGIN * START_INODES + inodes)


def _check(directory: str | Path, size: int, inodes: int) -> None:
    import tempfile  # it would slow the node's start

    if why := _lack(directory, size, inodes):
        raise NoRoomToStart(f"the worker's disk {why}: free some space there")
    try:
        with tempfile.TemporaryFile(dir=directory, buffering=0) as probe:  # only this shows a quota
            probe.write(b"\0")
    except OSError as error:
        raise NoRoomToStart(f"the worker's disk takes no file: {reason(error)}; free or repair it") from error


def _lack(directory: str | Path, size: int, inodes: int) -> str:
    disk = os.statvfs(directory)
    if (free := disk.f_bavail * disk.f_frsize) < size:
        return f"has {megabytes(free)} free, and a new process needs {megabytes(size)}"
    if disk.f_files and disk.f_favail < inodes:  # some file systems have no fixed number
        return f"has room for {disk.f_favail:,} more files, and a new process needs {inodes:,}"
    return ""
