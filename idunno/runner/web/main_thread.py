"""Lends the process's main thread to a web app. Signal handlers work only there."""

from __future__ import annotations

import os
import threading
import traceback
from collections.abc import Callable
from queue import SimpleQueue
from typing import Final

_work: Final = SimpleQueue[Callable[[], None] | None]()
"""At most one app, and the end."""
_is_free: Final = threading.Event()


def lend_during(serve: Callable[[], None]) -> None:
    """Run `serve` in another thread, while the main one runs what `start` is given."""

    def run() -> None:
        try:
            serve()
        except BaseException:  # noqa: BLE001 - as in the main thread, it ends the process
            traceback.print_exc()
            os._exit(1)
        _work.put(None)

    _is_free.set()
    threading.Thread(target=run, name="runner", daemon=True).start()
    while (work := _work.get()) is not None:
        work()


def start(work: Callable[[], None]) -> None:
    """Begin `work` in the main thread if that is lent, and else in a new one."""
    if _is_free.is_set():
        _is_free.clear()
        _work.put(work)
    else:
        threading.Thread(target=work, name="web app", daemon=True).start()
