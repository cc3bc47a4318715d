# Upserts the results of a job into a table.
#
# Rule 1: one transaction copies the rows to a temporary table, and from there to the target.
# Rule 2: an existing table is never altered. Only the rows and columns of the results change.
# Rule 3: every row has a key of its own, or nothing is written. A row that is left out would keep
#         its old prediction without a sign.
# Rule 4: a value goes into a column of another type as text, which the server refuses where a cast
#         would round it: 0.7 does not become the integer 1.
# Rule 5: runs with the same table take turns, so they neither create it twice nor deadlock.
from __future__ import annotations

import hashlib
import secrets
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

import pyarrow as pa

from idunno.plugins.connectors.interface import InvalidArgument, ModelFailed, TooLarge
from idunno.plugins.connectors.interface.databases import (
    UNTYPED,
    ResultTable,
    TableBuilder,
    cells,
    fold_name,
    in_groups,
    listed,
)
from idunno.plugins.connectors.postgres.catalog import ColumnType, Table, find_table, find_type
from idunno.plugins.connectors.postgres.core.columns import SOURCE_TYPE
from idunno.plugins.connectors.postgres.core.sql import column_name, quoted, quoted_list
from idunno.plugins.connectors.postgres.session import Session
from idunno.plugins.connectors.postgres.values import Staged, staged, without_nul

VECTOR_COLUMNS_MAX: Final = 100
"""A longer vector is one array. As columns, 1,020 floats would exceed the size of a row."""
COLUMNS_MAX: Final = 1_600
"""PostgreSQL's limit."""
INTEGER: Final = "^(0|-?[1-9][0-9]{0,17})$"
"""Text that a bigint gives back unchanged."""
NO_KEY: Final = "a table needs a key: keep the columns that identify a row, with `idunno infer --keep id` or `keep=`"


class _Column(NamedTuple):
    name: str
    reference: str
    """Its name in the temporary table."""
    staged: Staged
    is_kept: bool
    metadata: dict[bytes, bytes]


def check_table(session: Session, parts: Sequence[str], keep: Sequence[str] | None) -> None:
    """Raises what can be known before the job. `keep` is spelled as the user did."""
    session.begin("READ WRITE")  # a standby refuses this
    if (table := find_table(session, parts)) is not None and keep:
        table.key_among(list(map(column_name, keep)), fold_name)


def write_table(session: Session, parts: Sequence[str], results: ResultTable, progress: Callable[[int], None]) -> None:
    """`progress` gets the rows that were sent. Raises IdunnoError, OSError."""
    if not results.rows:
        return
    _check_rows(results)
    # The statements after the lock must see the table that another run has created meanwhile.
    session.begin("ISOLATION LEVEL READ COMMITTED READ WRITE")
    lock = int.from_bytes(hashlib.sha256(f"idunno {parts[-1]}".encode()).digest()[:7])
    session.execute(f"SELECT pg_advisory_xact_lock({lock})")
    table = find_table(session, parts)
    # Lists of any length may all have the same one in this run.
    arrays = [name for name, kind in table.columns.items() if kind.category in "AU"] if table else []
    results.join_vectors(VECTOR_COLUMNS_MAX, arrays)
    results.finish()
    builder = _builder(results, table)
    columns, rows = _columns(builder.schema, results), f"idunno_{secrets.token_hex(8)}"
    definitions = ", ".join(f"{column.reference} {column.staged.copied_as}" for column in columns)
    session.execute(f"CREATE TEMPORARY TABLE {rows} ({definitions}) ON COMMIT DROP")
    if replaced := _copy(session, rows, columns, results.batches_from(0, builder), progress):
        results.notes.append(f"{replaced:,} strings had the character NUL, which PostgreSQL refuses; it became U+FFFD")
    _upsert(session, table or _create(session, parts, rows, columns, results), rows, columns, results)
    session.commit()


def _check_rows(results: ResultTable) -> None:
    if not results.wants_kept:
        raise InvalidArgument(NO_KEY)
    if not results.has_outputs:  # so it is not known which columns hold the old predictions
        raise ModelFailed(f"no row succeeded, so the table was not changed: {results.first_error}")
    if results.rows_without_kept:
        raise ModelFailed(
            f"{results.rows_without_kept:,} of {results.rows:,} rows have no key, because their tasks failed or never "
            f"ran, so the table was not changed: a file takes the other rows; the first error was: {results.first_error}"
        )


def _builder(results: ResultTable, table: Table | None) -> TableBuilder:
    """The builder of the rows, with the error column even if no row failed. A table from before
    release 0.5.0 may have names that differ only by case, and keeps getting those."""
    builder = replace(results.builder(typed=False), has_error_column=True)
    for candidate in (builder, replace(builder, ignores_case=False)):
        if table and all(column_name(name) in table.columns for name in candidate.schema.names):
            return candidate
    return builder


def _columns(schema: pa.Schema, results: ResultTable) -> list[_Column]:
    """The columns of the temporary table. Raises TooLarge, InvalidArgument."""
    if len(schema) > COLUMNS_MAX:
        raise TooLarge(
            f"the results have {len(schema):,} columns, but a table holds {COLUMNS_MAX:,}: let the model return a list, "
            "which becomes an array, or write a Parquet file"
        )
    names = list(map(column_name, schema.names))
    name, count = Counter(names).most_common(1)[0]
    if count > 1:
        raise InvalidArgument(f"two columns of the results would be named {quoted(name)}: rename one of them")
    kept = set(results.kept)
    return [
        _Column(name, f"c{at}", staged(field.type), field.name in kept, results.kept_metadata.get(field.name, {}))
        for at, (name, field) in enumerate(zip(names, schema, strict=True))
    ]


