"""Encodes the results of a split as its part. All parts of a dataset have the same columns."""

from __future__ import annotations

import copy
import io
import math
from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from idunno.base.errors import InvalidArgument
from idunno.base.times import python_times
from idunno.formats import arrow_arrays, cells, forms, writers
from idunno.formats.arrow_types import converted
from idunno.formats.outputs import Form, Vector
from idunno.formats.table_builder import OutputMisfit, TableBuilder
from idunno.formats.values import Values, as_list, values_of
from idunno.inputs.common.rows import RowId
from idunno.inputs.common.stored_index import INDEX
from idunno.inputs.tables.constants import scalar_of
from idunno.jobs.datasets.notes import Notes
from idunno.jobs.datasets.pieces import WITHOUT_COLUMNS, Scoring
from idunno.models.results import Block
from idunno.runner.datasets.delta.files import as_stored, storable
from idunno.runner.datasets.delta.statistics import columns_with_nan, record_nan
from idunno.runner.datasets.delta.vectors import deleted_rows
from idunno.runner.datasets.input_types import as_given_type, schema_of
from idunno.runner.datasets.kept_columns import EMPTY, LATE, as_spelled_in, kept_misfit, marks, repeats_key
from idunno.runner.encoders.blocks import output_columns
from idunno.runner.interface.model import Rejected, Results

MEDIA_GROUP_ROWS: Final = 32
"""The size of a row group that repeats the input's images or recordings."""
LINES_CELLS: Final = 100_000
"""So many cells of JSON Lines are Python objects at once."""


def outputs_of(count: int, found: Results) -> tuple[Form, Values]:
    """The form and the values of the outputs of `count` rows, by name."""
    return forms.by_key(_stored_values(count, found))


def _stored_values(count: int, found: Results) -> Values:
    """The outputs of the rows without an error, as any job stores them."""
    good = count - len(found.errors)
    return values_of(Block(0, good, output_columns(found.columns))) if good else []


def _with_integers(form: Any, values: Values) -> Values:
    """Beside a missing value, pandas makes floats of integers. Whole ones fit their output."""

    def fitted(form: Any, value: Any) -> Any:
        if isinstance(form, dict) and isinstance(value, dict):
            return {key: fitted(form.get(key), member) for key, member in value.items()}
        if isinstance(form, Vector) and isinstance(value, list):
            return [fitted(form.item, item) for item in value]
        if form in ("int", "long", "unsigned") and isinstance(value, float):
            return None if math.isnan(value) else int(value) if value.is_integer() else value
        return value

    found, named = forms.by_key(values)
    return [fitted(form, row) for row in as_list(named)] if forms.misfit(form, found, "") else values


def stored_form(stored: Any) -> Form:
    """The form in a manifest, whose JSON has made a list of each Vector."""
    if isinstance(stored, dict):
        return {key: stored_form(part) for key, part in stored.items()}
    return stored if isinstance(stored, str) else Vector(stored_form(stored[0]), stored[1])


