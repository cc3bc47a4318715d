"""A WSGI app as an ASGI app: a2wsgi, and an end to responses whose client has gone."""

from __future__ import annotations

import asyncio
import io
from collections.abc import Iterator
from concurrent.futures import Executor
from typing import Any

from a2wsgi import WSGIMiddleware

from idunno.runner.interface.web import Receive, Send


class WsgiAdapter:
    def __init__(self, app: Any, threads: int, handlers: Executor | None) -> None:
        self._app = app
        self._middleware: Any = WSGIMiddleware(self._chunks, workers=threads, send_queue_size=2)
        if handlers is not None:
            self._middleware.executor = handlers  # type: ignore[assignment]
        self._is_multithread = threads > 1

    async def __call__(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return
        body = (await receive()).get("body", b"")
        over: asyncio.Future[Any] = asyncio.ensure_future(receive())
        errors: list[Exception] = []

        async def deliver(message: Any) -> None:
            try:
                if not over.done():
                    await send(message)
            except Exception as error:  # noqa: BLE001 - raised below
                errors.append(error)
                over.cancel()

        scope["idunno"] = body, scope["query_string"], over
        scope["query_string"] = b""  # a2wsgi takes only ASCII
        # As in gunicorn: X_User would pass for X-User, which a proxy may vouch for.
        scope["headers"] = [header for header in scope["headers"] if b"_" not in header[0]]
        try:
            # If a2wsgi were cancelled or failed to send, the app's thread would wait for ever.
            await asyncio.shield(self._middleware(scope, receive, deliver))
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
