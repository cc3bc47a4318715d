# Turns a model's outputs into named, typed columns (docs/reference/jobs.md).
#
# Rule 1: the columns follow from the *form* of all outputs together, not from one block's. Arrays
#         and their JSON have the same form, except for the precision of floats.
# Rule 2: no value is changed to fit a type. Values that share none are written as text.
from __future__ import annotations

import math
from collections.abc import Container, Iterator, Sequence
from itertools import chain
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec
import numpy as np
import pyarrow as pa

from idunno.formats import arrow_arrays
from idunno.formats.values import Values, as_list, count_of
from idunno.models import results
from idunno.models.results import WIDTH_MAX
from idunno.models.signature import TEXT, TensorSpec

EXACT_MAX: Final = 2**53
"""A float represents integers exactly up to here."""
DEPTH_MAX: Final = 16
"""Values that are nested deeper are text."""
PROBABILITIES: Final = frozenset(("probabilities", "probability", "output_probability", "predict_proba", "proba"))
"""What scikit-learn, its ONNX converters and MLServer call the probabilities of classes."""
LABELS: Final = frozenset(("label", "output_label"))

_TYPES: Final = {
    "null": pa.null(),
    "bool": pa.bool_(),
    "int": pa.int64(),  # a float holds each exactly
    "long": pa.int64(),
    "unsigned": pa.uint64(),
    "float32": pa.float32(),
    "float64": pa.float64(),
    "text": pa.string(),
    "mixed": pa.string(),
}
_WIDER: Final = {
    frozenset(("int", "long")): "long",
    frozenset(("int", "float32")): "float64",
    frozenset(("int", "float64")): "float64",
    frozenset(("float32", "float64")): "float64",
}


class Vector(NamedTuple):
    item: Form
    length: int | None  # None: it varies


Form: TypeAlias = "str | Vector | dict[str, Form]"
"""A key of _TYPES, a list, or an object."""


def form_of(values: Values, depth: int = 0) -> Form:
    if isinstance(values, dict):
        return {key: form_of(part, depth + 1) for key, part in values.items()}
    if isinstance(values, np.ndarray):
        kind = values.dtype.kind
        scalar = _integers(int(values.min()), int(values.max())) if kind in "iu" else _scalar(values.dtype)
        return _nested(scalar, values.shape[1:])
    kinds = set(map(type, values))
    if type(None) in kinds:
        kinds, values = kinds - {type(None)}, [value for value in values if value is not None]
    if kinds == {dict} and depth < DEPTH_MAX:
        keys = dict.fromkeys(chain.from_iterable(values))
        return form_of({key: _member(values, key) for key in keys}, depth) if len(keys) <= WIDTH_MAX else "mixed"
    if kinds == {list} and depth < DEPTH_MAX:
        lengths = set(map(len, values))
        return Vector(form_of(list(chain.from_iterable(values)), depth + 1), None if len(lengths) > 1 else min(lengths))
    if kinds == {int}:
        return _integers(min(values), max(values))
    if kinds == {int, float}:
        return merge(form_of([value for value in values if type(value) is int]), "float64")
    if len(kinds) != 1:
        return "mixed" if kinds else "null"
    return {bool: "bool", float: "float64", str: "text"}.get(kinds.pop(), "mixed")


def declared_form(specs: Sequence[TensorSpec]) -> Form:
    """What a signature says of the outputs."""
    forms: dict[str, Form] = {}
    for spec in specs:
        scalar = _scalar(np.dtype(spec.type)) if spec.type in results.CODES else "text" if spec.type == TEXT else "null"
        forms[spec.name] = _nested(scalar, spec.row_shape)
    return forms.get("", forms) or "null"


def _scalar(dtype: np.dtype[Any]) -> str:
    return {"b": "bool", "f": "float64" if dtype.itemsize > 4 else "float32"}.get(dtype.kind, "int")


def _nested(form: Form, shape: Sequence[int | None]) -> Form:
    for length in reversed(shape):
        form = Vector(form, length)
    return form


def _integers(low: int, high: int) -> str:
    if low >= -EXACT_MAX and high <= EXACT_MAX:
        return "int"
    if low >= -(2**63) and high < 2**63:
        return "long"
    return "unsigned" if low >= 0 and high < 2**64 else "mixed"


def merge(one: Form, other: Form) -> Form:
    """The form that holds the values of both."""
    if one == other or other == "null":
        return one
    if one == "null":
        return other
    if isinstance(one, dict) and isinstance(other, dict) and len(keys := one | other) <= WIDTH_MAX:
        return {key: merge(one.get(key, "null"), other.get(key, "null")) for key in keys}
    if isinstance(one, Vector) and isinstance(other, Vector):
        return Vector(merge(one.item, other.item), one.length if one.length == other.length else None)
    if isinstance(one, str) and isinstance(other, str):
        return _WIDER.get(frozenset((one, other)), "mixed")
    return "mixed"


