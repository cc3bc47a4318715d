# Decodes one row group of a Parquet file in bounded memory.
#
# pyarrow holds a page and the dictionary of each column that it reads: 2.4 MB as pandas writes
# them, so 600 MB for 256 columns. Such a group is decoded a few columns at a time into temporary
# files, which are then read side by side.
from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from itertools import islice
from typing import Any, Final

from idunno.formats.parquet_files import BUFFER_BYTES

BATCH_ROWS: Final = 16_384
"""The most rows that are decoded at a time."""
BATCH_BYTES: Final = 16 * 1024 * 1024
PAGE_BYTES: Final = 1024 * 1024
"""The usual limit of a page, and of a dictionary."""
PAGE_VALUES: Final = 1024
"""pyarrow checks that limit only after so many values, which may be images."""
PAGES_BYTES_MAX: Final = 176 * 1024 * 1024
"""For all columns that are read at once."""
SPILL_BYTES: Final = 1024 * 1024 * 1024
"""Of the temporary files, a quarter of what a sandbox may write. pyarrow cannot seek to a row, so a
larger group is decoded from its start again for each such piece."""


def batches_of_group(parquet: Any, number: int, columns: list[str], rows_max: int = BATCH_ROWS) -> Iterator[Any]:
    """These columns of one row group of a ParquetFile, in batches of bounded size."""
    group = parquet.metadata.row_group(number)
    rows = max(1, min(rows_max, BATCH_BYTES * group.num_rows // max(1, group.total_byte_size)))
    pages_bytes = _pages_bytes(map(group.column, leaves_of(parquet, columns)))
    if pages_bytes <= PAGES_BYTES_MAX:
        batches = parquet.iter_batches(rows, [number], columns, use_threads=False)
        has_huge_pages = group.total_byte_size > 4 * BATCH_BYTES * max(1, group.num_rows // PAGE_VALUES)
        yield from _releasing(batches) if has_huge_pages else batches
        return
    width = max(1, len(columns) * PAGES_BYTES_MAX // (2 * pages_bytes))
    slabs = [columns[at : at + width] for at in range(0, len(columns), width)]
    yield from _through_files(parquet, number, slabs, max(1, min(rows, BATCH_BYTES // (8 * len(columns)))))


def leaves_of(parquet: Any, columns: Iterable[str]) -> list[int]:
    """The positions of these columns' chunks in a row group."""
    names = set(columns)
    return [at for at, path in enumerate(parquet.reader.column_paths) if path[0] in names]


def _releasing(batches: Iterator[Any]) -> Iterator[Any]:
    """Return freed pages to the system before each batch. The allocator would keep several."""
    import pyarrow

    pyarrow.default_memory_pool().release_unused()
    for batch in batches:
        yield batch
        pyarrow.default_memory_pool().release_unused()


def _pages_bytes(chunks: Iterable[Any]) -> int:
    return sum(
        min(chunk.total_uncompressed_size, PAGE_BYTES + BUFFER_BYTES) * (2 if chunk.has_dictionary_page else 1)
        for chunk in chunks
    )


def _through_files(parquet: Any, number: int, slabs: list[list[str]], rows: int) -> Iterator[Any]:
    import pyarrow
    import pyarrow.ipc

    step, stored = SPILL_BYTES // BATCH_BYTES, parquet.schema_arrow
    schemas = [pyarrow.schema([stored.field(name) for name in names]) for names in slabs]
    whole = pyarrow.schema([field for schema in schemas for field in schema])
    for first in range(0, -(-parquet.metadata.row_group(number).num_rows // rows), step):
        with ExitStack() as files:
            readers = []
            for names, schema in zip(slabs, schemas, strict=True):
                file = files.enter_context(tempfile.TemporaryFile())
                with pyarrow.ipc.new_stream(file, schema) as writer:
                    batches = parquet.iter_batches(rows, [number], names, use_threads=False)
                    for batch in islice(batches, first, first + step):
                        writer.write_batch(batch.select(names))
                    del batches  # and its pages
                file.seek(0)
                readers.append(pyarrow.ipc.open_stream(file))
            for pieces in zip(*readers, strict=True):
                yield pyarrow.RecordBatch.from_arrays([one for piece in pieces for one in piece.columns], schema=whole)
