# How a cell's text shows a number, a gap, or neither.
from __future__ import annotations

import math
import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

GAPS: Final = frozenset(("", "na", "n/a", "nan", "null", "none", "#n/a", "#nv", "<na>", "nat", "\\n"))
"""Cells without a value, as pandas, R, databases and spreadsheets in English and German write
them."""
TRUTH: Final = {"true": 1, "false": 0, "wahr": 1, "falsch": 0}


_SIGNS: Final = str.maketrans("−－＋．０１２３４５６７８９", "--+.0123456789")
"""The minus of typesetters, and the wide characters of East Asian keyboards."""
_GROUPED: Final = re.compile(r"[+-]?\d{1,3}([\u00a0\u2009\u202f'\u2019]\d{3})+([.,]\d*)?")


def usual(cell: str) -> str:
    """A number with the signs and digits of programs, and without what French and Swiss
    spreadsheets put between thousands: narrow blanks and apostrophes. Other texts are only
    stripped."""
    cell = cell.strip()
    if cell.isascii() and "'" not in cell:
        return cell
    cell = cell.translate(_SIGNS)
    return re.sub(r"[^\d.,+-]", "", cell) if _GROUPED.fullmatch(cell) else cell


def number(text: str) -> int | float | None:
    """The number that a cell shows: NaN for a gap, None if it shows none."""
    word = usual(text).lower()
    if word in GAPS:
        return math.nan
    if word in TRUTH:
        return TRUTH[word]
    if "_" in word:  # only Python takes 1_000 for a number
        return None
    for kind in (int, float):
        try:
            return kind(word)
        except ValueError:
            continue
    return None


def is_gap(cell: object) -> bool:
    return cell is None or (isinstance(cell, str) and cell.strip().lower() in GAPS)


def is_empty(cell: object) -> bool:
    return cell is None or (isinstance(cell, str) and not cell.strip())


def is_number(cell: object) -> bool:
    """Whether a cell shows a number in any way of writing it. Gaps are none."""
    if isinstance(cell, str):
        try:
            found: float | None = float(cell)
        except ValueError:
            found = number(cell)
        if found is None or "_" in cell:
            return _COMMAS.fullmatch(usual(cell)) is not None
        return found == found  # NaN is a gap
    return isinstance(cell, int | float) and cell == cell


# -- decimal commas and thousands ------------------------------------------------------------------

_COMMAS: Final = re.compile(
    r"[+-]?(\d{1,3}(\.\d{3})+|\d+)?,\d+([eE][+-]?\d+)?|[+-]?\d{1,3}(,\d{2,3})*,\d{3}(\.\d*)?|[+-]?\d{1,3}(\.\d{3}){2,}"
)
_DECIMAL: Final = re.compile(r"[+-]?(\d*,(\d{1,2}|\d{4,})|0*,\d+|\d{4,},\d+|\d{1,3}(\.\d{3})+,\d+|\d*,\d+[eE].+)")
_THOUSANDS: Final = re.compile(r"[+-]?\d{1,3}((,\d{3})+\.\d*|(,\d{2,3})+,\d{3}(\.\d*)?)")
"""In India the marks stand after two digits: 12,34,567."""
_GERMAN: Final = re.compile(r"[+-]?\d{1,3}(\.\d{3})+,\d+")

_POINTS: Final = re.compile(r"[+-]?[1-9]\d{0,2}(\.\d{3})+")


@dataclass(frozen=True, slots=True)
class Marks:
    """How numbers are written: the mark before the decimals, and that between thousands ("": there
    is none)."""

    decimal: str = "."
    thousands: str = ""
    unsure: bool = False  # a point may stand before decimals or between thousands

    def plain(self, cell: str) -> str | None:
        """The cell as programs write numbers; None if it is written otherwise than the others."""
        text = usual(cell)
        if self.unsure and is_thousand(text):
            return None
        other = "." if self.decimal == "," else ","
        if other in text:
            whole, _, _ = text.partition(self.decimal)
            if not self.thousands or not re.fullmatch(rf"[+-]?\d{{1,3}}(\{other}\d{{2,3}})*\{other}\d{{3}}", whole):
                return None
            text = text.replace(other, "")
        return text.replace(self.decimal, ".")


def is_thousand(cell: str) -> bool:
    """Whether a number with points may be a whole one with points between its thousands."""
    return _POINTS.fullmatch(cell.strip()) is not None


def marks(cells: Iterable[str], others: Iterable[str] = ()) -> Marks | None:
    """The marks that these cells of numbers prove; None if they could mean either. `others`:
    numbers without commas, whose points may decide."""
    found = [usual(cell) for cell in cells if "," in cell]
    decimal = any(_DECIMAL.fullmatch(cell) for cell in found)
    thousands = any(_THOUSANDS.fullmatch(cell) for cell in found)
    if not decimal and not thousands:
        pointed = [cell for cell in map(str.strip, others) if "." in cell]
        decimal = any(cell.count(".") > 1 for cell in pointed)
        thousands = bool(found) and not all(map(is_thousand, pointed))
    if decimal and not thousands:
        return Marks(",", "." if any(map(_GERMAN.fullmatch, found)) or not found else "")
    if thousands and not decimal:
        return Marks(".", ",")
    return Marks() if not found else None
