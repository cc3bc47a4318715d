# Joins Parquet parts into one file.
#
# Rule 1: columns are matched by name, and all parts must have the same ones.
# Rule 2: a column's type is widened only within its family, and only if no value changes.
# Rule 3: memory holds one batch and one small row group, however large the parts' groups are.
from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from typing import IO, Any

import pyarrow as pa

from idunno.base.errors import InvalidArgument
from idunno.formats.arrow_types import common_type, is_int96, rezoned, zones_of
from idunno.formats.parquet_files import (
    ICEBERG_KEY,
    check_not_encrypted,
    looks_like_iceberg,
    marked_schema,
    open_parquet,
)
from idunno.formats.table_parts import Part
from idunno.formats.writers import in_groups, parquet_writer
from idunno.inputs.common.stored_index import INDEX, index_columns
from idunno.inputs.tables.columnar import overflowing_columns
from idunno.inputs.tables.row_groups import batches_of_group
from idunno.models.columns import listed


def merge_parquet(parts: Sequence[Part], file: IO[bytes]) -> Generator[bool]:
    """Yields after each step, and deletes each part once it is read. Raises InvalidArgument."""
    schema, first, filled, unit = None, parts[0], [], "ns"
    is_iceberg = False
    for part in parts:
        with _opened(part, unit) as reader, part.path.open("rb") as copy:
            if any(overflowing_columns(copy, reader, range(reader.num_row_groups), reader.schema_arrow.names)):
                unit = "us"
                break
        yield True
    for part in parts:
        with _opened(part, unit) as reader:
            if reader.metadata.num_rows:  # an empty part may have any types
                own = _own_columns(part, marked_schema(reader))
                schema, first = (own, part) if schema is None else (_unified(schema, first, own, part), first)
                filled.append(part)
                is_iceberg = is_iceberg or looks_like_iceberg(reader)
        yield True
    if schema is None:
        raise InvalidArgument(f"{first.path} and the other parts have no rows: check the prefix")
    stored = schema.names
    for key in first.partition:
        if key not in stored:  # Polars writes it into the files too
            schema = schema.append(pa.field(key, pa.array([part.partition[key] for part in parts]).type))
    if is_iceberg:  # for the worker's note
        schema = schema.with_metadata((schema.metadata or {}) | {ICEBERG_KEY: b""})
    with parquet_writer(file, schema) as writer:
        for group in in_groups(batch for part in filled for batch in _batches(part, unit, stored, schema)):
            writer.write_table(pa.Table.from_batches(group))
            pa.default_memory_pool().release_unused()  # each step may get another thread, with its own heap
            yield True


@contextmanager
def _opened(part: Part, unit: str) -> Iterator[Any]:
    """`unit`: of Spark's timestamps."""
    try:
        with part.path.open("rb") as file, open_parquet(file, unit) as reader:
            check_not_encrypted(file, reader, reader.schema_arrow.names)
            yield reader
    except (pa.ArrowException, OSError, InvalidArgument) as error:
        raise InvalidArgument(f"{part.path} cannot be read as a part of the table: {error}") from error


def _own_columns(part: Part, schema: Any) -> Any:
    if len(set(schema.names)) < len(schema.names):
        raise InvalidArgument(f"several columns of {part.path} have the same name: give each a unique name")
    index = [name for name in index_columns(schema) if name.startswith(INDEX)]  # pandas stores it for some parts only
    pandas = {key: value for key, value in (schema.metadata or {}).items() if key == b"pandas"}
    return pa.schema([field.with_nullable(True) for field in schema if field.name not in index], pandas)


def _unified(schema: Any, first: Part, own: Any, part: Part) -> Any:
    if different := sorted(set(schema.names) ^ set(own.names)):
        raise InvalidArgument(
            f"only one of {first.path} and {part.path} has {listed(different)}: give parts with the same columns"
        )
    fields = []
    for field in schema:
        other = own.field(field.name)
        if is_int96(field) and not is_int96(other) and zones_of(other.type):  # its instants get the other's zone
            field = pa.field(field.name, rezoned(field, other))
        if (kind := common_type(field.type, rezoned(other, field))) is None:
            raise InvalidArgument(
                f"the column {field.name!r} is {other.type} in {part.path}, but {field.type} in earlier parts: write "
                "them with one type"
            )
        fields.append(field.with_type(kind))
    # pandas' metadata names the types that the columns had.
    return schema if fields == list(schema) else pa.schema(fields)


def _batches(part: Part, unit: str, stored: list[str], schema: Any) -> Iterator[Any]:
    added = [pa.scalar(part.partition[field.name], field.type) for field in list(schema)[len(stored) :]]
    with _opened(part, unit) as reader:
        for number in range(reader.metadata.num_row_groups):
            for batch in batches_of_group(reader, number, stored):
                columns = [_cast(batch.column(name), schema.field(name).type) for name in stored]
                columns += [pa.repeat(value, len(batch)) for value in added]
                yield pa.RecordBatch.from_arrays(columns, schema=schema)
    part.path.unlink()


def _cast(column: Any, kind: Any) -> Any:
    """Raises ArrowInvalid if a value would change."""
    return column if column.type == kind else column.cast(kind, safe=True)
