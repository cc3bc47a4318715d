"""The kept columns of a dataset: the union by name of those of its files.

A column that the sample did not fix is *late*. It comes last in a part, and gives way where names
clash, so that the columns of older parts keep their names and places.

A column is *widened* if a file has values that only a wider type holds. The planner asks up to
three times: `unite` names the files whose values it doubts, and then the new types that may not
hold those of earlier parts. `misfits` looks at both.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any, Final

import pyarrow as pa

from idunno.base.errors import InvalidArgument
from idunno.formats import cells
from idunno.formats.arrow_types import (
    common_type,
    converted,
    grown_type,
    holds_all,
    is_int96,
    rezoned,
    wider_type,
    with_leaves,
    zones_of,
)
from idunno.formats.parquet_files import INT96
from idunno.formats.table_parts import Value, folder_values
from idunno.inputs.common.column_matching import fold_name
from idunno.inputs.common.record_file import RecordFile
from idunno.inputs.common.rows import HEAD_ROWS, Budget, Reader
from idunno.inputs.common.stored_index import INDEX
from idunno.inputs.tables.columnar import Columnar
from idunno.inputs.tables.constants import scalar_of
from idunno.inputs.tables.json_files import JsonLines
from idunno.ipc.control import Inspected, UniteKept, Wanted
from idunno.jobs.datasets.pieces import TABLE_KINDS, Piece
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.models.columns import listed
from idunno.runner.datasets.delta.files import DeltaFile, storable, unstorable
from idunno.runner.datasets.input_types import arrow_type, difference, schema_of, shown_type, with_schema, zone_advice
from idunno.runner.datasets.writable import check_writable

LATE: Final = b"late"
EMPTY: Final = b"empty"
"""Marks a column without a value so far, whose type is a guess."""
FINER: Final = b"finer"
"""Marks a file's column that has the name of a key, but other values than its folder."""
NEEDED: Final = b"needed"
"""Marks a column of a text file whose values have shown that they need its type."""
FINAL: Final = b"final"
"""Marks a column that could not be widened, for the values of earlier parts."""
_HOW_TO_READ: Final = (
    "readers that take one part's schema miss that, or fail: unite the parts by name (see `idunno docs "
    "reference/datasets`), or choose another output"
)


def marks(field: Any) -> set[bytes]:
    return set(field.metadata or ())


def _marked(field: Any, names: Collection[bytes]) -> Any:
    return pa.field(field.name, field.type, metadata=dict.fromkeys(sorted(names), b"") or None)


