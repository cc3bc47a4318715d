# A process that parses large requests of a protocol for the gateway. They would block the gateway's
# loop even from a thread, because the JSON decoder holds the GIL.
#
# Rule 1: it reads one request after another. It is started for the first one, and ends when none
#         has come for IDLE_S.
# Rule 2: its response is quick to decode, whatever the request contained.
from __future__ import annotations

import asyncio
import select
import socket
import sys
from contextlib import suppress
from typing import Final

import msgspec

from idunno.base.errors import Exhausted, IdunnoError, from_code
from idunno.base.malloc import give_back_large_blocks
from idunno.base.tasks import Tasks
from idunno.gateway.inference.core.request import DEADLINE_S, Body, ModelRoute, PackedRows, parts_of
from idunno.ipc.packets import Bytes, Ended, Packet, Packets, pair
from idunno.ipc.parent import die_with
from idunno.ipc.spawn import Child, spawn
from idunno.plugins.protocols.registry import Parser, load_parser

IDLE_S: Final = 60.0
"""The process exits after this idle time. It takes 0.3 s to start, and holds 30 MB."""
HINT: Final = "try again, or send tensors as binary data"


class _ReadRequest(msgspec.Struct):
    """The data is the body."""

    route: ModelRoute
    json_size: int | None


class _ReadResult(msgspec.Struct):
    """The data is a Body of this `kind`, or else the inputs of so many `rows`."""

    rest: msgspec.Raw = msgspec.Raw(b"null")
    """Of the request, which only its protocol reads."""
    kind: str = ""
    rows: int = 0
    sizes: list[int] = []
    error: tuple[str, str] | None = None
    """Code and text."""


async def read_here(route: ModelRoute, body: bytes, json_size: int | None) -> tuple[bytes, PackedRows | Body]:
    """Implements ReadLarge for a server without that process."""
    return load_parser()(route, body, json_size)


class ReaderProcess:
    """The gateway's side."""

    def __init__(self) -> None:
        self._lock, self._idle_timer = asyncio.Lock(), Tasks()
        self._running: tuple[Child, Packets] | None = None

    async def read(self, route: ModelRoute, body: bytes, json_size: int | None) -> tuple[bytes, PackedRows | Body]:
        """Like `read_here`, but also raises Exhausted."""
        try:
            async with asyncio.timeout(DEADLINE_S), self._lock:
                packet = await self._call(msgspec.msgpack.encode(_ReadRequest(route, json_size)), body)
                result, data = msgspec.json.decode(packet.head, type=_ReadResult), bytes(packet.data)
        except TimeoutError:
            raise Exhausted(f"the request was not read within {DEADLINE_S:g} s: {HINT}") from None
        except Ended, OSError:
            raise Exhausted(f"the process that reads large requests has ended or does not start: {HINT}") from None
        if result.error is not None:
            raise from_code(*result.error)
        if result.kind:
            return bytes(result.rest), Body(data, result.kind)
        inputs, rest = [], memoryview(data)
        for size in result.sizes:
            inputs.append(rest[:size])
            rest = rest[size:]
        return bytes(result.rest), PackedRows(tuple(inputs), result.rows, route.digest)

    async def close(self) -> None:
        await self._idle_timer.end()
        await self._stop()

    async def _call(self, head: bytes, body: bytes) -> Packet:
        self._idle_timer.cancel()
        try:
            _, packets = self._running = self._running or await _start_process()
            packets.send(head, [body])
            while (packet := packets.receive()) is None:
                await _wait_readable(packets)
        except BaseException:  # it must not give this response to the next request
            await self._stop()
            raise
        self._idle_timer.begin(self._stop_when_idle(), "end of the reader")
        return packet

    async def _stop_when_idle(self) -> None:
        await asyncio.sleep(IDLE_S)
        await self._stop()

    async def _stop(self) -> None:
        running, self._running = self._running, None
        if running is not None:
            child, packets = running
            packets.close()
            await child.kill()


async def _start_process() -> tuple[Child, Packets]:
    here, there = pair()
    try:
        return await spawn("idunno.gateway.reader_process", there), Packets(here)
    except BaseException:
        here.close()
        raise


async def _wait_readable(packets: Packets) -> None:
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(packets.fileno(), is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(packets.fileno())


# -- in the process --------------------------------------------------------------------------------


def _read(packet: Packet, parse: Parser) -> tuple[_ReadResult, tuple[Bytes, ...]]:
    request = msgspec.msgpack.decode(packet.head, type=_ReadRequest)
    try:
        rest, content = parse(request.route, bytes(packet.data), request.json_size)
    except IdunnoError as error:
        return _ReadResult(error=(error.code, str(error)[:1000])), ()
    result = _ReadResult(msgspec.Raw(rest))
    if isinstance(content, Body):
        result.kind = content.kind
    else:
        result.rows, result.sizes = content.rows, list(map(len, content.inputs))
    return result, parts_of(content)


def _serve(packets: Packets, parse: Parser) -> None:
    if (packet := packets.receive()) is not None:
        result, data = _read(packet, parse)
        packets.send(msgspec.json.encode(result), data)


def main() -> None:
    parent, control = map(int, sys.argv[1:3])
    die_with(parent)
    give_back_large_blocks()
    packets, arrivals = Packets(socket.socket(fileno=control)), select.poll()
    arrivals.register(control, select.POLLIN)
    parse = load_parser()
    with suppress(Ended):
        while arrivals.poll():
            _serve(packets, parse)


if __name__ == "__main__":
    main()
