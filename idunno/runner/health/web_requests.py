"""Counts the outcomes of a web app's requests, and probes its declared route while that fails."""

from __future__ import annotations

import asyncio
import time
from typing import Final

from idunno.models.hosted.routes import ROWS, RouteNames
from idunno.models.hosted.web import ROW_BYTES_MAX, WebRequest, is_declared
from idunno.models.signature import Signature
from idunno.runner.health.streaks import PROBE_S, Fingerprint, Streaks
from idunno.runner.interface import timeouts
from idunno.runner.interface.web import WebApp

_VARYING_HEADERS: Final = (
    b"trace",
    b"x-request-id",
    b"x-forwarded-",
    b"x-real-ip",
    b"x-amzn-",
    b"cf-",
)
"""The starts of the headers that differ between equal requests."""


class WebWatch:
    """The watch over one app. It runs in the app's loop."""

    def __init__(self, streaks: Streaks, app: WebApp, signature: Signature) -> None:
        self._streaks, self._app, self._declared = streaks, app, signature.route
        self._names = RouteNames(signature.path_words, signature.route)
        self._timeout_s = timeouts.call_s(signature)
        self._sample: tuple[WebRequest, bytes] | None = None
        self._probing: asyncio.Task[None] | None = None

    def saw(self, request: WebRequest, body: bytes, status: int, began_s: float) -> None:
        if not status or 400 <= status < 500 or request.tunnel == "upload":  # its body is unknown
            return
        route = ROWS if is_declared(request, self._declared) else self._names.of(request, exists=True)
        if status >= 500:
            self._streaks.failed(route, _fingerprint(request, body), self._app.error_since(began_s), began_s)
            if route == ROWS and (self._probing is None or self._probing.done()):
                self._probing = asyncio.create_task(self._probe_while_failing())
        elif self._streaks.succeeded(route, began_s):
            self._streaks.remember(route, _fingerprint(request, body), began_s)
            if route == ROWS and len(body) <= ROW_BYTES_MAX:
                self._sample = request, body

    async def _probe_while_failing(self) -> None:
        status = 500
        while status >= 500:
            await asyncio.sleep(PROBE_S + 0.1)  # a timer may fire a moment early
            began_s = time.monotonic()
            if self._sample is None or not self._streaks.take_probe(began_s):
                return
            request, body = self._sample
            try:
                status = await asyncio.wait_for(self._app.status_of(request, body), self._timeout_s)
            except TimeoutError:  # it may only be busy
                return
            self.saw(request, body, status, began_s)


def _fingerprint(request: WebRequest, body: bytes) -> Fingerprint:
    headers = tuple(header for header in request.headers if not header[0].startswith(_VARYING_HEADERS))
    return hash((request.path, request.query, headers, body[:ROW_BYTES_MAX], len(body)))
