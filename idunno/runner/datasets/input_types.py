"""Holds every file of a dataset to the types that its first run has fixed."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.ipc
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.base.text import join_notes
from idunno.formats import cells
from idunno.formats.arrow_types import common_type, converted, grown_type
from idunno.inputs.common.column_matching import column_spec, fold_name
from idunno.inputs.common.rows import base_of
from idunno.inputs.tables.arrow_columns import NATIVE
from idunno.inputs.tables.columnar import Columnar
from idunno.inputs.tables.delimited import Delimited
from idunno.inputs.tables.schemas import dtype_of
from idunno.jobs.datasets.pieces import TYPE, Types
from idunno.models.columns import listed
from idunno.models.results import ESTIMATORS
from idunno.models.signature import TEXT, Column, Signature, takes_frame
from idunno.runner.datasets.reading import SplitReader, check_columns, note_gaps

_SHOWN: Final = {"double": "float64", "float": "float32", "large_string": "string", TEXT: "string"}


def arrow_type(name: str) -> Any:
    """For a valid type of `--schema`."""
    match = TYPE.fullmatch(name)
    assert match is not None
    item = pa.date32() if name == "date" else pa.type_for_alias(match[1])
    return item if match[2] is None else pa.list_(item, int(match[2] or -1))


def schema_of(content: bytes) -> Any:
    """Raises InvalidArgument."""
    try:
        return pa.ipc.read_schema(pa.py_buffer(content)) if content else pa.schema([])
    except (pa.ArrowException, OSError) as error:
        raise InvalidArgument("the types in the manifest are damaged: score all files again with --all") from error


def misfit(name: object, found: object, fixed: object) -> InvalidArgument:
    found, fixed = (_SHOWN.get(str(kind), kind) for kind in (found, fixed))
    return InvalidArgument(
        f"the column {name!r} is {found} here, but {fixed} in the dataset: correct the file, give a type for all "
        f"files with --schema {name}=TYPE, or detect the types again with --all"
    )


def as_fixed(name: str, column: Any, kind: Any, *, may_cast: bool) -> Any:
    """`may_cast`: between text and other types too. Raises InvalidArgument."""
    if (result := converted(column, kind)) is not None:
        return result
    if not may_cast:
        raise misfit(name, column.type, kind)
    import pyarrow.compute as pc

    text = cells.to_text(column.combine_chunks())
    if pa.types.is_integer(kind) and pc.any(pc.match_substring(text, ".")).as_py():
        text = pc.replace_substring_regex(text, r"(\d)\.0*$", r"\1")
    try:
        return text if cells.is_text(kind) else cells.without_blanks(text).cast(kind)
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
        raise InvalidArgument(f"the column {name!r} does not have the type that --schema gives it: {error}") from None


def has_optional_columns(reader: SplitReader) -> bool:
    """JSON may leave out missing values."""
    return not isinstance(base_of(reader), Columnar | Delimited)


def pandas_types(schema: Any) -> dict[str, str]:
    return {column["name"]: column["numpy_type"] for column in (schema.pandas_metadata or {}).get("columns", ())}


def hold_to(reader: SplitReader, types: Types, signature: Signature, given: Mapping[str, str]) -> None:
    """Make it read with these types. `given`: by `--schema`. Raises InvalidArgument if
    its rows do not fit."""
    if not reader.count():
        _check_header(reader.lone_header, types, signature)
        return
    if {reader.has_header, types.has_header} == {True, False}:
        own, others = ("a", "none") if reader.has_header else ("no", "one")
        raise InvalidArgument(f"it has {own} header, but other files have {others}: give their columns with --names")
    reader.order_as(types.positional)
    stored = schema_of(types.stored)
    hold_parquet(reader, stored, given)
    if (typed := reader.typed) is None:
        return
    if rows := typed.observe(reader.rows, evidence := dict[Any, Any]()):
        _check_frame(reader, list(evidence), [column.name for column in types.frame], given)
    late = {name: replace(evidence[name].column(rows)[0], nullable=True) for name in types.empty if name in evidence}
    types = replace(types, frame=tuple(late.get(column.name, column) for column in types.frame))
    reader.schema = tuple(
        evidence[fixed.name].as_part(fixed, rows) if fixed.name in evidence else replace(fixed, nullable=True)
        for fixed in types.frame
    )
    for at, (column, fixed) in enumerate(zip(reader.schema, types.frame, strict=True)):
        if signature.kind in ESTIMATORS and isinstance(reader.piece.partition.get(str(column.name)), str):
            continue  # a category may be 007 beside 12
        if column.type != fixed.type and not (takes_frame(signature) and dtype_of(column) == dtype_of(fixed)):
            raise misfit(column.name, column.type, fixed.type)
        if column.offset_s != fixed.offset_s:
            raise InvalidArgument(f"the column {column.name!r} has a time zone in only some of the files")
        if column.nullable != fixed.nullable and takes_frame(signature) and signature.kind not in ESTIMATORS:
            _check_nullable(column.name, _native_type(stored, at) if fixed.type == NATIVE else fixed.type)
    known = {column.name for column in types.frame}
    reader.schema = (
        *(one if one.name in evidence else as_given(one, given.get(str(one.name), "")) for one in reader.schema),
        *(own.column(rows)[0] for name, own in evidence.items() if name not in known),
    )
    typed.adopt(reader.schema)


def as_given(column: Column, kind: str) -> Column:
    """The column with a type of `--schema`, unless that is "" or a list."""
    is_scalar = kind and "[" not in kind
    return Column(column.name, TEXT if kind == "string" else kind, nullable=column.nullable) if is_scalar else column


def _check_frame(reader: SplitReader, own: Sequence[Any], fixed: Sequence[Any], given: Container[str]) -> None:
    """A file may lack the columns in `--schema`. It may have more named ones."""
    lacking, extra = set(fixed) - set(own), set(own) - set(fixed)
    gaps = {name for name in lacking if name in given or has_optional_columns(reader)}
    added = {name for name in extra if isinstance(name, str) and lacking == gaps}
    check_columns(extra - added, lacking - gaps, is_frame=True)
    note_gaps(reader, sorted(map(str, gaps)))
    if added:
        note = f"the model gets {listed(sorted(added))} only from some files: --schema NAME=TYPE adds a column to all"
        reader.note = join_notes(reader.note, note)


def _check_header(header: Sequence[str], types: Types, signature: Signature) -> None:
    """An error message that was saved as a table looks like a header without rows."""
    names = (*column_spec(signature).names, *types.positional, *(str(column.name) for column in types.frame))
    line = fold_name("".join(header))
    if header and 2 * sum(fold_name(name) in line for name in names) < len(names):
        raise InvalidArgument(f"its only line, {listed(header)}, is not the header of the other files")


def _native_type(stored: Any, at: int) -> str:
    kind = pandas_types(stored).get(stored.names[at], "")
    return kind if kind.startswith(("Int", "UInt", "boolean")) else str(stored.types[at])


def _check_nullable(name: object, kind: str) -> None:
    """Beside a missing value, code would get floats for integers, and objects for booleans."""
    if kind == "bool" or kind.startswith(("int", "uint")):
        raise InvalidArgument(
            f"the column {name!r} has missing values here, which would change its type {kind} for the model: allow "
            f"them in all files with --schema {name}={'bool' if kind == 'bool' else 'float64'}"
        )


def hold_parquet(reader: SplitReader, stored: Any, given: Container[str]) -> None:
    """A column without a value in the sample keeps the type that each file gives it."""
    source = base_of(reader)
    if not isinstance(source, Columnar):
        return
    # A model that takes a key as text gets 007 beside 12.
    words = {key for key, value in source.constants.items() if cells.is_text(value.type) and key not in given}
    fixed = {one.name: one.type for one in stored if not pa.types.is_null(one.type) and one.name not in words}

    def convert(table: Any) -> Any:
        columns = {
            name: as_fixed(name, column, grown_type(fixed.get(name, column.type), column.type), may_cast=name in given)
            for name, column in zip(table.column_names, table.columns, strict=True)
        }
        return pa.table(columns, metadata=stored.metadata)

    if reader.typed is not None:
        source.convert = convert
        return
    for field in source.schemas()[0]:  # the signature has the exact types
        is_other = field.name not in given and common_type(field.type, fixed.get(field.name, field.type)) is None
        if is_other and source.null_counts()[field.name] < source.count():
            raise misfit(field.name, field.type, fixed[field.name])
