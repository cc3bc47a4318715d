# The results of a job or a request as one table (docs/guides/predictions.md).
#
# Rule 1: the columns and their types are known only after the last row. So blocks are first put
#         into a temporary file, and converted one by one afterwards. Memory does not grow.
# Rule 2: a model's process wrote the kept columns, so they are validated before any use.
# Rule 3: in `in_thread`, all work ends soon after a cancellation.
from __future__ import annotations

import os
import tempfile
from collections.abc import Container, Iterable, Iterator, Sequence
from itertools import islice
from typing import IO, Any, Final

import numpy as np
import pyarrow as pa

from idunno.base.errors import Corrupt, InvalidArgument
from idunno.base.tasks import stop_if_cancelled
from idunno.formats import arrow_arrays, cells, outputs, writers
from idunno.formats.table_builder import QUERY, TableBuilder, case_notes
from idunno.formats.values import values_of
from idunno.models import results
from idunno.models.block_joiner import BlockJoiner
from idunno.models.columns import listed
from idunno.models.results import UNTYPED, Block
from idunno.models.signature import Signature

SPOOL_BYTES: Final = 32 * 1024 * 1024
VALUES_ROWS: Final = 1_024
"""The outputs of a request that become one block."""
PREVIEW_COLUMNS: Final = 3
PREVIEW_CHARACTERS: Final = 200


