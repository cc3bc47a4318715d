"""The kept columns of a dataset: the union by name of those of its files.

A column that the sample did not fix is *late*. It comes last in a part, and gives way where names
clash, so that the columns of older parts keep their names and places.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any, Final

import pyarrow as pa

from idunno.base.errors import InvalidArgument
from idunno.formats import cells
from idunno.formats.arrow_types import common_type, grown_type
from idunno.formats.table_parts import Value, folder_values
from idunno.inputs.common.column_matching import fold_name
from idunno.inputs.common.record_file import RecordFile
from idunno.inputs.common.rows import HEAD_ROWS, Budget, Reader
from idunno.inputs.tables.columnar import INDEX, Columnar
from idunno.inputs.tables.constants import scalar_of
from idunno.inputs.tables.json_files import JsonLines
from idunno.ipc.control import Inspected, UniteKept
from idunno.jobs.datasets.pieces import TABLE_KINDS, Piece
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.models.columns import listed
from idunno.runner.datasets.input_types import arrow_type, schema_of

LATE: Final = b"late"
EMPTY: Final = b"empty"
"""Marks a column without a value so far, whose type is a guess."""
FINER: Final = b"finer"
"""Marks a file's column that has the name of a key, but other values than its folder."""
_HOW_TO_READ: Final = (
    "readers that take one part's schema miss that, or fail: unite the parts by name (see `idunno docs "
    "reference/datasets`), or write them all again with --all"
)


def marks(field: Any) -> set[bytes]:
    return set(field.metadata or ())


def _marked(field: Any, names: Collection[bytes]) -> Any:
    return pa.field(field.name, field.type, metadata=dict.fromkeys(sorted(names), b"") or None)


def portable(field: Any) -> Any:
    """A kept column, with a type that holds the values of other files too."""
    kind = field.type.value_type if pa.types.is_dictionary(field.type) else field.type
    return pa.field(field.name, pa.string() if pa.types.is_null(kind) else kind)


def for_spark(field: Any) -> Any:
    """It cannot read nanoseconds, which pyarrow makes of Spark's own timestamps."""
    is_fine = pa.types.is_timestamp(field.type) and field.type.unit == "ns"
    return field.with_type(pa.timestamp("us", field.type.tz)) if is_fine else field


def as_spelled_in(fixed: Collection[str], names: Collection[str]) -> list[str]:
    """A file's names, with `user_id` for `UserID` if the dataset has only that."""
    own, known = set(names), set(fixed)
    spare = {fold_name(name): name for name in fixed if name not in own}
    return [name if name in known else spare.pop(fold_name(name), name) for name in names]


def first_kept(sampled: Sequence[Any], piece: Piece, spec: DatasetSpec) -> list[Any]:
    """The kept columns that the sample fixes. Raises InvalidArgument if `--keep` names another."""
    fields = {one.name: one for one in sampled if spec.keep or not one.name.startswith(INDEX)}  # `unite` adds that
    if spec.keep and piece.kind in TABLE_KINDS:
        names = as_spelled_in([*fields, *piece.partition], spec.keep)
        for name in (name for name in names if name not in fields):
            if name in piece.outer or name in spec.schema:
                kind = scalar_of(piece.partition[name]).type if name in piece.outer else arrow_type(spec.schema[name])
                fields[name] = portable(pa.field(name, kind))
            elif name not in piece.partition:
                raise InvalidArgument(
                    f"the input has no column {name[:80]} in its sampled files: correct --keep, or give the column a "
                    "type with --schema if other files have it"
                )
        fields = {name: fields[name] for name in names if name in fields}
    in_output_path = folder_values(spec.output).keys() & piece.outer
    return [field for name, field in fields.items() if name not in in_output_path]


def repeats_key(column: Any, value: Value) -> bool:
    """Whether a file's column tells no more than its folder does."""
    if pa.types.is_nested(column.type):
        return False
    if not len(distinct := column.unique().drop_null()):
        return True
    words = set(cells.to_text(distinct).to_pylist()) - {""}
    if value is None or words <= {str(value)}:
        return words <= {"NULL", "nan", str(value)}
    if cells.is_text(kind := portable(pa.field("", column.type)).type):
        kind = pa.int64() if isinstance(value, str) else scalar_of(value).type  # 3 repeats month=03
    with suppress(pa.ArrowException):  # the text is no such value
        return len(pa.array([*words, str(value)]).cast(kind).unique()) == 1
    return False


