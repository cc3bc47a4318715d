# Converts numbers and strings to the type and shape of a model's input.
#
# Rule 1: the input's type decides how a value is read: "007" is a string for a string input, and 7
#         for a numeric one.
# Rule 2: numbers are cast, never scaled. A value that the type cannot hold is refused.
# Rule 3: many rows are converted at once. Values are inspected one by one only if that fails.
from __future__ import annotations

import math
from collections.abc import Sequence, Set
from datetime import date, time, timedelta
from decimal import Decimal
from itertools import chain
from types import NoneType
from typing import Any, Final

import numpy as np
from msgspec.structs import replace

from idunno.inputs.common.cells import number
from idunno.inputs.common.rows import Array
from idunno.inputs.common.shapes import fitted
from idunno.models.signature import BYTES, IMAGE, JSON, TEXT, Signature, TensorSpec

_EXACT_MAX: Final = 2**53
"""Above it a float cannot distinguish consecutive integers."""
_STRINGS: Final = frozenset((str,))
_STRINGS_OR_NULLS: Final = _STRINGS | {NoneType}
_ANY_CELLS: Final = _STRINGS_OR_NULLS | {bool, int, float}


class RowError(Exception):
    """This row cannot be used; the others can."""


def type_of(spec: TensorSpec) -> np.dtype[Any]:
    """The type of the arrays for an input."""
    return np.dtype(object if spec.type in (TEXT, JSON, BYTES) else spec.type)


def as_read(signature: Signature) -> Signature:
    """With text in place of the numeric inputs that may hold categories after all: LightGBM does
    not record which columns had them."""
    names = frozenset(() if signature.training is None else signature.training.categories)
    if not names or not any(spec.type == "float64" and spec.name in names for spec in signature.inputs):
        return signature
    inputs = (
        replace(one, type=TEXT) if one.type == "float64" and one.name in names else one for one in signature.inputs
    )
    return replace(signature, inputs=tuple(inputs))


def text_cells(spec: TensorSpec, signature: Signature) -> Set[type]:
    """The cells that the array of a text input holds as they are. Others are converted to text."""
    if signature.training is not None and spec.name in signature.training.categories:
        return _ANY_CELLS
    return _STRINGS_OR_NULLS if signature.nulls else _STRINGS


def fit(shape: tuple[int, ...], spec: TensorSpec) -> tuple[int, ...]:
    """The shape that a row of `shape` takes in the input. Raises RowError."""
    found = fitted(shape, spec.row_shape)
    if found is None and spec.loose:
        return shape
    if found is None:
        raise RowError(f"has shape {list(shape)}, the model's input is {spec}")
    return found


def row(value: object, spec: TensorSpec, as_is: Set[type] = _STRINGS) -> Array:
    """One row of an input. `as_is`: see `text_cells`. Raises RowError."""
    array = read(value, spec, as_is)
    return array.reshape(fit(array.shape, spec))


def read(value: object, spec: TensorSpec, as_is: Set[type] = _STRINGS) -> Array:
    """`value` (an array, lists, numbers, text) in the input's type. Raises RowError."""
    try:
        array: Array = np.asarray(value)
        if array.dtype.kind in "biuf" and spec.type != TEXT:
            done = cast(array, type_of(spec))
            if done is not None:
                return done
        array = np.asarray(value, dtype=object)
    except (ValueError, TypeError, OverflowError):
        raise RowError("is a list whose parts have different lengths") from None
    items = array.reshape(-1).tolist()
    if spec.type != TEXT:
        return _to_numbers(items, spec).reshape(array.shape)
    texts = np.empty(len(items), object)
    texts[:] = [item if type(item) in as_is else _to_text(item, spec) for item in items]
    return texts.reshape(array.shape)


def cast(array: Array, target: np.dtype[Any]) -> Array | None:
    """Numbers in another type; None if a value would change by more than rounding."""
    if array.dtype == target:
        return array
    if target.kind == "f":
        try:
            with np.errstate(over="raise"):
                return array.astype(target)
        except FloatingPointError:
            return None
    if not array.size:
        return array.astype(target)
    low, high = (0, 1) if target.kind == "b" else (np.iinfo(target).min, np.iinfo(target).max)
    if array.dtype.kind == "f":
        low, high = max(low, -_EXACT_MAX), min(high, _EXACT_MAX)
        if not np.array_equal(array, np.rint(array)):  # NaN is not equal to itself
            return None
    return array.astype(target) if low <= array.min().item() and array.max().item() <= high else None


