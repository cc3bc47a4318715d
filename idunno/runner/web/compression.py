"""A call that compresses its response if it may. compressible.py decides that.

Rule 1: the gateway no longer sees the Content-Length, so it is checked here. A body that differs
        from it, or breaks off, never gets the end of its gzip stream, nor completes its call.
Rule 2: the loop takes a turn after each slice of a body.
"""

from __future__ import annotations

import zlib
from collections.abc import Coroutine
from typing import Any, Final

from idunno.models.hosted.web import Headers
from idunno.runner.interface.web import Message
from idunno.runner.web import compressible
from idunno.runner.web.call import TOO_LONG, AppCall

LEVEL: Final = 6
SLICE_BYTES: Final = 64 * 1024
"""About 2 ms of work."""
_GZIP_WINDOW: Final = 31


class CompressingCall(AppCall):
    """The call of a request that has `may_compress`. Most never change the defaults below."""

    _compressor: zlib._Compress | None = None  # until the body has ended
    _plain_missing: int | None = None  # of the app's Content-Length
    _is_sending = False  # it stays set if that is cancelled, which loses bytes

    def send(self, message: Message) -> Coroutine[Any, Any, None]:
        """Not `async`, which would cost every other response a coroutine."""
        if self._is_sending and not self._is_closed:
            raise RuntimeError("an earlier part of the response was not sent to its end")
        if self._compressor is None or message["type"] != "http.response.body":
            return AppCall.send(self, message)
        return self._compress(self._compressor, message)

    def _start(self, status: int, headers: Headers) -> None:
        if status == 304:
            headers = compressible.for_not_modified(headers, self.request)
        elif status == 200 and compressible.is_compressible(headers):
            headers = compressible.with_vary(headers)
            if compressible.wants_gzip(self.request):
                self._compressor = zlib.compressobj(LEVEL, wbits=_GZIP_WINDOW)
                self._plain_missing = compressible.length_of(headers)
                headers = compressible.for_gzip(headers)
        AppCall._start(self, status, headers)

    async def _compress(self, compressor: zlib._Compress, message: Message) -> None:
        body, has_more = memoryview(message.get("body", b"")).cast("B"), bool(message.get("more_body"))
        is_last = self._count(len(body), has_more=has_more)
        self._is_sending = True
        while len(body) > SLICE_BYTES and not self._is_closed:
            await self._send_part(compressor.compress(body[:SLICE_BYTES]), has_more=True)
            body = body[SLICE_BYTES:]
        data = b"" if self._is_closed else compressor.compress(body)
        if is_last:
            data += compressor.flush()
            self._compressor, self._missing = None, len(data)  # the app may report its end later
        elif self._plain_missing is None and body:  # the app may pause for long
            data += compressor.flush(zlib.Z_SYNC_FLUSH)
        await self._send_part(data, has_more=has_more)
        self._is_sending = False

    def _count(self, size: int, *, has_more: bool) -> bool:
        """Returns whether these are the body's last bytes. Raises RuntimeError."""
        if self._plain_missing is None:
            return not has_more
        if size > self._plain_missing:
            raise RuntimeError(TOO_LONG)
        if size < self._plain_missing and not has_more and not self._is_closed:
            raise RuntimeError("the response is shorter than its Content-Length")
        self._plain_missing -= size
        return not self._plain_missing

    async def _send_part(self, data: bytes, *, has_more: bool) -> None:
        """It gives the loop its turn, unless that completes the response."""
        await super().send({"type": "http.response.body", "body": data, "more_body": has_more})
