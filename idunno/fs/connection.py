# One connection to a cluster, shared by all filesystems and threads of a
# process (client/shared.py).
#
# Rule 1: a filesystem holds no connection, only the arguments that find one here. So it can be
#         pickled, and it works after a fork.
from __future__ import annotations

import os
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any

from idunno.base.errors import IdunnoError
from idunno.base.ids import LOGIN_PREFIX, LOGIN_VARIABLE
from idunno.client import shared
from idunno.client.api import Cluster, connect_async
from idunno.client.loop import LoopThread
from idunno.fs.errors import os_error

opener: Callable[..., Coroutine[Any, Any, Cluster]] = connect_async
"""The function that connects to a cluster; tests replace it."""


@dataclass(frozen=True)
class Connection:
    """A cluster, used from any thread."""

    _thread: LoopThread
    cluster: Cluster

    @property
    def alive(self) -> bool:
        """Whether the connection is open and belongs to this process."""
        return not self._thread.closed

    def run[T](self, path: str, work: Coroutine[Any, Any, T], *, create: bool = False) -> T:
        """Run `work` in the connection's loop and wait. Raises OSError about `path` (errors.py)."""
        try:
            return self._thread.run(work)
        except IdunnoError as error:
            raise os_error(error, path, create=create) from error

    def post(self, work: Callable[[], object]) -> None:
        """Run `work` in the loop soon, if the connection is still open. Never waits."""
        if self.alive:
            self._thread.post(work)


def connection(where: str | None, timeout_s: float | None) -> Connection:
    """The connection to `where`, made on first use. Raises OSError."""
    chosen = where or os.environ.get("IDUNNO_CLUSTER", "")
    login = (bool(where), hash(os.environ[LOGIN_VARIABLE])) if LOGIN_VARIABLE in os.environ else None
    key = (chosen, os.environ.get("IDUNNO_HOME", ""), login, timeout_s)
    try:
        return Connection(*shared.open_once(key, lambda: opener(where or None, timeout_s=timeout_s)))
    except IdunnoError as error:
        raise os_error(error, "" if LOGIN_PREFIX in chosen else chosen) from error
