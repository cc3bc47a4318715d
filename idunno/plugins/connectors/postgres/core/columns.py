# Decides how each column of a query is selected.
#
# Rule 1: a model gets the values that pandas.read_sql gives. Any other column is refused by name.
# Rule 2: a kept value is exact, so that it joins back to its source.
# Rule 3: the driver misreads some values without an error: it flattens arrays, wraps infinite times
#         around, and gives money in cents. So the server converts each column, and flags such rows.
from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from idunno.plugins.connectors.interface import InvalidArgument
from idunno.plugins.connectors.postgres.core.sql import quoted

SOURCE_TYPE: Final = b"idunno.postgres.type"
"""In the metadata of an Arrow field, which a job repeats with a kept column: its type's name."""

_CASTS: Final = {
    **dict.fromkeys(("bool", "int8", "float8", "text", "varchar", "bpchar", "name", "char"), ()),
    **dict.fromkeys(("int2", "int4", "oid"), ("int8",)),
    **dict.fromkeys(("enum", "citext", "uuid"), ("text",)),
    "float4": ("text", "float8"),  # 0.1, not 0.10000000149
    "numeric": ("float8",),
}
"""For the types that a model can get, also as arrays."""
_IN_PYTHON: Final = "'0001-01-01 00:00+00' AND '9999-12-31 23:59:59.999999+00'"
_MISREAD: Final = {
    **dict.fromkeys(("date", "timestamp", "timestamptz"), f"{{}} NOT BETWEEN {_IN_PYTHON}"),
    "time": "{} = '24:00'",
}
_ADVICE: Final = {
    "interval": "extract(epoch FROM {})",
    "json": "{0}::text or ({0}->>'KEY')::float8",
    "jsonb": "{0}::text or ({0}->>'KEY')::float8",
    "money": "{}::numeric",
    "vector": "{}::real[]",
}


class Column(NamedTuple):
    name: str
    type: str
    """As in pg_type, where an array's begins with an underscore. The server resolves domains."""
    is_enum: bool
    is_kept: bool
    is_input: bool
    """The model may get it."""


class Selected(NamedTuple):
    value: str
    refusals: Mapping[str, str] = {}
    """Conditions on a row, each with its message."""


def select(column: Column, reference: str) -> Selected:
    """`reference`: the column in SQL. Raises InvalidArgument."""
    name, is_array = quoted(column.name), column.type.startswith("_")
    item, brackets = "enum" if column.is_enum else column.type.removeprefix("_"), "[]" * is_array
    if column.type in _MISREAD:
        why = f"has a time that Python cannot hold, such as infinity: select nullif({name}, 'infinity') or {name}::text"
        return Selected(reference, {_MISREAD[column.type].format(reference): f"column {name} {why}"})
    if column.type == "bytea":
        return Selected(reference)
    if not column.is_input and (is_array or item == "numeric" or item not in _CASTS):
        return Selected(f"{reference}::text")
    if item not in _CASTS:
        advice = _ADVICE.get(column.type, "{}::text").format(name)
        raise InvalidArgument(
            f"column {name} has the type {item}{brackets}, which a model cannot get: leave it out, give --drop "
            f"{name}, or select {advice}"
        )
    value = reference + "".join(f"::{cast}{brackets}" for cast in _CASTS[item])
    refusals = {}
    if is_array:
        why = f"has an array of several dimensions: select ARRAY(SELECT unnest({name})) to flatten it"
        refusals[f"array_ndims({reference}) > 1"] = f"column {name} {why}"
    if item == "numeric" and column.is_kept:
        refusals[f"{value}::text::numeric{brackets} <> {reference}"] = (
            f"column {name} is kept, but the model gets it as a float, which cannot hold all its digits: "
            f"select {name}::float8{brackets} for the model and keep a copy with another name, or give --drop {name}"
        )
    return Selected(value, refusals)
