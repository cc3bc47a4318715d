# A process that parses large Open Inference Protocol requests for the gateway. They would block the
# gateway's loop even from a thread, because the JSON decoder holds the GIL.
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
from typing import Any, Final

import msgspec

from idunno.base.errors import Exhausted, IdunnoError, TooLarge, from_code
from idunno.base.malloc import give_back_large_blocks
from idunno.base.tasks import Tasks
from idunno.gateway.inference.core.request import DEADLINE_S, Body, ModelRoute, PackedRows, parts_of
from idunno.ipc.packets import Bytes, Ended, Packet, Packets, pair
from idunno.ipc.parent import die_with
from idunno.ipc.spawn import Child, spawn
from idunno.plugins.protocols.oip.core import requests as oip

IDLE_S: Final = 60.0
"""The process exits after this idle time. It takes 0.3 s to start, and holds 30 MB."""
HINT: Final = "try again, or send tensors as binary data"


class _ReadRequest(msgspec.Struct):
    """The data is the body."""

    route: ModelRoute
    json_size: int | None


class _ReadResult(msgspec.Struct):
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
        self._lock, self._idle_timer = asyncio.Lock(), Tasks()
        self._running: tuple[Child, Packets] | None = None

    async def read(
        self, route: ModelRoute, body: bytes, json_size: int | None
    ) -> tuple[oip.ParsedRequest, PackedRows | Body]:
        """Like oip.Reader.read, but also raises Exhausted."""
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
        parsed = oip.InferRequest([], result.id, result.parameters, result.outputs)
        if result.kind:
            return parsed, Body(data, result.kind)
        inputs, rest = [], memoryview(data)
        for size in result.sizes:
            inputs.append(rest[:size])
            rest = rest[size:]
        return parsed, PackedRows(tuple(inputs), result.rows, route.digest)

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


def _read(packet: Packet) -> tuple[_ReadResult, tuple[Bytes, ...]]:
    request = msgspec.msgpack.decode(packet.head, type=_ReadRequest)
    try:
        parsed, content = oip.Reader(request.route).read(bytes(packet.data), request.json_size)
        given = {} if oip.takes_requests(request.route.signature) else _bounded(oip.model_parameters(parsed))
    except IdunnoError as error:
        return _ReadResult(error=(error.code, str(error)[:1000])), ()
    outputs = [
        oip.WantedOutput(one.name, _supported_only(one.parameters)) for one in (parsed.outputs or [])[: oip.OUTPUTS_MAX]
    ]
    result = _ReadResult(parsed.id, _supported_only(parsed.parameters) | given, outputs)
    if isinstance(content, Body):
        result.kind = content.kind
    else:
        result.rows, result.sizes = content.rows, list(map(len, content.inputs))
    return result, parts_of(content)


def _supported_only(parameters: dict[str, Any] | None) -> dict[str, Any]:
    return {name: value for name in oip.PARAMETERS if isinstance(value := (parameters or {}).get(name), int)}


def _bounded(parameters: dict[str, Any]) -> dict[str, Any]:
    """Raises TooLarge."""
    if (size := len(msgspec.json.encode(parameters))) > oip.QUICK_BYTES:
        raise TooLarge(f"the request's parameters take {size} bytes: send data as inputs")
    return parameters


def _serve(packets: Packets) -> None:
    if (packet := packets.receive()) is not None:
        result, data = _read(packet)
        packets.send(msgspec.json.encode(result), data)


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
