"""How the types of one column may differ between the parts of a table."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

import numpy as np
import pyarrow as pa

from idunno.formats.parquet_files import INT96

DECIMAL_DIGITS_MAX: Final = 38
"""Delta Lake, Spark and Polars have no more."""
_INTEGER_DIGITS: Final = {8: 3, 16: 5, 32: 10, 64: 20}


def common_type(one: Any, other: Any) -> Any:
    """The type that holds both, if they are of one family; else None. Timestamps with a zone are
    instants, and get the zone of `one`."""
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
    if pa.types.is_map(one) and pa.types.is_map(other):
        keys, items = common_type(one.key_type, other.key_type), common_type(one.item_type, other.item_type)
        return None if keys is None or items is None else pa.map_(keys, items)
    if _zone(one) and _zone(other):
        other = pa.timestamp(other.unit, one.tz)
    widens = _family(one) != "" and _family(one) == _family(other)
    try:
        schemas = [pa.schema([("x", kind)]) for kind in (one, other)]
        return pa.unify_schemas(schemas, promote_options="permissive" if widens else "default").types[0]
    except pa.ArrowException:
        return None


def grown_type(fixed: Any, other: Any, *, fills_null: bool = True) -> Any:
    """`fixed`, with the struct fields that only `other` has, and its types in place of null."""
    if pa.types.is_struct(fixed) and pa.types.is_struct(other):
        fixed = pa.struct([*fixed, *((one.name, one.type) for one in other if fixed.get_field_index(one.name) < 0)])
    if _children(fixed):
        return _with_children(fixed, other, lambda one, two: grown_type(one, two, fills_null=fills_null))
    return other if pa.types.is_null(fixed) and fills_null else fixed


def wider_type(fixed: Any, other: Any) -> Any:
    """The type to which a column of `fixed` can change, to take the values of `other` too. That is
    `fixed` if no type takes more of them, and None if the two have nothing in common.

    It may not hold every value of either: a float has 53 bits, and nanoseconds end in 2262.
    """
    if pa.types.is_dictionary(other):
        other = other.value_type
    if pa.types.is_null(fixed) or pa.types.is_null(other) or fixed == other:
        return other if pa.types.is_null(fixed) else fixed
    if _is_stored_as(fixed, other) or _is_stored_as(other, fixed):
        return fixed
    if _children(fixed) or _children(other):
        return _wider_container(fixed, other)
    if _is_exact(fixed) and _is_exact(other):
        return _wider_exact(fixed, other)
    if _storage(fixed) and _storage(fixed) == _storage(other):
        return pa.binary() if pa.types.is_fixed_size_binary(fixed) else fixed
    if pa.types.is_temporal(fixed) and pa.types.is_temporal(other):
        return _wider_time(fixed, other)
    return common_type(fixed, other)


def _is_stored_as(kind: Any, storage: Any) -> bool:
    """Only some writers mark JSON and UUIDs as such."""
    return getattr(kind, "extension_name", "") in ("arrow.json", "arrow.uuid") and kind.storage_type == storage


def _wider_container(fixed: Any, other: Any) -> Any:
    pairs = _pairs(fixed, other)
    if pairs is None or any(wider_type(*pair) is None for pair in pairs.values()):
        return None
    if pa.types.is_fixed_size_list(fixed) and fixed.list_size != getattr(other, "list_size", None):
        fixed = pa.list_(fixed.value_type)
    return _nullable(_with_children(grown_type(fixed, other), other, wider_type))


def _wider_exact(fixed: Any, other: Any) -> Any:
    """Of integers and decimals."""
    if pa.types.is_integer(fixed) and pa.types.is_integer(other):
        is_signed = pa.types.is_signed_integer(fixed) or pa.types.is_signed_integer(other)
        if not is_signed or pa.uint64() not in (fixed, other):
            return common_type(fixed, other)
    one, two = _as_decimal(fixed), _as_decimal(other)
    scale = max(one.scale, two.scale)
    digits = scale + max(one.precision - one.scale, two.precision - two.scale)
    if pa.types.is_decimal(fixed) and (digits, scale) == (fixed.precision, fixed.scale):
        return fixed
    if max(one.precision, two.precision) > DECIMAL_DIGITS_MAX:
        return pa.decimal256(min(digits, 2 * DECIMAL_DIGITS_MAX), scale)
    return pa.decimal128(min(digits, DECIMAL_DIGITS_MAX), scale)


def _wider_time(fixed: Any, other: Any) -> Any:
    """A date is a time without a zone, as in the type widening of Delta Lake."""
    for date, time in ((fixed, other), (other, fixed)):
        if pa.types.is_date(date) and pa.types.is_timestamp(time):
            return None if time.tz else time
    if any(is_kind(fixed) and is_kind(other) for is_kind in (pa.types.is_time, pa.types.is_duration, pa.types.is_date)):
        schemas = [pa.schema([("x", kind)]) for kind in (fixed, other)]
        return pa.unify_schemas(schemas, promote_options="permissive").types[0]
    return common_type(fixed, other)


def holds_all(wide: Any, narrow: Any) -> bool:
    """Whether each value of the type `narrow` is certain to fit into `wide`."""
    if wide == narrow or pa.types.is_null(narrow):
        return True
    if wider_type(wide, narrow) != _nullable(wide):
        return False
    if pairs := _pairs(wide, narrow):
        nullable = {name: field.nullable for name, field in _children(narrow).items()}
        is_stricter = any(nullable.get(name, True) > field.nullable for name, field in _children(wide).items())
        return not is_stricter and all(holds_all(*pair) for pair in pairs.values())
    if pa.types.is_decimal(wide):
        narrow = _as_decimal(narrow)
        return bool(wide.precision - wide.scale >= narrow.precision - narrow.scale)
    if pa.types.is_floating(wide) and pa.types.is_integer(narrow):
        return bool(narrow.bit_width < wide.bit_width)
    return getattr(wide, "unit", "") != "ns" or getattr(narrow, "unit", "") == "ns"


def rezoned(own: Any, fixed: Any) -> Any:
    """The type of the field `own`, whose instants have the zones of those in the field `fixed`.
    A timestamp is an instant if it has a zone, or if its field has the mark INT96."""

    def change(one: Any, other: Any) -> Any:
        if not (pa.types.is_timestamp(one) and pa.types.is_timestamp(other)):
            return _with_children(one, other, change)
        are_instants = (one.tz or is_int96(own)) and (other.tz or is_int96(fixed))
        return pa.timestamp(one.unit, other.tz) if are_instants else one

    return change(own.type, fixed.type)


def is_int96(field: Any) -> bool:
    return INT96 in (field.metadata or ())


def zones_of(kind: Any) -> set[str | None]:
    """Of all its timestamps."""
    return {leaf.tz for leaf in _leaves(kind) if pa.types.is_timestamp(leaf)}


def with_leaves(kind: Any, change: Callable[[Any], Any]) -> Any:
    """The type with `change` applied to all that is not nested, and without NOT NULL."""
    if not (children := _children(kind)):
        return change(kind)
    fields = [pa.field(field.name, with_leaves(field.type, change)) for field in children.values()]
    return _container(kind, fields)


def _nullable(kind: Any) -> Any:
    return with_leaves(kind, lambda leaf: leaf)


def _leaves(kind: Any) -> Iterator[Any]:
    children = _children(kind).values()
    yield from (leaf for field in children for leaf in _leaves(field.type)) if children else [kind]


def _children(kind: Any) -> dict[object, Any]:
    """The fields of a nested type. Only those of structs have names that mean something."""
    if pa.types.is_struct(kind):
        return {field.name: field for field in kind}
    if pa.types.is_map(kind):
        return {0: kind.key_field, 1: kind.item_field}
    return {0: kind.value_field} if _is_list(kind) else {}


def _container(like: Any, fields: list[Any]) -> Any:
    if pa.types.is_struct(like):
        return pa.struct(fields)
    if pa.types.is_map(like):
        return pa.map_(fields[0].with_nullable(False), fields[1])
    return pa.large_list(*fields) if pa.types.is_large_list(like) else pa.list_(*fields, getattr(like, "list_size", -1))


def _pairs(one: Any, other: Any) -> dict[object, tuple[Any, Any]] | None:
    """The types of the children that both have. None: they are not nested in the same way."""
    if not any(is_kind(one) and is_kind(other) for is_kind in (pa.types.is_struct, pa.types.is_map, _is_list)):
        return None
    theirs = _children(other)
    return {name: (field.type, theirs[name].type) for name, field in _children(one).items() if name in theirs}


def _with_children(kind: Any, other: Any, change: Callable[[Any, Any], Any]) -> Any:
    """`kind`, with `change` applied to each of the `_pairs`."""
    if not (pairs := _pairs(kind, other)):
        return kind
    fields = [one.with_type(change(*pairs[name])) if name in pairs else one for name, one in _children(kind).items()]
    return _container(kind, fields)


def _is_list(kind: Any) -> bool:
    lists = pa.ListType | pa.LargeListType | pa.FixedSizeListType | pa.ListViewType | pa.LargeListViewType
    return isinstance(kind, lists) and not pa.types.is_map(kind)


def _is_exact(kind: Any) -> bool:
    return bool(pa.types.is_integer(kind) or pa.types.is_decimal(kind))


def _as_decimal(kind: Any) -> Any:
    return pa.decimal128(_INTEGER_DIGITS[kind.bit_width], 0) if pa.types.is_integer(kind) else kind


def _zone(kind: Any) -> str | None:
    return getattr(kind, "tz", None)


def _storage(kind: Any) -> str:
    """What Parquet stores for any of Arrow's types of text and bytes; "" for other types."""
    if kind in (pa.string(), pa.large_string(), pa.string_view()):
        return "text"
    is_bytes = kind in (pa.binary(), pa.large_binary(), pa.binary_view()) or pa.types.is_fixed_size_binary(kind)
    return "bytes" if is_bytes else ""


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
    try:
        if isinstance(column, pa.ChunkedArray):
            return pa.chunked_array([_converted(chunk, kind) for chunk in column.chunks], kind)
        return _converted(column, kind)
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError):
        return None