def portable(field: Any) -> Any:
    """A kept column, with a type that holds the values of other files too."""
    kind = with_leaves(field.type, lambda leaf: leaf.value_type if pa.types.is_dictionary(leaf) else leaf)
    return _marked(pa.field(field.name, pa.string() if pa.types.is_null(kind) else kind), marks(field) & {INT96})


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
    and of those in which a column first has a value, or a fraction."""
    if isinstance(table, Columnar):
        schema, nulls = table.schemas()[1], table.null_counts()
        empty = {one.name for one in schema if nulls[one.name] == table.count() or pa.types.is_null(one.type)}
        empty = set() if piece.delta_schema else empty | _empty_lists(table, schema)  # a table declares its types
        return [_marked_schema(schema, empty, piece, lambda name: _extremes(table, name))]
    rows = min(table.count(), HEAD_ROWS) if isinstance(table, RecordFile) else table.count()  # it is in memory
    if not rows or not (head := table.read_arrow(0, rows, Budget()).kept):
        return []
    later = _later_values(table, head, piece) if isinstance(table, JsonLines) else ()
    schemas = (_marked_schema(_needed(kept), _empty(kept), piece, kept.column) for kept in chain([head], later))
    return list(dict.fromkeys(schemas))


def _later_values(table: JsonLines, head: Any, piece: Piece) -> Iterator[Any]:
    names = {name for name in head.column_names if name not in piece.partition}
    yield from table.first_values(_empty(head) & names)
    yield from table.first_fractions({name for name in names if _is_whole(head[name])})


def _is_whole(column: Any) -> bool:
    return converted(column, pa.int64()) is not None


def _needed(table: Any) -> Any:
    """Its marked schema. pandas writes whole numbers as floats beside a missing value."""
    whole = {one.name for one in table.schema if pa.types.is_floating(one.type) and _is_whole(table[one.name])}
    return pa.schema(_marked(one, [] if one.name in whole else [NEEDED]) for one in table.schema)


def _empty_lists(table: Columnar, schema: Any) -> set[str]:
    """The columns of flat lists without an item. Spark and DuckDB guess a type for them."""
    lists = (one for one in schema if one.type.num_fields == 1 and not pa.types.is_struct(one.type))
    names = {one.name for one in lists if not one.type.field(0).type.num_fields}
    for chunk in (chunk for _, group in table.row_groups() for chunk in group) if names else ():
        if chunk.statistics is None or chunk.statistics.null_count != chunk.num_values:
            names.discard(chunk.path_in_schema.rsplit(".", 2)[0])
    return {name for name in names if not pa.types.is_null(schema.field(name).type.field(0).type)}


def _empty(table: Any) -> set[str]:
    return {name for name in table.column_names if table[name].null_count == len(table)}


def _marked_schema(schema: Any, empty: set[str], piece: Piece, values: Callable[[str], Any]) -> bytes:
    """Without the columns that only repeat a key."""
    keys, fields = {key.casefold(): value for key, value in piece.partition.items()}, []
    for field in (field for field in schema if field.name not in piece.outer):
        known = marks(field) & {INT96, NEEDED}
        if (key := field.name.casefold()) not in keys:
            fields.append(_marked(field, known | {EMPTY} if field.name in empty else known))
        elif field.name not in empty and ((own := values(field.name)) is None or not repeats_key(own, keys[key])):
            fields.append(_marked(field, known | {FINER}))
    return bytes(pa.schema(fields).serialize())


def _extremes(table: Columnar, name: str) -> Any:
    """The least and the greatest value of each row group; None if the footer lacks them."""
    found = [chunk.statistics for _, group in table.row_groups() for chunk in group if chunk.path_in_schema == name]
    if not all(one is not None and one.has_min_max for one in found):
        return None
    with suppress(ValueError, OverflowError):  # Python has no such value
        return pa.array([value for one in found for value in (one.min, one.max)])
    return None


def misfits(table: Columnar, wanted: Any, *, has_values: bool) -> list[str] | None:
    """The columns of the schema `wanted` whose values in this file do not fit it. None: only the
    footer is there, and its statistics do not tell."""
    own = table.schemas()[1]
    names = dict(zip(own.names, as_spelled_in(wanted.names, own.names), strict=True))
    kinds = {name: wanted.field(spelt).type for name, spelt in names.items() if spelt in wanted.names}
    verdicts = {name: _fits_by_footer(table, own.field(name), kind) for name, kind in kinds.items()}
    if None in verdicts.values() and not has_values:
        return None
    first = 0
    while first < table.count() and None in verdicts.values():
        kept = table.read_arrow(first, table.count(), Budget()).kept
        first += len(kept)
        for name in (name for name, fits in verdicts.items() if fits is None):
            verdicts[name] = None if _fits(kept[name], kinds[name]) else False
    return [names[name] for name, fits in verdicts.items() if fits is False]


def _fits(column: Any, kind: Any) -> bool:
    """Zones are no matter of values."""
    own, wanted = (with_leaves(one, _without_zone) if zones_of(one) else one for one in (column.type, kind))
    return converted(column.cast(own), wanted) is not None


def _without_zone(kind: Any) -> Any:
    return pa.timestamp(kind.unit) if pa.types.is_timestamp(kind) else kind


def _fits_by_footer(table: Columnar, field: Any, kind: Any) -> bool | None:
    """None: the values between the least and the greatest one may not fit."""
    if holds_all(kind, field.type) or table.null_counts()[field.name] == table.count():
        return True
    # Those of a Delta table may be deleted, or belong to another column of that name.
    if isinstance(table, DeltaFile) or not cells.is_number(field.type) or not (ends := _extremes(table, field.name)):
        return None
    if converted(ends, kind) is None:
        return False
    return True if pa.types.is_integer(field.type) and kind != pa.float32() else None


def kept_misfit(field: Any, found: Any) -> InvalidArgument:
    """Of a file's column that does not fit the dataset's marked `field`. The planner looks at every
    file that has failed."""
    name, wider = field.name, wider_type(field.type, found)
    if FINAL not in marks(field) and (EMPTY in marks(field) or wider not in (None, field.type)):
        advice = "run again to widen it"
    else:
        correct = zone_advice(found, field.type) or "correct the file"
        why = "no type holds the values of both, so " if wider is not None else ""
        advice = f"{why}{correct}, or {with_schema(name, 'string', is_kept=True)}"
    return InvalidArgument(f"{difference(name, found, field.type)}: {advice}")


def unite(request: UniteKept) -> Inspected:
    """Add the files' columns to the dataset's, and widen these. A column of another type fails its
    file later. Raises InvalidArgument if the output's format cannot store them."""
    before = {field.name: field for field in schema_of(request.kept)}
    fields, schemas = dict(before), list(map(schema_of, request.of_files))
    if request.is_new:  # the sample may have had only the files without a value
        empty = {own.name for schema in schemas for own in schema if EMPTY in marks(own)}
        fields |= {name: _marked(before[name], marks(before[name]) | {EMPTY}) for name in empty & before.keys()}
    guessed = {name for name, field in fields.items() if EMPTY in marks(field)}
    for schema in schemas:
        for name, own in zip(as_spelled_in(fields, schema.names), schema, strict=True):
            if name in fields or request.is_new or not _is_row_number(own):
                fields[name] = _united(fields.get(name), own.with_name(name), request)
    doubts = _widen(fields, guessed, schemas, request)
    for name in (name for name in before if _is_final(name, request)):
        fields[name] = _final(before[name], fields[name].type)
    late = [name for name, field in fields.items() if LATE in marks(field)]
    check_writable(list(fields.values()), late, request.keys, request.spec)
    widened = [name for name in before if _is_widened(before[name], fields[name], request)]
    changing = widened if request.spec.format in ("parquet", "delta") else []  # text has no types
    risky = [fields[name] for name in changing if not holds_all(fields[name].type, before[name].type)]
    return Inspected(
        kept=bytes(pa.schema(fields.values()).serialize()),
        note="; ".join(_notes(before, fields, widened, request)),
        converts=bool(changing),
        doubts=doubts,
        risks=_wanted([*risky, *_renamed(risky)]) if risky else None,
    )


