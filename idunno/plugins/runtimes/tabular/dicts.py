"""Gives a DictVectorizer each value in the type that its key had in training.

It takes a string for a category and a number for a quantity, and silently drops a value of the
wrong type. Rows stay dicts, so any key may be absent, and a value may be a list of categories.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.interface import TEXT, Column, Predictor, RowsRejected, TensorSpec, Training, listed
from idunno.plugins.runtimes.interface.arrays import Origin, fold_name, number, samples_of
from idunno.plugins.runtimes.interface.loading import BuiltInPredictor
from idunno.plugins.runtimes.tabular.categories import Categories
from idunno.plugins.runtimes.tabular.columns import categorical, is_missing

HEAD_ROWS: Final = 16
COLUMNS_MAX: Final = 2_000
"""More keys are the words of a vocabulary. Each node keeps each signature, so it omits them."""


def of_dicts(vectorizers: Sequence[Any], call: Callable[..., Any]) -> Predictor:
    """The Predictor of a model whose first steps are these DictVectorizers."""
    features = dict.fromkeys(feature for one in vectorizers for feature in one.feature_names_)
    restore = DictRestorer(list(features), vectorizers[0].separator)
    samples = samples_of({str(one.name): restore.words.get(str(one.name), ()) for one in restore.schema})
    return BuiltInPredictor(call, "values", schema=restore.schema, samples=samples, restore=restore)


class DictRestorer:
    """The keys of a DictVectorizer, read from features such as "km" and "zone=north"."""

    has_categories = True

    def __init__(self, features: Sequence[Any], separator: str) -> None:
        self._features = {str(feature): feature for feature in features}  # a key of JSON is always a string
        words = categories_by_key(features, separator)
        self.words = {key: frozenset(some) for key, some in words.items()}
        """The categories by key."""
        self._categories = {key: Categories(key, categorical(some)) for key, some in words.items()}
        self._quantities = {
            key for key in words.keys() & self._features.keys() if all(number(word) is None for word in words[key])
        }
        """The keys that had both numbers and strings, if a text file can tell them apart."""
        self._keys = list(dict.fromkeys(next(_readings(one, separator), [one])[0] for one in self._features))
        shown = self._keys if len(self._keys) <= COLUMNS_MAX else []
        self.schema = [Column(key, TEXT if key in words else "float64") for key in shown]
        self._by_folded = {fold_name(key): key for key in shown}
        self.training = Training(tuple(islice(filter(words.__contains__, self._keys), COLUMNS_MAX)))

    def __call__(self, specs: Sequence[TensorSpec], arrays: Mapping[str, Any], origin: Origin) -> Mapping[str, Any]:
        """Raises RowsRejected."""
        rows, reasons = self._rows(arrays[specs[0].name], origin)
        if reasons:
            raise RowsRejected(reasons)
        return {specs[0].name: np.fromiter(rows, object, len(rows))}

    def _rows(self, given: Any, origin: Origin) -> tuple[list[dict[Any, Any]], dict[int, str]]:
        """The valid rows without their unknown keys, and the errors of the others by position."""
        rows, reasons = [], {}
        for at, row in enumerate(given):
            try:
                rows.append(self._row(row, origin))
            except (ValueError, RowsRejected) as error:
                reasons[at] = str(error)
        return rows, reasons

    def _row(self, row: Any, origin: Origin) -> dict[Any, Any]:
        if not isinstance(row, dict):
            raise ValueError(
                f"the model takes values by name, such as {listed(self._keys)}: give an object or a header"
            )
        found = {}
        for key, cell in row.items():
            if key in self.words:
                is_known = type(cell) is str and cell in self.words[key]
                found[self._features.get(key, key)] = cell if is_known else self._category(key, cell, origin)
            elif key in self._features:
                found[self._features[key]] = _quantity(key, cell)
        return found

    def _category(self, key: str, cell: Any, origin: Origin) -> Any:
        had_numbers = key in self._features  # or only missing values
        if not origin.is_text and (is_missing(cell) or (had_numbers and isinstance(cell, int | float))):
            return cell
        if key in self._quantities and isinstance(cell, str) and (value := number(cell)) is not None and value == value:
            return value
        cells = cell if isinstance(cell, list) else [cell]
        found = self._categories[key].restore(np.fromiter(cells, object, len(cells)), is_text=origin.is_text)
        return found.tolist() if isinstance(cell, list) else found[0]

    def note(self, specs: Sequence[TensorSpec], arrays: Mapping[str, Any], origin: Origin, has_run: bool) -> str:
        """About new categories, misspelt keys, rows without a known key, and missing numbers.
        Of rows that were just run without a new category, the first ones stand for all."""
        if has_run:
            rows = arrays[specs[0].name]
            had_new = [categories.had_new(rows) for categories in self._categories.values()]
            if not any(had_new) and not self.note(specs, {specs[0].name: rows[:HEAD_ROWS]}, origin, False):
                return ""
        given = [row for row in arrays[specs[0].name] if isinstance(row, dict)]
        rows, notes = self._rows(given, origin)[0], []
        if empty := rows.count({}):
            notes.append(f"{empty} of {len(rows)} rows have none of the model's columns: {listed(self._keys)}")
        keys = set().union(*given)
        unknown = sorted(key for key in keys if key not in self.words and key not in self._features)
        meant = {self._by_folded.get(fold_name(key)): key for key in unknown}
        notes += [f"{key} is ignored: the model knows {own}" for own, key in meant.items() if own and own not in keys]
        if nulls := {str(key) for row in rows for key in row if key not in self.words and is_missing(row[key])}:
            notes.append(f"a missing value of {listed(sorted(nulls))} is NaN to the model, but an absent key is 0")
        words: dict[str, list[str]] = defaultdict(list)
        for row in rows:
            for key in filter(self.words.__contains__, row):
                cells = row[key] if isinstance(row[key], list) else [row[key]]
                words[key] += [cell for cell in cells if isinstance(cell, str)]
        notes += [self._categories[key].note(np.array(cells, object)) for key, cells in words.items() if cells]
        return "; ".join(filter(None, notes))


def categories_by_key(features: Sequence[Any], separator: str) -> dict[str, list[str]]:
    """The strings that each key had in training."""
    found: dict[str, list[str]] = {}
    for feature in features:
        for key, word in _readings(str(feature), separator):
            found.setdefault(key, []).append(word)
    return found


def _readings(feature: str, separator: str) -> Iterator[tuple[str, str]]:
    """Each key and category that the feature may stand for. Both may contain the separator."""
    at = 0
    while (at := feature.find(separator, at + 1)) > 0:
        yield feature[:at], feature[at + len(separator) :]


def _quantity(key: str, cell: Any) -> Any:
    """Raises ValueError."""
    value = number(cell) if isinstance(cell, str) else cell
    if (value is None and cell is not None) or (isinstance(cell, list | dict) and cell):
        raise ValueError(f"{key} has {cell!r:.40}, but the model was trained with numbers there")
    return value