def _converted(array: Any, kind: Any) -> Any:
    """Raises ArrowInvalid. It goes down to the leaves, since one without values fits any type."""
    if array.type == kind:
        return array
    if array.null_count == len(array):
        return pa.nulls(len(array), kind)
    if _pairs(array.type, kind) is None:
        return _converted_leaf(array, kind)
    return _converted_struct(array, kind) if pa.types.is_struct(kind) else _converted_lists(array, kind)


def _converted_leaf(array: Any, kind: Any) -> Any:
    if (common := (common_type if pa.types.is_dictionary(kind) else wider_type)(kind, array.type)) is None:
        raise pa.ArrowInvalid("another family")
    if pa.types.is_integer(array.type) and pa.types.is_decimal(common):  # a direct cast goes by the type's digits
        array = array.cast(_as_decimal(array.type))
    wide = array.cast(common)
    if pa.types.is_decimal(array.type) and not wide.cast(array.type).equals(array):
        raise pa.ArrowInvalid("an overflow")  # pyarrow misses some when it adds decimal places
    result = wide.cast(kind)
    # pyarrow takes the rounding of floats for safe.
    if common != kind and not _are_equal(result.cast(common), wide):
        raise pa.ArrowInvalid("a value would change")
    return result


def _are_equal(one: Any, other: Any) -> bool:
    if pa.types.is_floating(one.type):
        return np.array_equal(one.to_numpy(zero_copy_only=False), other.to_numpy(zero_copy_only=False), equal_nan=True)
    return bool(one.equals(other))


