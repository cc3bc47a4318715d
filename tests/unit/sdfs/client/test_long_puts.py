# What happens to the first blocks of a put while the last ones are still to come: an hour of a
# pipe, say.
from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

import pytest

from idunno.base.disk import Buffer
from idunno.base.errors import Conflict, DeadlineExceeded, Unavailable
from idunno.coordinator.state_machine.schema.commands import AbortPut, RaiseVersion, SetTimeBack
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION
from idunno.sdfs.client import upload
from idunno.sdfs.client.file_client import FileClient, source_of
from idunno.sdfs.core.api import BEGIN, Begin
from idunno.sdfs.core.block_id import block_id
from idunno.sdfs.core.messages import DROP, Drop
from idunno.wire.calls import Actor, Peer, Role
from tests.support.seeds import cases
from tests.support.state_machine import ADMIN, SYSTEM
from tests.unit.sdfs.world import CONFIG, MB, USER, Node, World, content_of, inline, run

pytestmark = pytest.mark.virtual_time

FIRST, LAST = content_of(8 * MB, 1), content_of(2 * MB, 2)
BLOCK = block_id(FIRST)


def paused(meanwhile: Callable[[], Awaitable[None]]) -> Callable[[int], Awaitable[Buffer]]:
    """A source that gives FIRST, and LAST when `meanwhile` is over."""
    pieces = [FIRST, LAST, b""]

    async def source(length: int) -> Buffer:
        piece = pieces.pop(0)
        if piece is LAST:
            await meanwhile()
        return piece

    return source


@pytest.mark.slow
async def test_a_put_that_was_given_up_is_not_committed_without_the_blocks_that_were_swept() -> None:
    """Its placement is renewed, for another node leads, and that opens it again."""

    async with World(6) as world:

        async def an_hour() -> None:
            world.now_ms += 3_601_000
            await asyncio.sleep(200)
            assert not world.machine.namespace.open_puts()
            assert not any(BLOCK in node.blocks for node in world.living)
            world.lead(world.node(4).id)
            await asyncio.sleep(1)

        with pytest.raises(Unavailable, match=BLOCK[:16]):
            await world.client(entry=2).put(paused(an_hour), "f", timeout_s=7200.0)
        assert world.machine.namespace.find("f") is None


async def minutes(world: World, count: int) -> None:
    """Both clocks go on, in steps that a look of the leader falls into."""
    for _ in range(count):
        world.now_ms += 60_000
        world.machine.advance_time(world.now_ms)  # as the leader sees to
        await asyncio.sleep(60)


@pytest.mark.slow
@pytest.mark.usefixtures("hours")
@pytest.mark.parametrize("new_leader", [False, True])
async def test_a_program_that_writes_now_and_then_has_its_own_time(new_leader: bool) -> None:
    """What it may wait for the cluster is less; and the leader, a new one too, hears that the put
    goes on."""

    async with World(4) as world:

        async def computing() -> None:
            await minutes(world, 65)
            if new_leader:
                world.lead(world.node(4).id)
            await minutes(world, 25)

        await world.client(entry=2).put(paused(computing), "f", timeout_s=600.0, own_pace=True)
        assert await world.get("f") == FIRST + LAST


async def test_time_in_which_the_cluster_is_waited_for_counts_for_such_a_program_too() -> None:
    async with World(4) as world:

        async def outage() -> None:
            await asyncio.sleep(300)
            world.lead(None)

        with pytest.raises(DeadlineExceeded, match="in 100 s"):
            await world.client(entry=2).put(paused(outage), "f", timeout_s=100.0, own_pace=True)


async def test_a_put_of_which_the_leader_hears_is_open_for_a_day_at_most() -> None:
    """While one is, nodes that have started since free nothing."""

    async with World(4) as world:
        put = (await world.client().upload(source_of(FIRST), "f", system=False)).put
        for passed_ms, is_open in ((CONFIG.put_silent_max_ms + 1, True), (CONFIG.put_open_max_ms, False)):
            world.now_ms += passed_ms
            await world.caller(world.node(1).id, Peer(USER)).call(BEGIN, Begin(put, "f"), timeout_s=5)
            await world.leading.look()
            assert (world.machine.namespace.open_put(put) is not None) == is_open