class PartRows:
    """Makes tables with a part's columns from the results of a split's rows."""

    def __init__(self, scoring: Scoring, labels: Sequence[str]) -> None:
        self._scoring, self._name = scoring, scoring.piece.files[0][0]
        keys = {key.casefold() for key in scoring.piece.partition if key not in scoring.piece.outer}
        fields = schema_of(scoring.types.kept)
        self._kept = [
            one.remove_metadata() for one in fields if LATE not in marks(one) and one.name.casefold() not in keys
        ]
        self._late = [one for one in fields if LATE in marks(one)]
        self._guessed = {one.name for one in fields if EMPTY in marks(one)} - scoring.spec.schema.keys()
        self._builder = TableBuilder(
            kept=self._kept,
            ids=[pa.field("file", pa.string()), pa.field("row", pa.int64())],
            form=stored_form(scoring.types.outputs),
            labels=labels,
            is_settled=True,
            trailing=[pa.field("model_version", pa.int64())],
            late=self._late,
            reserved=list(keys),
        )
        deleted = deleted_rows(scoring.piece.deletion_vector)
        self._gaps = deleted - np.arange(len(deleted))  # how many rows are left before each deleted one
        self.schema = self._builder.schema
        has_bytes = any("binary" in str(one.type) for one in self._kept)
        self.repeats_media = scoring.piece.referenced is not None and has_bytes
        self.notes = Notes()
        self.unread = 0  # rows that never reached the model
        self.first_error = ""  # of those

    def of_file(self, name: str) -> PartRows:
        """For one table of a group, with notes and counts of its own."""
        own = copy.copy(self)
        own._name, own.notes, own.unread, own.first_error = name, Notes(), 0, ""
        return own

    def table(self, ids: Sequence[RowId], found: Results, kept: Any, versions: Any = None) -> pa.Table:
        """An application gives each row's version in `versions`. Raises InvalidArgument if a column
        does not fit its type."""
        count, errors = len(ids), {at: bad.error for at, bad in found.errors.items()}
        unread = [bad.error for _, bad in sorted(found.errors.items()) if not isinstance(bad, Rejected)]
        self.unread += len(unread)
        self.first_error = self.first_error or next(iter(unread), "")
        columns = self._kept_columns(kept, count)
        leading, late = columns[: len(self._kept)] or self._ids(ids), columns[len(self._kept) :]
        version = arrow_arrays.of_numbers(np.full(count, self._scoring.model_version) if versions is None else versions)
        values = _with_integers(self._builder.form, _stored_values(count, found))
        try:
            return self._builder.build(values, errors, leading, [version], late)
        except OutputMisfit as error:
            advice = "give that output a type with --schema, as in score=float64 or tags=string[]"
            raise InvalidArgument(f"{error}: {advice}") from None

    def check_some_fit(self, rows: int) -> None:
        """Check that some of the split's `rows` have reached the model. Raises InvalidArgument."""
        piece = self._scoring.piece
        are_files = piece.kind in WITHOUT_COLUMNS or piece.referenced is not None  # each fails by itself
        if self.unread == rows > 1 and not (piece.span and piece.span.first) and not are_files:
            raise InvalidArgument(f"no row fits the model; the first {self.first_error}")

    def _ids(self, ids: Sequence[RowId]) -> list[pa.Array]:
        """The columns `file` and `row`."""
        if not isinstance(ids, range):
            return [arrow_arrays.of_strings(list(map(str, ids))), arrow_arrays.of_numbers(np.zeros(len(ids), np.int64))]
        name = arrow_arrays.of_strings([self._name])[0]
        rows = np.arange(ids.start, ids.stop)
        return [pa.repeat(name, len(ids)), arrow_arrays.of_numbers(rows + self._gaps.searchsorted(rows, "right"))]

    def _kept_columns(self, kept: pa.Table | None, count: int) -> list[pa.ChunkedArray]:
        """The kept columns, with the dataset's order and types. Raises InvalidArgument."""
        piece, fields = self._scoring.piece, {field.name: field for field in (*self._kept, *self._late)}
        own = dict(zip(as_spelled_in(fields, kept.column_names), kept.columns, strict=True)) if kept else {}
        for name in sorted(own.keys() - fields.keys()):
            self._check_droppable(name, own[name])
        for name in sorted(fields.keys() - own.keys()):
            if self._scoring.spec.keep_all and name not in piece.partition:  # the reader notes those of --keep
                self.notes.add(f"the column {name} is null in the files that lack it", is_warning=False)
            own[name] = pa.chunked_array([pa.repeat(scalar_of(piece.partition.get(name)), count)])
        return [self._kept_column(own[name], field) for name, field in fields.items()]

    def _check_droppable(self, name: str, column: pa.ChunkedArray) -> None:
        """Raises InvalidArgument if the part would lose values without this column."""
        values = [value for key, value in self._scoring.piece.partition.items() if key.casefold() == name.casefold()]
        if values and not self._scoring.piece.delta_schema and not repeats_key(column, values[0]):
            raise InvalidArgument(
                f"its column {name!r} has other values than its folder: rename one of them, or leave it out of --keep"
            )
        if not values and not name.startswith(INDEX) and column.null_count < len(column):
            raise InvalidArgument(f"it has a new column, {name!r}: run again to add it")

    def _kept_column(self, column: pa.ChunkedArray, field: pa.Field) -> pa.ChunkedArray:
        """The column with the field's type. JSON's cells of several types are text, and a chunk may
        have only the numbers of them."""
        is_json_text = self._scoring.piece.kind == "jsonl" and cells.is_text(field.type)
        if is_json_text and field.name in self._guessed and column.type not in (pa.string(), pa.null()):
            self.notes.add(f"the field {field.name} is kept as text, since it is null in the sample: give --schema")
        is_given = field.name in self._scoring.spec.schema or field.name in self._scoring.piece.partition
        if (result := converted(column, field.type)) is not None:
            return result
        if not (is_json_text or is_given):
            raise kept_misfit(schema_of(self._scoring.types.kept).field(field.name), column.type)
        return as_given_type(field.name, column, field.type)


