# The durable log on a disk that refuses by chance: what was acknowledged is there at each start,
# and every start succeeds.
#
# Rule 1: the log is driven as `Durability` does it: a flush that failed is tried again, and a cut
#         comes in between.
# Rule 2: after a sync that failed the next one may succeed without having written anything.
# Rule 3: between two flushes that succeeded the disk may hold any beginning of what was staged
#         since, and nothing else.
from __future__ import annotations

import asyncio
import contextlib
import random

import pytest

from idunno.base.errors import DiskFailed
from idunno.base.ids import Index, Term
from idunno.consensus.core.events import HardState
from idunno.consensus.core.messages import Entry
from idunno.consensus.storage.log import Log
from tests.support.memory_disk import MemoryDisk
from tests.support.seeds import seeds

SEGMENT_BYTES = 2048
REFUSED = ("write", "sync", "allocate", "truncate", "open", "remove", "sync_directory", "replace")

Content = dict[int, tuple[int, bytes]]
"""Term and payload by index."""


class FailingDisk(MemoryDisk):
    def __init__(self, rng: random.Random) -> None:
        super().__init__()
        self.rng, self.chance = rng, 0.0
        self.refused: tuple[str, ...] = ()

    def _check(self, doing: str, path: str) -> None:
        if doing in self.refused and self.rng.random() < self.chance:
            if doing == "sync" and self.rng.random() < 0.5:  # as Linux has it: what was not written counts as clean
                inode = self._names[path]
                inode.unsynced = [(at, data) for at, data in inode.unsynced if data is None]
            raise DiskFailed(f"{path}: {doing}: Input/output error")


class Life:
    """Of one node's log, and what it may be at the next start."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.disk = FailingDisk(self.rng)
        self.term, self.snapshot = 0, (Index(0), Term(0))
        self.may_be: list[Content] = [{}]  # the first is acknowledged, the last is what is staged
        self.told = 0  # the highest term that was acknowledged

    async def begin(self) -> None:
        await Log.create(self.disk, None, segment_bytes=SEGMENT_BYTES)
        await self.open()

    async def open(self) -> None:
        self.trouble()
        while True:
            try:
                self.log = await Log.open(
                    self.disk, snapshot=self.snapshot, segment_bytes=SEGMENT_BYTES, cache_bytes_max=500
                )
                break
            except DiskFailed:  # the node is started again
                self.disk.chance /= 2
        self.disk.chance = 0.0
        terms, index = self.log.terms, self.snapshot[0]
        assert terms.base <= index
        payloads = await self.log.read(terms.base + 1, terms.last)
        found = {at: (int(terms.term(at) or 0), payload) for at, payload in enumerate(payloads, terms.base + 1)}
        behind = {at: entry for at, entry in found.items() if at > index}
        assert behind in [{at: entry for at, entry in one.items() if at > index} for one in self.may_be]
        assert self.log.hard.term >= self.told
        self.term = self.log.hard.term
        self.may_be = [found]

    def trouble(self) -> None:
        self.disk.refused = tuple(self.rng.sample(REFUSED, self.rng.choice([0, 0, 1, 2, 3])))
        self.disk.chance = self.rng.choice([0.1, 0.5, 1.0])

    def stage(self) -> None:
        terms, rng = self.log.terms, self.rng
        first = terms.last + 1
        if not self.term or rng.random() < 0.3:  # another leader has other entries
            first = rng.randint(self.snapshot[0] + 1, terms.last + 1)
            self.term += 1
            self.log.stage_hard(HardState(Term(self.term)))
        if first <= terms.last:
            terms.truncate(first)
        entries = [Entry(Term(self.term), b"x" + rng.randbytes(rng.randint(0, 400))) for _ in range(rng.randint(1, 4))]
        for index, entry in enumerate(entries, first):
            terms.append(entry.term, len(entry.payload))
            before = {at: other for at, other in self.may_be[-1].items() if at < index}
            self.may_be.append({**before, index: (entry.term, entry.payload)})
        self.log.stage(Index(first), entries)

    async def flush(self) -> None:
        term = self.term
        with contextlib.suppress(DiskFailed):
            await self.log.flush()
            self.may_be, self.told = self.may_be[-1:], term

    async def cut(self) -> None:
        """A snapshot of some of what is acknowledged is durable."""
        common = [at for at, entry in self.may_be[0].items() if all(one.get(at) == entry for one in self.may_be)]
        if common and (index := self.rng.choice(common)) > self.snapshot[0]:
            self.snapshot = Index(index), Term(self.may_be[0][index][0])
        if self.snapshot[0] <= self.log.terms.base:
            return
        with contextlib.suppress(DiskFailed):
            await self.log.roll()
        base = await self.log.forget(self.snapshot[0])
        if base > self.log.terms.base:
            self.log.terms.compact(base)

    def reset(self) -> None:
        """Another node's snapshot takes the place of all."""
        self.term += 1
        index = Index(self.log.terms.last + self.rng.randint(1, 9))
        self.snapshot = index, Term(self.term)
        self.log.stage_hard(HardState(Term(self.term)))
        self.log.reset(index)
        self.log.terms.reset(index, Term(self.term))
        self.may_be = [{}]

    async def live(self) -> None:
        await self.begin()
        for _ in range(self.rng.randint(5, 60)):
            self.trouble()
            match self.rng.choices(
                ["stage", "flush", "cut", "anew", "killed", "power", "closed"], [8, 8, 4, 1, 1, 1, 1]
            ):
                case ["stage"]:
                    self.stage()
                case ["flush"]:
                    await self.flush()
                case ["cut"]:
                    await self.cut()
                case ["anew"]:
                    self.reset()
                case ["killed"]:
                    await self.open()
                case ["power"]:
                    self.disk.crash(self.rng)
                    await self.open()
                case ["closed"]:
                    with contextlib.suppress(DiskFailed):
                        await self.log.close()
                    await self.open()
        self.disk.chance = 0.0
        await self.log.flush()
        self.may_be = self.may_be[-1:]
        self.disk.crash(self.rng)
        await self.open()


@pytest.mark.slow
def test_what_was_acknowledged_is_there_whatever_the_disk_refused() -> None:
    for seed in seeds(1_000):
        try:
            asyncio.run(Life(seed).live())
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
