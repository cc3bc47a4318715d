# A dispatcher whose model processes and node are played by the test.
from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest

from idunno.base.errors import IdunnoError
from idunno.gateway.channels.node_link import NodeLink
from idunno.gateway.control.messages import Demands, Predict, encode, from_gateway
from idunno.gateway.inference.core.request import InferenceRequest, ModelRoute, Outputs, PackedRows
from idunno.gateway.inference.core.routing import LatencyTracker
from idunno.gateway.inference.dispatcher import Dispatcher
from idunno.ipc.inference import BatchResponse, BodyRequest, Refusal, RowsRequest, decode_request
from idunno.ipc.packets import Packet, Packets, pair
from tests.support.worker import until


class Request(InferenceRequest):
    __slots__ = ("answer", "error")

    def __init__(self, content: bytes = b"row1", *, in_s: float = 20.0, **more: Any) -> None:
        deadline = asyncio.get_running_loop().time() + in_s
        super().__init__(
            "m", PackedRows((content,), len(content) // 4, "rules"), client=self, deadline=deadline, **more
        )
        self.answer: Outputs | None = None
        self.error: IdunnoError | None = None

    def done(self, answer: Outputs) -> None:
        assert self.answer is self.error is None
        self.answer = answer

    def failed(self, error: IdunnoError) -> None:
        assert self.answer is self.error is None
        self.error = error

    async def ended(self) -> None:
        await until(lambda: self.finished)


class Process:
    """The process's end of a channel. It answers each row of 4 bytes with itself."""

    def __init__(self, world: World) -> None:
        world.channels += 1
        self.number, (gateway, mine) = world.channels, pair()
        self.packets = Packets(mine)
        world.dispatcher.open(self.number, ("m", 1), Packets(gateway))

    async def next_batch(self) -> tuple[RowsRequest | BodyRequest, bytes]:
        packet = await next_of(self.packets)
        return decode_request(packet.head), bytes(packet.data)

    async def answer(self, refused: list[Refusal] | None = None, **more: Any) -> int:
        """Answer the next batch. Returns how many requests it had."""
        message, data = await self.next_batch()
        assert isinstance(message, RowsRequest)
        bad = {refusal.request for refusal in refused or ()}
        rows = [0 if at in bad else count for at, count in enumerate(message.rows)]
        lines, at = b"", 0
        for count, left in zip(message.rows, rows, strict=True):
            for _ in range(count):
                lines += msgspec.json.encode(data[at : at + 4].decode()) + b"\n" if left else b""
                at += 4
        head = BatchResponse(**{"id": message.id, "rows": rows, "took_s": 0.001, "refused": refused or [], **more})
        assert self.packets.send(encode(head), [lines])
        return len(rows)

    def die(self) -> None:
        self.packets.close()


async def next_of(packets: Packets) -> Packet:
    found: list[Packet] = []

    def arrived() -> bool:
        packet = packets.receive()
        found.extend([packet] if packet is not None else [])
        return bool(found)

    await until(arrived)
    return found[0]


class World:
    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        here, there = pair()
        self.link, self.node, self.channels = NodeLink(Packets(here), loop.time), Packets(there), 0
        self.dispatcher = Dispatcher(loop, self.link)
        self.link.gateway = self.dispatcher  # type: ignore[assignment]
        loop.add_reader(self.link.fileno(), self.link.on_readable)
        self.dispatcher.change_routes([ModelRoute(model="m", version=1, state="deployed")], [])

    def submit(self, **more: Any) -> Request:
        request = Request(**more)
        self.dispatcher.submit(request)
        return request

    async def next_packet(self) -> Packet:
        """The next one for the node. Reports of demand come by the clock, and are skipped."""
        while isinstance(from_gateway((packet := await next_of(self.node)).head), Demands):
            pass
        return packet

    async def asked(self) -> tuple[Predict, bytes]:
        """What the gateway has for other nodes."""
        packet = await self.next_packet()
        message = from_gateway(packet.head)
        assert isinstance(message, Predict)
        return message, bytes(packet.data)

    def tell(self, message: Any, data: bytes = b"") -> None:
        assert self.node.send(encode(message), [data])


@asynccontextmanager
async def world() -> AsyncIterator[World]:
    made = World()
    yield made
    asyncio.get_running_loop().remove_reader(made.link.fileno())
    made.dispatcher.close()


def has_replica(w: World) -> bool:
    return bool(w.dispatcher.outbound.announced(("m", 1)))


async def invite(here: World, there: World, **wrong: Any) -> None:
    invitation = await there.dispatcher.inbound.invite("n1")
    here.dispatcher.outbound.invited("n2", msgspec.structs.replace(invitation, host="127.0.0.1", **wrong))


def hang(w: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """All that is in flight has taken too long."""
    with monkeypatch.context() as patch:
        patch.setattr(LatencyTracker, "stuck_after_s", lambda *_: -1.0)
        w.dispatcher._sweep()
