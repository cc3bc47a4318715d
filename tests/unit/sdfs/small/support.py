# A store of small contents on a disk in memory.
from __future__ import annotations

from collections.abc import Iterable

from idunno.sdfs.core.block_id import block_id
from idunno.sdfs.small.store import SmallStore
from tests.unit.sdfs.world import ToldDisk, inline

SEGMENT_BYTES = 3_000


async def opened(disk: ToldDisk) -> SmallStore:
    store = SmallStore(disk, inline)
    store.segment_bytes = SEGMENT_BYTES
    await store.open()
    return store


def content(number: int) -> bytes:
    return b"%06d" % number * (10 + number % 40)


def keep(store: SmallStore, numbers: Iterable[int]) -> None:
    for number in numbers:
        store.keep(block_id(content(number)), content(number))


async def filled(count: int) -> tuple[ToldDisk, SmallStore]:
    """With that many contents, synced."""
    disk = ToldDisk()
    store = await opened(disk)
    keep(store, range(count))
    await store.flush()
    return disk, store


async def lacking(store: SmallStore, numbers: Iterable[int]) -> list[int]:
    return [number for number in numbers if await store.get(block_id(content(number))) != content(number)]


async def snapshot(store: SmallStore, live: Iterable[int]) -> None:
    """As consensus does it: all that the machine refers to is held; synced; then what is left may
    go."""
    store.mark()
    assert all(store.hold(block_id(content(number))) for number in live)
    await store.flush()
    await store.sweep()


def segments(disk: ToldDisk) -> set[str]:
    return {path for path in disk.paths() if path.startswith("small/")}