def kept_schemas(table: Reader, piece: Piece) -> list[bytes]:
    """The marked schemas of a file's kept columns: that of its footer, or those of its first rows
    and of those in which a column first has a value."""
    if isinstance(table, Columnar):
        schema, nulls = table.schemas()[1], table.null_counts()
        empty = {one.name for one in schema if nulls[one.name] == table.count() or pa.types.is_null(one.type)}
        return [_marked_schema(schema, empty, piece, lambda name: _extremes(table, name))]
    rows = min(table.count(), HEAD_ROWS) if isinstance(table, RecordFile) else table.count()  # it is in memory
    if not rows or not (head := table.read_arrow(0, rows, Budget()).kept):
        return []
    later = table.first_values(_empty(head) - piece.partition.keys()) if isinstance(table, JsonLines) else ()
    schemas = (_marked_schema(kept.schema, _empty(kept), piece, kept.column) for kept in chain([head], later))
    return list(dict.fromkeys(schemas))


def _empty(table: Any) -> set[str]:
    return {name for name in table.column_names if table[name].null_count == len(table)}


def _marked_schema(schema: Any, empty: set[str], piece: Piece, values: Callable[[str], Any]) -> bytes:
    """Without the columns that only repeat a key."""
    keys, fields = {key.casefold(): value for key, value in piece.partition.items()}, []
    for field in (field for field in schema if field.name not in piece.outer):
        if (key := field.name.casefold()) not in keys:
            fields.append(_marked(field, [EMPTY] if field.name in empty else []))
        elif field.name not in empty and ((own := values(field.name)) is None or not repeats_key(own, keys[key])):
            fields.append(_marked(field, [FINER]))
    return bytes(pa.schema(fields).serialize())


def _extremes(table: Columnar, name: str) -> Any:
    """The least and the greatest value of each row group; None if the footer lacks them."""
    found = [chunk.statistics for _, group in table.row_groups() for chunk in group if chunk.path_in_schema == name]
    if not all(one is not None and one.has_min_max for one in found):
        return None
    with suppress(ValueError, OverflowError):  # Python has no such value
        return pa.array([value for one in found for value in (one.min, one.max)])
    return None


def unite(request: UniteKept) -> Inspected:
    """Add the files' columns to the dataset's. A column of another type fails its file later."""
    before = {field.name: field for field in schema_of(request.kept)}
    fields, schemas = dict(before), list(map(schema_of, request.of_files))
    if request.is_new:  # the sample may have had only the files without a value
        empty = {own.name for schema in schemas for own in schema if EMPTY in marks(own)}
        fields |= {name: _marked(before[name], [EMPTY]) for name in empty & before.keys()}
    for schema in schemas:
        for name, own in zip(as_spelled_in(fields, schema.names), schema, strict=True):
            if name in fields or request.is_new or not _is_row_number(own):
                fields[name] = _united(fields.get(name), own.with_name(name), request)
    changed = [name for name, field in fields.items() if name not in before or field.type != before[name].type]
    finer = [name for name, field in fields.items() if FINER in marks(field) - marks(before.get(name, portable(field)))]
    notes = [f"the column {name} has other values than its folder, so it is kept as input_{name}" for name in finer]
    if not request.is_new and request.spec.format != "delta" and (changed or finer):
        notes.append(f"earlier parts lack {listed(changed or finer)} or have another type there, and {_HOW_TO_READ}")
    return Inspected(kept=bytes(pa.schema(fields.values()).serialize()), note="; ".join(notes))


def _is_row_number(field: Any) -> bool:
    """pandas stores such an index after any filter. It is no reason to change an output."""
    return bool(field.name.startswith(INDEX) and pa.types.is_integer(field.type))


def _united(fixed: Any, own: Any, request: UniteKept) -> Any:
    """The dataset's field once it has seen a file's `own`."""
    given = request.spec.schema.get(own.name)
    new = own.with_type(arrow_type(given)) if given else for_spark(portable(own))
    if fixed is None or FINER in marks(own) - marks(fixed):
        return _marked(new, marks(own) | {LATE})
    if EMPTY in marks(own):
        return fixed
    may_change = request.is_new or request.spec.format != "delta"  # whose files must agree on types
    is_open = may_change and EMPTY in marks(fixed) and common_type(fixed.type, new.type) != fixed.type
    return _marked(new if is_open else fixed.with_type(grown_type(fixed.type, new.type)), marks(fixed) - {EMPTY})
