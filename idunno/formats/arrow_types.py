"""How the types of one column may differ between the parts of a table."""

from __future__ import annotations

from typing import Any

import pyarrow as pa


def common_type(one: Any, other: Any) -> Any:
    """The type that holds both, if they are of one family; else None."""
    if one == other:
        return one
    if pa.types.is_dictionary(one) != pa.types.is_dictionary(other):
        one, other = (kind.value_type if pa.types.is_dictionary(kind) else kind for kind in (one, other))
    if _is_list(one) and _is_list(other):
        items = common_type(one.value_type, other.value_type)
        return None if items is None else pa.list_(items)
    if pa.types.is_struct(one) and pa.types.is_struct(other):
        fields = {field.name: field.type for field in one}
        fields |= {field.name: common_type(fields.get(field.name, field.type), field.type) for field in other}
        return None if any(kind is None for kind in fields.values()) else pa.struct(fields)
    widens = _family(one) != "" and _family(one) == _family(other)
    try:
        schemas = [pa.schema([("x", kind)]) for kind in (one, other)]
        return pa.unify_schemas(schemas, promote_options="permissive" if widens else "default").types[0]
    except pa.ArrowException:
        return None


def grown_type(fixed: Any, other: Any) -> Any:
    """`fixed`, with the struct fields that only `other` has, and its types in place of null."""
    if pa.types.is_struct(fixed) and pa.types.is_struct(other):
        theirs = {field.name: field.type for field in other}
        both = [field.with_type(grown_type(field.type, theirs.pop(field.name, field.type))) for field in fixed]
        return pa.struct([*both, *theirs.items()])
    if _is_list(fixed) and _is_list(other):
        items = grown_type(fixed.value_type, other.value_type)
        return fixed if items == fixed.value_type else pa.list_(items)
    return other if pa.types.is_null(fixed) else fixed


def _is_list(kind: Any) -> bool:
    return bool(pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind))


def _family(kind: Any) -> str:
    if pa.types.is_dictionary(kind):
        return _family(kind.value_type)
    if pa.types.is_integer(kind) or pa.types.is_floating(kind):  # with a missing value, pandas has floats
        return "number"
    if pa.types.is_string(kind) or pa.types.is_large_string(kind):
        return "text"
    return "time" if pa.types.is_timestamp(kind) else "decimal" if pa.types.is_decimal(kind) else ""


def converted(column: Any, kind: Any) -> Any:
    """The column with this type. None: it is of another family, or a value would change."""
    if column.type == kind:
        return column
    if column.null_count == len(column):
        return pa.nulls(len(column), kind)
    if (common := common_type(column.type, kind)) is None:
        return None
    try:
        result = column.cast(kind, safe=True)
        # pyarrow takes the rounding of floats for safe.
        return result if common == kind or result.cast(common).equals(column.cast(common)) else None
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
        return None
