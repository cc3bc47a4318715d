# What a backup file refers to but does not hold.
#
# Rule 1: The blocks are those that the state machine's `recount` counts, because the sweep keeps
#         exactly these. Only the inputs that running jobs will drop are left out: they may be gone
#         before they are copied, and a restore cancels these jobs.
# Rule 2: The file is read page by page. No state machine is built, which would take a gigabyte for
#         a million files.
from __future__ import annotations

from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from idunno.base.ids import BlockId
from idunno.base.text import some_of
from idunno.coordinator import backup_file as b
from idunno.coordinator.state_machine.schema.names import input_of
from idunno.coordinator.state_machine.schema.records import SMALL_BYTES_MAX, Block, held_input
from idunno.coordinator.state_machine.state import snapshot as snapshots
from idunno.coordinator.state_machine.state.ledger import FINISHED

NAMED_MAX: Final = 10
"""How many files a message names."""


class Contents(NamedTuple):
    blocks: dict[BlockId, int]
    """With their sizes."""
    smalls_missing: set[BlockId]


class _Use(NamedTuple):
    by: str
    blocks: tuple[Block, ...]
    small: bool


def contents_of(path: Path) -> Contents:
    """Raises Corrupt, DecodeError, Incompatible, OSError."""
    blocks: dict[BlockId, int] = {}
    wanted, held = set[BlockId](), set[BlockId]()
    for use in _uses_in(path):
        if use.small:
            wanted.update(block.block for block in use.blocks)
        else:
            blocks.update((block.block, block.size) for block in use.blocks)
    for kind, payload in _records(path):
        if kind == b.SMALL:
            held.update(small.block for small in b.decode_smalls(payload, str(path)))
    return Contents(blocks, wanted - held)


def users_of(path: Path, blocks: Collection[BlockId]) -> str:
    """The files, models and jobs that need one of these blocks, for a message."""
    found = dict.fromkeys(use.by for use in _uses_in(path) if any(one.block in blocks for one in use.blocks))
    return some_of(list(found), NAMED_MAX)


def _records(path: Path) -> Iterator[tuple[bytes, bytes]]:
    with open(path, "rb") as file:
        yield from b.records(file.read, str(path))


def _uses_in(path: Path) -> Iterator[_Use]:
    reader = snapshots.Reader()
    uploads: dict[str, list[_Use]] = {}  # by job, whose row comes later
    for record, payload in _records(path):
        for kind, rows in reader.feed(payload) if record == b.MACHINE else ():
            reader.rows[kind].clear()
            for row in rows:
                if kind == "file" and (job := input_of(row.name)) is not None:
                    uploads.setdefault(job, []).extend(_uses(kind, row))
                elif kind == "job" and row.record.drops_input and row.record.state not in FINISHED:
                    uploads.pop(row.record.job, None)
                else:
                    yield from _uses(kind, row)
    reader.finish()
    for uses in uploads.values():
        yield from uses


def _uses(kind: str, row: Any) -> Iterator[_Use]:
    if kind in ("file", "trash"):
        where = " in the trash" if kind == "trash" else ""
        for version in row.versions:
            yield _Use(f"{row.name} version {version.version}{where}", version.blocks, version.small)
    elif kind == "model":
        for model in filter(None, (row.record, *row.others)):
            for file in model.files:
                yield _Use(f"model {model.model} version {model.version}", file.blocks, file.size <= SMALL_BYTES_MAX)
    elif kind == "job":
        yield _Use(f"job {row.record.job}", held_input(row.record), row.record.input_small)
