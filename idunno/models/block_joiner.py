"""Joins consecutive blocks of results that are short for their number of kept columns.

Each block stores an Arrow schema, about 200 bytes for each column, and whoever converts it works
column by column. Workers join the chunks of a task, and clients the tasks of a job.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from msgspec.structs import replace

from idunno.models.results import BLOCK_ROWS_MAX, Block, OutputColumn
from idunno.models.signature import JSON

COLUMN_BYTES: Final = 2_048
"""With this much data for each kept column, the schema is a tenth of a block."""
JOINED_BYTES_MAX: Final = 16 * 1024 * 1024
"""A block of this size is not extended, however wide it is."""


class BlockJoiner:
    """Its methods yield the blocks that are complete, in order."""

    def __init__(self) -> None:
        self._blocks: list[Block] = []
        self._kept: Any = None  # of all these blocks
        self._bytes = 0

    def add(self, block: Block, kept: Any) -> Iterator[Block]:
        """`kept`: the block's kept columns as a valid Arrow table, or None. `block.kept` is that
        table's stream, or empty."""
        if kept is None or len(kept) != block.count:
            yield from self.flush()
            yield block if kept is None else _with_kept(block, kept)
            return
        joined = self._joined_kept(block, kept)
        if joined is None:
            yield from self.flush()
        self._blocks.append(block if joined is None else replace(block, kept=b""))
        self._kept = kept if joined is None else joined
        self._bytes += kept.nbytes + sum(len(output.data) for output in block.outputs)
        if self._bytes >= min(JOINED_BYTES_MAX, COLUMN_BYTES * self._kept.num_columns):
            yield from self.flush()

    def flush(self) -> Iterator[Block]:
        blocks, kept = self._blocks, self._kept
        self._blocks, self._kept, self._bytes = [], None, 0
        if blocks:
            yield _with_kept(_joined(blocks) if len(blocks) > 1 else blocks[0], kept)

    def _joined_kept(self, block: Block, kept: Any) -> Any:
        """None: the block cannot follow the others."""
        import pyarrow

        if not self._blocks or len(self._kept) + block.count > BLOCK_ROWS_MAX:
            return None
        last = self._blocks[-1]
        if block.first != last.first + last.count or bool(block.ids) != bool(last.ids):
            return None
        if any(output.marks for output in (*last.outputs, *block.outputs)):  # they apply to their own block
            return None
        earlier = next((one.outputs for one in self._blocks if one.outputs), [])
        if earlier and block.outputs and _layout(earlier) != _layout(block.outputs):
            return None
        # In JSON, a column may be missing from a block, or have only nulls there.
        promotion = "none" if kept.schema.equals(self._kept.schema) else "default"
        try:
            return pyarrow.concat_tables([self._kept, kept], promote_options=promotion).combine_chunks()
        except pyarrow.ArrowException:  # other types, or dictionaries that are too large together
            return None


def _layout(outputs: Sequence[OutputColumn]) -> list[tuple[str, str, list[int]]]:
    return [(output.name, output.type, output.shape) for output in outputs]


def _joined(blocks: Sequence[Block]) -> Block:
    """Without their kept columns."""
    first, outputs = blocks[0].first, []
    for parts in zip(*(block.outputs for block in blocks if block.outputs), strict=True):
        if parts[0].type == JSON:
            data = b"[%b]" % b",".join(part.data.strip()[1:-1] for part in parts)
        else:
            data = b"".join(part.data for part in parts)
        outputs.append(replace(parts[0], data=data))
    errors = {block.first - first + at: error for block in blocks for at, error in block.errors.items()}
    ids = [name for block in blocks for name in block.ids]
    return Block(first, sum(block.count for block in blocks), outputs, errors, ids)


def _with_kept(block: Block, kept: Any) -> Block:
    import pyarrow.ipc

    if block.kept:
        return block
    sink = pyarrow.BufferOutputStream()
    with pyarrow.ipc.new_stream(sink, kept.schema) as writer:
        writer.write_table(kept)
    return replace(block, kept=sink.getvalue().to_pybytes())
