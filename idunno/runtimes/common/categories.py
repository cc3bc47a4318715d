# The categories that a tabular model was trained with.
#
# Rule 1: a table does not specify whether 10115 is a number or a string, and an encoder silently
#         treats the wrong one as a new category. So a cell gets the type of the model's categories,
#         and their spelling if only surrounding blanks or the Unicode form of accents differ.
# Rule 2: a new category causes a warning, and is not changed: it may be intended.
from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any
from unicodedata import normalize

from idunno.inputs.common.cells import number
from idunno.models.columns import MISSING_MARKERS, new_categories
from idunno.models.signature import TEXT, TensorSpec


class Categories:
    """`known`: by column name. `markers`: what a missing value becomes, for the columns whose
    categories do not show it."""

    def __init__(self, known: Mapping[str, Sequence[Any]], markers: Mapping[str, Any] | None = None) -> None:
        self.known = known
        markers = {name: _marker_among(one) for name, one in known.items()} | dict(markers or {})
        self._columns = {name: _Column(known.get(name, ()), marker) for name, marker in markers.items()}

    def cell_as_trained(self, name: str, cell: Any) -> Any:
        return self._columns[name].as_trained(cell) if name in self._columns else cell

    def as_trained(self, frame: Any) -> Any:
        import pandas

        for name, column in self._columns.items():
            is_object = column.holds_objects or (column.holds_booleans and frame[name].dtype.kind != "b")
            if is_object or frame[name].dtype.kind not in "biuf":
                cells = map_distinct(column.as_trained, frame[name].tolist())
                frame[name] = pandas.Series(cells, frame.index, object if is_object else None)
        return frame

    def note(self, columns: Mapping[str, Any]) -> str:
        notes = (self._columns[name].note(name, columns[name].tolist()) for name in self.known)
        return "; ".join(filter(None, notes))


class Spellings:
    """The categories of encoders behind a custom step. That step may change a column in any way, so
    only a string that resembles a category is respelled or reported."""

    def __init__(self, known: Mapping[str, Sequence[Any]]) -> None:
        self._words = {name: {one for one in some if isinstance(one, str)} for name, some in known.items()}

    def as_trained(self, frame: Any) -> Any:
        for name, cells in self._unknown(frame):
            if respelled := self._respelled(name, cells):
                frame[name] = frame[name].map(lambda cell: respelled.get(cell, cell))
        return frame

    def note(self, columns: Mapping[str, Any]) -> str:
        notes = []
        for name, cells in self._unknown(columns):
            similar, fixed = {_letters(word): word for word in sorted(self._words[name])}, self._respelled(name, cells)
            if cell := next((cell for cell in cells if cell not in fixed and _letters(cell) in similar), ""):
                notes.append(f"{name} has {cell!r}, but the model's encoder knows it as {similar[_letters(cell)]!r}")
        return "; ".join(notes)

    def _respelled(self, name: str, cells: Sequence[str]) -> dict[str, str]:
        by_bare = {_bare(word): word for word in self._words[name] if word == word.strip()}
        return {cell: by_bare[_bare(cell)] for cell in cells if _bare(cell) in by_bare}

    def _unknown(self, frame: Any) -> Iterator[tuple[str, list[str]]]:
        for name, words in self._words.items():
            cells = frame[name].tolist() if name in frame and frame[name].dtype.kind == "O" else ()
            if unknown := {cell for cell in cells if isinstance(cell, str)} - words:
                yield name, sorted(unknown)


def _letters(text: str) -> str:
    return "".join(filter(str.isalnum, normalize("NFKC", text).casefold()))


def category_column(name: str, words: Collection[Any]) -> TensorSpec:
    """The input for a column with these categories."""
    return TensorSpec(name, TEXT, (None,), 0, "text", bare=all(word == _bare(str(word)) for word in words))


class _Column:
    def __init__(self, known: Collection[Any], marker: Any) -> None:
        self._known, self._marker = {one for one in known if not _is_missing(one)}, marker
        words = sorted((one for one in self._known if isinstance(one, str)), key=lambda word: (-len(word), word))
        self.holds_objects = bool(words) or not known
        self.holds_booleans = any(isinstance(one, bool) for one in known)  # objects, beside a missing value
        self._by_number = {number(word): word for word in words}  # of "01" and "1" the shorter one
        # A category with blanks shows that blanks matter.
        self._by_bare = {} if any(word != word.strip() for word in words) else {_bare(word): word for word in words}

    def as_trained(self, cell: Any) -> Any:
        if isinstance(cell, list | dict) or cell in self._known:
            return cell
        if _is_missing(cell) or cell in MISSING_MARKERS:
            return self._marker
        if not self._known:
            return cell
        if not self.holds_objects:
            found = number(cell) if isinstance(cell, str) else None
            return cell if found is None else found
        if isinstance(cell, str):
            return self._by_bare.get(_bare(cell), cell)
        return self._by_number.get(cell, str(cell).removesuffix(".0"))

    def note(self, name: str, cells: list[Any]) -> str:
        if not any(map_distinct(self._is_new, cells)):
            return ""
        given = list(filter(self._is_category, map_distinct(self.as_trained, cells)))
        return new_categories(name, given, self._known)

    def _is_category(self, cell: Any) -> bool:
        return not (_is_missing(cell) or isinstance(cell, list | dict)) and (
            cell in self._known or cell != self._marker
        )

    def _is_new(self, cell: Any) -> bool:
        cell = self.as_trained(cell)
        return self._is_category(cell) and cell not in self._known


def map_distinct(function: Callable[[Any], Any], cells: list[Any]) -> list[Any]:
    """`function` of each cell. It is called once for equal cells, of which a column has many."""
    types = set(map(type, cells))
    if types & {list, dict} or len(types & {bool, int, float}) > 1:  # no keys, or equal ones: True and 1
        return list(map(function, cells))
    return list(map({cell: function(cell) for cell in set(cells)}.__getitem__, cells))


def _marker_among(known: Sequence[Any]) -> Any:
    markers = [one for one in known if _is_missing(one)] or [word for word in ("", "nan") if word in known]
    return markers[-1] if markers else math.nan


def _bare(text: str) -> str:
    return normalize("NFC", text.strip())


def _is_missing(cell: Any) -> bool:
    return cell is None or type(cell).__name__ == "NAType" or bool(cell != cell)
