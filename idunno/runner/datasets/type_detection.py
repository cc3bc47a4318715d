"""Fixes the types of a dataset's input columns from a sample. Where files cannot agree, most of
them decide, and the others fail later."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import reduce
from typing import Any, Final, cast

import pyarrow as pa
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.formats.arrow_types import common_type, is_int96, rezoned, zones_of
from idunno.formats.parquet_files import INT96
from idunno.formats.table_parts import Value
from idunno.inputs.common.rows import HEAD_ROWS, Budget, base_of
from idunno.inputs.tables.arrow_columns import NativeEvidence
from idunno.inputs.tables.columnar import Columnar
from idunno.inputs.tables.delimited import Delimited
from idunno.inputs.tables.schemas import Evidence
from idunno.jobs.datasets.keys import schema_type
from idunno.jobs.datasets.pieces import Types
from idunno.models.columns import listed
from idunno.models.signature import Column
from idunno.runner.datasets.input_types import (
    arrow_type,
    as_given,
    has_optional_columns,
    hold_parquet,
    pandas_metadata,
)
from idunno.runner.datasets.kept_columns import as_spelled_in, portable
from idunno.runner.datasets.reading import SplitReader

CATEGORIES_MAX: Final = 1_000
"""Of one column in the manifest."""


def fix_types(readers: Sequence[SplitReader], given: Mapping[str, str]) -> tuple[Types, list[str]]:
    """The types, and notes for the user. `given`: by `--schema`."""
    _check_fields(readers, given)
    footers = {base: base.null_counts() for reader in readers if isinstance(base := base_of(reader), Columnar)}
    stored = _unified([_without_empty(footer.schemas()[0], footer, nulls) for footer, nulls in footers.items()], given)
    kept = [footer.schemas()[1] for footer in footers]
    by_file: dict[SplitReader, dict[Any, Any]] = {}
    for reader in filter(SplitReader.count, readers):
        with suppress(InvalidArgument):  # the file's own task reports it
            if not footers and (head := base_of(reader).read_arrow(0, min(reader.count(), HEAD_ROWS), Budget()).kept):
                kept.append(head.schema)
            if reader.typed is not None:
                hold_parquet(reader, stored, given)
                reader.typed.observe(reader.rows, own := dict[Any, Any]())
                by_file[reader] = own
    cells = (cell for reader in by_file for cell in _added_keys(reader).items() if cell[0] not in reader.piece.padded)
    keys = {key: schema_type(value) for key, value in cells if value is not None}
    nullable = {name for nulls in footers.values() for name in +nulls}
    frame = _frame(_agreeing(by_file, given) or list(by_file), given, nullable, keys)
    kept_schema = _unified(kept, given, is_union=True)
    known = {name for own in by_file.values() for name, evidence in own.items() if _shows_type(evidence)}
    types = Types(
        positional=Counter(reader.positional for reader in readers).most_common(1)[0][0],
        stored=stored.serialize().to_pybytes(),
        frame=tuple(frame),
        empty=tuple(one.name for one in frame if one.name not in known and str(one.name) not in given),
        has_header={reader.has_header for reader in readers} - {None} != {False},
        kept=pa.schema(map(portable, kept_schema)).serialize().to_pybytes(),
    )
    return types, list(frame.values())


def _shows_type(evidence: object) -> bool:
    return not isinstance(evidence, Evidence) or evidence.is_declared or bool(evidence.kinds.keys() - {type(None)})


def _added_keys(reader: SplitReader) -> dict[str, Value]:
    """The keys that a text file gets as cells, which do not show their types."""
    base = base_of(reader)
    if isinstance(base, Delimited):
        return {key: value for key, value in reader.piece.partition.items() if key not in base.used}
    if isinstance(base, Columnar):
        return {}
    row = next(iter(cast(Iterable[object], base.read(0, 1, Budget()).rows)))
    cells = row if isinstance(row, dict) else {}
    return {key: value for key, value in reader.piece.partition.items() if cells.get(key) == str(value)}


def _check_fields(readers: Sequence[SplitReader], given: Collection[str]) -> None:
    """Raises InvalidArgument for a field that no sampled JSON file has, which may be misspelt."""
    absent = [set(reader.absent) for reader in readers if reader.count()]
    if absent and (names := sorted(set.intersection(*absent).difference(given))):
        raise InvalidArgument(
            f"the sampled files have no column {listed(names)}: check the spelling, or declare a rare field with "
            f"--schema {names[0]}=TYPE"
        )


def _usual(names: Iterable[Collection[Any]], optional: Collection[str]) -> frozenset[Any]:
    counts = Counter(frozenset(own).difference(optional) for own in names)
    return next((usual for usual, _ in counts.most_common(1)), frozenset())


def _agreeing(by_file: Mapping[SplitReader, Mapping[Any, Any]], given: Collection[str]) -> list[SplitReader]:
    """One file with words in a column of numbers must not make it text in all."""
    with_words: dict[Any, list[SplitReader]] = defaultdict(list)
    numeric: Counter[Any] = Counter()
    for reader, columns in by_file.items():
        for name, evidence in columns.items():
            if isinstance(evidence, Evidence) and evidence.kinds[str]:
                with_words[name].append(reader)
            elif isinstance(evidence, Evidence) and evidence.kinds[int] + evidence.kinds[float]:
                numeric[name] += 1
    odd = {reader for name, readers in with_words.items() if len(readers) <= numeric[name] for reader in readers}
    usual = _usual(by_file.values(), given)
    return [
        one
        for one, own in by_file.items()
        if one not in odd and (own.keys() - given == usual or has_optional_columns(one))
    ]


def _frame(
    readers: Sequence[SplitReader], given: Mapping[str, str], nullable: Collection[str], keys: Mapping[str, str]
) -> dict[Column, str]:
    """The columns of these files as one table, each with a note. `keys`: their types."""
    pooled: dict[Any, Any] = {}
    rows = sum(typed.observe(reader.rows, pooled) for reader in readers if (typed := reader.typed))
    columns = {}
    for name, evidence in pooled.items():
        (column, note), kind = evidence.column(rows), given.get(str(name), "")
        if isinstance(evidence, NativeEvidence):
            column = replace(
                column, categories=evidence.categories if len(evidence.categories) <= CATEGORIES_MAX else ()
            )
        elif kind and "[" not in kind:
            column, note = as_given(column, kind), ""
        elif name in keys and not evidence.is_declared:
            column, note = as_given(column, keys[name]), ""
        columns[replace(column, nullable=column.nullable or name in nullable or kind == "bool")] = note
    return columns


def _without_empty(schema: Any, table: Columnar, nulls: Mapping[str, int]) -> Any:
    """pandas stores a column without a value as floats, whatever it has in other files."""
    return pa.schema(
        (
            one.with_type(pa.null()) if nulls[one.name] == table.count() and one.type == pa.float64() else one
            for one in schema
        ),
        schema.metadata,
    )


def _unified(schemas: Sequence[Any], given: Mapping[str, str], *, is_union: bool = False) -> Any:
    usual = _usual((schema.names for schema in schemas), given)
    schemas = [schema for schema in schemas if is_union or set(schema.names) - given.keys() == usual]
    own: dict[str, list[Any]] = defaultdict(list)
    for schema in schemas:
        for name, field in zip(as_spelled_in(own, schema.names) if is_union else schema.names, schema, strict=True):
            own[name].append(field)
    fields = [pa.field(name, arrow_type(given[name])) if name in given else _one_field(name, own[name]) for name in own]
    if not schemas or not schemas[0].pandas_metadata:
        return pa.schema(fields)
    types = {field.name: field.type for field in fields}
    changed = {field.name for field in schemas[0] if field.type != types[field.name] or pa.types.is_null(field.type)}
    return pa.schema(fields, pandas_metadata(schemas[0], changed))


def _one_field(name: str, fields: Sequence[Any]) -> Any:
    """Spark's INT96 gets the zone of the other files. Alone, it keeps its mark for later ones."""
    others = [field.type for field in fields if zones_of(field.type) and not is_int96(field)]
    if not others:
        metadata = {INT96: b""} if any(map(is_int96, fields)) else None
        return pa.field(name, _widest([field.type for field in fields]), metadata=metadata)
    usual = pa.field(name, _widest(others))
    return pa.field(name, _widest([rezoned(field, usual) for field in fields]))


def _widest(kinds: list[Any]) -> Any:
    def widened(one: Any, other: Any) -> Any:
        return one if (common := common_type(one, other)) is None else common

    return reduce(widened, kinds, max(kinds, key=kinds.count))
