"""Compressed responses, which Triton's clients can ask for."""

from __future__ import annotations

import asyncio
import re
import zlib
from typing import Final

from idunno.plugins.protocols.interface.serving import Request

COMPRESSED_BYTES_MIN: Final = 1400
"""Smaller responses are one packet anyway."""
_weighted: Final = re.compile(rb"([\w*-]+)\s*(?:;\s*q=([01](?:\.\d*)?))?").findall


def respond(request: Request, body: bytes, kind: bytes, headers: bytes = b"") -> None:
    """Respond with a body that is compressed if the client accepts that."""
    if len(body) < COMPRESSED_BYTES_MIN or b"accept-encoding" not in request.headers:
        return request.respond(body, kind=kind, headers=headers)
    encoding = _preferred(request.headers[b"accept-encoding"])
    if encoding is None:
        return request.respond(body, kind=kind, headers=headers)
    work = asyncio.get_running_loop().run_in_executor(None, compress, body, encoding)
    headers += b"content-encoding: %b\r\nvary: accept-encoding\r\n" % encoding

    def done(found: asyncio.Future[bytes]) -> None:
        if not found.cancelled() and not request.is_over:
            request.respond(found.result(), kind=kind, headers=headers)

    work.add_done_callback(done)
    return None


def _preferred(accepted: bytes) -> bytes | None:
    """The encoding that Accept-Encoding ranks highest. None: no compression."""
    weights = {name.removeprefix(b"x-"): float(weight or 1) for name, weight in _weighted(accepted.lower())}
    best = max((b"gzip", b"deflate", b"identity"), key=lambda name: weights.get(name, 0.0))
    return best if weights.get(best) and best != b"identity" else None


def compress(body: bytes, encoding: bytes) -> bytes:
    compressor = zlib.compressobj(1, wbits=31 if encoding == b"gzip" else 15)
    return compressor.compress(body) + compressor.flush()
