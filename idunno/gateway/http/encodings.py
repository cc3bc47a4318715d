# Compressed request bodies.
#
# Rule 1: this runs in threads, and decompresses no more than the body limit: a megabyte of gzip can
#         hold a gigabyte.
from __future__ import annotations

import asyncio
import zlib
from typing import Final

from idunno.base.errors import DecodeError, IdunnoError, TooLarge
from idunno.gateway.http import config
from idunno.gateway.http.errors import UnsupportedEncoding
from idunno.gateway.http.request import Handler, Request

MEMBERS_MAX: Final = 100
"""The limit on concatenated gzip files. Each costs a copy of the rest."""
WINDOWS: Final = {b"gzip": (31,), b"x-gzip": (31,), b"deflate": (15, -15)}
"""zlib's `wbits` for each encoding. Some clients send deflate without the zlib header."""


def decompressing(handler: Handler, encoding: bytes) -> Handler:
    """A handler that gives `handler` the decompressed body. Raises UnsupportedEncoding."""
    encoding = encoding.strip().lower()
    if encoding in (b"", b"identity"):
        return handler
    if encoding not in WINDOWS:
        shown = encoding.decode(errors="replace")[:40]
        raise UnsupportedEncoding(f"unsupported Content-Encoding {shown}: use gzip, or send the body uncompressed")

    def handle(request: Request) -> None:
        work = asyncio.get_running_loop().run_in_executor(None, decompress, request.body, encoding)

        def done(found: asyncio.Future[bytes]) -> None:
            if found.cancelled() or request.is_over:
                return
            error = found.exception()
            if isinstance(error, IdunnoError):
                request.refuse(error)
            else:
                request.replace_body(found.result())
                request.handle(handler)

        work.add_done_callback(done)

    return handle


def decompress(body: bytes, encoding: bytes) -> bytes:
    """Raises DecodeError for damaged bodies, and TooLarge."""
    for window in WINDOWS[encoding]:
        found = _members(body, window)
        if found is None:
            continue
        if len(found) > config.BODY_BYTES_MAX:
            del found  # the error's trace would keep it
            raise TooLarge(f"the body has more than {config.BODY_BYTES_MAX >> 20} MiB after decompression")
        return found
    raise DecodeError(f"the body is not {encoding.decode()}, or it is cut off")


def _members(body: bytes, window: int) -> bytes | None:
    """The decompressed `body`, up to a byte beyond the limit. None: it is damaged."""
    parts, room = [], config.BODY_BYTES_MAX + 1
    for _ in range(MEMBERS_MAX):
        decompressor = zlib.decompressobj(window)
        try:
            parts.append(decompressor.decompress(body, room))
        except zlib.error:
            return None
        room, body = room - len(parts[-1]), decompressor.unused_data.lstrip(b"\0")
        if not room or (decompressor.eof and not body):
            return b"".join(parts)
        if not decompressor.eof:
            return None
    return None