@pytest.mark.slow
async def test_a_put_that_nobody_goes_on_with_ends_also_when_the_time_was_set_back() -> None:
    async with World(4) as world:
        world.apply(RaiseVersion(STATE_MACHINE_VERSION), ADMIN)
        right_ms = world.now_ms
        world.now_ms += 10 * CONFIG.put_silent_max_ms
        put = (await world.client().upload(source_of(FIRST), "f", system=False)).put
        world.apply(SetTimeBack(right_ms), ADMIN)
        for passed_ms, is_open in ((0, True), (CONFIG.put_silent_max_ms + 1, False)):
            world.now_ms = right_ms + passed_ms
            await world.leading.look()
            assert (world.machine.namespace.open_put(put) is not None) == is_open


@pytest.mark.slow
@pytest.mark.usefixtures("hours")
async def test_a_program_that_forgets_a_file_it_writes_keeps_its_put_open_for_a_day_at_most(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A day of two hours here, for client and leader."""
    monkeypatch.setattr(upload, "KEPT_OPEN_S", upload.KEPT_OPEN_S - 22 * 3_600)
    async with World(4, config=replace(CONFIG, put_open_max_ms=CONFIG.put_open_max_ms - 22 * 3_600_000)) as world:

        async def forgotten() -> None:
            await minutes(world, 2 * 60 - 5)
            assert world.machine.namespace.open_puts()
            await minutes(world, 60)
            assert not world.machine.namespace.open_puts()

        with pytest.raises(Conflict, match="not open"):
            await world.client(entry=2).put(paused(forgotten), "f", own_pace=True)


@pytest.mark.slow
async def test_holders_that_died_meanwhile_are_replaced_before_the_commit() -> None:
    async with World(9) as world:
        entry = world.node(2)

        async def three_die() -> None:
            for node in world.durable(BLOCK):
                if node is not entry:
                    world.kill(node)
                    await asyncio.sleep(300)

        done = await world.client(entry=2).put(paused(three_die), "f", timeout_s=7200.0)
        assert done.copies == 4
        assert sum(node.alive for node in world.durable(BLOCK)) >= 4
        world.kill(entry)
        await asyncio.sleep(10)
        assert await world.get("f") == FIRST + LAST


@pytest.mark.slow
def test_a_node_that_started_anew_lets_nothing_go_while_a_put_of_before_is_open() -> None:
    async def story() -> None:
        async with World(5) as world:
            done = await world.client().upload(source_of(FIRST), "f", system=False)
            node = next(n for n in world.durable(BLOCK) if n.id != world.leader)
            world.kill(node, noticed_after_s=None)
            again = await world.restart(node)
            await asyncio.sleep(60)
            with pytest.raises(Conflict, match="open when this node started"):
                await drop(world, again)
            assert BLOCK in again.blocks
            world.apply(AbortPut(done.put, "test"), SYSTEM)
            await drop(world, again)
            assert BLOCK not in again.blocks

    async def drop(world: World, node: Node) -> None:
        leader = Peer(Actor(node.id, Role.NODE), node=node.id)
        await world.caller(node.id, leader).call(DROP, Drop(BLOCK, world.term), timeout_s=5)

    run(story)


class Uplink:
    """A caller whose streams share so many bytes a second."""

    def __init__(self, inner: Any, bytes_per_s: int) -> None:
        self._inner, self._bytes_per_s, self._free = inner, bytes_per_s, asyncio.Lock()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def open(self, *args: Any, **more: Any) -> Any:
        stream = self._inner.open(*args, **more)
        send = stream.send

        async def slowly(body: Buffer = b"", note: bytes = b"") -> None:
            async with self._free:
                await asyncio.sleep(len(body) / self._bytes_per_s)
            await send(body, note)

        stream.send = slowly
        return stream


@pytest.mark.slow
@pytest.mark.parametrize("bytes_per_s", cases([100_000], [350_000]))
async def test_a_link_that_takes_no_three_blocks_in_time_takes_them_one_by_one(bytes_per_s: int) -> None:
    async with World(4) as world:
        uplink = Uplink(world.caller(world.node(1).id, Peer(USER)), bytes_per_s)
        client = FileClient(lambda: uplink, offload=inline, rng=random.Random(1))
        content = content_of(33 * MB)
        await client.put(source_of(content), "f", timeout_s=3600)
        assert await world.get("f") == content