def _is_row_number(field: Any) -> bool:
    """pandas stores such an index after any filter. It is no reason to change an output."""
    return bool(field.name.startswith(INDEX) and pa.types.is_integer(field.type))


def _united(fixed: Any, own: Any, request: UniteKept) -> Any:
    """The dataset's field once it has seen a file's `own`."""
    given = request.spec.schema.get(own.name)
    new = own.with_type(arrow_type(given)) if given else for_spark(portable(own))
    if fixed is None or FINER in marks(own) - marks(fixed):
        return _marked(new, marks(own) - {NEEDED} | {LATE})
    is_guess = EMPTY in marks(fixed)
    if EMPTY in marks(own):  # an empty list is no null, and needs a type of list
        needs_list = pa.types.is_nested(new.type) and not pa.types.is_nested(fixed.type)
        return fixed.with_type(new.type) if is_guess and needs_list else fixed
    known = marks(fixed) - {EMPTY}
    if is_guess and common_type(fixed.type, rezoned(new, fixed)) != fixed.type:
        return _marked(new, known - {INT96} | marks(own) & {INT96})
    is_local = zones_of(own.type) == {None} and not is_int96(own)  # so the column's times are no instants any more
    return _marked(fixed.with_type(grown_type(fixed.type, new.type)), known - {INT96} if is_local else known)