def _copy(
    session: Session, rows: str, columns: Sequence[_Column], batches: Iterable[Any], progress: Callable[[int], None]
) -> int:
    """Returns how many strings had NUL replaced."""
    done = replaced = 0
    for group in in_groups(batches):
        table, arrays = pa.Table.from_batches(group), {}
        for column, chunks in zip(columns, table.columns, strict=True):
            try:
                array, count = without_nul(column.staged.convert(chunks.combine_chunks()))
            except pa.ArrowException as error:
                raise InvalidArgument(f"column {quoted(column.name)} cannot be written: {error}") from error
            if count and column.is_kept:
                raise InvalidArgument(
                    f"the kept column {quoted(column.name)} has the character NUL, which PostgreSQL refuses"
                )
            arrays[column.reference] = cells.without_blanks(array) if UNTYPED in column.metadata else array
            replaced += count
        session.copy(pa.table(arrays), rows)
        done += len(table)
        progress(done)
    return replaced


def _create(
    session: Session, parts: Sequence[str], rows: str, columns: Sequence[_Column], results: ResultTable
) -> Table:
    name, key = quoted(*parts), quoted_list(column.name for column in columns if column.is_kept)
    if results.keeps_all:  # a changed feature would make a second row
        raise InvalidArgument(
            f"all columns were kept, so the key of the new table {name} is not known: choose it with "
            "`idunno results JOB --keep id`, or create the table with a primary key"
        )
    definitions = ", ".join(f"{quoted(column.name)} {_new_type(session, rows, column)}" for column in columns)
    session.execute(f"CREATE TABLE {name} ({definitions}, PRIMARY KEY ({key}))")
    table = find_table(session, parts)
    assert table is not None
    return table


def _new_type(session: Session, rows: str, column: _Column) -> str:
    # A model's process wrote the metadata, so the name is only looked up.
    if source := column.metadata.get(SOURCE_TYPE):
        return find_type(session, source.decode(errors="replace")) or column.staged.type
    if UNTYPED in column.metadata and column.staged.type == "text":
        [(is_integer,)] = session.rows(f"SELECT bool_and({column.reference} ~ $1) FROM pg_temp.{rows}", INTEGER)
        return "bigint" if is_integer else "text"
    return column.staged.type


def _upsert(session: Session, table: Table, rows: str, columns: Sequence[_Column], results: ResultTable) -> None:
    key = table.key_among([column.name for column in columns if column.is_kept])
    if missing := [column for column in columns if column.name not in table.columns]:
        added = ", ".join(f"ADD {quoted(column.name)} {_new_type(session, rows, column)}" for column in missing[:20])
        raise InvalidArgument(
            f"table {table.name} lacks {len(missing)} of the results' columns: name a new table, or run "
            f"ALTER TABLE {table.name} {added}"
        )
    values = {column.name: _value(column, table.columns[column.name]) for column in columns}
    _check_keys(session, rows, key, [values[name] for name in key])
    computed = {column.name for column in columns if column.is_kept and table.columns[column.name].is_computed}
    values = {name: value for name, value in values.items() if name not in computed}
    updated = [name for name in values if name not in key and not table.columns[name].is_identity]
    updates = ", ".join(f"{quoted(name)} = excluded.{quoted(name)}" for name in updated)
    session.execute(
        f"INSERT INTO {table.name} AS target ({quoted_list(values)}) OVERRIDING SYSTEM VALUE "  # for identity keys
        f"SELECT {', '.join(values.values())} FROM pg_temp.{rows} "
        f"ON CONFLICT ({quoted_list(key)}) DO UPDATE SET {updates}"
    )
    if others := [name for name in table.columns if name not in values and name not in computed]:
        results.notes.append(
            f"these columns of {table.name} are not in the results, and keep their values: {listed(others)}"
        )


def _value(column: _Column, target: ColumnType) -> str:
    if column.staged.copied_as == target.name:
        return column.reference
    if column.staged.copied_as.endswith("[]") and target.category == "U":  # these do not read an array's text
        return f"to_jsonb({column.reference})" if target.name in ("json", "jsonb") else column.reference
    return f"{column.reference}::text" if target.category == "S" else f"{column.reference}::text::{target.name}"


def _check_keys(session: Session, rows: str, key: Sequence[str], values: Sequence[str]) -> None:
    """Raises InvalidArgument."""
    names = [f"k{at}" for at in range(len(key))]
    keys = ", ".join(names)
    for count, has_null, example in session.rows(
        f"SELECT count(*), num_nulls({keys}) > 0, left(concat_ws(', ', {keys}), 80) "
        f"FROM (SELECT {', '.join(values)} FROM pg_temp.{rows}) AS keys ({keys}) "
        f"GROUP BY {keys} HAVING count(*) > 1 OR num_nulls({keys}) > 0 LIMIT 1"
    ):
        what = "has a missing value" if has_null else f"is {example!r} in {count:,} rows"
        raise InvalidArgument(
            f"the key ({quoted_list(key)}) {what}, so the table was not changed: keep columns that identify each row"
        )