def joined(form: Form, columns_max: int, whole: Container[str], name: str = "") -> Form:
    """The form in which a vector is one column if it is longer than this, or named in `whole`."""
    if isinstance(form, dict):
        return {key: joined(part, columns_max, whole, f"{name}_{key}" if name else key) for key, part in form.items()}
    if isinstance(form, Vector) and (_size(form) > columns_max or (name or "output") in whole):
        return form._replace(length=None)
    return form


def _members(form: Form) -> dict[Any, Form]:
    """The keys or positions that get columns of their own. Empty: the value is one column."""
    if isinstance(form, dict):
        return form
    if isinstance(form, Vector) and form.length and _size(form) <= WIDTH_MAX:
        return dict.fromkeys(range(form.length), form.item)
    return {}


def _size(form: Form) -> int:
    if isinstance(form, dict):
        return sum(map(_size, form.values())) or 1
    return form.length * _size(form.item) if isinstance(form, Vector) and form.length else 1


def _member(values: Values, key: Any) -> Any:
    if isinstance(values, dict):
        return values[key] if key in values else [None] * count_of(values)
    if isinstance(values, np.ndarray):
        return values[:, key]
    if isinstance(key, str):
        return [None if value is None else value.get(key) for value in values]
    return [None if value is None else value[key] for value in values]


def _type(form: Form) -> pa.DataType | None:
    """The Arrow type of one column; None if its values are written as text."""
    if isinstance(form, dict):
        types = {key: _type(part) for key, part in form.items()}
        return pa.struct(types) if types and all(one is not None for one in types.values()) else None
    if isinstance(form, Vector):
        return None if (item := _type(form.item)) is None else pa.list_(item)
    return None if form == "mixed" else _TYPES[form]


def types(form: Form) -> list[pa.DataType]:
    """The Arrow types of the columns, in the order of `names`."""
    if members := _members(form):
        return [kind for part in members.values() for kind in types(part)]
    return [pa.string() if (kind := _type(form)) is None else kind]


def arrays(form: Form, values: Values) -> Iterator[pa.Array]:
    """The columns of these values, in the order of `names`. NaN is a missing value."""
    if members := _members(form):
        for key, part in members.items():
            yield from arrays(part, _member(values, key))
    elif (kind := _type(form)) is None:
        yield arrow_arrays.of_values(list(map(as_text, as_list(values))), pa.string())
    elif isinstance(values, np.ndarray):
        flat = values.reshape(-1)
        array = arrow_arrays.of_numbers(flat.astype(np.float32) if flat.dtype == np.float16 else flat)
        for length in reversed(values.shape[1:]):
            offsets = arrow_arrays.of_numbers(np.arange(0, len(array) + 1, length, dtype=np.int32))
            array = pa.ListArray.from_arrays(offsets, array)
        yield array if array.type == kind else array.cast(kind)
    else:
        yield arrow_arrays.of_values(as_list(values), kind)


def as_text(value: object) -> str | None:
    """A string as it is, and any other value as JSON."""
    if value is None or isinstance(value, str):
        return value
    return None if isinstance(value, float) and math.isnan(value) else msgspec.json.encode(value, enc_hook=str).decode()


def names(form: Form, labels: Sequence[str]) -> list[str]:
    """The names of the columns. Two of them may be equal."""
    parts = form if isinstance(form, dict) and form else {"output": form}
    fitting = [key for key, part in parts.items() if _is_scores(part, len(labels))]
    # A box of four numbers is not the scores of four classes, and its length cannot tell.
    scores = [key for key in fitting if key in PROBABILITIES] or fitting[: len(fitting) == 1]
    ranked = [key for key, part in parts.items() if _is_ranking(part)]
    found: list[str] = []
    for key, part in parts.items():
        if key in scores or (key in PROBABILITIES and isinstance(part, dict) and len(part) == _size(part)):
            classes = labels if key in scores else _members(part)
            found += [f"{'probability' if key in PROBABILITIES else key}_{name}" for name in classes]
        elif ranked == [key]:
            found += [
                f"{name}_{at + 1}" if at else name for at, one in _members(part).items() for name in _members(one)
            ]
        else:
            found += _names(part, "label" if key in LABELS and "label" not in found else key)
    return found


def _is_scores(form: Form, count: int) -> bool:
    while isinstance(form, Vector) and form.length == 1:
        form = form.item
    return isinstance(form, Vector) and form.length == count and form.item in ("float32", "float64", "int")


def _is_ranking(form: Form) -> bool:
    """Whether it is what `top_k` gives: the best labels, each with its score."""
    first = _members(form).get(0)
    return isinstance(first, dict) and list(first) == ["label", "score"] and not any(map(_members, first.values()))


def _names(form: Form, name: str) -> list[str]:
    members = _members(form)
    if list(members) == [0]:  # [3.2] is one value
        return _names(members[0], name)
    return [one for key, part in members.items() for one in _names(part, f"{name}_{key}")] or [name]
