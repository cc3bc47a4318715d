# A process that reads large requests of the Open Inference
# Protocol for the gateway. In its loop they would hold up all others, and in a thread as well,
# because JSON is decoded without a pause for other threads.
#
# Rule 1: it reads one request after another. It is started for the first one, and ends when none
#         has come for IDLE_S.
# Rule 2: what goes back is quick to read, whatever the request had in it.
from __future__ import annotations

import asyncio
import select
import socket
import sys
from contextlib import suppress
from typing import Any, Final

import msgspec

from idunno.base.errors import Exhausted, IdunnoError, from_code
from idunno.base.malloc import give_back_large_blocks
from idunno.base.tasks import Tasks
from idunno.gateway.inference.core.request import DEADLINE_S, Body, ModelRoute, PackedRows, parts_of
from idunno.gateway.protocols.oip.core import requests as oip
from idunno.ipc.packets import Bytes, Ended, Packet, Packets, pair
from idunno.ipc.parent import die_with
from idunno.ipc.spawn import Child, spawn

IDLE_S: Final = 60.0
"""It takes a third of a second to start, and 30 MB to stay."""
BINARY: Final = "try again, or send tensors as binary data"


class _Read(msgspec.Struct):
    """The data is the body."""

    route: ModelRoute
    json_size: int | None


class _Parsed(msgspec.Struct):
    """The data is a Body of this `kind`, or else the inputs of so many `rows`."""

    id: str | None = None
    parameters: dict[str, Any] = {}
    outputs: list[oip.WantedOutput] = []
    kind: str = ""
    rows: int = 0
    sizes: list[int] = []
    error: tuple[str, str] | None = None
    """Code and text."""


class ReaderProcess:
    """The gateway's side."""

    def __init__(self) -> None:
        self._turn, self._idle = asyncio.Lock(), Tasks()
        self._running: tuple[Child, Packets] | None = None

    async def read(
        self, route: ModelRoute, body: bytes, json_size: int | None
    ) -> tuple[oip.ParsedRequest, PackedRows | Body]:
        """As oip.Reader.read. Raises Exhausted, too."""
        try:
            async with asyncio.timeout(DEADLINE_S), self._turn:
                packet = await self._call(msgspec.msgpack.encode(_Read(route, json_size)), body)
                found, data = msgspec.json.decode(packet.head, type=_Parsed), bytes(packet.data)
        except TimeoutError:
            raise Exhausted(f"the request was not read within {DEADLINE_S:g} s: {BINARY}") from None
        except (Ended, OSError):
            raise Exhausted(f"the process that reads large requests has ended or does not start: {BINARY}") from None
        if found.error is not None:
            raise from_code(*found.error)
        parsed = oip.InferRequest([], found.id, found.parameters, found.outputs)
        if found.kind:
            return parsed, Body(data, found.kind)
        inputs, rest = [], memoryview(data)
        for size in found.sizes:
            inputs.append(rest[:size])
            rest = rest[size:]
        return parsed, PackedRows(tuple(inputs), found.rows, route.digest)

    async def close(self) -> None:
        await self._idle.end()
        await self._end()

    async def _call(self, head: bytes, body: bytes) -> Packet:
        self._idle.cancel()
        try:
            _, packets = self._running = self._running or await _started()
            packets.send(head, [body])
            while (packet := packets.receive()) is None:
                await _readable(packets)
        except BaseException:  # it must not give this response to the next request
            await self._end()
            raise
        self._idle.begin(self._end_later(), "end of the reader")
        return packet

    async def _end_later(self) -> None:
        await asyncio.sleep(IDLE_S)
        await self._end()

    async def _end(self) -> None:
        running, self._running = self._running, None
        if running is not None:
            child, packets = running
            packets.close()
            await child.kill()


async def _started() -> tuple[Child, Packets]:
    here, there = pair()
    try:
        return await spawn("idunno.gateway.reader_process", there), Packets(here)
    except BaseException:
        here.close()
        raise


async def _readable(packets: Packets) -> None:
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(packets.fileno(), is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(packets.fileno())


# -- in the process --------------------------------------------------------------------------------


def _read(packet: Packet) -> tuple[_Parsed, tuple[Bytes, ...]]:
    wanted = msgspec.msgpack.decode(packet.head, type=_Read)
    try:
        parsed, content = oip.Reader(wanted.route).read(bytes(packet.data), wanted.json_size)
    except IdunnoError as error:
        return _Parsed(error=(error.code, str(error)[:1000])), ()
    outputs = [
        oip.WantedOutput(one.name, _supported(one.parameters)) for one in (parsed.outputs or [])[: oip.OUTPUTS_MAX]
    ]
    found = _Parsed(parsed.id, _supported(parsed.parameters), outputs)
    if isinstance(content, Body):
        found.kind = content.kind
    else:
        found.rows, found.sizes = content.rows, list(map(len, content.inputs))
    return found, parts_of(content)


def _supported(parameters: dict[str, Any] | None) -> dict[str, Any]:
    return {name: value for name in oip.PARAMETERS if isinstance(value := (parameters or {}).get(name), int)}


def _serve(packets: Packets) -> None:
    if (packet := packets.receive()) is not None:
        found, data = _read(packet)
        packets.send(msgspec.json.encode(found), data)


def main() -> None:
    parent, control = map(int, sys.argv[1:3])
    die_with(parent)
    give_back_large_blocks()
    packets, arrivals = Packets(socket.socket(fileno=control)), select.poll()
    arrivals.register(control, select.POLLIN)
    with suppress(Ended):
        while arrivals.poll():
            _serve(packets)


if __name__ == "__main__":
    main()
