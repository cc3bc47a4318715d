# Reads the directories of stopped nodes: how far their logs go,
# the state machine at the end of the log, and the stored contents.
#
# Rule 1: inspection changes nothing (read_only_disk.py).
# Rule 2: all entries of the newest log are used, committed or not. An acknowledged entry is among
#         them, or it is lost.
# Rule 3: if a log cannot be read, its snapshot is used in its place. A snapshot holds only
#         committed entries.
from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from idunno.base.errors import Corrupt, DecodeError, DiskFailed, Incompatible, NotFound
from idunno.base.ids import BlockId, Index
from idunno.base.os_errors import exists
from idunno.consensus.core.terms import Terms
from idunno.consensus.log_readmission import PATH as READMISSION_PATH
from idunno.consensus.storage import snapshot_file as files
from idunno.consensus.storage.log import Log
from idunno.coordinator.machine_snapshots import small_blocks
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.effects import KeepSmall
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.coordinator.state_machine.state import snapshot as snapshots
from idunno.node.admin.read_only_disk import ReadOnlyDisk
from idunno.node.directory.config import load_config
from idunno.node.directory.identity import BOOT_FILE, Identity, load_identity
from idunno.node.members.self_fencing import QUARANTINE_PATH
from idunno.node.system.disk import RealDisk, ThreadOffload
from idunno.sdfs.small.store import SmallStore

BATCH_BYTES: Final = 1024 * 1024
BATCH_ENTRIES: Final = 1024
SMALLS_AT_ONCE: Final = 1024
"""This many contents have at most 4 MiB, a quarter of what the store's queue takes."""


@dataclass(slots=True)
class Survivor:
    directory: Path
    identity: Identity
    name: str
    address: str
    boot: int
    position: tuple[int, int] = (0, 0)
    """Term and index of its newest entry; (0, 0) if it has none that can be read."""
    term: int = 0  # the highest term that it took part in
    problem: str = ""
    use_log: bool = True  # False: only its snapshot may be used
    is_old: bool = False  # it may lack entries that it acknowledged, so it is used but proves nothing
    terms: Terms = field(default_factory=Terms)
    blocks: dict[BlockId, int] = field(default_factory=dict)


@asynccontextmanager
async def _read_only(directory: Path) -> AsyncIterator[ReadOnlyDisk]:
    with closing(ThreadOffload(1, "read")) as offload:
        yield ReadOnlyDisk(RealDisk(str(directory), offload))


async def read_survivor(directory: Path) -> Survivor:
    """Find out how far this directory's log goes, and which blocks it holds.

    Raises InvalidArgument, Corrupt (the directory is not a node's).
    """
    identity, config = load_identity(directory), load_config(directory)
    found = Survivor(directory, identity, config.name, config.address, _boot(directory))
    found.blocks = dict(blocks_of(directory))
    if exists(directory / QUARANTINE_PATH):
        found.problem, found.use_log = "its state machine diverged: its log and snapshot are not used", False
        return found
    if exists(directory / READMISSION_PATH):
        found.is_old = True
        found.problem = "the other nodes found its log outdated: it may lack entries that it acknowledged"
    async with _read_only(directory) as disk:
        try:
            head = await _head(disk)
        except (Corrupt, Incompatible, DiskFailed) as error:
            found.problem, head = str(error), None
        try:
            log = await Log.open(disk, snapshot=(head.index, head.term) if head is not None else None)
        except (Corrupt, NotFound, DiskFailed, Incompatible, DecodeError) as error:
            found.problem, found.use_log = found.problem or str(error), False
            if head is not None:
                found.terms = Terms(head.index, head.term)
        else:
            found.terms, found.term = log.terms, int(log.hard.term)
    found.position = (int(found.terms.last_term), int(found.terms.last))
    found.term = max(found.term, found.position[0])
    return found


async def _head(disk: ReadOnlyDisk) -> files.Head | None:
    try:
        reader = await files.Reader.open(disk, files.PATH)
    except NotFound:
        return None
    await reader.close()
    return reader.head


def _boot(directory: Path) -> int:
    try:
        return int((directory / BOOT_FILE).read_text())
    except FileNotFoundError, ValueError:
        return 0


def blocks_of(directory: Path) -> Iterator[tuple[BlockId, int]]:
    """The blocks below a directory, by name and size."""
    for folder in sorted((directory / "blocks").glob("[0-9a-f][0-9a-f]")):
        for path in folder.iterdir():
            size = path.stat().st_size
            if is_block_path(path) and 0 < size <= BLOCK_BYTES_MAX:
                yield BlockId(path.name), size


def is_block_path(path: Path) -> bool:
    return len(path.name) == 64 and path.name[:2] == path.parent.name and set(path.name) <= set("0123456789abcdef")


