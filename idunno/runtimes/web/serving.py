"""Serves an app in the thread that has made it, until the process ends."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import Context, copy_context
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from idunno.base.errors import ModelFailed
from idunno.runtimes.web.handler_threads import HandlerThreads
from idunno.runtimes.web.host import Host, is_asgi


def new_loop() -> asyncio.AbstractEventLoop:
    """The current thread's new event loop, of the kind that uvicorn would choose."""
    loops = import_module("uvloop") if find_spec("uvloop") else asyncio
    loop: asyncio.AbstractEventLoop = loops.new_event_loop()
    asyncio.set_event_loop(loop)
    return loop


class Serving:
    """The life of one app. `threads` overrides the number that its server has."""

    def __init__(self, folder: Path, threads: int = 0, host_class: type[Host] = Host) -> None:
        self.started: Future[Host] = Future()
        self.has_app = threading.Event()
        self._folder, self._threads, self._host_class = folder, threads, host_class

    def run(self, work: Callable[[], object]) -> None:
        """Until the app has started, an exception of `work` goes to `started`."""
        try:
            work()
        except BaseException as error:
            if not self.started.done():
                self.started.set_exception(error)
            elif self.started.exception() is None:
                raise

    def here(self, app: Any, threads: int, loop: asyncio.AbstractEventLoop | None = None) -> None:
        """Returns when the app has stopped. `loop`: the one that its import has seen."""
        if is_asgi(app):
            loop = new_loop() if loop is None or loop.is_closed() else loop
            loop.run_until_complete(self.in_loop(app))
        else:
            self._wsgi(app, self._threads or threads)

    async def in_loop(self, app: Any) -> None:
        """As `here`, in a running loop."""
        self._take()
        await self._host_class(app, self._folder, self._threads).run(self.started)

    def _wsgi(self, app: Any, threads: int) -> None:
        """The loop has another thread: a handler may call `asyncio.run`, or Django's ORM."""
        self._take()
        handlers = HandlerThreads(0)  # only this thread

        async def host() -> None:
            try:
                await Host(app, self._folder, threads, handlers if threads == 1 else None).run(self.started)
            finally:
                handlers.shutdown()

        def run_loop() -> None:
            self.run(lambda: new_loop().run_until_complete(host()))

        # Only the importing thread has what the import has set, such as the precision of decimals.
        context = copy_context() if threads == 1 else Context()
        threading.Thread(target=context.run, args=(run_loop,), name="web loop", daemon=True).start()
        handlers.work()

    def _take(self) -> None:
        if self.has_app.is_set():
            error = ModelFailed("the script starts several servers, but a version is one app: start only one")
            sys.stderr.write(f"{error}\n")
            raise error
        self.has_app.set()
