# Parses a cell as a number or a missing value.
from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from operator import eq
from typing import Any, Final

from idunno.models.columns import MISSING_MARKERS

MISSING: Final = frozenset((*map(str.lower, MISSING_MARKERS), "#nv", "nat"))
"""Missing-value markers of pandas, R, databases, and English and German spreadsheets."""
BOOLEANS: Final = {"true": 1, "false": 0, "wahr": 1, "falsch": 0}
_KEYS: Final = frozenset((str, int, float, bool, type(None)))
_SIGNS: Final = str.maketrans("−－＋．０１２３４５６７８９", "--+.0123456789")
"""The typographic minus, and the full-width characters of East Asian keyboards."""
_GROUPED: Final = re.compile(r"[+-]?\d{1,3}([\u00a0\u2009\u202f'\u2019]\d{3})+([.,]\d*)?")


def normalized(cell: str) -> str:
    """A number with ASCII signs and digits, and without French and Swiss thousands separators
    (narrow spaces and apostrophes). Other strings are only stripped."""
    cell = cell.strip()
    if cell.isascii() and "'" not in cell:
        return cell
    cell = cell.translate(_SIGNS)
    return re.sub(r"[^\d.,+-]", "", cell) if _GROUPED.fullmatch(cell) else cell


def number(text: str) -> int | float | None:
    """The number that a cell shows: NaN for a missing value, None if it shows none."""
    word = normalized(text).lower()
    if word in MISSING:
        return math.nan
    if word in BOOLEANS:
        return BOOLEANS[word]
    if "_" in word:  # only Python takes 1_000 for a number
        return None
    for kind in (int, float):
        try:
            return kind(word)
        except ValueError:
            continue
    return None


def is_missing(cell: object) -> bool:
    return cell is None or (isinstance(cell, str) and cell.strip().lower() in MISSING)


def is_empty(cell: object) -> bool:
    return cell is None or (isinstance(cell, str) and not cell.strip())


def is_number(cell: object) -> bool:
    """Whether a cell is a number in any notation. A missing value is not."""
    if isinstance(cell, str):
        try:
            found: float | None = float(cell)
        except ValueError:
            found = number(cell)
        if found is None or "_" in cell:
            return _COMMAS.fullmatch(normalized(cell)) is not None
        return found == found  # NaN is a missing value
    return isinstance(cell, int | float) and cell == cell


def map_distinct(function: Callable[[Any], Any], cells: list[Any]) -> list[Any]:
    """`function` of each cell. It is called once for equal cells, of which a column has many."""
    types = set(map(type, cells))
    if not types <= _KEYS or len(types & {bool, int, float}) > 1:  # True and 1 are equal keys
        return list(map(function, cells))
    return list(map({cell: function(cell) for cell in set(cells)}.__getitem__, cells))


def keeps_strings(function: Callable[[Any], Any], cells: list[Any]) -> bool:
    """Whether all cells are strings that `function` leaves as they are. That is usual, and takes a
    fraction of the time of making a new column."""
    try:
        distinct = set(cells)
    except TypeError:  # lists or dicts
        return False
    return set(map(type, distinct)) == {str} and all(map(eq, map(function, distinct), distinct))


# -- decimal commas and thousands ------------------------------------------------------------------

_COMMAS: Final = re.compile(
    r"[+-]?(\d{1,3}(\.\d{3})+|\d+)?,\d+([eE][+-]?\d+)?|[+-]?\d{1,3}(,\d{2,3})*,\d{3}(\.\d*)?|[+-]?\d{1,3}(\.\d{3}){2,}"
)
_DECIMAL: Final = re.compile(r"[+-]?(\d*,(\d{1,2}|\d{4,})|0*,\d+|\d{4,},\d+|\d{1,3}(\.\d{3})+,\d+|\d*,\d+[eE].+)")
_THOUSANDS: Final = re.compile(r"[+-]?\d{1,3}((,\d{3})+\.\d*|(,\d{2,3})+,\d{3}(\.\d*)?)")
"""Indian notation groups by two digits: 12,34,567."""
_GERMAN: Final = re.compile(r"[+-]?\d{1,3}(\.\d{3})+,\d+")

_ADDRESS: Final = re.compile(r"[12]?\d\d?(\.[12]\d\d){3}")
"""Of IPv4, which would pass for a number with points between thousands."""
_POINTS: Final = re.compile(r"[+-]?[1-9]\d{0,2}(\.\d{3})+")
POINT_HINT: Final = (
    "may have a decimal point or a point between thousands: write numbers without points between thousands, and commas "
    "between cells"
)


@dataclass(frozen=True, slots=True)
class Notation:
    """A number format: the decimal separator, and the thousands separator ("" if none)."""

    decimal: str = "."
    thousands: str = ""
    is_ambiguous: bool = False  # a point may be either separator

    def to_plain(self, cell: str) -> str | None:
        """The cell in plain notation; None if its format differs from the others'."""
        text = normalized(cell)
        if self.is_ambiguous and may_be_grouped(text):
            return None
        other = "." if self.decimal == "," else ","
        if other in text:
            integer, _, _ = text.partition(self.decimal)
            if not self.thousands or not re.fullmatch(rf"[+-]?\d{{1,3}}(\{other}\d{{2,3}})*\{other}\d{{3}}", integer):
                return None
            text = text.replace(other, "")
        return text.replace(self.decimal, ".")


UNKNOWN: Final = Notation(",", is_ambiguous=True)


def notation_of(cells: Iterable[str], unclear: Notation) -> Notation:
    """That of some numbers in a semicolon file. `unclear`: if all their marks are as in 1.500."""
    marked = {cell.strip() for cell in cells if "," in cell or "." in cell}
    are_addresses = marked and all(map(_ADDRESS.fullmatch, marked))
    if are_addresses or any("," not in cell and not may_be_grouped(cell) for cell in marked):
        return Notation()
    if any(_DECIMAL.fullmatch(cell) or cell.count(".") > 1 for cell in marked):
        return Notation(",", ".")
    return unclear if marked else UNKNOWN


def may_be_grouped(cell: str) -> bool:
    """Whether a number with points may be an integer with thousands separators."""
    return _POINTS.fullmatch(cell.strip()) is not None


def infer_notation(cells: Iterable[str], others: Iterable[str] = ()) -> Notation | None:
    """The format that these numeric cells imply; None if it is ambiguous. `others`: numbers without
    commas, whose points may decide."""
    found = [normalized(cell) for cell in cells if "," in cell]
    decimal = any(_DECIMAL.fullmatch(cell) for cell in found)
    thousands = any(_THOUSANDS.fullmatch(cell) for cell in found)
    if not decimal and not thousands:
        with_points = [cell for cell in map(str.strip, others) if "." in cell]
        decimal = any(cell.count(".") > 1 for cell in with_points)
        thousands = bool(found) and not all(map(may_be_grouped, with_points))
    if decimal and not thousands:
        return Notation(",", "." if any(map(_GERMAN.fullmatch, found)) or not found else "")
    if thousands and not decimal:
        return Notation(".", ",")
    return Notation() if not found else None