def table(
    rows: Sequence[Sequence[object]], spec: TensorSpec, as_is: Set[type] = _STRINGS, *, all_text: bool
) -> Array | None:
    """Rows of one length as an array of two axes; None if each value must be inspected.

    `all_text`: all cells are text.
    """
    target, width = type_of(spec), len(rows[0])
    if target.kind == "O":
        if not all_text and not as_is >= set(map(type, chain.from_iterable(rows))):
            return None
        array = np.empty((len(rows), width), object)
        array[:] = rows
        return array
    try:
        if not all_text:
            array = np.asarray(rows)
            return cast(array, target) if array.dtype.kind in "biuf" else None
        if "_" in "".join(chain.from_iterable(rows)):  # type: ignore[arg-type]
            return None  # only Python takes 1_000 for a number
        kind: Any = float if target.kind == "f" else int
        cells = map(kind, chain.from_iterable(rows))
        flat = np.fromiter(cells, np.float64 if kind is float else np.int64, len(rows) * width)
    except (ValueError, TypeError, OverflowError):
        return None
    return cast(flat.reshape(-1, width), target)


def _to_text(item: object, spec: TensorSpec) -> str:
    """A value as text. Numbers are written as JSON writes them."""
    if isinstance(item, str):
        return str(item)  # numpy's own strings are a subclass
    if item is None:
        return ""
    if spec.truths and isinstance(item, bool):
        return spec.truths[item]
    if isinstance(item, int) and not isinstance(item, bool):
        return str(item)
    if spec.numbers and isinstance(item, float) and item.is_integer():
        return str(int(item))
    raise RowError(f"holds {_describe(item)}, the model's input is {spec}")


def _to_numbers(items: list[object], spec: TensorSpec) -> Array:
    """Values of any kind as numbers that the input's type can hold."""
    target = type_of(spec)
    found = [_to_number(item, spec) for item in items]
    if target.kind != "f":
        found = [int(n) if isinstance(n, float) and n.is_integer() and abs(n) <= _EXACT_MAX else n for n in found]
    done = _cast_list(found, target)
    if done is not None:
        return done
    for one in found:
        if _cast_list([one], target) is None:
            what = "an empty value" if one != one else str(one)[:40]
            raise RowError(f"holds {what}, which {spec.type} cannot hold: the model's input is {spec}")
    raise AssertionError("each value fits, and all together do not")


def _cast_list(numbers: list[int | float], target: np.dtype[Any]) -> Array | None:
    """As `cast`. A list with one float and large integers must not become floats."""
    all_ints = all(isinstance(number, int) for number in numbers)
    if all_ints and numbers and target.kind in "iu":  # numpy makes floats of a list of 0 and 2**63
        low, high = np.iinfo(target).min, np.iinfo(target).max
        return np.array(numbers, target) if low <= min(numbers) and max(numbers) <= high else None
    try:
        array = np.asarray(numbers, np.float64 if target.kind == "f" or not all_ints else None)
    except OverflowError:
        return None
    return cast(array, target) if array.dtype.kind in "biuf" else None


def _to_number(item: object, spec: TensorSpec) -> int | float:
    found = number(str(item)) if isinstance(item, str | Decimal) else math.nan if item is None else item
    if isinstance(found, int | float):
        return found
    if spec.meaning == IMAGE and isinstance(item, str):
        raise RowError(f"holds {_describe(item)}, the model takes images: send the images, not their names")
    raise RowError(f"holds {_describe(item)}, the model's input is {spec}")


def _describe(item: object) -> str:
    """A value in an error."""
    if isinstance(item, str):
        return f"the text {item[:40]!r}"
    if isinstance(item, date | time | timedelta):
        return f"the date or time {item}"
    if isinstance(item, list):
        return "lists of different lengths"
    return f"an object with {', '.join(map(str, item))[:80]}" if isinstance(item, dict) else f"{item}"[:40]
