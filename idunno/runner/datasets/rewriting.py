"""Makes a part from the rows of an earlier one: some of them, or those that a retry keeps."""

from __future__ import annotations

import io
import os
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet

from idunno.base.errors import InvalidArgument
from idunno.base.latency import Timing
from idunno.formats import writers
from idunno.formats.arrow_types import converted
from idunno.formats.table_builder import PREFIX
from idunno.ipc.control import Rewrite, TaskResult
from idunno.jobs.datasets.pieces import Carry
from idunno.runner.datasets.delta.files import storable
from idunno.runner.datasets.delta.statistics import columns_with_nan, record_nan
from idunno.runner.datasets.input_types import schema_of
from idunno.runner.datasets.kept_columns import LATE, marks
from idunno.runner.jobs.task_output import TaskOutput


class _Columns(NamedTuple):
    """The kept columns of a dataset, in the order of a part."""

    leading: dict[str, Any]  # their types by name
    late: list[Any]  # their types, since a part may have renamed them

    def error_in(self, names: Collection[str]) -> str:
        """The name of a part's column of errors, which gives way only to those of the user."""
        own = (name for name in names if name.replace(PREFIX, "") == "error" and name not in self.leading)
        if not (name := min(own, key=len, default="")):
            raise ValueError("it has no column of errors")
        return name

    def types_in(self, names: Sequence[str]) -> dict[str, Any]:
        """Today's types of those that an earlier part has."""
        late = names[names.index(self.error_in(names)) + 1 :]
        return self.leading | dict(zip(late, self.late, strict=False))


def rewrite(request: Rewrite) -> TaskResult:
    """Raises InvalidArgument."""
    fields = list(schema_of(request.types.kept))
    if request.spec.format == "delta":
        fields = [field.with_type(storable(field.name, field.type)) for field in fields]
    leading = {field.name: field.type for field in fields if LATE not in marks(field)}
    columns = _Columns(leading, [field.type for field in fields if LATE in marks(field)])
    with open(request.path, "rb") as file:
        new, earlier = file.read(request.new_bytes), file.read(os.path.getsize(request.path))
    write = {"csv": _csv, "jsonl": _json_lines}.get(request.spec.format, _parquet)
    try:
        content, failed = write(earlier, new, request.carry, columns)
    except InvalidArgument:
        raise
    except (pa.ArrowException, msgspec.MsgspecError, ValueError, LookupError, OSError) as error:
        raise InvalidArgument(f"the rows of its earlier part {request.carry.part} cannot be kept: {error}") from error
    with TaskOutput(request.out_path, inline=0) as out:
        out.write(content)
    return TaskResult(len(failed) - int(failed.sum()), int(failed.sum()), out.size, Timing())


def _chosen(earlier_failed: Any, new_failed: Any, carry: Carry) -> tuple[Any, Any]:
    """The new part's rows, as positions in the earlier rows followed by the new ones, and whether
    each has failed."""
    count = len(earlier_failed)
    if carry.ranges is not None:
        rows = np.concatenate([np.arange(first, last) for first, last in carry.ranges])
        return rows, earlier_failed[rows]
    if count != len(new_failed):
        raise ValueError(f"it has {count:,} rows, and the input now {len(new_failed):,}")
    takes_new = earlier_failed | (~new_failed & carry.prefers_new)
    return np.arange(count) + count * takes_new, earlier_failed & new_failed


def _take(tables: Sequence[Any], failed: Sequence[Any], carry: Carry) -> tuple[Any, Any]:
    """Of the earlier table and any new one. Columns that are new since are null in earlier rows."""
    rows, have_failed = _chosen(failed[0], failed[-1], carry)
    return pa.concat_tables(tables, promote_options="permissive").take(rows), have_failed


def _parquet(earlier: bytes, new: bytes, carry: Carry, columns: _Columns) -> tuple[bytes, Any]:
    tables = [pa.parquet.ParquetFile(pa.BufferReader(content)).read() for content in (earlier, new) if content]
    tables[0] = _widened(tables[0], columns.types_in(tables[0].column_names), carry.part)
    failed = [np.asarray(table[columns.error_in(table.column_names)].is_valid(), bool) for table in tables]
    table, have_failed = _take([table.replace_schema_metadata() for table in tables], failed, carry)
    sink = io.BytesIO()
    with writers.parquet_writer(sink, table.schema) as writer:
        writer.write_table(table, writers.GROUP_ROWS)
        record_nan(writer, columns_with_nan(table))
    return sink.getvalue(), have_failed


def _widened(table: Any, types: dict[str, Any], part: str) -> Any:
    for at, name in enumerate(table.column_names):
        if (column := converted(table[at], types.get(name, table[at].type))) is None:
            raise InvalidArgument(
                f"the column {name!r} of {part} has values that its new type {types[name]} cannot hold: choose "
                "another output, and give the column a type with --schema"
            )
        table = table.set_column(at, name, column)
    return table


def _csv(earlier: bytes, new: bytes, carry: Carry, columns: _Columns) -> tuple[bytes, Any]:
    """Cells stay the text that they are, in which formulas are escaped already."""
    tables = [_text_table(content) for content in (earlier, new) if content]
    failed = [np.asarray(table[columns.error_in(table.column_names)].is_valid(), bool) for table in tables]
    table, have_failed = _take(tables, failed, carry)
    sink = io.BytesIO()
    writers.write_all(writers.batch_writer(sink, "csv", table.schema, False), table.to_batches())
    return sink.getvalue(), have_failed


def _text_table(content: bytes) -> Any:
    reading = {"read_options": pa.csv.ReadOptions(use_threads=False, block_size=len(content) + 1)}
    reading["parse_options"] = pa.csv.ParseOptions(newlines_in_values=True)
    names = pa.csv.open_csv(pa.BufferReader(content), **reading).schema.names
    as_text = pa.csv.ConvertOptions(
        column_types=dict.fromkeys(names, pa.string()),
        null_values=[""],
        strings_can_be_null=True,
        quoted_strings_can_be_null=False,
    )
    return pa.csv.read_csv(pa.BufferReader(content), convert_options=as_text, **reading)


def _json_lines(earlier: bytes, new: bytes, carry: Carry, columns: _Columns) -> tuple[bytes, Any]:
    def has_failed(line: bytes) -> bool:
        row = msgspec.json.decode(line, type=dict[str, msgspec.Raw])
        return bytes(row[columns.error_in(row)]) != b"null"

    parts = [content.splitlines(keepends=True) for content in (earlier, new)]
    earlier_failed, new_failed = (np.array(list(map(has_failed, lines)), bool) for lines in parts)
    rows, have_failed = _chosen(earlier_failed, new_failed, carry)
    lines = [*parts[0], *parts[1]]
    return b"".join(lines[row] for row in rows), have_failed