class ResultTable:
    """A context manager that collects blocks in order, and converts or writes them as one table."""

    def __init__(self, keep: Sequence[str] = ()) -> None:
        """`keep`: only these of the kept columns."""
        self.labels: Sequence[str] = ()
        self.wants_kept = self.keeps_all = False
        self.rows = self.rows_without_kept = 0
        self.position = 0  # where the next block is stored
        self.has_outputs = False
        self.first_error = ""
        self.kept_metadata: dict[str, dict[bytes, bytes]] = {}  # of each column's Arrow field
        self.notes: list[str] = []
        self._keep = keep
        self._form: outputs.Form = "null"
        self._kept: dict[str, pa.DataType | None] = {}  # each column's type; None: text that may be numbers
        self._has_errors = self._has_names = False
        self._spool = tempfile.SpooledTemporaryFile(SPOOL_BYTES)  # noqa: SIM115 - closed by __exit__
        self._spool.write(results.MAGIC)
        self._joiner = BlockJoiner()
        self._texts = _TextColumns(())
        self._last_schema: pa.Schema | None = None  # of the kept columns

    def __enter__(self) -> ResultTable:
        return self

    def __exit__(self, *error: object) -> None:
        self._spool.close()

    def extend(self, blocks: Iterable[Block]) -> None:
        """Add the next blocks. Raises Corrupt."""
        for block in blocks:
            stop_if_cancelled()
            self._form = outputs.merge(self._form, outputs.form_of(values_of(block)))
            if (kept := _kept_table(block)) is not None:
                self._note_kept(kept.schema)
            self.rows_without_kept += 0 if block.kept else block.count
            self.has_outputs |= bool(block.outputs)
            self._has_errors |= bool(block.errors)
            self.first_error = self.first_error or next(iter(block.errors.values()), "")
            self._has_names |= any(isinstance(one, str) or not 0 <= one < 2**63 for one in block.ids)
            self.rows += block.count
            self._store(self._joiner.add(block, kept))

    def _note_kept(self, schema: pa.Schema) -> None:
        if self._last_schema is not None and schema.equals(self._last_schema, check_metadata=True):
            return
        self._last_schema = schema
        for name, field in zip(_unique_names(schema), schema, strict=True):
            kind = None if UNTYPED in (field.metadata or {}) else field.type
            self._kept[name] = _common_type(self._kept.get(name, pa.null()), kind)
            self.kept_metadata[name] = field.metadata or {}

    def _store(self, blocks: Iterable[Block]) -> None:
        self._spool.seek(0, os.SEEK_END)
        for block in blocks:
            self.position += self._spool.write(results.encode(block))

    def _blocks(self, position: int) -> Iterator[Block]:
        for block in results.blocks(self._spool, position):
            stop_if_cancelled()
            yield block

    def extend_values(self, values: Sequence[bytes]) -> None:
        """Add outputs that are JSON."""
        self.extend(results.of_values(at, values[at : at + VALUES_ROWS]) for at in range(0, len(values), VALUES_ROWS))

    def expect(self, signature: Signature) -> None:
        """Give a table without rows the columns that the signature declares."""
        self._form, self.has_outputs = outputs.declared_form(signature.outputs), bool(signature.outputs)

    @property
    def kept(self) -> list[str]:
        """The names of the kept columns. Without any, the table begins with the column QUERY."""
        return [name for name in self._keep or self._kept if name in self._kept]

    def join_vectors(self, columns_max: int, names: Container[str]) -> None:
        """Make one column of lists of each vector that is longer than this, or has such a name."""
        self._form = outputs.joined(self._form, columns_max, names)

    def to_arrow(self) -> pa.Table:
        schema, batches = self.batches(typed=True)
        return pa.Table.from_batches(batches, schema)

    def to_pandas(self, index: Any = None) -> Any:
        """The table as a DataFrame. `index` is used if there is a result for each of its rows."""
        import pandas

        table = self.to_arrow()
        frame = table.to_pandas()
        for name, column in zip(table.column_names, table.columns, strict=True):
            if pa.types.is_integer(column.type) and column.null_count:  # floats would round long ids
                nullable = pandas.UInt64Dtype() if column.type == pa.uint64() else pandas.Int64Dtype()
                frame[name] = nullable.__from_arrow__(column)
        return frame.set_axis(index) if index is not None and len(index) == len(frame) else frame

    def preview(self, rows: int) -> list[list[str | None]]:
        """The header and some of the first rows, as short texts. Of a wide table: the first and the
        last columns."""
        schema, batches = self.batches(typed=False)
        shown = [at for at in range(len(schema)) if at < 1 or at >= len(schema) - PREVIEW_COLUMNS]
        first = [
            [cells.to_text(batch.column(at)[:rows]).to_pylist() for at in shown] for batch in islice(batches, rows)
        ]
        found = [[schema.names[at] for at in shown], *(row for some in first for row in zip(*some, strict=True))]
        return [[cell and cell[:PREVIEW_CHARACTERS] for cell in row] for row in found[: rows + 1]]

    def write(self, file: IO[bytes], format: str, *, escape_formulas: bool = True) -> None:
        """Write csv, parquet or xlsx. Raises TooLarge for a sheet, InvalidArgument, OSError."""
        schema, batches = self.batches(typed=format != "csv")
        if format == "xlsx":
            writers.write_xlsx(writers.stoppable(file), schema, batches, self.rows)
        else:
            self.notes += writers.write_all(writers.batch_writer(file, format, schema, escape_formulas), batches)

    def batches(self, *, typed: bool) -> tuple[pa.Schema, Iterator[pa.RecordBatch]]:
        """The schema and the batches. `typed`: kept text becomes numbers if nothing is lost."""
        self.finish()
        builder = self.builder(typed=typed)
        return builder.schema, self.batches_from(0, builder)

    def finish(self) -> None:
        """Store the last blocks, and check the kept columns. Raises InvalidArgument."""
        self._store(self._joiner.flush())
        if (unknown := [name for name in self._keep if name not in self._kept]) and self.has_outputs:
            raise InvalidArgument(
                f"the job has kept {listed(list(self._kept)) or 'no columns'}, not {listed(unknown)}: "
                "name them in `idunno infer --keep`"
            )
        notes = case_notes(self.kept)
        if self.wants_kept and self.rows_without_kept:
            notes.append(
                f"{self.rows_without_kept:,} rows have no values in the kept columns, because their tasks failed or "
                "never ran; all rows are in the input's order"
            )
        self.notes += [note for note in notes if note not in self.notes]

    def builder(self, *, typed: bool) -> TableBuilder:
        """The builder whose columns hold all blocks so far."""
        kept = {name: self._kept[name] for name in self.kept}
        numbers = self._numbers([name for name, kind in kept.items() if kind is None]) if typed else {}
        kept = {name: numbers.get(name, pa.string()) if kind is None else kind for name, kind in kept.items()}
        return TableBuilder(
            kept=list(pa.schema(kept)),
            ids=[pa.field(QUERY, pa.string() if self._has_names else pa.int64())],
            form=self._form if self.has_outputs else None,
            labels=self.labels,
            has_error_column=self._has_errors,
        )

    def batches_from(self, position: int, builder: TableBuilder) -> Iterator[pa.RecordBatch]:
        """The batches of the blocks that were added since the table had this `position`."""
        for block in self._blocks(position):
            leading = _kept_arrays(block, builder.kept) if builder.kept else [self._ids(block)]
            yield from builder.build(values_of(block), block.errors, leading).to_batches()

    def _numbers(self, names: list[str]) -> dict[str, pa.DataType]:
        """The numeric types of those text columns that have one."""
        if names != list(self._texts.possible):
            self._texts = _TextColumns(names)
        if any(self._texts.possible.values()):
            for block in self._blocks(self._texts.position):
                self._texts.add(block)
            self._texts.position = self.position
        return self._texts.numeric_types()

    def _ids(self, block: Block) -> pa.Array:
        """The column QUERY: each row's number or name."""
        if self._has_names:
            return arrow_arrays.of_strings(list(map(str, block.ids or range(block.first, block.first + block.count))))
        ids = np.array(block.ids, np.int64) if block.ids else np.arange(block.first, block.first + block.count)
        return arrow_arrays.of_numbers(ids)


