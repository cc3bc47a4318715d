# A cluster in which a bad link stays, and what its stories measure.
from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from typing import Any, Final

import pytest

from idunno.coordinator.api import STATUS, Status, StatusResponse
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.sdfs.client.file_client import source_of
from idunno.sdfs.core.api import PutResponse
from idunno.sdfs.core.placement import draw
from tests.simulation.clients import Client
from tests.simulation.fakes.links import NarrowLink
from tests.simulation.machine import Machine
from tests.simulation.scenario import make
from tests.simulation.scenarios.support import node_of

BLOCK: Final = BLOCK_BYTES_MAX
MBIT: Final = 125_000
"""Bytes per second."""
LONG_S: Final = 900.0
SAID_S: Final = 12.0
"""A put says for whom it waits after 10 s without progress, at its next look."""


def combinations(*values: Iterable[Any], smoke: tuple[Any, ...]) -> list[Any]:
    """All of them as a test's cases, of which the default run has one."""
    return [pytest.param(*one, marks=[pytest.mark.smoke] if one == smoke else []) for one in itertools.product(*values)]


class Site:
    """`leader` and `followers` are the roles at the beginning."""

    def __init__(self, seed: str, nodes: int) -> None:
        self.cluster = make(seed, nodes, clients=1)
        self.world = self.cluster.world
        self.links = self.world.network.links
        self.leader: Machine
        self.followers: list[Machine]
        self.ever_failed: set[str] = set()
        """The nodes that a roster has not counted as present."""
        self.store_warnings: list[tuple[float, str, str]] = []
        self._serial = itertools.count(2)

    def run(self, story: Callable[[Site], Coroutine[Any, Any, None]]) -> None:
        async def whole(world: object) -> None:
            self.world.start()
            await self.world.has_leader()
            await self.world.add_admin()
            await asyncio.sleep(2)
            self.leader = await self.world.has_leader()
            self.followers = [machine for machine in self.world.machines if machine is not self.leader]
            self.world.on_applied.append(self._note_roster)
            self.world.on_log.append(self._note_warning)
            await story(self)

        self.world.run(whole, limit_s=2 * LONG_S)

    def _note_roster(self, machine: Machine, node: Any, index: int, payload: bytes) -> None:
        self.ever_failed |= {one.name for one in node.machine.roster.nodes() if one.presence == "failed"}

    def _note_warning(self, machine: Machine, record: logging.LogRecord) -> None:
        if record.name == "idunno.sdfs" and record.levelno >= logging.WARNING:
            self.store_warnings.append((self.now, machine.name, record.getMessage()))

    @property
    def now(self) -> float:
        return self.world.scheduler.now

    # -- links -------------------------------------------------------------------------------------

    def narrow(self, who: Machine | Client, mbit: float, depth_s: float = 0.1) -> NarrowLink:
        self.world.trace.tell("link is narrow", of=who.name, mbit=mbit)
        return self.links.make_narrow(who.host.address, mbit * MBIT, depth_s)

    def limit(self, pairs: Iterable[tuple[Machine | Client, Machine | Client]], packet_bytes: int = 1_420) -> None:
        """From the first of each pair to the second."""
        for source, target in pairs:
            self.world.trace.tell("link loses large packets", source=source.name, target=target.name)
            self.links.packet_bytes_max[source.host.address, target.host.address] = packet_bytes

    def around(self, machine: Machine, *clients: Client) -> list[tuple[Machine | Client, Machine | Client]]:
        """Both directions between it and all other nodes, and these clients."""
        others = [other for other in (*self.world.machines, *clients) if other is not machine]
        return [pair for other in others for pair in ((machine, other), (other, machine))]

    # -- clients -----------------------------------------------------------------------------------

    def client(self, *entries: Machine) -> Client:
        """A new client that knows only these nodes, and begins with the first."""
        return Client(self.world, next(self._serial), self.cluster.promises, list(entries), in_order=True)

    def content(self, size: int) -> bytes:
        """No two blocks are equal. Random bytes would cost more than the rest of a world."""
        starts = range(0, size, BLOCK)
        return b"".join((b"%d." % next(self._serial)).ljust(min(BLOCK, size - start), b"x") for start in starts)

    async def put(
        self,
        client: Client,
        content: bytes,
        name: str = "",
        *,
        chain: list[Machine] | None = None,
        timeout_s: float = LONG_S,
    ) -> PutResponse:
        """`chain`: the order of the nodes after the entry node."""
        name, put = name or f"file-{next(self._serial)}", self._put_id(chain) if chain else ""
        return await client.inside(
            lambda: client.files.put(source_of(content), name, size=len(content), timeout_s=timeout_s, put=put)
        )

    def _put_id(self, chain: list[Machine]) -> str:
        """An id whose placement has this order, by a margin that free space does not undo."""
        while True:
            put = f"{self.world.rng.getrandbits(128):032x}"
            if all(draw(put, a.id) > draw(put, b.id) + 0.05 for a, b in itertools.pairwise(chain)):
                return put

    async def get(self, client: Client, name: str) -> bytes:
        got = await client.inside(partial(client.get, name, None, LONG_S))
        if isinstance(got, Exception):
            raise got
        return got[1]

    # -- looking -----------------------------------------------------------------------------------

    async def status(self, machine: Machine) -> StatusResponse:
        ask = partial(node_of(machine).local.call, STATUS, Status(), timeout_s=10)
        return await self.world.inside(machine.name, ask)

    def blocks_on(self, machine: Machine) -> int:
        return sum(len(path.rpartition("/")[2]) == 64 for path in machine.disk.paths("blocks/"))

    def assert_nobody_was_given_up(self) -> None:
        assert self.store_warnings == []
        assert self.ever_failed == set()
