# The connections of pickled clients and of filesystems: one for each address in a process, made on
# first use.
#
# Rule 1: a fork's child begins without connections. It must not touch those of its parent, because
#         both processes would write into the same sockets.
from __future__ import annotations

import atexit
import os
import threading
from collections.abc import Callable, Coroutine, Hashable
from typing import Any

from idunno.client import api
from idunno.client.connection.address import Address, reconnect
from idunno.client.loop import LoopThread

type Connection = tuple[LoopThread, api.Cluster]

_open: dict[Hashable, Connection] = {}
_lock = threading.Lock()
# The parent's connections are kept, since their finalisers could close them for the parent too.
_inherited: list[dict[Hashable, Connection]] = []


def open_connection(opening: Callable[[], Coroutine[Any, Any, api.Cluster]]) -> Connection:
    thread = LoopThread()
    try:
        return thread, thread.run(opening())
    except BaseException:
        thread.close()
        raise


def connection(address: Address) -> Connection:
    """Raises Unauthenticated, Unavailable, Incompatible."""

    def opening() -> Coroutine[Any, Any, api.Cluster]:
        return reconnect(address, lambda where: api.connect_async(where, timeout_s=address.timeout_s))

    return open_once(address, opening)


def open_once(key: Hashable, opening: Callable[[], Coroutine[Any, Any, api.Cluster]]) -> Connection:
    if (found := _open.get(key)) is not None:  # without waiting for a thread that connects elsewhere
        return found
    with _lock:
        if key not in _open:
            _open[key] = open_connection(opening)
        return _open[key]


def close_all() -> None:
    """The next use makes a new connection."""
    with _lock:
        while _open:
            thread, cluster = _open.popitem()[1]
            thread.close(cluster.close)


def _after_fork() -> None:
    global _open, _lock
    _inherited.append(_open)
    _open, _lock = {}, threading.Lock()


os.register_at_fork(after_in_child=_after_fork)
atexit.register(close_all)
