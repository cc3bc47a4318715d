"""Sends one block to the entry node, for as long as it moves."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.sdfs.client.retry import ATTEMPT_S
from idunno.sdfs.core.api import Waiting, WriteBlockResponse
from idunno.wire.calls import BODY_BYTES_MAX, Stream
from idunno.wire.codec import decode
from idunno.wire.stalls import StallTimeout

TAKE_S: Final = 20.0
"""How long the entry node may take nothing, unless it says that it waits for others."""
CONFIRM_S: Final = 60.0
"""The same for its response: longer than a chain of four may take until each node has blamed the
next (config.py)."""


async def send_block(
    stream: Stream[WriteBlockResponse], content: memoryview, heard: Callable[[Waiting], None]
) -> WriteBlockResponse:
    """`heard` is told what the entry node waits for. Raises TimeoutError if that node stalls."""
    async with stream.stall_timeout(ATTEMPT_S) as silence, stream.stall_timeout(TAKE_S) as stall:
        listening = asyncio.create_task(_listen(stream, silence, stall, heard), name="hear of an entry node")
        try:
            for start in range(0, len(content), BODY_BYTES_MAX):
                await stream.send(content[start : start + BODY_BYTES_MAX])
                stall.restart()
            await stream.end()
            stall.restart(CONFIRM_S)
            await listening
            return await stream.response()
        finally:
            listening.cancel()


async def _listen(
    stream: Stream[WriteBlockResponse], silence: StallTimeout, stall: StallTimeout, heard: Callable[[Waiting], None]
) -> None:
    """Wait until the response is there. An entry node keeps sending items meanwhile."""
    with contextlib.suppress(IdunnoError):  # `response` raises it
        while (item := await stream.receive()) is not None:
            silence.restart()
            if item.note:
                waiting = decode(item.note, Waiting)
                heard(waiting)
                if waiting.is_for_others:
                    stall.restart()
