# Who takes a block in may be cancelled at any turn of the loop, more than once: by his caller, by
# the time, by the node's end.
from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from idunno.base.disk import File
from idunno.base.errors import IdunnoError
from idunno.node.system.disk import RealDisk, ThreadOffload
from idunno.sdfs.core.api import WriteBlock, WriteBlockResponse
from idunno.sdfs.core.block_id import block_id
from idunno.sdfs.store.blocks import BlockStore
from idunno.wire.calls import Actor, Item, Peer, Role
from idunno.wire.stalls import StallTimeout
from tests.unit.coordinator.fakes import FakeCall
from tests.unit.sdfs.world import CONFIG, Node, World, content_of, until

pytestmark = pytest.mark.virtual_time


@dataclass
class Sending(FakeCall):
    """block.write, called by the node's own client."""

    items: list[Item | None] = field(default_factory=list)

    async def receive(self) -> Item | None:  # type: ignore[override]
        return self.items.pop(0)

    def stall_timeout(self, limit_s: float) -> StallTimeout:
        return StallTimeout(limit_s, lambda: None)


def is_at_rest(node: Node) -> bool:
    """Nothing is left of a block under way: no file, no promised space, nothing that keeps it from
    being dropped."""
    blocks = node.blocks
    left = [path for path in node.disk.paths() if path.startswith("tmp/")]
    return not (left or blocks._reserved_bytes or blocks._writing or blocks.buffered_bytes or node.data.busy)


@pytest.mark.parametrize("cancels", [1, 2, 3])
@pytest.mark.parametrize("missing", [0, 1], ids=["whole", "short"])
@pytest.mark.sampled
async def test_a_block_that_is_given_up_at_any_moment_leaves_nothing_behind(missing: int, cancels: int) -> None:
    async with World(2) as world:
        first, second = world.nodes.values()
        own = Actor(first.id, Role.NODE)
        ended, turns = False, 0
        while not ended:
            content = content_of(5_000, seed=turns)
            request = WriteBlock("p", block_id(content), len(content), [first.id, second.id], world.term)
            items = [Item(body=content[missing:]), None]
            call = Sending(request, Peer(own, node=first.id), own, items=items)
            writing: asyncio.Task[WriteBlockResponse] = asyncio.create_task(first.data.write(call))
            for _ in range(turns):
                await asyncio.sleep(0)
            ended = writing.done()
            for _ in range(cancels):
                writing.cancel()
                await asyncio.sleep(0)
            with contextlib.suppress(asyncio.CancelledError, IdunnoError):
                await writing
            await until(lambda: is_at_rest(first) and is_at_rest(second))
            turns += 1
        assert turns > 10


class TellingDisk(RealDisk):
    """Tells when a file is about to be opened."""

    def __init__(self, root: str, offload: ThreadOffload) -> None:
        super().__init__(root, offload)
        self.opens = asyncio.Event()

    async def open(self, path: str, *, create: bool = False, direct: bool = False) -> File:
        self.opens.set()
        return await super().open(path, create=create, direct=direct)


@pytest.mark.slow
def test_a_file_that_a_thread_makes_for_a_writer_who_was_cancelled_goes_again(tmp_path: Path) -> None:
    async def story() -> None:
        disk = TellingDisk(str(tmp_path), offload)
        store = BlockStore(disk, CONFIG)
        await store.open()
        for number in range(20):
            beginning = asyncio.create_task(store.begin(block_id(bytes([number])), 1))
            await disk.opens.wait()
            disk.opens.clear()
            beginning.cancel()
            with pytest.raises(asyncio.CancelledError):
                await beginning
            await until(lambda: not store._writing)
        await until(lambda: not any((tmp_path / "tmp").iterdir()))  # a writer ends before its file goes

    offload = ThreadOffload(1, "test")
    asyncio.run(story())
    offload.close()