def _widen(fields: dict[str, Any], guessed: set[str], schemas: Sequence[Any], request: UniteKept) -> dict[int, Wanted]:
    """Widen the `fields` whose types are known to be too narrow, and return the doubts that
    remain. `guessed`: those without a value before these files. Raises InvalidArgument."""
    doubts: dict[int, list[Any]] = defaultdict(list)
    for name, seen in _with_values(fields, schemas).items():
        if name in request.spec.schema or _is_final(name, request):
            continue
        today = _as_written(fields[name], request.spec)
        is_free = name in guessed and len({own.type for _, own in seen}) == 1
        for at, own in seen:
            kind = _microseconds_first(today.type, rezoned(own, today))
            if _next_type(today.type, kind, is_free=is_free) in (None, today.type):
                continue
            if NEEDED not in marks(own) and own.name not in request.misfits.get(at, ()):
                doubts[at].append(today.with_name(own.name))
            elif (wider := _next_type(fields[name].type, kind, is_free=is_free)) is not None:
                fields[name] = _marked(fields[name].with_type(wider), marks(fields[name]) - {FINAL})
                if _as_written(fields[name], request.spec).type == today.type:  # only nanoseconds differ
                    raise unstorable(name, "it has nanoseconds")
    return {at: _wanted(doubted) for at, doubted in doubts.items()}


def _with_values(names: Collection[str], schemas: Sequence[Any]) -> dict[str, list[tuple[int, Any]]]:
    """The files' own fields for each of these columns, with the positions of their schemas."""
    found = defaultdict(list)
    for at, schema in enumerate(schemas):
        for name, own in zip(as_spelled_in(names, schema.names), schema, strict=True):
            if name in names and EMPTY not in marks(own):
                found[name].append((at, own))
    return found


def _microseconds_first(fixed: Any, own: Any) -> Any:
    """A file's type, without nanoseconds if it widens `fixed` even so. INT96 and pandas declare
    them for any time, and Spark cannot read them."""
    coarse = _without_nanoseconds(own)
    return own if wider_type(fixed, coarse) == fixed else coarse


def _without_nanoseconds(kind: Any) -> Any:
    return with_leaves(kind, lambda leaf: for_spark(pa.field("", leaf)).type)


def _next_type(fixed: Any, own: Any, *, is_free: bool) -> Any:
    """`is_free`: no value needs `fixed`. pandas guesses floats, which cannot hold long integers."""
    wider = wider_type(fixed, own)
    return portable(pa.field("", own)).type if is_free and wider == fixed and not holds_all(fixed, own) else wider


def _as_written(field: Any, spec: DatasetSpec) -> Any:
    """Delta Lake has no nanoseconds."""
    return field.with_type(_without_nanoseconds(field.type)) if spec.format == "delta" else field


def _is_final(name: str, request: UniteKept) -> bool:
    return name in request.final or f"input_{name}" in request.final


def _final(before: Any, wider: Any) -> Any:
    """The field that an earlier part keeps from becoming `wider`."""
    kind = grown_type(before.type, wider)
    return _marked(before.with_type(kind), marks(before) - {EMPTY} | {FINAL})


def _is_widened(before: Any, now: Any, request: UniteKept) -> bool:
    """Whether earlier parts have another type, apart from the new fields of a struct."""
    if request.is_new:
        return False
    kinds = grown_type(before.type, now.type, fills_null=False), now.type
    one, other = (storable(now.name, kind) if request.spec.format == "delta" else kind for kind in kinds)
    return bool(one != other) and FINER not in marks(now) - marks(before)


def _renamed(fields: Sequence[Any]) -> list[Any]:
    """The late ones, as a part has them if their names are taken."""
    return [field.with_name(f"input_{field.name}") for field in fields if LATE in marks(field)]


def _wanted(fields: Sequence[Any]) -> Wanted:
    return Wanted(tuple(field.name for field in fields), bytes(pa.schema(fields).serialize()))


def _notes(before: dict[str, Any], fields: dict[str, Any], widened: Collection[str], request: UniteKept) -> list[str]:
    finer = [name for name, field in fields.items() if FINER in marks(field) - marks(before.get(name, portable(field)))]
    notes = [f"the column {name} has other values than its folder, so it is kept as input_{name}" for name in finer]
    if request.is_new:
        return notes
    also = ", also in earlier parts" if request.spec.format in ("parquet", "delta") else ""
    for name in widened:
        old, new = (shown_type(one[name].type) for one in (before, fields))
        notes.append(f"the kept column {name} is widened from {old} to {new}{also}")
    others = {name: field for name, field in fields.items() if name not in widened}
    changed = [name for name, field in others.items() if name not in before or field.type != before[name].type]
    if request.spec.format != "delta" and (changed or finer):
        notes.append(f"earlier parts lack {listed(changed or finer)} or have another type there, and {_HOW_TO_READ}")
    return notes