class PartWriter:
    """Writes the tables of PartRows. Equal rows give equal bytes, however they were divided into
    tables, so that two attempts of a task write the same part."""

    def __init__(self, scoring: Scoring, rows: PartRows) -> None:
        schema, self._format = rows.schema, scoring.spec.format
        self._group_rows = max(1, min(writers.GROUP_ROWS, writers.GROUP_BYTES // (8 * len(schema))))
        if rows.repeats_media:
            self._group_rows = MEDIA_GROUP_ROWS
        self._tables: list[pa.Table] = []
        self._unwritten = 0  # their rows
        self._sink = io.BytesIO()
        self._writer: Any = None
        self._with_nan: set[str] = set()
        if self._format == "delta":
            schema = pa.schema({field.name: storable(field.name, field.type) for field in schema})
        if self._format in ("parquet", "delta"):
            self._writer = writers.parquet_writer(self._sink, schema)
        elif self._format == "csv":
            self._writer = writers.batch_writer(self._sink, "csv", schema, scoring.spec.escape_formulas)

    def check(self, table: pa.Table) -> None:
        """Raises the InvalidArgument that writing it would, possibly much later."""
        if self._format == "delta" and table.schema != self._writer.schema:
            for batch in table.to_batches():
                as_stored(batch, self._writer.schema)

    def add(self, table: pa.Table) -> Iterator[bytes]:
        """Yield the bytes of each complete row group."""
        self._tables.append(table)
        self._unwritten += len(table)
        while self._unwritten >= self._group_rows:
            self._write_group()
            yield self._written()

    def finish(self, notes: Notes) -> Iterator[bytes]:
        """Yield the remaining bytes, and add the format's notes."""
        if self._unwritten:
            self._write_group()
        for note in self._writer.finish() if self._format == "csv" else ():
            notes.add(note)
        if self._format == "delta":
            record_nan(self._writer, self._with_nan)
        if self._writer is not None:
            self._writer.close()
        yield self._written()

    def _write_group(self) -> None:
        table = pa.concat_tables(self._tables)
        self._tables = [table.slice(min(len(table), self._group_rows))]
        self._unwritten = len(self._tables[0])
        for batch in table.slice(0, self._group_rows).combine_chunks().to_batches():
            if self._writer is None:
                self._sink.writelines(_json_lines(batch))
            elif self._format == "delta":
                self._writer.write(stored := as_stored(batch, self._writer.schema))
                self._with_nan |= columns_with_nan(stored)
            else:
                self._writer.write(batch)

    def _written(self) -> bytes:
        """Take the new bytes from the sink. The writers count bytes themselves, and never seek."""
        content = self._sink.getvalue()
        self._sink.seek(0)
        self._sink.truncate()
        return content


class PartEncoder(PartRows):
    """The Encoder of one part."""

    def __init__(self, scoring: Scoring, labels: Sequence[str]) -> None:
        super().__init__(scoring, labels)
        self._writer = PartWriter(scoring, self)

    def add(self, first: int, ids: Sequence[RowId], found: Results, kept: Any, versions: Any = None) -> Iterator[bytes]:
        """Add rows as in `table`, and yield the bytes of each complete row group."""
        yield from self._writer.add(self.table(ids, found, kept, versions))

    def finish(self) -> Iterator[bytes]:
        return self._writer.finish(self.notes)


def _json_lines(batch: pa.RecordBatch) -> Iterator[bytes]:
    columns = [column.cast(pa.string()) if pa.types.is_timestamp(column.type) else column for column in batch.columns]
    batch, step = pa.record_batch(columns, names=batch.schema.names), max(1, LINES_CELLS // len(columns))
    for first in range(0, len(batch), step):
        with python_times():
            rows = batch.slice(first, step).to_pylist()
        yield msgspec.json.Encoder(enc_hook=str).encode_lines(rows)
