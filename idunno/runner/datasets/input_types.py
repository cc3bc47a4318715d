"""Fixes the types of a dataset's input columns from a sample, and holds every file to them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial, reduce
from typing import Any, Final

import pyarrow as pa
import pyarrow.ipc
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.features.datasets.core.pieces import TYPE, Types
from idunno.formats.arrow_types import common_type, converted
from idunno.inputs.common.rows import HEAD_ROWS, Budget, read_fast
from idunno.inputs.tables.arrow_columns import NATIVE
from idunno.inputs.tables.columnar import Columnar
from idunno.inputs.tables.delimited import Delimited
from idunno.inputs.tables.schemas import dtype_of
from idunno.models.columns import listed
from idunno.models.signature import TEXT, Column, Signature, takes_frame
from idunno.runner.datasets.reading import SplitReader

CATEGORIES_MAX: Final = 1_000
"""Of one column in the manifest."""


def arrow_type(name: str) -> Any:
    """For a valid type of `--schema`."""
    match = TYPE.fullmatch(name)
    assert match is not None
    item = pa.type_for_alias(match[1])
    return item if match[2] is None else pa.list_(item, int(match[2] or -1))


def schema_of(content: bytes) -> Any:
    """Raises InvalidArgument."""
    try:
        return pa.ipc.read_schema(pa.py_buffer(content)) if content else pa.schema([])
    except (pa.ArrowException, OSError) as error:
        raise InvalidArgument("the types in the manifest are damaged: score all files again with --all") from error


def misfit(name: object, found: object, fixed: object) -> InvalidArgument:
    return InvalidArgument(
        f"the column {name!r} is {found} here, but {fixed} in the dataset: correct the file, give a type for all "
        f"files with --schema {name}=TYPE, or detect the types again with --all"
    )


def fix_types(readers: Sequence[SplitReader], given: Mapping[str, str]) -> tuple[Types, list[str]]:
    """The types, and notes for the user. Where the files cannot agree, most of them decide."""
    footers = [reader.opened.base for reader in readers if isinstance(reader.opened.base, Columnar)]
    stored = _unified([footer.schemas()[0] for footer in footers], given)
    kept, evidence, rows = [footer.schemas()[1] for footer in footers], dict[Any, Any](), 0
    seen: Counter[Any] = Counter()
    for reader in filter(SplitReader.count, readers):
        with suppress(InvalidArgument):  # the file's own task reports it
            head = read_fast(reader.opened.base, 0, min(reader.count(), HEAD_ROWS), Budget())
            kept += [] if head.kept is None or footers else [head.kept.schema]
            if (typed := reader.opened.typed) is not None:
                _hold_parquet(reader, stored)
                rows += typed.observe(reader.rows, evidence)
                if isinstance(reader.opened.base, Columnar | Delimited):
                    typed.observe(reader.rows[:HEAD_ROWS], own := dict[Any, Any]())
                    seen[frozenset(own)] += 1
    names = seen.most_common(1)[0][0] if seen else evidence
    settled = [one.column(rows) for name, one in evidence.items() if name in names]
    nullable = {name for footer in footers for name in _with_missing_values(footer)} if settled else set()
    types = Types(
        positional=Counter(reader.positional for reader in readers).most_common(1)[0][0],
        stored=stored.serialize().to_pybytes(),
        frame=tuple(_fixed(column, given.get(str(column.name)), column.name in nullable) for column, _ in settled),
        kept=pa.schema(map(_portable, _unified(kept, given))).serialize().to_pybytes(),
    )
    return types, [note for _, note in settled]


def _unified(schemas: Sequence[Any], given: Mapping[str, str]) -> Any:
    if not schemas:
        return pa.schema([])
    names = Counter(frozenset(schema.names) for schema in schemas).most_common(1)[0][0]
    schemas = [schema for schema in schemas if set(schema.names) == names]
    types = {
        name: arrow_type(given[name]) if name in given else _widest([schema.field(name).type for schema in schemas])
        for name in schemas[0].names
    }
    # pandas' metadata names the types that the columns had.
    return pa.schema(types, schemas[0].metadata if list(types.values()) == schemas[0].types else None)


def _widest(kinds: list[Any]) -> Any:
    def widened(one: Any, other: Any) -> Any:
        return one if (common := common_type(one, other)) is None else common

    return reduce(widened, kinds, max(kinds, key=kinds.count))


def _portable(field: Any) -> Any:
    """A kept column, with a type that holds the values of other files too."""
    kind = field.type.value_type if pa.types.is_dictionary(field.type) else field.type
    return pa.field(field.name, pa.string() if pa.types.is_null(kind) else kind)


def _with_missing_values(footer: Columnar) -> set[str]:
    chunks = (chunk for _, group in footer.row_groups() for chunk in group)
    return {chunk.path_in_schema for chunk in chunks if chunk.statistics is not None and chunk.statistics.null_count}


def _fixed(column: Column, given: str | None, is_nullable: bool) -> Column:
    if given is not None and column.type != NATIVE and "[" not in given:
        column = Column(column.name, TEXT if given == "string" else given, nullable=column.nullable)
    categories = column.categories if len(column.categories) <= CATEGORIES_MAX else ()
    return replace(column, nullable=column.nullable or is_nullable or given == "bool", categories=categories)


def hold_to(reader: SplitReader, types: Types, signature: Signature) -> None:
    """Make it read with these types. Raises InvalidArgument if its rows do not fit them."""
    if not reader.count():
        return
    reader.order_as(types.positional)
    stored = schema_of(types.stored)
    _hold_parquet(reader, stored)
    if (typed := reader.opened.typed) is None:
        return
    rows = typed.observe(reader.rows, evidence := dict[Any, Any]())
    names = {column.name for column in types.frame}
    has_header = isinstance(reader.opened.base, Columnar | Delimited)  # JSON may leave out missing values
    if rows and (different := evidence.keys() ^ names if has_header else evidence.keys() - names):
        raise InvalidArgument(f"it differs from the other files in the columns {listed(sorted(map(str, different)))}")
    own = [
        evidence[fixed.name].as_part(fixed, rows) if fixed.name in evidence else replace(fixed, nullable=True)
        for fixed in types.frame
    ]
    for at, (column, fixed) in enumerate(zip(own, types.frame, strict=True)):
        _check(column, fixed, stored.types[at] if fixed.type == NATIVE else None, takes_frame(signature))
    reader.schema = tuple(own)
    typed.adopt(reader.schema)


def _check(column: Column, fixed: Column, native: Any, is_frame: bool) -> None:
    if column.type != fixed.type and not (is_frame and dtype_of(column) == dtype_of(fixed)):
        raise misfit(column.name, column.type, fixed.type)
    if column.offset_s != fixed.offset_s:
        raise InvalidArgument(f"the column {column.name!r} has a time zone in only some of the files")
    kind = fixed.type if native is None else str(native)
    if is_frame and column.nullable != fixed.nullable and kind.startswith(("int", "uint", "bool")):
        raise InvalidArgument(
            f"the column {column.name!r} has missing values here, which would change its type {kind} for the model: "
            f"allow them in all files with --schema {column.name}={'bool' if kind == 'bool' else 'float64'}"
        )


def _hold_parquet(reader: SplitReader, stored: Any) -> None:
    table = reader.opened.base
    if not isinstance(table, Columnar):
        return
    fixed = dict(zip(stored.names, stored.types, strict=True))
    if reader.opened.typed is not None:
        table.convert = partial(_converted, fixed=fixed, metadata=stored.metadata)
        return
    for field in table.schemas()[0]:  # the signature has the exact types
        if field.name in fixed and common_type(field.type, fixed[field.name]) is None:
            raise misfit(field.name, field.type, fixed[field.name])


def _converted(table: Any, fixed: Mapping[str, Any], metadata: Any) -> Any:
    columns = {}
    for name, column in zip(table.column_names, table.columns, strict=True):
        columns[name] = converted(column, fixed.get(name, column.type))
        if columns[name] is None:
            raise misfit(name, column.type, fixed[name])
    return pa.table(columns, metadata=metadata)