async def replay(survivor: Survivor) -> tuple[ClusterStateMachine, dict[BlockId, bytes]]:
    """The state machine at the end of this survivor's log, and the small contents in its entries.

    Raises Corrupt (nothing can be used here), Incompatible (another version wrote it).
    """
    smalls: dict[BlockId, bytes] = {}
    async with _read_only(survivor.directory) as disk:
        machine = await _from_snapshot(disk)
        if not survivor.use_log:
            return machine, smalls
        head = await _head(disk)
        log = await Log.open(disk, snapshot=(head.index, head.term) if head is not None else None)
        terms, first = log.terms, machine.index + 1
        if terms.base > machine.index:
            raise Corrupt(
                f"{survivor.directory}: the log begins after entry {terms.base}, but the snapshot ends before that"
            )
        while first <= terms.last:
            last, _ = terms.batch_end(first, BATCH_BYTES, BATCH_ENTRIES)
            for index, payload in enumerate(await log.read(first, last), first):
                _apply(machine, Index(index), payload, smalls)
            first = last + 1
    return machine, smalls


def _apply(machine: ClusterStateMachine, index: Index, payload: bytes, smalls: dict[BlockId, bytes]) -> None:
    try:
        applied = machine.apply(index, payload)
    except DecodeError as error:
        raise Incompatible(f"entry {index} was written by a newer idunno: use that one ({error})") from None
    smalls.update((effect.block, effect.content) for effect in applied.effects if isinstance(effect, KeepSmall))


async def _from_snapshot(disk: ReadOnlyDisk) -> ClusterStateMachine:
    try:
        reader = await files.Reader.open(disk, files.PATH)
    except NotFound:
        return ClusterStateMachine()
    try:
        content = snapshots.Reader()
        async for piece in reader.content():
            content.feed(piece)
        return ClusterStateMachine.restored(content)
    finally:
        await reader.close()


async def newest(survivors: Iterable[Survivor]) -> tuple[Survivor, ClusterStateMachine, dict[BlockId, bytes]]:
    """The survivor whose log goes furthest, its state machine, and the small contents in its log.

    If that log turns out to be damaged, the next one is used. Raises Corrupt if none is left.
    """
    for survivor in sorted(survivors, key=lambda found: found.position, reverse=True):
        if survivor.position == (0, 0):
            continue
        try:
            machine, smalls = await replay(survivor)
        except (Corrupt, DiskFailed, NotFound) as error:
            survivor.problem, survivor.position = survivor.problem or str(error), (0, 0)
            survivor.use_log = False
            continue
        if machine.roster.cluster:
            return survivor, machine, smalls
    raise Corrupt(
        "no log in these directories can be read: find another survivor, or restore a backup (`idunno restore`)"
    )


# -- small contents --------------------------------------------------------------------------------


def small_wanted(machine: ClusterStateMachine) -> dict[BlockId, None]:
    """The small contents that the state machine refers to."""
    wanted: dict[BlockId, None] = {}

    def note(kind: str, record: object) -> None:
        wanted.update((block.block, None) for block in small_blocks(kind, record))

    for _ in machine.capture(note):
        pass
    return wanted


async def small_missing(directories: Iterable[Path], wanted: Iterable[BlockId]) -> set[BlockId]:
    """The small contents in `wanted` that none of the directories holds."""
    missing = set(wanted)
    for directory in directories:
        async with _store(directory, read_only=True) as store:
            missing = {block for block in missing if block not in store or await store.get(block) is None}
    return missing


async def share_smalls(directories: Sequence[Path], wanted: Collection[BlockId], given: dict[BlockId, bytes]) -> None:
    """Give each directory's store all `wanted` contents that `given` or one of the others has.

    They are on the disk when this returns.
    """
    for directory in directories:
        async with _store(directory) as store:
            lacking = [block for block in wanted if block not in store]
            await _keep(store, ((block, given[block]) for block in lacking if block in given))
            for source in directories:
                lacking = [block for block in lacking if block not in store]
                if lacking and source != directory:
                    await _copy(store, source, lacking)


async def add_smalls(directory: Path, contents: Iterable[list[tuple[BlockId, bytes]]]) -> None:
    """Add these contents to the directory's store. They are on the disk when this returns."""
    async with _store(directory) as store:
        await _keep(store, (small for batch in contents for small in batch))


async def _copy(store: SmallStore, source: Path, lacking: list[BlockId]) -> None:
    async with _store(source, read_only=True) as other:
        for at in range(0, len(lacking), SMALLS_AT_ONCE):
            found = [(block, await other.get(block)) for block in lacking[at : at + SMALLS_AT_ONCE]]
            await _keep(store, ((block, content) for block, content in found if content is not None))


async def _keep(store: SmallStore, contents: Iterable[tuple[BlockId, bytes]]) -> None:
    for count, (block, content) in enumerate(contents, 1):
        store.keep(block, content)
        if count % SMALLS_AT_ONCE == 0:
            await store.flush()
    await store.flush()


@asynccontextmanager
async def _store(directory: Path, *, read_only: bool = False) -> AsyncIterator[SmallStore]:
    with closing(ThreadOffload(1, "small")) as offload:
        disk = RealDisk(str(directory), offload)
        store = SmallStore(ReadOnlyDisk(disk) if read_only else disk, _at_once)
        await store.open()
        try:
            yield store
        finally:
            await store.close()


async def _at_once(work, /):  # type: ignore[no-untyped-def]  # an Offload without a thread: nothing else waits for this loop
    return work()