def _converted_child(array: Any, field: Any) -> Any:
    if array.null_count and not field.nullable:
        raise pa.ArrowInvalid("a missing value")
    return _converted(array, field.type)


def _converted_struct(array: Any, kind: Any) -> Any:
    own = dict(zip(_children(array.type), array.flatten(), strict=True))
    if any(own[name].null_count < len(array) for name in own.keys() - _children(kind).keys()):
        raise pa.ArrowInvalid("another field")
    # The flattened children repeat the nulls of their struct, which NOT NULL allows.
    own |= {field.name: array.field(field.name) for field in kind if field.name in own and not field.nullable}
    children = [_converted_child(own.get(field.name, pa.nulls(len(array))), field) for field in kind]
    return pa.StructArray.from_arrays(children, fields=list(kind), mask=array.is_null())


def _converted_lists(array: Any, kind: Any) -> Any:
    """A map is a list of pairs."""
    if is_map := pa.types.is_map(kind):
        array = array.cast(pa.list_(array.type.field(0)))
    offsets = np.concatenate([[0], np.cumsum(array.value_lengths().fill_null(0).to_numpy())])
    values = array.flatten().flatten() if is_map else [array.flatten()]
    children = map(_converted_child, values, _children(kind).values())
    build = pa.MapArray if is_map else pa.LargeListArray
    return build.from_arrays(offsets, *children, mask=array.is_null()).cast(kind)
