# Converts Arrow columns to what the driver can copy.
from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from idunno.plugins.connectors.interface.databases import cells

_COPIED: Final = {
    pa.bool_(): "boolean",
    pa.int16(): "smallint",
    pa.int32(): "integer",
    pa.int64(): "bigint",
    pa.float32(): "real",
    pa.float64(): "double precision",
    pa.string(): "text",
    pa.binary(): "bytea",
    pa.date32(): "date",
    pa.timestamp("us"): "timestamp without time zone",
    pa.timestamp("us", "UTC"): "timestamp with time zone",
}
"""The names are those that format_type() gives."""
_JSON_ESCAPE: Final = re.compile(r"\\\\|\\u0000")
REPLACEMENT: Final = "\ufffd"


class Staged(NamedTuple):
    """How a column gets into the database."""

    copied_as: str
    type: str
    """Of a new table's column. If it differs from `copied_as`, the server casts."""
    convert: Callable[[Any], Any]


def staged(kind: Any) -> Staged:
    types = pa.types
    if types.is_dictionary(kind):
        inner = staged(kind.value_type)
        return inner._replace(convert=lambda column: inner.convert(column.dictionary_decode()))
    is_list = types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind)
    if (item := _copied_type(kind.value_type if is_list else kind)) is not None:
        name = _COPIED[item] + "[]" * is_list
        return Staged(name, name, lambda column: column.cast(pa.list_(item) if is_list else item))
    if is_list and types.is_null(kind.value_type):  # a later run may have lists of anything
        return Staged("text[]", "jsonb", lambda column: column.cast(pa.list_(pa.string())))
    if types.is_nested(kind):
        return Staged("text", "jsonb", _json)
    if types.is_decimal(kind) or types.is_uint64(kind):
        return Staged("text", "numeric", cells.to_text)
    is_uuid = getattr(kind, "extension_name", "") == "arrow.uuid"
    return Staged("text", "uuid" if is_uuid else "time" if types.is_time(kind) else "text", cells.to_text)


def _copied_type(kind: Any) -> Any:
    """The type among _COPIED that holds the values; None if there is none."""
    types = pa.types
    if kind in _COPIED:
        return kind
    if types.is_timestamp(kind):
        return pa.timestamp("us", kind.tz and "UTC")
    if types.is_integer(kind) and not types.is_uint64(kind):
        return pa.int64()
    if types.is_large_binary(kind) or types.is_fixed_size_binary(kind) or types.is_binary_view(kind):
        return pa.binary()
    return pa.float32() if types.is_float16(kind) else pa.string() if cells.is_text(kind) else None


def _json(column: Any) -> Any:
    """With NUL as itself, so that `without_nul` finds it. jsonb refuses its escape too."""
    texts = cells.to_text(column).to_pylist()
    unescaped = (text and _JSON_ESCAPE.sub(lambda found: found[0].replace(r"\u0000", "\0"), text) for text in texts)
    return pa.array(unescaped, pa.string(), size=len(texts))


def without_nul(column: Any) -> tuple[Any, int]:
    """PostgreSQL's text cannot hold NUL. Returns how many strings had it replaced."""
    if pa.types.is_list(column.type):
        items, count = without_nul(column.flatten())
        if not count:
            return column, 0
        lengths = pa.concat_arrays([pa.array([0], pa.int32()), column.value_lengths().fill_null(0)])
        return pa.ListArray.from_arrays(pc.cumulative_sum(lengths), items, mask=column.is_null()), count
    count = pc.match_substring(column, "\0").true_count if column.type == pa.string() else 0
    return pc.replace_substring(column, "\0", REPLACEMENT) if count else column, count
