# One connection to a cluster, shared by all filesystems and threads of a
# process.
#
# Rule 1: a filesystem holds no connection, only the arguments that find one here. So it can be
#         pickled, and it works after a fork.
# Rule 2: a fork's child begins without connections. It must not touch those of its parent, because
#         both processes would write into the same sockets.
from __future__ import annotations

import atexit
import os
import threading
from collections.abc import Callable, Coroutine
from typing import Any, TypeAlias, TypeVar

from idunno.base.errors import IdunnoError
from idunno.client.api import Cluster, connect_async
from idunno.client.loop import LoopThread
from idunno.fs.errors import os_error

T = TypeVar("T")

Key: TypeAlias = tuple[str, str, float | None]

opener: Callable[..., Coroutine[Any, Any, Cluster]] = connect_async
"""The function that connects to a cluster; tests replace it."""


class Connection:
    """A cluster, used from any thread."""

    def __init__(self, where: str | None, timeout_s: float | None) -> None:
        self._thread = LoopThread()
        try:
            self.cluster = self._thread.run(opener(where, timeout_s=timeout_s))
        except BaseException:
            self._thread.close()
            raise

    @property
    def alive(self) -> bool:
        """Whether the connection is open and belongs to this process."""
        return not self._thread.closed

    def run(self, path: str, work: Coroutine[Any, Any, T], *, create: bool = False) -> T:
        """Run `work` in the connection's loop and wait. Raises OSError about `path` (errors.py)."""
        try:
            return self._thread.run(work)
        except IdunnoError as error:
            raise os_error(error, path, create=create) from error

    def post(self, work: Callable[[], object]) -> None:
        """Run `work` in the loop soon, if the connection is still open. Never waits."""
        if self.alive:
            self._thread.post(work)

    def close(self) -> None:
        self._thread.close(self.cluster.close)


_open: dict[Key, Connection] = {}
_lock = threading.Lock()
# The parent's connections, kept but never used: their finalisers could close them for the parent.
_inherited: list[dict[Key, Connection]] = []


def connection(where: str | None, timeout_s: float | None) -> Connection:
    """The connection to `where`, made on first use. Raises OSError."""
    chosen = where or os.environ.get("IDUNNO_CLUSTER", "")
    key = (chosen, os.environ.get("IDUNNO_HOME", ""), timeout_s)
    with _lock:
        found = _open.get(key)
        if found is None:
            try:
                found = _open[key] = Connection(chosen or None, timeout_s)
            except IdunnoError as error:
                raise os_error(error, chosen) from error
        return found


def close_all() -> None:
    """Close every connection of this process; the next use of a filesystem makes a new one."""
    with _lock:
        while _open:
            _open.popitem()[1].close()


def _after_fork() -> None:
    global _open, _lock
    _inherited.append(_open)
    _open, _lock = {}, threading.Lock()


os.register_at_fork(after_in_child=_after_fork)
atexit.register(close_all)