class _TextColumns:
    """Finds the kept text columns that hold numbers."""

    def __init__(self, names: Sequence[str]) -> None:
        self.possible = {name: [pa.int64(), pa.float64()] for name in names}
        self.position = 0  # in the table, up to which the blocks were added
        self._has_values = set[str]()

    def add(self, block: Block) -> None:
        for name, column in kept_columns(block).items():
            if self.possible.get(name):
                stop_if_cancelled()
                text = cells.to_text(column)
                self.possible[name] = cells.numeric_types(text, self.possible[name])
                if name not in self._has_values and cells.without_blanks(text).null_count < len(text):
                    self._has_values.add(name)

    def numeric_types(self) -> dict[str, pa.DataType]:
        return {name: kinds[0] for name, kinds in self.possible.items() if kinds and name in self._has_values}


def kept_columns(block: Block) -> dict[str, pa.Array]:
    """The block's kept columns, each by a unique name. Raises Corrupt."""
    if (table := _kept_table(block)) is None:
        return {}
    arrays = (column.chunk(0) if column.num_chunks == 1 else column.combine_chunks() for column in table.columns)
    return dict(zip(_unique_names(table.schema), arrays, strict=True))


def _kept_arrays(block: Block, fields: Sequence[pa.Field]) -> list[pa.Array]:
    """The block's kept columns, with the table's types. Those that it lacks are empty."""
    found, missing = kept_columns(block), pa.nulls(block.count)
    return [_converted(found.get(field.name, missing), field.type) for field in fields]


def _kept_table(block: Block) -> pa.Table | None:
    """The validated table of the block's kept columns, if it has any. Raises Corrupt."""
    if not block.kept:
        return None
    try:
        table = pa.ipc.open_stream(block.kept).read_all()
        table.validate(full=True)
        names = table.column_names
    except (pa.ArrowException, OSError, UnicodeDecodeError) as error:
        raise Corrupt(f"the kept columns from row {block.first} on cannot be read: {error}") from error
    if names and table.num_rows != block.count:
        raise Corrupt(f"the kept columns from row {block.first} on have {table.num_rows} rows, not {block.count}")
    return table


def _unique_names(schema: pa.Schema) -> list[str]:
    names: dict[str, None] = {}
    for name in schema.names:
        while name in names:
            name += "_"
        names[name] = None
    return list(names)


def _common_type(one: pa.DataType | None, other: pa.DataType | None) -> pa.DataType | None:
    """The type of a column that has these two in different blocks, as in JSON. None means text."""
    if one is None or other is None:
        return None
    if {one, other} == {pa.timestamp("ns"), pa.timestamp("us")}:  # INT96, with the year 9999 in some blocks
        return pa.timestamp("us")
    return other if pa.types.is_null(one) else one if pa.types.is_null(other) or one == other else None


def _converted(column: pa.Array, kind: pa.DataType) -> pa.Array:
    stop_if_cancelled()
    if column.type == kind:
        return column
    if column.null_count == len(column):
        return pa.nulls(len(column), kind)
    if pa.types.is_timestamp(kind):
        return column.cast(kind, safe=False)
    text = cells.to_text(column)
    return text if kind == pa.string() else cells.without_blanks(text).cast(kind)
