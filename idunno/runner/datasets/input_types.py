"""Holds every file of a dataset to the types that its first run has fixed."""

from __future__ import annotations

import json
import textwrap
from collections.abc import Container, Mapping, Sequence
from functools import partial
from shlex import quote
from typing import Any, Final

import pyarrow as pa
import pyarrow.ipc
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.base.text import join_notes
from idunno.formats import cells
from idunno.formats.arrow_types import common_type, converted, grown_type, rezoned, wider_type, zones_of
from idunno.inputs.common.column_matching import column_spec, fold_name
from idunno.inputs.common.rows import base_of
from idunno.inputs.tables.arrow_columns import NATIVE
from idunno.inputs.tables.columnar import Columnar
from idunno.inputs.tables.dates import mixed_offsets
from idunno.inputs.tables.delimited import Delimited
from idunno.inputs.tables.schemas import dtype_of
from idunno.jobs.datasets.pieces import TYPE, Types
from idunno.models.columns import listed
from idunno.models.results import ESTIMATORS
from idunno.models.signature import TEXT, Column, Signature, takes_frame
from idunno.runner.datasets.reading import SplitReader, check_columns, note_gaps

_SHOWN: Final = {"double": "float64", "float": "float32", "large_string": "string", TEXT: "string"}
_FAMILIES: Final = (pa.types.is_integer, pa.types.is_floating, pa.types.is_decimal, pa.types.is_timestamp)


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
        raise InvalidArgument("the types in the manifest are damaged: restore it, or choose another output") from error


def shown_type(kind: object) -> str:
    """It is short enough to leave room for the advice in a file's error."""
    return textwrap.shorten(_SHOWN.get(str(kind), str(kind)), 120, placeholder=" ...")


def difference(name: object, found: object, fixed: object) -> str:
    return f"the column {name!r} is {shown_type(found)} here, but {shown_type(fixed)} in the dataset"


def with_schema(name: object, kind: str, *, is_kept: bool) -> str:
    """The advice to give a column a type. That of a kept one cannot change beside history."""
    option = f"--schema {quote(f'{name}={kind}')}"
    return f"choose another output, with {option}" if is_kept else f"give all files one type with {option}"


def misfit(name: object, found: object, fixed: object, *, is_kept: bool) -> InvalidArgument:
    """Of one of the model's columns."""
    if zones := zone_advice(found, fixed):
        return InvalidArgument(f"{difference(name, found, fixed)}: {zones}")
    advice = with_schema(name, _type_for_both(found, fixed), is_kept=is_kept)
    return InvalidArgument(f"{difference(name, found, fixed)}: correct the file, or {advice}")


def _type_for_both(one: object, other: object) -> str:
    """For `--schema`. Floats would round long integers."""
    names = [str(kind).lower() for kind in (one, other)]
    if all(name.startswith(("int", "uint")) for name in names):
        return "string" if "uint64" in names else "int64"
    return "float64" if all(name.startswith(("int", "uint", "float", "double")) for name in names) else "TYPE"


def zone_advice(found: object, fixed: object) -> str:
    """It is "" unless only one of the types has times with a zone."""
    if not isinstance(found, pa.DataType) or not isinstance(fixed, pa.DataType):
        return ""
    own, others = (set(map(bool, zones_of(kind))) for kind in (found, fixed))
    return _zone_advice(has_zone=True in others) if own and others and own != others else ""


def _zone_advice(*, has_zone: bool) -> str:
    return f"write this file's times {'with' if has_zone else 'without'} a time zone, as the others have them"


def as_given_type(name: str, column: Any, kind: Any) -> Any:
    """The column cast by way of text, for a type that the user gives. Raises InvalidArgument."""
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


def pandas_metadata(schema: Any, changed: Container[str], own: Any = None) -> dict[str, str] | None:
    """What pandas has stored in the schema. Columns whose types have `changed` are left out, or
    described as in a file's `own` schema."""
    if not (pandas := schema.pandas_metadata):
        return None
    pandas["columns"] = [column for column in pandas["columns"] if column["name"] not in changed]
    if own is not None and own.pandas_metadata:
        pandas["columns"] += [column for column in own.pandas_metadata["columns"] if column["name"] in changed]
    return {"pandas": json.dumps(pandas)}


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
    stored, kept = schema_of(types.stored), schema_of(types.kept)
    hold_parquet(reader, stored, given, kept)
    if (typed := reader.typed) is None:
        return
    typed.declare(given)
    if rows := typed.observe(reader.rows, evidence := dict[Any, Any]()):
        _check_frame(reader, list(evidence), [column.name for column in types.frame], given)
    late = {name: replace(evidence[name].column(rows)[0], nullable=True) for name in types.empty if name in evidence}
    types = replace(types, frame=tuple(late.get(column.name, column) for column in types.frame))
    reader.schema = tuple(
        evidence[fixed.name].as_part(fixed, rows) if fixed.name in evidence else replace(fixed, nullable=True)
        for fixed in _with_nulls_of_file(reader, types.frame)
    )
    for at, (column, fixed) in enumerate(zip(reader.schema, types.frame, strict=True)):
        is_kept = column.name in kept.names
        if signature.kind in ESTIMATORS and isinstance(reader.piece.partition.get(str(column.name)), str):
            continue  # a category may be 007 beside 12
        if column.type != fixed.type and not (takes_frame(signature) and dtype_of(column) == dtype_of(fixed)):
            raise misfit(column.name, column.type, fixed.type, is_kept=is_kept)
        if column.offset_s != fixed.offset_s:
            if None not in (column.offset_s, fixed.offset_s):
                raise mixed_offsets(column)
            advice = _zone_advice(has_zone=fixed.offset_s is not None)
            raise InvalidArgument(f"the column {column.name!r} has a time zone in only some of the files: {advice}")
        if column.nullable != fixed.nullable and takes_frame(signature) and signature.kind not in ESTIMATORS:
            kind = _native_type(stored, at) if fixed.type == NATIVE else fixed.type
            reader.note = join_notes(reader.note, _first_null_note(column.name, kind, is_kept=is_kept))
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


