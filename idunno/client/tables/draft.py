"""Writes a job's table while its results arrive.

The columns are certain only after the last row: a late error adds one, and a late value can widen a
type. So a draft has the columns of the first rows. It is given up when later rows need others, and
the table is then written again from its start. Either way the file gets the same bytes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import IO

from idunno.client.tables.result_table import ResultTable
from idunno.formats import writers
from idunno.formats.table_builder import TableBuilder
from idunno.models.results import Block


class Draft:
    """The writer of a growing table, as csv or parquet. `file` is new, empty and seekable.
    Call `close` in any case."""

    def __init__(self, table: ResultTable, file: IO[bytes], format: str, *, escape_formulas: bool) -> None:
        self._table, self._file, self._format, self._escape_formulas = table, file, format, escape_formulas
        self._builder: TableBuilder | None = None
        self._writer: writers.BatchWriter | None = None
        self._written = 0  # the position in the table

    def extend(self, blocks: Iterable[Block]) -> None:
        """Add the blocks to the table, and write them. Raises Corrupt, InvalidArgument, OSError."""
        self._table.extend(blocks)
        if self._table.position > self._written:
            self._write_new()

    def finish(self) -> None:
        """Complete the file, now that the table has all rows. Raises InvalidArgument, OSError."""
        self._table.finish()
        if self._writer is not None:
            self._write_new()
        if self._writer is not None:
            self._table.notes += self._writer.finish()
            return
        self._file.seek(0)
        self._file.truncate()
        self._table.write(self._file, self._format, escape_formulas=self._escape_formulas)

    def close(self) -> None:
        if self._writer is not None:
            self._writer.close()
        self._writer = None

    def _write_new(self) -> None:
        if self._builder is not None and self._writer is None:  # it was given up
            return
        builder = self._table.builder(typed=self._format != "csv")
        if self._builder is None:
            self._builder = builder
            self._writer = writers.batch_writer(self._file, self._format, builder.schema, self._escape_formulas)
        if self._writer is None or builder != self._builder:
            self.close()
            return
        for batch in self._table.batches_from(self._written, builder):
            self._writer.write(batch)
        self._written = self._table.position
