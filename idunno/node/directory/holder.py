# Finds the process that runs the node of a directory, using the kernel's locks.
#
# Rule 1: the lock on `node.pid` shows that the node is running. The PID in the file is only a hint:
#         it may belong to a container or another machine, or have been reused.
# Rule 2: a process counts as the node only if it has this very file open and locked.
# Rule 3: the same open `/proc/PID` is used for the check and for the signal, so a reused PID never
#         gets the signal.
from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

PID_FILE: Final = "node.pid"
EXIT_AND_RESTART: Final = 75
"""The exit status of a node that was asked to exit over the network (EX_TEMPFAIL). It is not 0, so
that whatever restarts failed processes starts the node again."""
EXIT_AS_CLONE: Final = 78
"""The exit status of a copy of a running node (EX_CONFIG). systemd does not restart it, because it
would take over when the original restarts."""
LOCKS: Final = "/proc/locks"
ELSEWHERE: Final = "in a container, on another machine, or as another user"
"""The places where a node may run if its process cannot be seen from here."""


class Holder(msgspec.Struct, frozen=True):
    """The process that runs the node of a directory. There is a Holder only if the node runs."""

    pid: int | None
    """None if no process that is visible here is verified as the node: it runs ELSEWHERE."""


def find_holder(directory: Path, lock: str = PID_FILE) -> Holder | None:
    """The process that runs the node of this directory, or holds another `lock` there; None if
    there is none."""
    path = directory / lock
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            try:
                # A shared lock, so that two concurrent checks do not mistake each other for the
                # node.
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return Holder(_verified(path, file.read(32).strip()))
            return None  # no node holds the lock, and our own ends when the file is closed
    except FileNotFoundError:
        return None


def has_died(directory: Path) -> bool:
    """Whether the node's last process ended without a stop for good, which empties `node.pid`."""
    try:
        with open(directory / PID_FILE, "rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            return bool(file.read(1))
    except FileNotFoundError, BlockingIOError:  # it has never run, or it runs
        return False


def running_nodes() -> list[Path]:
    """The directories of all running nodes on this machine that this user may inspect."""
    found = set()
    for pid in _lock_holders():
        try:
            files = [os.readlink(f"/proc/{pid}/fd/{name}") for name in os.listdir(f"/proc/{pid}/fd")]
        except FileNotFoundError, ProcessLookupError, PermissionError:  # it ended, or is another user's
            continue
        found |= {Path(file).parent for file in files if os.path.basename(file) == PID_FILE}
    return sorted(node for node in found if (holder := find_holder(node)) is not None and holder.pid is not None)


def signal_holder(directory: Path, pid: int, what: signal.Signals, lock: str = PID_FILE) -> bool:
    """Signal process `pid` if it still runs the node of this directory. Returns whether it did."""
    with _opened(pid) as process:
        if process is None or not _holds(process, directory / lock):
            return False
        try:
            signal.pidfd_send_signal(process, what)
        except ProcessLookupError:  # it ended by itself in between
            return False
        except (AttributeError, OSError) as error:
            # This Python was built for old kernels, the kernel is old, or a sandbox forbids the
            # call.
            if isinstance(error, OSError) and error.errno not in (errno.ENOSYS, errno.EPERM):
                raise
            os.kill(pid, what)
        return True


def _verified(path: Path, recorded: str) -> int | None:
    """The process that holds the lock on `path`, if it can be seen from here."""
    try:
        if os.readlink("/proc/self") != str(os.getpid()):  # /proc shows the processes of another namespace
            return None
    except FileNotFoundError:  # it is not mounted
        return None
    for pid in dict.fromkeys([*([int(recorded)] if recorded.isdigit() else []), *_lock_holders()]):
        with _opened(pid) as process:
            if process is not None and _holds(process, path):
                return pid
    return None


def _lock_holders() -> list[int]:
    """The processes that hold any lock of this kind.

    They are searched because a node in a container has a different PID here than in the container.
    """
    try:
        with open(LOCKS, encoding="ascii") as file:
            rows = [line.split() for line in file]
    except FileNotFoundError:
        return []
    return [int(row[4]) for row in rows if row[1] == "FLOCK"]  # "7: FLOCK  ADVISORY  WRITE 4711 fe:00:1234 0 EOF"


@contextlib.contextmanager
def _opened(pid: int) -> Iterator[int | None]:
    """Open `/proc/PID`. The descriptor refers to this process even if its PID is reused."""
    try:
        process = os.open(f"/proc/{pid}", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except FileNotFoundError, ProcessLookupError:
        yield None
        return
    try:
        yield process
    finally:
        os.close(process)


def _holds(process: int, path: Path) -> bool:
    """Whether the process has the file of `path` open and locked."""
    try:
        wanted = path.stat()
        files = os.open("fd", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=process)
    except FileNotFoundError, ProcessLookupError, PermissionError:
        return False
    try:
        for name in os.listdir(files):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it was closed in between
                if os.path.samestat(os.stat(name, dir_fd=files), wanted) and _locks(process, name):
                    return True
    except FileNotFoundError, ProcessLookupError, PermissionError:  # the process ended in between
        return False
    finally:
        os.close(files)
    return False


def _locks(process: int, name: str) -> bool:
    """Whether the process holds a lock through this open file."""
    with open(os.open(f"fdinfo/{name}", os.O_RDONLY | os.O_CLOEXEC, dir_fd=process), encoding="ascii") as file:
        if "FLOCK" in file.read():
            return True
    # A sandbox such as gVisor does not show locks. There, only the node and this process have the
    # file open.
    return not os.path.exists(LOCKS) and not os.path.samestat(os.fstat(process), os.stat("/proc/self"))
