"""An ASGI server without a socket: an app's event loop, lifespan and scopes."""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
import traceback
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final, TypeVar
from urllib.parse import unquote

from idunno.base.errors import ModelFailed
from idunno.models.hosted.web import SHUTDOWN_S, WebRequest
from idunno.runner.interface.tracebacks import Tracebacks
from idunno.runner.interface.web import Message, Receive, Send

T = TypeVar("T")
_FAILURE: Final = b"Internal Server Error"
_FAILURE_HEADERS: Final = [(b"content-type", b"text/plain; charset=utf-8"), (b"content-length", b"%d" % len(_FAILURE))]


class Host:
    """A started app (runner/interface/web.py). Raises what `import_app` or its startup raises."""

    def __init__(self, import_app: Callable[[], Any]) -> None:
        loops = import_module("uvloop") if find_spec("uvloop") else asyncio  # as uvicorn chooses
        self.loop: asyncio.AbstractEventLoop = loops.new_event_loop()
        imported: Future[Any] = Future()
        threading.Thread(target=self._run, args=(import_app, imported), name="web app", daemon=True).start()
        self.app = self._asgi = imported.result()
        if not _is_asgi(self.app):
            from idunno.runtimes.web.wsgi import WsgiAdapter

            self._asgi = WsgiAdapter(self.app)
        self._path_has_root = self._asgi is not self.app or _strips_root_path(self.app)
        self._tracebacks = Tracebacks()
        self._lifespan = Lifespan(self._asgi)
        self.wait(self._lifespan.start())

    def _run(self, import_app: Callable[[], Any], imported: Future[Any]) -> None:
        """The import runs here too: objects such as SQLite's connections belong to a thread."""
        asyncio.set_event_loop(self.loop)
        try:
            imported.set_result(import_app())
        except BaseException as error:  # noqa: BLE001 - raised in the loading thread
            imported.set_exception(error)
            self.loop.close()
            return
        # anyio ends its threads with this task. Without one, each request would start a new thread.
        self.root = self.loop.create_task(asyncio.Event().wait())
        with suppress(asyncio.CancelledError):
            self.loop.run_until_complete(self.root)

    def wait(self, work: Coroutine[Any, Any, T], timeout_s: float | None = None) -> T:
        """Run `work` in the app's loop, from another thread."""
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(timeout_s)

    def close(self) -> None:
        try:
            self.wait(self._lifespan.stop(), SHUTDOWN_S)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the process ends all the same
            traceback.print_exception(error)

    async def serve(self, request: WebRequest, receive: Receive, send: Send) -> None:
        last: Message | None = None

        async def watched(message: Message) -> None:
            nonlocal last
            await send(message)
            last = message

        try:
            await self._asgi(self._scope(request), receive, watched)
        except (Exception, SystemExit) as error:
            self._tracebacks.show(error)
            if last is not None and (last["type"] == "http.response.start" or last.get("more_body")):
                raise ModelFailed(f"the app raised {type(error).__name__} in the middle of its response") from error
        if last is None:
            await send({"type": "http.response.start", "status": 500, "headers": _FAILURE_HEADERS})
            await send({"type": "http.response.body", "body": _FAILURE})

    def _scope(self, request: WebRequest) -> dict[str, Any]:
        path = request.root_path.encode() + request.path if self._path_has_root else request.path
        return {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.3"},  # from 2.4 on, `send` raises after a disconnect
            "http_version": request.http_version,
            "method": request.method,
            "scheme": request.scheme,
            "root_path": request.root_path,
            "path": unquote(path),
            "raw_path": path,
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


def _is_asgi(app: Any) -> bool:
    is_async = inspect.iscoroutinefunction(app) or inspect.iscoroutinefunction(type(app).__call__)
    return is_async or "receive" in inspect.signature(app).parameters


def _strips_root_path(app: Any) -> bool:
    """Whether the app expects `path` to begin with `root_path`, as ASGI says. Starlette does so
    since 0.35, but FastAPI replaces `root_path` if it has one of its own."""
    if (starlette := sys.modules.get("starlette")) is None or not hasattr(app, "__dict__"):
        return True
    has_own = "router" in vars(app) and vars(app).get("root_path")
    return not has_own and tuple(map(int, starlette.__version__.split(".")[:2])) >= (0, 35)
