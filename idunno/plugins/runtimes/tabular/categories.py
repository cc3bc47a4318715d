"""Finds the category that a cell means.

A table does not specify whether 10115 is a number or a string, and an encoder silently treats the
wrong one as a new category. So a cell that is no category becomes the one with the same value, if
there is only one. Any other cell causes a note, and is not changed: it may be intended.
"""

from __future__ import annotations

import math
from functools import cached_property, partial
from itertools import filterfalse
from typing import Any, Final
from unicodedata import normalize

import numpy as np

from idunno.plugins.runtimes.interface import RowsRejected, listed
from idunno.plugins.runtimes.interface.arrays import (
    BOOLEANS,
    MISSING_MARKERS,
    keeps_strings,
    map_distinct,
    new_categories,
    number,
)
from idunno.plugins.runtimes.tabular.columns import EXACT_MAX, Name, TrainedColumn, Use, is_missing

_FEW_CELLS: Final = 256
"""Of more, pandas finds the distinct strings faster than it makes an object of each."""


class _Ambiguous(str):
    """Stands for a cell that has no safe reading, and says why."""


class Categories:
    """Those of one column."""

    def __init__(self, name: Name, column: TrainedColumn) -> None:
        self._name, self._column = name, column
        self._known = {value for value in column.categories if not is_missing(value)}
        self._words = sorted(value for value in self._known if isinstance(value, str))
        self._holds_text, self._is_exact = column.holds_text, column.is_exact
        self._holds_booleans = any(isinstance(value, bool) for value in self._known)
        nulls = column.markers or [value for value in column.categories if is_missing(value)][-1:]
        has_null = bool(nulls) or column.takes_null
        self.null: Any = nulls[0] if nulls else "nan" if "nan" in self._known and not has_null else math.nan
        """What a missing value becomes. "nan" is what `astype(str)` has made of one."""
        self._empty = "" if not has_null and (column.is_hashed or "" in self._known) else self.null
        # A category with blanks shows that blanks matter.
        has_blanks = any(word != word.strip() for word in self._words)
        self._by_bare = {} if has_blanks else {bare(word): word for word in self._words}
        self._has_met_unknown = False  # since `had_new`

    def restore(self, cells: Any, *, is_text: bool) -> Any:
        """The column as it was in training. `is_text`: the input is delimited text or a sheet.
        Raises RowsRejected."""
        if Use.CATEGORY not in self._column.use and not self._column.markers:
            return self._respelled(cells)
        kind = cells.dtype.kind if isinstance(cells.dtype, np.dtype) else "O"
        needs_objects = self._holds_text or self._column.markers or (self._holds_booleans and kind != "b")
        if kind in "biuf" and not needs_objects and not (self._is_exact and kind == "f"):
            return cells
        category, given = partial(self._category, is_text=is_text), cells.tolist()
        if cells.dtype == object and keeps_strings(category, given):
            return cells
        found = map_distinct(category, given)
        types = set(map(type, found))
        if _Ambiguous in types:
            raise RowsRejected({row: str(why) for row, why in enumerate(found) if type(why) is _Ambiguous})
        if types == {bool} and not self._holds_text:
            return np.array(found)
        are_numbers = types <= {bool, int, float} and (self._column.plain or not needs_objects)
        if are_numbers and not (self._is_exact and any(abs(cell) >= EXACT_MAX for cell in found)):
            return np.array(found, float)
        return np.fromiter(found, object, len(found))

    def _category(self, cell: Any, *, is_text: bool) -> Any:
        if is_missing(cell):
            return self._empty if is_text else self.null
        if (isinstance(cell, str) and cell in self._known) or not isinstance(cell, str | int | float):
            return cell
        found = self._of_string(cell, is_text=is_text) if isinstance(cell, str) else self._of_number(cell)
        self._has_met_unknown |= found not in self._known and not is_missing(found)
        return found

    def _of_string(self, cell: str, *, is_text: bool) -> Any:
        if (word := bare(cell)) in self._by_bare:
            return self._by_bare[word]
        if (is_text or not self._holds_text) and word in MISSING_MARKERS and not self._column.is_hashed:
            return self._empty
        value = number(cell)
        if value is None or value != value:
            return cell
        if self._column.plain or (self._known and not self._holds_text):
            return self._of_number(value)
        # Spreadsheets and pandas respell the numbers of a text file. Elsewhere 1.10 is not 1.1, and
        # neither is 01 the same as 1.
        may_differ = is_text and not (word[:1] == "0" and word[1:2].isdigit())
        is_spelling = (
            may_differ or word.lower() in BOOLEANS or (value % 1 == 0 and word in (f"{value:.0f}", f"{value:.1f}"))
        )
        fitting = self._by_value.get(value, ()) if is_spelling else ()
        return fitting[0] if len(fitting) == 1 else cell

    def _of_number(self, cell: float) -> Any:
        if isinstance(cell, float) and abs(cell) >= EXACT_MAX and (self._is_exact or self._holds_text):
            return _Ambiguous(f"{self._name} has {cell!r}, an integer that a float has rounded: give it as an integer")
        fitting = self._by_value.get(cell, ())
        if len(fitting) == 1 or (fitting and not isinstance(fitting[0], str)):
            return fitting[0]
        if isinstance(cell, int) and str(cell) in fitting:
            return str(cell)
        if fitting:
            return _Ambiguous(
                f"{self._name} has the number {cell!r}, which may be {listed(list(map(repr, fitting)))}: give it as text"
            )
        if self._column.plain or not self._holds_text:
            return cell
        return str(int(cell) if self._column.is_hashed and cell % 1 == 0 else cell).removesuffix(".0")

    @cached_property
    def _by_value(self) -> dict[float, list[Any]]:
        """The categories that are numbers or booleans, and then the strings that show one."""
        found: dict[float, list[Any]] = {value: [value] for value in self._known if isinstance(value, int | float)}
        for word in self._words:
            if (value := number(word)) is not None and value == value:
                found.setdefault(value, []).append(word)
        return found

    def _respelled(self, cells: Any) -> Any:
        """For a column that a custom step may change in any way: only blanks and accents."""
        if cells.dtype.kind != "O":
            return cells
        distinct = cells.unique() if cells.dtype.type is str and len(cells) > _FEW_CELLS else cells
        unknown = {cell for cell in distinct.tolist() if isinstance(cell, str)} - self._known
        fixed = {cell: self._by_bare[bare(cell)] for cell in unknown if bare(cell) in self._by_bare}
        self._has_met_unknown |= len(unknown) > len(fixed)
        if not fixed:
            return cells
        return np.fromiter(
            (fixed.get(cell, cell) if isinstance(cell, str) else cell for cell in cells.tolist()), object, len(cells)
        )

    def had_new(self, cells: Any) -> bool:
        """Whether cells that were just restored may need a note. Looking at each string again would
        slow a fast model down."""
        had_unknown, self._has_met_unknown = self._has_met_unknown, False
        if had_unknown or cells.dtype.kind == "O":
            return had_unknown
        distinct = np.unique(cells) if isinstance(cells, np.ndarray) else cells.unique()
        return any(map(self._is_new, distinct.tolist()))

    def note(self, restored: Any) -> str:
        cells = restored.tolist()
        try:
            unknown = set(cells) - self._known
        except TypeError:  # lists or dicts
            cells = list(filter(self._is_category, cells))
            unknown = set(cells) - self._known
        if self._column.is_hashed or not any(map(self._is_new, unknown)):
            return ""
        if self._column.is_complete:
            if others := set(filterfalse(self._is_category, unknown)):
                cells = list(filterfalse(others.__contains__, cells))
            return new_categories(str(self._name), cells, self._known)
        similar = {_letters(word): word for word in self._words}
        for cell in sorted(cell for cell in unknown if isinstance(cell, str)):
            if _letters(cell) in similar:
                return f"{self._name} has {cell!r}, but the model's encoder knows it as {similar[_letters(cell)]!r}"
        return ""

    def _is_category(self, cell: Any) -> bool:
        if is_missing(cell) or not isinstance(cell, str | int | float):
            return False
        return cell in self._known or not (cell in self._column.markers or is_among(cell, self._column.plain))

    def _is_new(self, cell: Any) -> bool:
        return bool(self._known) and self._is_category(cell) and cell not in self._known


def is_among(cell: Any, integers: range) -> bool:
    return isinstance(cell, int | float) and integers.start <= cell < integers.stop and cell % 1 == 0


def bare(text: str) -> str:
    return normalize("NFC", text.strip())


def _letters(text: str) -> str:
    return "".join(filter(str.isalnum, normalize("NFKC", text).casefold()))