def _with_nulls_of_file(reader: SplitReader, columns: tuple[Column, ...]) -> tuple[Column, ...]:
    """All splits of a Parquet file get the types that pandas gives the whole file."""
    source = base_of(reader)
    if not isinstance(source, Columnar) or reader.count() == source.count():
        return columns
    nulls = source.null_counts()
    return tuple(replace(one, nullable=True) if nulls[str(one.name)] else one for one in columns)


def _first_null_note(name: object, kind: str, *, is_kept: bool) -> str:
    """The model gets what pandas makes of this file, which is not what it makes of the others."""
    if kind != "bool" and not kind.startswith(("int", "uint")):
        return ""
    gets, wanted = ("objects", "bool") if kind == "bool" else ("floats", "float64")
    return (
        f"the model gets the {kind} column {name} as {gets} where it has missing values, as from pandas: to get "
        f"{gets} everywhere, {with_schema(name, wanted, is_kept=is_kept)}"
    )


def hold_parquet(reader: SplitReader, stored: Any, given: Container[str], kept: Any = ()) -> None:
    """A column without a value in the sample keeps the type that each file gives it."""
    source = base_of(reader)
    if not isinstance(source, Columnar):
        return
    own, own_kept = source.schemas()
    source.rezone_used = partial(_in_zones, _rezoned_fields(own, stored))
    source.rezone_kept = partial(_in_zones, _rezoned_fields(own_kept, kept))
    # A model that takes a key as text gets 007 beside 12.
    words = {key for key, value in source.constants.items() if cells.is_text(value.type) and key not in given}
    fixed = {one.name: one.type for one in stored if not pa.types.is_null(one.type) and one.name not in words}
    kept_names, widened = {one.name for one in kept}, set[str]()

    def as_fixed(name: str, column: Any) -> Any:
        kind = grown_type(fixed.get(name, column.type), column.type)
        if name in widened:  # `hold_to` reads a whole split first, so all its batches get one type
            return column
        if (result := converted(column, kind)) is not None:
            return result
        if name in given:
            return as_given_type(name, column, kind)
        if not _is_wider(column.type, kind):
            raise misfit(name, column.type, kind, is_kept=name in kept_names)
        widened.add(name)
        note = f"the model gets {name} as {shown_type(column.type)} where its values do not fit {shown_type(kind)}"
        reader.note = join_notes(reader.note, note)
        return column

    def convert(table: Any) -> Any:
        columns = {name: as_fixed(name, table[name]) for name in table.column_names}
        return pa.table(columns, metadata=pandas_metadata(stored, widened, own) if widened else stored.metadata)

    if reader.typed is not None:
        source.convert = convert
        return
    for field in (one for one in own if one.name in fixed and one.name not in given):  # the signature converts it
        is_other = common_type(rezoned(field, stored.field(field.name)), fixed[field.name]) is None
        if is_other and source.null_counts()[field.name] < source.count():
            raise misfit(field.name, field.type, fixed[field.name], is_kept=field.name in kept_names)


def _is_wider(own: Any, fixed: Any) -> bool:
    """Whether the types differ only in width or precision, so that a model can take either."""
    return any(is_kind(own) and is_kind(fixed) for is_kind in _FAMILIES) and wider_type(fixed, own) is not None


def _rezoned_fields(own: Any, fixed: Any) -> dict[str, tuple[Any, Any]]:
    """The file's fields whose instants have other zones, each with the dataset's."""
    timed = [field for field in own if zones_of(field.type)]
    known = {name: field for field in fixed for name in (fold_name(field.name), field.name)} if timed else {}
    pairs = ((field, known.get(field.name, known.get(fold_name(field.name), field))) for field in timed)
    return {field.name: (field, other) for field, other in pairs if rezoned(field, other) != field.type}


def _in_zones(fields: Mapping[str, tuple[Any, Any]], table: Any) -> Any:
    """The table's own units stay, since those of INT96 depend on the rows."""
    for name, (own, fixed) in fields.items():
        column = table[name].cast(rezoned(own.with_type(table[name].type), fixed))
        table = table.set_column(table.schema.get_field_index(name), name, column)
    return table
