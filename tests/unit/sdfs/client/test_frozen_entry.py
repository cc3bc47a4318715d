# The node through which a client writes: a frozen one is left soon, one that is merely slow is not.
from __future__ import annotations

import asyncio
import random
from pathlib import Path

import pytest

from idunno.client.connection.locate import Endpoint, Place, SocketEndpoint
from idunno.client.connection.session import Link, Session
from idunno.sdfs.client.file_client import FileClient, source_of
from idunno.wire.calls import Peer
from idunno.wire.loopback import LocalCaller, LocalLink
from tests.unit.sdfs.scaled import UNIT
from tests.unit.sdfs.world import USER, Node, World, content_of, inline

pytestmark = [pytest.mark.virtual_time, pytest.mark.usefixtures("small_blocks")]


def client(world: World) -> FileClient:
    """With a session, as programs have it: it goes to another node when one fails it. It begins at
    node 3."""

    async def dial(endpoint: Endpoint, timeout_s: float) -> Link:
        found = world.caller(world.node(int(endpoint.label)).id, Peer(USER))
        assert isinstance(found, LocalCaller)
        return found

    place = Place("world", tuple(SocketEndpoint(Path("-"), str(number)) for number in (3, 4, 5)), "")
    rng = random.Random(0)
    session = Session(place, dial, rng)
    session._now = 0
    return FileClient(session.caller, offload=inline, rng=rng)


def freeze(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """SIGSTOP: nothing moves, and nothing is said any more."""
    node.running.clear()
    for caller in node.callers.values():
        assert isinstance(caller._link, LocalLink)
        monkeypatch.setattr(caller._link.far, "send", lambda *frame: None)


@pytest.mark.slow
@pytest.mark.parametrize("when", ["block.write begins", "create", "sync", "block.write ends"])
async def test_a_frozen_entry_node_is_left_within_seconds(monkeypatch: pytest.MonkeyPatch, when: str) -> None:
    async with World(9) as world:
        frozen, now_s = world.node(3), asyncio.get_running_loop().time
        seen, frozen_s, left_s = 0, 0.0, 0.0

        def before(node: Node, doing: str, path: str) -> None:
            nonlocal seen, frozen_s, left_s
            seen += node is frozen and doing == when
            if seen == 4 and not frozen_s:
                freeze(frozen, monkeypatch)
                world.set_presence(frozen.id, "failed")
                frozen_s = now_s()
            elif doing == "file.begin begins" and not left_s and node is not frozen:
                left_s = now_s()

        world.before = before
        content = content_of(50 * UNIT)
        await client(world).put(source_of(content), "f")
        assert 0 < left_s - frozen_s < 11
        assert await world.get("f", entry=5) == content


async def test_an_entry_node_with_a_slow_disk_is_not_left() -> None:
    async with World(5) as world:
        slow, entries = world.node(3), list[str]()

        async def sync_slowly(doing: str, path: str) -> None:
            if doing == "sync":
                await asyncio.sleep(30)

        def before(node: Node, doing: str, path: str) -> None:
            if doing == "block.write begins":
                entries.append(node.name)

        world.before, slow.disk.before = before, sync_slowly
        await client(world).put(source_of(content_of(8 * UNIT)), "f")
        assert entries.count("n3") == 1
