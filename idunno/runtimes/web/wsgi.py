"""A WSGI app as an ASGI app: a2wsgi, and an end to responses whose client has gone."""

from __future__ import annotations

import asyncio
import io
import threading
from collections.abc import Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from typing import Any, Final

from a2wsgi.wsgi import WSGIResponder

from idunno.runner.interface.web import Receive, Send

UNSENT_MAX: Final = 3
"""Events of one response: a usual one has its head, its body and its end."""


class _Responder(WSGIResponder):
    """One request. Its thread waits for the loop only when it is ahead: it may be the only one."""

    def __init__(self, app: Any, handlers: Any) -> None:
        super().__init__(app, handlers, send_queue_size=0)
        self.room = threading.Semaphore(UNSENT_MAX)

    def send(self, message: Any) -> None:
        self.room.acquire()
        self.loop.call_soon_threadsafe(self.send_queue.put_nowait, message)


class WsgiAdapter:
    def __init__(self, app: Any, threads: int, handlers: Executor | None) -> None:
        self._app = app
        self._handlers = handlers or ThreadPoolExecutor(threads, "WSGI")
        self._is_multithread = threads > 1

    async def __call__(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        body = (await receive()).get("body", b"")
        over: asyncio.Future[Any] = asyncio.ensure_future(receive())
        errors: list[Exception] = []
        responder: Any = _Responder(self._chunks, self._handlers)

        async def deliver(message: Any) -> None:
            try:
                if not over.done():
                    await send(message)
            except Exception as error:  # noqa: BLE001 - raised below
                errors.append(error)
                over.cancel()
            responder.room.release()

        scope["idunno"] = body, scope["query_string"], over
        scope["query_string"] = b""  # a2wsgi takes only ASCII
        # As in gunicorn: X_User would pass for X-User, which a proxy may vouch for.
        scope["headers"] = [header for header in scope["headers"] if b"_" not in header[0]]
        try:
            # If a2wsgi were cancelled or failed to send, the app's thread would wait for ever.
            await asyncio.shield(responder(scope, receive, deliver))
        finally:
            over.cancel()
        if errors:
            raise errors[0]

    def _chunks(self, environ: Any, start_response: Any) -> Iterator[bytes]:
        """The WSGI app that a2wsgi runs."""
        body, query, over = environ["asgi.scope"].pop("idunno")
        if over.cancelled():  # it has timed out while it waited for a thread
            return
        environ["wsgi.multithread"] = self._is_multithread
        environ["wsgi.input"], environ["wsgi.input_terminated"] = io.BytesIO(body), True
        environ["QUERY_STRING"] = query.decode("latin-1")
        chunks = self._app(environ, start_response)
        try:
            for chunk in chunks:
                yield chunk
                if over.done():
                    break
        finally:
            if hasattr(chunks, "close"):
                chunks.close()
