"""Finds the columns to which LightGBM's lists of categories belong.

A model stores one list for each pandas categorical, in the order of the columns, but not the
columns themselves. They need not be its categorical features: an ordered categorical is a numeric
feature, and `categorical_feature` may name plain integers. So each list is held against the codes
that a feature had in training (`feature_infos`). If several columns fit, a call's cells decide.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass
from typing import Any

from idunno.inputs.common.cells import number
from idunno.runtimes.tabular.categories import is_among
from idunno.runtimes.tabular.columns import is_missing, were_float32


@dataclass(frozen=True, slots=True)
class Feature:
    is_categorical: bool
    values: range | None
    """The integers that it spanned. Empty: it was constant, or unused. None: they were no codes."""
    is_float32: bool = False


def features_of(text: str) -> list[Feature]:
    """`text`: the model's file. Before 4.7, `Booster.params` is empty after a load from text."""
    infos = re.search(r"^feature_infos=(.*)", text, re.MULTILINE)
    named = re.search(r"^\[categorical_feature: ([\d,]*)\]", text, re.MULTILINE)
    declared = set(named[1].split(",") if named else ())
    return [_feature(info, str(at) in declared) for at, info in enumerate(infos[1].split() if infos else ())]


def _feature(info: str, is_declared: bool) -> Feature:
    if info == "none":
        return Feature(is_declared, range(0))
    if not info.startswith("["):
        return Feature(True, range(max(map(int, info.split(":"))) + 1))
    low, high = map(float, info.strip("[]").split(":"))
    are_codes = 0 <= low <= high < 2**31 and low.is_integer() and high.is_integer()
    return Feature(False, range(int(low), int(high) + 1) if are_codes else None, were_float32((low, high)))


class Pairing:
    """`named`: the positions of the categoricals, if the user has given them."""

    def __init__(self, lists: Sequence[Sequence[Any]], features: Sequence[Feature], named: Sequence[int] = ()) -> None:
        self.lists, self.features = lists, features
        self._sets = [set(categories) for categories in lists]
        if named:
            self.candidates = self._feasible(lambda at, column: column in named and self._fits(at, column))
        else:
            self.candidates = self._feasible(self._is_likely) or self._feasible(self._fits)
        """For each list the columns that it may belong to. Empty: some list fits none."""
        self.preferred = self._best(lambda at, column: 0)
        """The column of each list if no cell says otherwise."""

    def plain(self, column: int) -> range:
        """The integers that a column may have held instead of categories."""
        return range(0) if [column] in self.candidates else self.features[column].values or range(1)

    @property
    def is_ambiguous(self) -> bool:
        """Whether a cell can have two readings, so that no cell can decide."""
        for column in {column for columns in self.candidates for column in columns}:
            codes: dict[Any, int] = {}
            for categories, columns in zip(self.lists, self.candidates, strict=True):
                for code, category in enumerate(categories if column in columns else ()):
                    value = number(category) if isinstance(category, str) else category
                    if codes.setdefault(category, code) != code or (
                        is_among(value, self.plain(column)) and value != code
                    ):
                        return True
        return not self.candidates

    def choose(self, cells_of: Callable[[int], Set[Any]]) -> tuple[int, ...]:
        """The column of each list. `cells_of`: the distinct cells of a column."""

        def evidence(at: int, column: int) -> int:
            if len(self.candidates[at]) == 1:
                return 0
            cells, plain = {cell for cell in cells_of(column) if not is_missing(cell)}, self.plain(column)
            numbers = {cell for cell in cells if is_among(cell, plain)}
            is_category = any(cell in self._sets[at] or isinstance(cell, str) for cell in cells - numbers)
            return is_category - bool(numbers - self._sets[at])

        if all(evidence(at, column) > 0 for at, column in enumerate(self.preferred) if len(self.candidates[at]) > 1):
            return self.preferred
        return self._best(evidence)

    def _best(self, evidence: Callable[[int, int], int]) -> tuple[int, ...]:
        """The pairing with the most evidence, and then with the most categorical features."""
        paths: list[tuple[tuple[int, int], tuple[int, ...]]] = [((0, 0), ())]
        for at, columns in enumerate(self.candidates):
            earlier, paths = paths, []
            for column in columns:
                (score, count), path = max(one for one in earlier if one[1][-1:] < (column,))
                is_categorical = self.features[column].is_categorical
                paths.append(((score + evidence(at, column), count + is_categorical), (*path, column)))
        return max(paths)[1]

    def _feasible(self, fits: Callable[[int, int], bool]) -> list[list[int]]:
        """For each list the columns that fit it, and leave room for the lists before and after."""
        found, last = [], -1
        for at in range(len(self.lists)):
            found.append([column for column in range(last + 1, len(self.features)) if fits(at, column)])
            if not found[-1]:
                return []
            last = found[-1][0]
        for at in reversed(range(len(found) - 1)):
            found[at] = [column for column in found[at] if column < found[at + 1][-1]]
        return found

    def _fits(self, at: int, column: int) -> bool:
        values = self.features[column].values
        return values is not None and values.stop <= len(self.lists[at])

    def _is_likely(self, at: int, column: int) -> bool:
        """Most tables have some small integers. They count if they spanned exactly the codes, or if
        doubting them is free: the categories are other numbers."""
        feature, codes = self.features[column], range(len(self.lists[at]))
        if not self._fits(at, column):
            return False
        if feature.is_categorical or feature.values == codes:
            return True
        return bool(feature.values) and not any(isinstance(one, str) or is_among(one, codes) for one in self._sets[at])
