# Per-column statistics of a model's inputs and outputs. Profiles of several processes, nodes and
# days can be merged.
#
# Rule 1: a profile holds no rows. It records a string only if several distinct rows have it, and
#         none from a high-cardinality input: it may be a name, an id or a sentence.
# Rule 2: a profile tracks its effective sample size. Repeated rows count once.
from __future__ import annotations

import math
import zlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Final

import msgspec

from idunno.models.signature import Signature

QUANTILES: Final = 32
COLUMNS_MAX: Final = 240
COLUMNS_SAMPLED: Final = 200
"""Where row_cells.py truncates a row. A profile with fewer columns is complete."""
LABELS_MAX: Final = 64
LABEL_ROWS_MIN: Final = 3
LABEL_CHARACTERS_MAX: Final = 60
MARKS: Final = 64
"""With this many hashes, the estimate of distinct rows is accurate to about an eighth."""

type Cell = float | str | None
type Row = Mapping[str, Cell]


class Column(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Shares are those of all rows."""

    rows: int
    sampled: float  # the effective sample size
    missing: float
    numbers: float  # the share of rows with a number
    low: float
    high: float
    quantiles: list[float]  # the middle of each of QUANTILES equal parts; none without numbers
    labels: dict[str, float]
    slack: float  # each label, named or not, may have this share more than `labels` says


class Profile(msgspec.Struct, frozen=True, kw_only=True):
    day: int  # since 1970, in UTC
    version: int
    rules: str  # the input rules: under the same ones, equal rows give equal inputs
    owner: str
    rows: int
    marks: list[int]  # the smallest hashes of the distinct rows, ascending
    inputs: dict[str, Column]
    answers: dict[str, Column]
    process: str = ""  # that is still adding to it; "": none


def by_column(inputs: Mapping[str, Cell | list[Cell]], signature: Signature) -> dict[str, Cell]:
    """A sampled row, with a name for each cell."""
    cells: dict[str, Cell] = {}
    for name, value in inputs.items():
        if not isinstance(value, list):
            cells[name] = value
            continue
        names = next((spec.columns for spec in signature.inputs if spec.name == name), ())
        unnamed = [name] if len(value) == 1 else [f"{name}[{at}]" for at in range(len(value))]
        cells.update(zip(names or unnamed, value, strict=False))
    return cells


def columns_of(rows: Sequence[Row], marks: Sequence[int], total: int, *, are_inputs: bool) -> dict[str, Column]:
    """`marks`: the checksum of each row. `total`: how many rows they were drawn from."""
    names = list(dict.fromkeys(name for row in rows for name in row))[:COLUMNS_MAX]
    return {name: _column([row.get(name) for row in rows], marks, total, are_inputs) for name in names}


def mark(inputs: Row) -> int:
    return zlib.crc32(msgspec.msgpack.encode(inputs)) * 0x9E3779B1 & 0xFFFFFFFF  # spreads similar checksums


def least(marks: Iterable[int]) -> list[int]:
    return sorted(set(marks))[:MARKS]


def distinct_rows(marks: Sequence[int]) -> float:
    """An estimate, from the `least` marks."""
    return len(marks) if len(marks) < MARKS else (MARKS - 1) * 2**32 / (marks[-1] + 1)


def _column(cells: list[Cell], marks: Sequence[int], total: int, is_input: bool) -> Column:
    count = len(cells)
    numbers = sorted([cell for cell in cells if isinstance(cell, float) and math.isfinite(cell)])
    strings = Counter(cell for cell in cells if isinstance(cell, str))
    named: dict[str, float] = {}
    if strings and not (is_input and len(strings) > LABELS_MAX):
        witnesses = Counter(cell for cell, _ in set(zip(cells, marks, strict=True)))
        named = {
            text: times / count
            for text, times in strings.most_common(LABELS_MAX)
            if witnesses[text] >= LABEL_ROWS_MIN and len(text) <= LABEL_CHARACTERS_MAX
        }
    return Column(
        rows=total,
        sampled=count,
        missing=(count - len(numbers) - strings.total()) / count,
        numbers=len(numbers) / count,
        low=numbers[0] if numbers else 0.0,
        high=numbers[-1] if numbers else 0.0,
        quantiles=[numbers[(2 * at + 1) * len(numbers) // (2 * QUANTILES)] for at in range(QUANTILES) if numbers],
        labels=named,
        slack=max((times for text, times in strings.items() if text not in named), default=0) / count,
    )


def merged(profiles: Sequence[Profile]) -> Profile:
    """One profile of all their rows, with the day and version of the first."""
    if len(profiles) == 1:
        return profiles[0]
    return msgspec.structs.replace(
        profiles[0],
        rows=sum(one.rows for one in profiles),
        marks=least(mark for one in profiles for mark in one.marks),
        inputs=merged_columns([one.inputs for one in profiles]),
        answers=merged_columns([one.answers for one in profiles]),
        process="",
    )


def merged_columns(tables: Sequence[Mapping[str, Column]]) -> dict[str, Column]:
    names = list(dict.fromkeys(name for table in tables for name in table))[:COLUMNS_MAX]
    return {name: _merged([part for table in tables if (part := column_in(table, name))]) for name in names}


def column_in(table: Mapping[str, Column], name: str) -> Column | None:
    """A key that no row had is missing in all of them. None: the table cannot tell."""
    if name in table or not 0 < len(table) < COLUMNS_SAMPLED:
        return table.get(name)
    other = next(iter(table.values()))
    return Column(other.rows, other.sampled, 1.0, 0.0, 0.0, 0.0, [], {}, 0.0)


def _merged(parts: Sequence[Column]) -> Column:
    rows = sum(part.rows for part in parts)
    weighted = [(part.rows / rows, part) for part in parts]
    with_numbers = [part for part in parts if part.quantiles]
    labels: dict[str, float] = {}
    for weight, part in weighted:
        for text, share in part.labels.items():
            labels[text] = labels.get(text, 0.0) + weight * share
    ranked = sorted(labels.items(), key=lambda label: -label[1])
    return Column(
        rows=rows,
        sampled=1 / sum(weight**2 / part.sampled for weight, part in weighted),
        missing=sum(weight * part.missing for weight, part in weighted),
        numbers=sum(weight * part.numbers for weight, part in weighted),
        low=min((part.low for part in with_numbers), default=0.0),
        high=max((part.high for part in with_numbers), default=0.0),
        quantiles=_quantiles(with_numbers),
        labels=dict(ranked[:LABELS_MAX]),
        slack=sum(weight * part.slack for weight, part in weighted)
        + max((share for _, share in ranked[LABELS_MAX:]), default=0.0),
    )


def _quantiles(parts: Sequence[Column]) -> list[float]:
    points = sorted((value, part.rows * part.numbers) for part in parts for value in part.quantiles)
    below, found = list(accumulate(weight for _, weight in points)), list[float]()
    for (value, _), weight in zip(points, below, strict=True):
        while len(found) < QUANTILES and weight * QUANTILES >= (len(found) + 0.5) * below[-1]:
            found.append(value)
    return found
