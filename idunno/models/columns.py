# Warnings about the columns that a model receives.
from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set
from itertools import islice
from typing import Any, Final

SAMPLES_MAX: Final = 500
SAMPLE_CHARACTERS_MAX: Final = 200
"""Each node keeps each signature."""


def by_position(names: Sequence[str]) -> str:
    """The warning for a model without column names. Headers 0, 1, 2 ... are not names."""
    if list(names) == [str(at) for at in range(len(names))]:
        return ""
    return (
        f"the model names no columns: {listed(names)} were taken in this order; the model's .toml may name them: "
        "columns = [...]"
    )


def new_categories(name: str, cells: Sequence[object], known: Set[object], advice: str = "") -> str:
    """The warning about cells that are not among a column's categories; "" if all are."""
    new = [cell for cell in cells if cell not in known]
    if not new:
        return ""
    what = "strings" if isinstance(new[0], str) else "numbers"
    advice = advice or f"it knows {listed(sorted(repr(one) for one in known if one not in MISSING_MARKERS), 3)}"
    return f"{len(new)} of {len(cells)} {what} for {name} are new to the model, such as {new[0]!r}: {advice}"


def samples_of(known: Mapping[str, Iterable[object]]) -> dict[str, Any]:
    """One of the values that each column accepts, for `Signature.samples`."""
    found = {name: min(filter(_is_sample, known[name]), key=str, default=None) for name in islice(known, SAMPLES_MAX)}
    return {name: value for name, value in found.items() if value is not None}


def _is_sample(value: object) -> bool:
    if type(value) is str:
        return len(value) <= SAMPLE_CHARACTERS_MAX and value not in MISSING_MARKERS and value.isprintable()
    return isinstance(value, int | float) and type(value) in (bool, int, float) and abs(value) < 2**53


def listed(names: Sequence[str], most: int = 5) -> str:
    """Names for a message, abbreviated if there are many."""
    short = [name if len(name) <= 24 else f"{name[:21]}..." for name in names]
    return ", ".join(short if len(short) <= most else [*short[: most - 1], "...", short[-1]])


PANDAS_MARKERS: Final = frozenset(
    ("", "#N/A", "#N/A N/A", "#NA", "-NaN", "-nan", "<NA>", "N/A", "NA", "NULL", "NaN", "None", "n/a", "nan", "null")
) | {"1.#IND", "-1.#IND", "1.#QNAN", "-1.#QNAN"}
"""The strings that pandas reads as missing values in a CSV file."""
MISSING_MARKERS: Final = PANDAS_MARKERS | {"\\N"}
"""With the null of Hive, MySQL and PostgreSQL."""
IMPUTED_MARKERS: Final = frozenset(("missing", "Missing", "MISSING", "missing_value"))
"""Common fill values for missing strings in training data, including SimpleImputer's."""
