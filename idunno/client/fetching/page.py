"""`--warm page`: lets the user open the page of a started container."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, closing, suppress
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.client.fetching.exchange import PIECE_BYTES
from idunno.client.fetching.reaching import LOOPBACK, Streams

CONNECTIONS_MAX: Final = 32
"""Each is a process of the engine. A browser opens six, and its WebSockets."""


async def offer_page(connect: Callable[[], AbstractAsyncContextManager[Streams]], tell: Callable[[str], None]) -> None:
    """Forward a port on loopback until the user presses Enter. Raises InvalidArgument."""
    forwards: set[asyncio.Task[None]] = set()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):  # the browser shows the failure
            async with connect() as (from_app, to_app):
                await asyncio.gather(_copy(reader, to_app), _copy(from_app, writer))

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(forwards) >= CONNECTIONS_MAX:
            writer.close()
            return
        task = asyncio.create_task(forward(reader, writer))
        forwards.add(task)
        task.add_done_callback(forwards.discard)

    server = await asyncio.start_server(accept, LOOPBACK, 0)
    try:
        port = server.sockets[0].getsockname()[1]
        tell(f"open http://{LOOPBACK}:{port}/ and use each part that loads a model; then press Enter here")
        if not await _typed_line():
            raise InvalidArgument("`--warm page` waits for Enter, but the input has ended: run it on a terminal")
    finally:
        server.close()
        for task in forwards:
            task.cancel()
        await asyncio.gather(*forwards, return_exceptions=True)


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with closing(target), suppress(OSError):
        while piece := await source.read(PIECE_BYTES):
            target.write(piece)
            await target.drain()


async def _typed_line() -> bytes:
    """A thread of the loop's pool would keep an interrupted command from ending."""
    loop, lines = asyncio.get_running_loop(), asyncio.Queue[bytes](1)

    def read() -> None:
        line = b""
        with suppress(OSError):
            line = os.read(0, 1024)
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(lines.put_nowait, line)

    threading.Thread(target=read, name="Enter", daemon=True).start()
    return await lines.get()
