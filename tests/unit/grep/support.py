# A ring of log search services whose calls stay in this process.
from __future__ import annotations

import asyncio
import gzip
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import TracebackType
from typing import Any, cast

import msgspec

from idunno.base.disk import Buffer, Disk
from idunno.base.errors import (
    Unavailable,
)
from idunno.base.ids import NodeId
from idunno.grep.messages import QUERY, Line, LineBatch, Query, QueryResponse
from idunno.grep.process import Spawn, spawn_child
from idunno.grep.service import GrepService
from idunno.membership.core.messages import MemberView
from idunno.wire.calls import Actor, Call, Caller, Item, Lane, Method, Peer, Peers, Registrar, Role


def node_id(number: int) -> NodeId:
    return NodeId(f"{number:016x}")


class FakeCall:
    """A query as a handler sees it; keeps what it is sent."""

    def __init__(self, query: Query, timeout_s: float = 20.0) -> None:
        self.request, self.body = query, b""
        self.peer = Peer(Actor("somebody", Role.READER))
        self.actor = self.peer.actor
        self.items: asyncio.Queue[Item | None] = asyncio.Queue()
        self._timeout_s = timeout_s

    def remaining_s(self) -> float:
        return self._timeout_s

    async def receive(self) -> Item | None:
        return None

    async def send(self, body: Buffer = b"", note: bytes = b"") -> None:
        await self.items.put(Item(note))

    def lines(self) -> list[Line]:
        found: list[Line] = []
        while not self.items.empty():
            item = self.items.get_nowait()
            if item is not None:
                found += msgspec.msgpack.decode(item.note, type=LineBatch).lines
        return found


class FakeStream:
    """The other end of a handler that runs in this process; leaving it early cancels the
    handler."""

    def __init__(self, handler: Callable[[Any], Awaitable[Any]], query: Query, timeout_s: float) -> None:
        self._call, self._handler = FakeCall(query, timeout_s), handler

    async def __aenter__(self) -> FakeStream:
        self._task = asyncio.ensure_future(self._run())
        return self

    async def _run(self) -> Any:
        try:
            return await self._handler(self._call)
        finally:
            self._call.items.put_nowait(None)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    async def end(self) -> None: ...

    async def receive(self) -> Item | None:
        return await self._call.items.get()

    async def response(self) -> Any:
        return await self._task


class Ring:
    """Nodes n1..nN, each with a directory, connected by fake calls. It is registrar, peers and disk
    for all of them."""

    def __init__(self, base: Path, size: int, spawn: Spawn = spawn_child) -> None:
        self.base, self.dead = base, dict[int, str]()
        self.states = dict.fromkeys(range(1, size + 1), "active")
        self.handlers: dict[tuple[int, str], Any] = {}
        self.services = {}
        for number in range(1, size + 1):
            (base / f"n{number}" / "logs").mkdir(parents=True)
            self.services[number] = GrepService(
                cast(Registrar, _Registrar(self, number)),
                cast(Peers, _Peers(self)),
                self.members,
                node_id(number),
                cast(Disk, _Disk(base / f"n{number}")),
                spawn=spawn,
            )

    def members(self) -> list[MemberView]:
        return [
            MemberView(node_id(n), f"n{n}", "127.0.0.1:1", state, 0, 1, 0, "no refutation")
            for n, state in self.states.items()
        ]

    def write(self, number: int, name: str, *texts: str) -> None:
        data = "".join(json.dumps({"level": "info", "text": text}) + "\n" for text in texts).encode()
        path = self.base / f"n{number}" / "logs" / name
        path.write_bytes(gzip.compress(data) if name.endswith(".gz") else data)

    async def ask(self, query: Query, at: int = 1, timeout_s: float = 20.0) -> tuple[list[Line], QueryResponse]:
        call = FakeCall(query, timeout_s)
        answer = await self.handlers[at, QUERY.name](cast(Call[Query], call))
        return call.lines(), answer


class _Registrar:
    def __init__(self, ring: Ring, number: int) -> None:
        self._ring, self._number = ring, number

    def register(self, method: Method[Any, Any], handler: Any) -> None:
        self._ring.handlers[self._number, method.name] = handler


class _Peers:
    def __init__(self, ring: Ring) -> None:
        self._ring = ring

    def to(self, node: NodeId, lane: Lane = Lane.CALLS) -> Caller:
        return cast(Caller, _Caller(self._ring, int(node, 16)))


class _Caller:
    def __init__(self, ring: Ring, number: int) -> None:
        self._ring, self._number = ring, number

    def open(
        self, method: Method[Any, Any], request: Query, *, timeout_s: float, actor: Actor | None = None
    ) -> FakeStream:
        assert actor is None, "a search is the node's own call: whoever may query may not search"
        if self._number in self._ring.dead:
            raise Unavailable(self._ring.dead[self._number])
        return FakeStream(self._ring.handlers[self._number, method.name], request, timeout_s)

    async def call(self, method, request, *, timeout_s):
        raise Unavailable("these nodes keep no copies")


class _Disk:
    def __init__(self, base: Path) -> None:
        self._base = base

    def local_path(self, path: str) -> str:
        return str(self._base / path)
