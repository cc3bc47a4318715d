"""An ASGI server without a socket: an app's event loop, lifespan and scopes."""

from __future__ import annotations

import asyncio
import inspect
import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

from idunno.base.errors import ModelFailed
from idunno.models.hosted.web import WSGI_THREADS, WebRequest
from idunno.runner.hints.board import TRAFFIC
from idunno.runner.hints.loop import LoopWatch
from idunno.runner.interface.causes import report_exception
from idunno.runner.interface.model_code import signature_of
from idunno.runner.interface.tracebacks import Tracebacks
from idunno.runner.interface.web import HasLeft, Message, Receive, Send, never_leaves
from idunno.runner.stop.ending import ENDING
from idunno.runtimes.web.caught_errors import prints_errors, report_caught_errors
from idunno.runtimes.web.common.running import RunningApp
from idunno.runtimes.web.handler_threads import HandlerThreads
from idunno.runtimes.web.prefixes import PREFIX

ERROR_CHARACTERS_MAX: Final = 400
SIGNAL_TURNS: Final = 3
"""A loop reads a signal in one turn, and calls its handler in the next."""
_FAILURE: Final = b"Internal Server Error"
_FAILURE_HEADERS: Final = [(b"content-type", b"text/plain; charset=utf-8"), (b"content-length", b"%d" % len(_FAILURE))]


class Host(RunningApp):
    """An app in the running event loop (runner/interface/web.py). `threads`: for its handlers, or
    0 for the default. `handlers` replaces a WSGI app's pool."""

    is_in_process = True
    threads_variable = ""

    def __init__(self, app: Any, folder: Path, threads: int, handlers: HandlerThreads | None = None) -> None:
        self.app = self._asgi = app
        super().__init__(asyncio.get_running_loop(), folder, threads or WSGI_THREADS)
        self._is_wsgi = not is_asgi(app)
        if self._is_wsgi:
            from idunno.runtimes.web.wsgi import WsgiAdapter

            self._asgi = WsgiAdapter(app, self.threads, handlers)
        elif threads:
            _limit_threads(threads)
        self._loop_watch = None if self._is_wsgi else LoopWatch(str(folder))
        self._tracebacks = Tracebacks()
        self._lifespan = Lifespan(self._asgi)
        self._stopped = asyncio.Event()
        self._tasks_at_signal: set[asyncio.Task[Any]] = set()
        self._error, self._error_s = "", 0.0
        report_caught_errors(self._on_caught_error)

    async def run(self, started: Future[Host]) -> None:
        """Returns after `close`. anyio keeps its threads as long as this task runs."""
        try:
            await self._lifespan.start()
        except Exception as error:
            started.set_exception(error)  # a script may catch it
            raise
        started.set_result(self)
        await self._stopped.wait()
        for _ in range(SIGNAL_TURNS):
            await asyncio.sleep(0)
        if of_handler := asyncio.all_tasks() - self._tasks_at_signal:
            await asyncio.wait(of_handler)

    def close(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        try:
            self.wait(self._lifespan.stop())
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the process ends all the same
            traceback.print_exception(error)
            ENDING.status = ENDING.status or 1
        self._tasks_at_signal = asyncio.all_tasks(self.loop)
        ENDING.begin()
        with suppress(RuntimeError):  # the signal's handler has closed the loop
            self.call_soon(self._stopped.set)

    async def serve(self, request: WebRequest, receive: Receive, send: Send, has_left: HasLeft = never_leaves) -> None:
        last: Message | None = None

        async def watched(message: Message) -> None:
            nonlocal last
            await send(message)
            last = message

        TRAFFIC.begun += 1
        if self._loop_watch is not None:
            self._loop_watch.on_request()
        try:
            if self._is_wsgi:
                await self._asgi(self._scope(request), receive, watched, has_left)
                if has_left():  # it may have been skipped, which is no failure
                    return
            else:
                await self._asgi(self._scope(request), receive, watched)
        except (Exception, SystemExit) as error:
            self._note_error(error)
            self._tracebacks.show(error)
            if last is not None and (last["type"] == "http.response.start" or last.get("more_body")):
                raise ModelFailed(f"the app raised {type(error).__name__} in the middle of its response") from error
        finally:
            TRAFFIC.ended += 1
        if last is None:
            await send({"type": "http.response.start", "status": 500, "headers": _FAILURE_HEADERS})
            await send({"type": "http.response.body", "body": _FAILURE})

    def watch_gpus(self, report: Callable[[bool], None]) -> None:
        """Only a container gets GPUs."""

    def cpu_s(self) -> float:
        return time.process_time()

    def error_since(self, time_s: float) -> str:
        return self._error if self._error_s >= time_s else ""

    def _on_caught_error(self, sender: object, **details: object) -> None:
        if (error := sys.exception()) is not None:
            self._note_error(error)
            if prints_errors(sender):
                report_exception(error)
            else:
                self._tracebacks.show(error)

    def _note_error(self, error: BaseException) -> None:
        self._error = "".join(traceback.format_exception_only(error))[:ERROR_CHARACTERS_MAX]
        self._error_s = time.monotonic()

    def _scope(self, request: WebRequest) -> dict[str, Any]:
        path = unquote(request.path.decode()) if request.path.isascii() else unquote(request.path)  # text is faster
        # Else a router that strips the prefix would see another path than the middleware before it.
        prefix = "" if request.root_path in path else request.root_path
        return {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.3"},  # from 2.4 on, `send` raises after a disconnect
            "http_version": request.http_version,
            "method": request.method,
            "scheme": request.scheme,
            "root_path": prefix,
            PREFIX: prefix,
            "path": path,
            "raw_path": request.path,
            "query_string": request.query,
            "headers": request.headers,
            "client": request.client,
            "server": request.server,
            "state": self._lifespan.state.copy(),
        }


class Lifespan:
    """The server's side of ASGI's lifespan protocol, which an app need not support."""

    def __init__(self, app: Any) -> None:
        self.state: dict[str, Any] = {}
        self._app = app
        self._to_app: asyncio.Queue[Message] = asyncio.Queue(2)
        self._from_app: asyncio.Queue[Message] = asyncio.Queue(3)
        self._error: Exception | None = None

    async def start(self) -> None:
        self._task = asyncio.create_task(self._run())
        await self._step("startup")

    async def stop(self) -> None:
        if not self._task.done():
            await self._step("shutdown")

    async def _run(self) -> None:
        scope = {"type": "lifespan", "asgi": {"version": "3.0", "spec_version": "2.0"}, "state": self.state}
        try:
            await self._app(scope, self._to_app.get, self._from_app.put)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - without a `failed` event, it only lacks the protocol
            self._error = error if isinstance(error, Exception) else None
        await self._from_app.put({"type": "ended"})

    async def _step(self, name: str) -> None:
        await self._to_app.put({"type": f"lifespan.{name}"})
        event = await self._from_app.get()
        if event["type"] == f"lifespan.{name}.failed":
            last_line = str(event.get("message", "")).strip().rpartition("\n")[2]
            raise self._error or ModelFailed(f"the app's {name} failed: {last_line}")


def is_asgi(app: Any) -> bool:
    is_async = inspect.iscoroutinefunction(app) or inspect.iscoroutinefunction(type(app).__call__)
    return is_async or "receive" in signature_of(app).parameters


def _limit_threads(threads: int) -> None:
    """Those for an ASGI app's `def` routes: Starlette uses anyio's, and Quart the loop's."""
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(threads))
    if "anyio" in sys.modules:
        import_module("anyio.to_thread").current_default_thread_limiter().total_tokens = threads
