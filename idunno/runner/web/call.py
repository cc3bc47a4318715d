"""One request in a web app's loop: ASGI's `receive` and `send`, and the events of its response.

Rule 1: an event is all that the app has sent since the last one, up to the limit of its step. It is
        kept until a poll asks for the next, so a poll may be repeated.
Rule 2: a first event that would exceed that limit is announced once, so that the gateway can find
        memory for all of it, or refuse the request before its client has a head.
Rule 3: `send` waits while EVENT_BYTES are unsent.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.ipc.inference import WebEvent, WebStep
from idunno.models.hosted.web import EVENT_BYTES, WHOLE_BYTES_MAX, Headers, WebRequest
from idunno.runner.interface.web import Message
from idunno.runner.web.unsent import Unsent

TOO_LONG: Final = "the response is longer than its Content-Length"
_NO_EVENT: Final = (WebEvent(), b"")


class AppCall:
    """`on_progress` is called for all that the app sends, with whether it is the head."""

    task: asyncio.Task[None]

    def __init__(
        self,
        number: int,
        request: WebRequest,
        body: bytes,
        is_declared: bool,
        on_progress: Callable[[AppCall, bool], None],
    ) -> None:
        self.number, self.request, self.body = number, request, body
        self.is_declared = is_declared  # it is for the route that is free of effects
        self.began_s = math.inf
        self.cancel_s = math.inf  # when its handler is cancelled
        self.step: WebStep | None = None  # the one that waits for an event
        self.step_s = 0.0  # when that step came
        self.due_s = 0.0  # when that step is answered in any case; without one, when the call expires
        self.status = self.events = 0
        self.headers: Headers = []
        self.error: IdunnoError | None = None
        self._on_progress = on_progress
        self._unsent = Unsent()
        self._kept: tuple[WebEvent, bytes | memoryview] = _NO_EVENT
        self._missing = math.inf  # of the Content-Length
        self._is_read = self._has_ended = self._is_closed = self._is_announced = False
        self._changed = asyncio.Event()

    @property
    def is_complete(self) -> bool:
        """WSGI adapters and middleware report the end only some time after the last byte."""
        return self._has_ended or self._missing <= 0

    def has_left(self) -> bool:
        """Whether nobody waits for the response any more."""
        return self._is_closed

    def has_event(self, arrived: int) -> bool:
        """The start of a response of known length waits a little for its rest."""
        enough = 1 if self.events or self._missing == math.inf else EVENT_BYTES
        return self.is_complete or arrived < self.events or self._unsent.size >= enough

    def event(self, arrived: int, bytes_max: int) -> tuple[WebEvent, bytes | memoryview]:
        """The one after the first `arrived`. It is empty if there is none yet. `bytes_max`: as in
        WebStep."""
        if arrived < self.events:
            return self._kept
        if not self.status:
            return _NO_EVENT
        unsent, is_first, is_complete = self._unsent, not self.events, self.is_complete
        if bytes_max:
            limit = bytes_max if bytes_max < WHOLE_BYTES_MAX else WHOLE_BYTES_MAX  # `min` is slower
            if is_first and unsent.size > limit and not self._is_announced:
                self._is_announced = True
                return WebEvent(waiting=unsent.size), b""
        else:
            is_whole = is_first and is_complete and unsent.size <= WHOLE_BYTES_MAX
            limit = WHOLE_BYTES_MAX if is_whole else EVENT_BYTES
        data = unsent.take(limit)
        is_last, waiting = is_complete and not unsent.size, unsent.size if bytes_max else 0
        self._kept = WebEvent(self.status, self.headers if is_first else [], is_last, waiting), data
        self.events += 1
        self._changed.set()
        return self._kept

    def close(self, cancel_s: float) -> None:
        """No step will follow. What runs after a complete response is never cancelled."""
        self._is_closed = True
        self._kept = _NO_EVENT
        if self._unsent.size:
            self._unsent = Unsent()
        self._changed.set()
        if not self.is_complete and self.began_s < math.inf:  # else it will never begin
            self.cancel_s = min(self.cancel_s, cancel_s)

    def end_response(self) -> None:
        """End an endless response as if the app had, so that it does not count as a failure."""
        if not self._has_ended:
            self._has_ended = True
            self.task.cancel()

    async def receive(self) -> Message:
        if not self._is_read:
            self._is_read = True
            return {"type": "http.request", "body": self.body, "more_body": False}
        while not self._has_ended and (self.is_complete or not self._is_closed):
            self._changed.clear()
            await self._changed.wait()
        return {"type": "http.disconnect"}

    async def send(self, message: Message) -> None:
        if self._has_ended or message["type"] != ("http.response.body" if self.status else "http.response.start"):
            raise RuntimeError(f"the ASGI event {message['type']!r} is out of order")
        if not self.status:
            self._start(int(message["status"]), _plain_headers(message))
            return
        while self._unsent.size >= EVENT_BYTES:
            self._changed.clear()
            await self._changed.wait()
        body = message.get("body", b"")
        if type(body) is not bytes:  # the app may reuse its buffer
            body = memoryview(body).tobytes()
        if len(body) > self._missing:
            raise RuntimeError(TOO_LONG)
        if not self._is_closed:
            self._unsent.add(body)
            self._missing -= len(body)
        if not message.get("more_body"):
            self._has_ended, self.cancel_s = True, math.inf
            self._changed.set()
        self._on_progress(self, False)
        if not self.is_complete:  # a generator may never await, and a poll takes two turns of the loop
            await asyncio.sleep(0)
            await asyncio.sleep(0)

    def _start(self, status: int, headers: Headers) -> None:
        if not 200 <= status <= 599:
            raise RuntimeError(f"{status} is not the status of a response")
        self.status, self.headers = status, headers
        for name, value in headers:
            if name.lower() == b"content-length" and value.isdigit():
                self._missing = int(value)
        if not self._is_closed:
            self.cancel_s = math.inf
        self._on_progress(self, True)


def _plain_headers(start: Message) -> Headers:
    """An app may give any iterables and buffers."""
    headers = []
    for name, value in start.get("headers", ()):
        is_plain = type(name) is bytes and type(value) is bytes
        headers.append((name, value) if is_plain else (bytes(name), bytes(value)))
    return headers
