"""The base of an app whose event loop runs in another thread."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextvars import copy_context
from pathlib import Path
from typing import Any, TypeVar

from idunno.base.errors import ModelFailed
from idunno.models.hosted.web import WebRequest
from idunno.runner.interface.web import WebApp
from idunno.runtimes.web.common.responses import collect

T = TypeVar("T")


class RunningApp(WebApp):
    """The base of a WebApp: it lets other threads use the app's loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, folder: Path, threads: int) -> None:
        self.loop, self.folder, self.threads = loop, folder, threads
        self.name = "localhost"  # the Host header of rows
        self.is_closed = False
        self._context = copy_context()

    def call_soon(self, callback: Callable[..., object], *arguments: Any) -> None:
        self.loop.call_soon_threadsafe(callback, *arguments, context=self._context.copy())

    def wait(self, work: Coroutine[Any, Any, T], timeout_s: float | None = None) -> T:
        """Run `work` in the app's loop, from another thread."""
        return self.begin(work).result(timeout_s)

    def begin(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        return self._context.copy().run(asyncio.run_coroutine_threadsafe, work, self.loop)

    async def status_of(self, request: WebRequest, body: bytes) -> int:
        try:
            return (await collect(self, request, body)).status
        except ModelFailed:
            return 500
