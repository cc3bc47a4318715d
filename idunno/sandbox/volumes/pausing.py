"""Stops the processes that can write to a volume, and continues them.

A container's supervisor and enclosure keep running, so they still end it if the node dies
meanwhile. The node may signal subordinate ids, because its user owns their namespace.
"""

from __future__ import annotations

import os
import signal
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

STOP_S: Final = 5.0
"""A thread stops only after its system call, which may be a slow `fsync`."""
POLL_S: Final = 0.002
_ENDED: Final = (FileNotFoundError, ProcessLookupError)
_AT_REST: Final = (b"T", b"t", b"Z", b"X")


class Mapping(NamedTuple):
    pid: int
    path: str  # as that process sees it
    inode: int
    is_writable: bool


class Writers:
    """A runner with its descendants, or only those in its container. Methods raise OSError."""

    def __init__(self, runner: int, *, in_container: bool) -> None:
        self._runner, self._in_container = runner, in_container
        self._stopped: dict[int, None] = {}  # parents first

    def stop(self) -> None:
        """Returns when no thread runs. Call `resume` also after a failure."""
        deadline_s = time.monotonic() + STOP_S
        at_rest: list[int] = []
        while (processes := self._processes()) != at_rest:  # one may have forked before it stopped
            if time.monotonic() > deadline_s:
                raise OSError(f"its processes did not pause within {STOP_S:g} s")
            at_rest = [pid for pid in processes if self._stop(pid)]
            time.sleep(POLL_S)

    def resume(self) -> None:
        while self._stopped:
            with suppress(ProcessLookupError):
                os.kill(self._stopped.popitem()[0], signal.SIGCONT)

    def mappings(self) -> list[Mapping]:
        """The files that they map as shared memory."""
        found = []
        for pid in self._processes():
            with suppress(*_ENDED), open(f"/proc/{pid}/maps", "rb") as rows:
                for _, rights, _, _, inode, *path in (row.rstrip(b"\n").split(maxsplit=5) for row in rows):
                    if rights.endswith(b"s"):
                        found.append(Mapping(pid, os.fsdecode(b"".join(path)), int(inode), b"w" in rights))
        return found

    def _stop(self, pid: int) -> bool:
        """Returns whether it was at rest already."""
        with suppress(*_ENDED):
            if all(_stat(thread)[0] in _AT_REST for thread in Path(f"/proc/{pid}/task").iterdir()):
                return True
            os.kill(pid, signal.SIGSTOP)
            self._stopped[pid] = None
        return False

    def _processes(self) -> list[int]:
        children = defaultdict[int, list[int]](list)
        for name in filter(str.isdigit, os.listdir("/proc")):
            with suppress(*_ENDED, PermissionError):
                children[int(_stat(Path("/proc", name))[1])].append(int(name))
        tree = [self._runner]
        for pid in tree:
            tree.extend(children.pop(pid, ()))
        if not self._in_container:
            return tree
        of_enclosure = _namespace_depth(os.getpid()) + 1
        return [pid for pid in tree if _namespace_depth(pid) > of_enclosure]


def _stat(process: Path) -> list[bytes]:
    """Its state, its parent, and so on."""
    return (process / "stat").read_bytes().rpartition(b")")[2].split()


def _namespace_depth(pid: int) -> int:
    """In how many PID namespaces it is; 0 if it has ended."""
    with suppress(*_ENDED):
        status = Path(f"/proc/{pid}/status").read_bytes()
        return len(status.partition(b"\nNSpid:")[2].partition(b"\n")[0].split())
    return 0
