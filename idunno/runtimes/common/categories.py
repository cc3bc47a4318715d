# The categories that a tabular model was trained with.
#
# Rule 1: a table does not specify whether 10115 is a number or a string, and an encoder silently
#         treats the wrong one as a new category. So a cell gets the type of the model's categories.
# Rule 2: a new category causes a warning, and is not changed: it may be intended.
from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from typing import Any

from idunno.inputs.common.cells import number
from idunno.models.columns import MISSING_MARKERS, new_categories


class Categories:
    """`known`: by column name."""

    def __init__(self, known: Mapping[str, Collection[Any]]) -> None:
        self._columns = {name: _Column(one) for name, one in known.items()}

    def as_trained(self, frame: Any) -> Any:
        import pandas

        for name, column in self._columns.items():
            if column.has_words or frame[name].dtype.kind not in "biuf":
                cells = list(map(column.as_trained, frame[name].tolist()))
                frame[name] = pandas.Series(cells, frame.index, object if column.has_words else None)
        return frame

    def note(self, frame: Any) -> str:
        notes = []
        for name, column in self._columns.items():
            cells = map(column.as_trained, frame[name].tolist())
            given = [cell for cell in cells if not (_is_missing(cell) or isinstance(cell, list | dict))]
            notes.append(new_categories(name, given, column.known))
        return "; ".join(filter(None, notes))


class _Column:
    def __init__(self, known: Collection[Any]) -> None:
        self.known = {one for one in known if not _is_missing(one)}
        markers = [one for one in known if _is_missing(one)] or [word for word in ("", "nan") if word in self.known]
        self._marker = markers[-1] if markers else math.nan
        words = sorted((one for one in self.known if isinstance(one, str)), key=len, reverse=True)
        self.has_words = bool(words)
        self._by_number = {number(word): word for word in words}  # of "01" and "1" the shorter one

    def as_trained(self, cell: Any) -> Any:
        if isinstance(cell, list | dict) or cell in self.known:
            return cell
        if _is_missing(cell) or cell in MISSING_MARKERS:
            return self._marker
        if self.has_words:
            return cell if isinstance(cell, str) else self._by_number.get(cell, str(cell).removesuffix(".0"))
        found = number(cell) if isinstance(cell, str) else None
        return cell if found is None else found


def _is_missing(cell: Any) -> bool:
    return cell is None or type(cell).__name__ == "NAType" or bool(cell != cell)
