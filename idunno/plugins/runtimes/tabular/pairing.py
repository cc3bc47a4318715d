"""Finds the columns to which LightGBM's lists of categories belong.

A model stores one list for each pandas categorical, in the order of the columns, but not the
columns themselves. They need not be its categorical features: an ordered categorical is a numeric
feature, and `categorical_feature` may name plain integers. So each list is held against the codes
that a feature had in training (`feature_infos`). If several columns fit, a call's cells decide.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence, Set
from dataclasses import dataclass
from functools import cache
from itertools import accumulate
from typing import Any, NamedTuple

from idunno.plugins.runtimes.interface.arrays import number
from idunno.plugins.runtimes.tabular.categories import is_among
from idunno.plugins.runtimes.tabular.columns import is_missing, were_float32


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
        self._are_apart = [
            not any(isinstance(one, str) or is_among(one, range(len(some))) for one in some) for some in lists
        ]
        if named:
            self.candidates = self._feasible(lambda at, column: column in named)
        elif self._feasible(lambda at, column: features[column].is_categorical):
            self.candidates = self._feasible(self._is_likely)
        else:
            self.candidates = self._feasible(lambda at, column: True)
        """For each list the columns that it may belong to. Empty: some list fits none."""
        self.doubtful: dict[int, list[int]] = {}
        """The columns that no list certainly belongs to, with the lists that may."""
        for at, columns in enumerate(self.candidates):
            for column in columns if len(columns) > 1 else ():
                self.doubtful.setdefault(column, []).append(at)
        self.preferred = self._best(lambda at, column: 0)
        """The column of each list if no cell says otherwise."""

    def plain(self, column: int) -> range:
        """The integers that a doubtful column may have held instead of categories."""
        return self.features[column].values or range(1)

    @property
    def is_ambiguous(self) -> bool:
        """Whether a number can have two codes, so that cells cannot decide. Words always can."""
        numbered = [list(_numbers_among(categories)) for categories in self.lists]
        for column, lists in self.doubtful.items():
            codes: dict[float, tuple[int, int]] = {}
            for at, code, value in ((one, *pair) for one in lists for pair in numbered[one]):
                other_at, other = codes.setdefault(value, (at, code))
                if (other_at != at and other != code) or (is_among(value, self.plain(column)) and value != code):
                    return True
        return not self.candidates

    def choose(self, cells_of: Callable[[int], Set[Any]]) -> tuple[int, ...]:
        """The column of each list. `cells_of`: the distinct cells of a column."""

        @cache
        def split(column: int) -> tuple[set[Any], set[Any]]:
            cells, plain = {cell for cell in cells_of(column) if not is_missing(cell)}, self.plain(column)
            codes = {cell for cell in cells if is_among(value_of(cell), plain)}
            return codes, cells - codes

        def evidence(at: int, column: int) -> int:
            if column not in self.doubtful:
                return 0
            (codes, others), known = split(column), self._sets[at]
            has_words = any(isinstance(cell, str) for cell in others)  # a new category is a word too
            return (not known.isdisjoint(others)) + has_words - (not known >= codes)

        if all(evidence(at, column) > 0 for at, column in enumerate(self.preferred) if column in self.doubtful):
            return self.preferred
        return self._best(evidence)

    def _best(self, evidence: Callable[[int, int], int]) -> tuple[int, ...]:
        """The pairing with the most evidence; then with the most categorical features, and the most
        columns that spanned all codes."""
        paths = [_Path(0, 0, 0, ())]
        for at, columns in enumerate(self.candidates):
            ends, best = [path.columns[-1:] for path in paths], list(accumulate(paths, max))
            paths = []
            for column in columns:
                before, feature = best[bisect_left(ends, (column,)) - 1], self.features[column]
                paths.append(
                    _Path(
                        before.evidence + evidence(at, column),
                        before.categorical + feature.is_categorical,
                        before.spanned + (feature.values == range(len(self.lists[at]))),
                        (*before.columns, column),
                    )
                )
        return max(paths).columns

    def _feasible(self, counts: Callable[[int, int], bool]) -> list[list[int]]:
        """For each list the columns that count, had no code beyond it, and leave room for the lists
        before and after."""
        coded = [(column, one.values.stop) for column, one in enumerate(self.features) if one.values is not None]
        found, last = [], -1
        for at, categories in enumerate(self.lists):
            found.append(
                [column for column, stop in coded if column > last and stop <= len(categories) and counts(at, column)]
            )
            if not found[-1]:
                return []
            last = found[-1][0]
        for at in reversed(range(len(found) - 1)):
            found[at] = [column for column in found[at] if column < found[at + 1][-1]]
        return found

    def _is_likely(self, at: int, column: int) -> bool:
        """For a model whose categorical features explain all lists, as they do by default. Other
        small integers count if they spanned exactly the codes, or if doubting them is free: the
        categories are other numbers."""
        feature = self.features[column]
        is_free = bool(feature.values) and self._are_apart[at]
        return feature.is_categorical or feature.values == range(len(self.lists[at])) or is_free


class _Path(NamedTuple):
    """The columns of the first lists, behind what speaks for them."""

    evidence: int
    categorical: int
    spanned: int
    columns: tuple[int, ...]


def value_of(cell: Any) -> Any:
    """The number that a string shows, or else the cell."""
    value = number(cell) if isinstance(cell, str) else None
    return cell if value is None else value


def _numbers_among(categories: Sequence[Any]) -> Iterator[tuple[int, float]]:
    """The code and the value of each category that a CSV file cannot tell from a number."""
    for code, category in enumerate(categories):
        if isinstance(value := value_of(category), int | float) and value == value:
            yield code, value
