"""Compares a column of expected values with one output of a model."""

from __future__ import annotations

import json
import math
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from statistics import median_low
from typing import Any, Final

from idunno.inputs.common.cells import number
from idunno.scheduler.api.example_check import OF_LARGEST, RELATIVE

DECIMALS_MAX: Final = 12
ROUNDING_MAX: Final = 0.01
"""Of a column's median, or of 1. Coarser numbers, such as 0 and 1, are taken as exact."""
OUTLIER: Final = 100
"""Times the median. Larger values do not widen the tolerance of the others."""
FLOAT32_ERROR: Final = 1e-7
"""Relative. A rounded float32 is that far from its decimal."""
_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d")

type Place = tuple[str | int, ...]
"""The keys and positions that lead to a value in an output."""


@dataclass(frozen=True, slots=True)
class Output:
    """A model's output, or a part of it, for each row."""

    name: str
    values: Sequence[Any]
    is_label: bool = False  # its numbers have no tolerance
    margin: float = 0.0  # the least absolute tolerance


@dataclass(frozen=True, slots=True)
class Comparison:
    """How a column agrees with an output."""

    column: str
    output: str
    differences: dict[int, tuple[Place, Any, Any]]  # by row: the first place, the expected and the served value
    values: int  # how many were compared, without missing ones
    decimals: int | None  # the fewest to which numbers were taken as rounded, if that mattered


def compare(
    column: str, cells: Sequence[Any], output: Output, *, is_text: bool, rounding: int | None = None
) -> Comparison:
    """`is_text`: the cells are from a file without types, where 1 and "1" look the same.
    `rounding`: the decimals of all fractions in the table, for lists and for columns of 0 and 1."""
    by_place = defaultdict[Place, list[tuple[int, Any, Any]]](list)
    for row, (cell, value) in enumerate(zip(cells, output.values, strict=True)):
        for place, expected, served in _pairs(cell, value, ()):
            by_place[place].append((row, _typed_like(expected, served, is_text=is_text), served))
    differences, values, roundings = dict[int, tuple[Place, Any, Any]](), 0, list[int]()
    for place, pairs in by_place.items():
        numbers = [expected for _, expected, served in pairs if _are_numbers(expected, served)]
        margin = max(output.margin, OF_LARGEST * largest(numbers))
        decimals = decimals_of(numbers)
        if rounding is not None and (decimals is None or (place and isinstance(place[-1], int))):
            decimals = max(rounding, decimals or 0)
        for row, expected, served in pairs:
            values += expected is not None
            if expected == served:
                continue
            excess = math.inf
            if not output.is_label and _are_numbers(expected, served):
                excess = abs(expected - served) - max(margin, RELATIVE * abs(expected))
            if decimals is not None and 0 < excess <= 0.5 / 10**decimals:
                roundings.append(decimals)
            elif excess > 0:
                differences.setdefault(row, (place, expected, served))
    return Comparison(column, output.name, differences, values, min(roundings, default=None))


def _are_numbers(expected: Any, served: Any) -> bool:
    """A model's integers are classes, counts or ids, which must be equal."""
    return type(served) is float and type(expected) in (int, float)


def _median(numbers: Sequence[float]) -> float:
    return median_low([abs(one) for one in numbers if one] or [0.0])


def largest(numbers: Sequence[float]) -> float:
    """The largest magnitude, apart from outliers."""
    return min(max(map(abs, numbers), default=0.0), max(1.0, OUTLIER * _median(numbers)))


def decimals_of(numbers: Sequence[float]) -> int | None:
    """The decimals to which all numbers may have been rounded."""
    for decimals in range(DECIMALS_MAX + 1):
        if all(abs(one - round(one, decimals)) <= FLOAT32_ERROR * abs(one) for one in numbers):
            return decimals if 0.5 / 10**decimals <= ROUNDING_MAX * max(1.0, _median(numbers)) else None
    return None


def _pairs(expected: Any, served: Any, place: Place) -> Iterator[tuple[Place, Any, Any]]:
    """The single values of both, side by side. Where their shapes differ, they stay whole."""
    if isinstance(served, list | dict) or (not isinstance(served, str) and str(expected).startswith("[")):
        expected = parsed(expected)
    expected, served = unwrapped(expected), unwrapped(served)
    if isinstance(expected, dict) and isinstance(served, dict) and expected:
        for key, part in expected.items():
            yield from _pairs(part, served.get(key), (*place, key))
    elif isinstance(expected, list) and isinstance(served, list | dict) and len(expected) == len(served) > 0:
        for at, part in enumerate(served.values() if isinstance(served, dict) else served):
            yield from _pairs(expected[at], part, (*place, at))
    else:
        yield place, expected, served


def changed_places(before: Sequence[Any], after: Sequence[Any]) -> set[Place]:
    """Where the outputs of two runs differ in any row."""
    changed = [(one, other) for one, other in zip(before, after, strict=True) if one != other]
    return {place for one, other in changed for place, old, new in _pairs(one, other, ()) if old != new}


def unwrapped(value: Any) -> Any:
    """The value without axes of length 1 around it: [3.2] is 3.2."""
    while isinstance(value, list) and len(value) == 1:
        value = value[0]
    return value


def _typed_like(expected: Any, served: Any, *, is_text: bool) -> Any:
    """The expected value as the JSON of a response would have it."""
    if isinstance(served, str) and _DATE.match(served):
        with suppress(ValueError):  # then they are texts
            if datetime.fromisoformat(str(expected)) == datetime.fromisoformat(served):
                return served
    if is_text and isinstance(served, str):
        is_escaped = expected == f"'{served}" and served.startswith(tuple("=+-@\t\r"))  # as in the CSV of `infer`
        return served if is_escaped or str(expected).strip() == served.strip() else expected
    if isinstance(expected, str) and (is_text or isinstance(served, float)):
        found = number(expected)
        if isinstance(served, bool) and found in (0, 1):
            return bool(found)
        expected = expected if found is None else found
    if isinstance(expected, float | Decimal):
        return float(expected) if math.isfinite(expected) else None
    return expected


def parsed(cell: Any) -> Any:
    """The number, list or object that a string shows, as JSON, Python or NumPy print it. Any other
    cell stays as it is."""
    if not isinstance(cell, str):
        return cell
    texts = [cell]
    if cell.startswith(("[", "{")):
        texts += [cell.replace("'", '"'), re.sub(r"(?<=[\d\]])\s+(?=[-\d\[])", ",", re.sub(r"\.(?!\d)", ".0", cell))]
    for text in texts:
        try:
            return json.loads(text)
        except ValueError, RecursionError:
            continue
    return cell
