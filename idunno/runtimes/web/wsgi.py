"""A WSGI app as an ASGI app.

Rule 1: a handler's thread waits for the loop only when it is ahead, since it may be the only one.
Rule 2: the loop is woken once for all events that are ready, of all requests. So a usual request
        changes its thread twice, and needs no task of its own.
Rule 3: a response ends at its next chunk when its client has gone.
Rule 4: a request whose client has left before it got a thread is not run.
"""

from __future__ import annotations

import asyncio
import io
from collections import deque
from collections.abc import Callable, Iterable
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

import a2wsgi.wsgi

from idunno.runner.interface.web import HasLeft, Message, Receive, Send, never_leaves
from idunno.runtimes.web.handler_threads import HandlerThreads

UNSENT_MAX: Final = 3
"""Events of one response: a usual one has its head, its body and its end."""
_END: Final[Message] = {"type": "http.response.body", "body": b""}


class WsgiAdapter:
    """Create it in the app's loop. `handlers` replaces a pool of `threads`."""

    def __init__(self, app: Any, threads: int, handlers: HandlerThreads | None) -> None:
        self._app = app
        self._handlers = handlers or HandlerThreads(threads)
        self._is_multithread = threads > 1
        self._mailbox = _Mailbox(asyncio.get_running_loop())

    async def __call__(
        self, scope: dict[str, Any], receive: Receive, send: Send, has_left: HasLeft = never_leaves
    ) -> None:
        if scope["type"] != "http":
            return
        environ = self._environ(scope, (await receive()).get("body", b""))
        response = _Response(self._mailbox)
        self._handlers.submit(partial(copy_context().run, response.produce, self._app, environ, has_left))
        await response.forward(receive, send)

    def _environ(self, scope: Any, body: bytes) -> dict[str, Any]:
        query, scope["query_string"] = scope["query_string"], b""  # a2wsgi takes only ASCII
        # As in gunicorn: X_User would pass for X-User, which a proxy may vouch for.
        scope["headers"] = [header for header in scope["headers"] if b"_" not in header[0]]
        build: Callable[..., Any] = a2wsgi.wsgi.build_environ  # prefixes.py replaces it
        environ: dict[str, Any] = build(scope, io.BytesIO(body))
        environ["QUERY_STRING"] = query.decode("latin-1")
        environ["wsgi.multithread"], environ["wsgi.input_terminated"] = self._is_multithread, True
        return environ


class _Mailbox:
    """The events on their way from the handlers' threads to the loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._events: deque[tuple[_Response, Message | None]] = deque()
        self._is_due = False

    def post(self, response: _Response, event: Message | None) -> None:
        self._events.append((response, event))
        if not self._is_due:
            self._is_due = True
            self.loop.call_soon_threadsafe(self._deliver)

    def _deliver(self) -> None:
        self._is_due = False  # first, so that an event is either seen below or wakes the loop again
        while self._events:
            response, event = self._events.popleft()
            response.on_event(event)


class _Response:
    """The response to one request. Its last event is None, when the handler has returned."""

    def __init__(self, mailbox: _Mailbox) -> None:
        self._mailbox = mailbox
        self._unsent: deque[Message | None] = deque()
        self._arrival: asyncio.Future[None] | None = None
        self._posted = 0
        self._room = SimpleQueue[None]()  # an item for each event that was sent
        self._is_unwanted = False
        self._errors: list[BaseException] = []

    # -- in the loop -------------------------------------------------------------------------------

    def on_event(self, event: Message | None) -> None:
        self._unsent.append(event)
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)

    async def forward(self, receive: Receive, send: Send) -> None:
        """Returns when the handler has. Raises its exception, or that of `send`."""
        disconnect: asyncio.Future[Message] | None = None
        try:
            while (event := await self._next_event()) is not None:
                has_returned = bool(self._unsent) and self._unsent[-1] is None
                if disconnect is None and not has_returned:
                    disconnect = asyncio.ensure_future(receive())
                    disconnect.add_done_callback(lambda _: self._abandon())
                try:
                    if not self._is_unwanted:
                        await send(event)
                except Exception as error:  # noqa: BLE001 - raised below
                    self._errors.append(error)
                    self._abandon()
                self._room.put(None)
        finally:
            self._abandon()
            if disconnect is not None:
                disconnect.cancel()
        if self._errors:
            raise self._errors.pop()

    async def _next_event(self) -> Message | None:
        if not self._unsent:
            self._arrival = self._mailbox.loop.create_future()
            await self._arrival
        return self._unsent.popleft()

    def _abandon(self) -> None:
        self._is_unwanted = True
        self._room.put(None)

    # -- in a handler's thread ---------------------------------------------------------------------

    def produce(self, app: Any, environ: dict[str, Any], has_left: HasLeft) -> None:
        try:
            if not self._is_unwanted and not has_left():  # it may have waited long for a thread
                self._write_all(app(environ, self._start_response))
                self._post(_END)
        except BaseException as error:  # noqa: BLE001 - raised in the loop
            self._errors.append(error)
        self._mailbox.post(self, None)

    def _start_response(
        self, status: str, headers: Iterable[tuple[str, str]], exc_info: Any = None
    ) -> Callable[[bytes], None]:
        if exc_info is not None:
            if self._posted:  # as PEP 3333 asks: the error page would go out with the first status
                raise exc_info[1]
            self._errors.append(exc_info[1])
        if not self._posted:
            encoded = [
                (name.strip().encode("latin-1").lower(), value.strip().encode("latin-1")) for name, value in headers
            ]
            self._post({"type": "http.response.start", "status": int(status.partition(" ")[0]), "headers": encoded})
        return self._write

    def _write_all(self, chunks: Iterable[bytes]) -> None:
        try:
            for chunk in chunks:
                self._write(chunk)
                if self._is_unwanted:
                    break
        finally:
            if hasattr(chunks, "close"):
                chunks.close()

    def _write(self, chunk: bytes) -> None:
        self._post({"type": "http.response.body", "body": chunk, "more_body": True})

    def _post(self, event: Message) -> None:
        if self._is_unwanted:
            return
        self._posted += 1
        if self._posted > UNSENT_MAX:
            self._room.get()
        self._mailbox.post(self, event)
