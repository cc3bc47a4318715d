"""What a model shows of a column that it was trained with."""

from __future__ import annotations

import enum
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import numpy as np

from idunno.plugins.runtimes.interface import RowsRejected

Name: TypeAlias = str | int
"""A column's name, or its position if the model has no names."""
EXACT_MAX: Final = 2**53
"""From here on, float64 cannot tell neighbouring integers apart."""


class Use(enum.Flag):
    NONE = 0
    NUMBER = enum.auto()
    CATEGORY = enum.auto()
    TEXT = enum.auto()
    """By a vectorizer, or as a text feature of CatBoost."""
    UNKNOWN = enum.auto()
    """By code that may take anything."""
    FUNCTION = enum.auto()
    """By an element-wise NumPy function, whose precision depends on the column's exact type."""


@dataclass(frozen=True, slots=True)
class TrainedColumn:
    use: Use = Use.NONE
    categories: tuple[Any, ...] = ()
    """Without Use.CATEGORY: those of a column with this name behind a custom step."""
    is_complete: bool = True
    """A value outside `categories` is new to the model."""
    is_hashed: bool = False
    """CatBoost takes any string or integer as a category, and stores only hashes."""
    plain: range = range(0)
    """The column may have held these integers instead of categories (pairing.py)."""
    takes_null: bool = False
    """An imputer or a booster has a rule for NaN."""
    markers: tuple[str | None, ...] = ()
    """What imputers take for a missing value instead of NaN."""
    is_float32: bool = False
    is_date: bool = False

    def __or__(self, other: TrainedColumn) -> TrainedColumn:
        """The column of two steps, such as the members of an ensemble."""
        for doubtful, certain in ((self, other), (other, self)):
            if doubtful._is_guess and not certain._is_guess and Use.CATEGORY in certain.use:
                return certain
        return TrainedColumn(
            self.use | other.use,
            tuple(dict.fromkeys((*self.categories, *other.categories))),
            self.is_complete and other.is_complete,
            self.is_hashed or other.is_hashed,
            max(self.plain, other.plain, key=len),
            self.takes_null or other.takes_null,
            self.markers + other.markers,
            self.is_float32 or other.is_float32,
            self.is_date or other.is_date,
        )

    @property
    def _is_guess(self) -> bool:
        return self.is_hashed or bool(self.plain)

    @property
    def holds_text(self) -> bool:
        return self.is_hashed or Use.TEXT in self.use or any(isinstance(value, str) for value in self.categories)

    @property
    def is_exact(self) -> bool:
        """Whether float64 would confuse its integer categories."""
        return any(isinstance(value, int) and abs(value) >= EXACT_MAX for value in self.categories)

    @property
    def needs_cells(self) -> bool:
        """Whether its categories can be found only among cells that no reader has converted."""
        return Use.CATEGORY in self.use and (self.holds_text or self.is_exact)


@dataclass(frozen=True, slots=True)
class Offset:
    """The input column that is added to a booster's raw score (offsets.py)."""

    name: str
    position: int
    is_feature: bool
    """The model gets it as a column too."""

    def split(self, batch: Any) -> tuple[Any, Any]:
        """The model's own columns of an array or a DataFrame, and the offsets. Raises
        RowsRejected."""
        is_frame = hasattr(batch, "columns")
        offsets = np.array(batch[self.name] if is_frame else batch[:, self.position], float)
        if rows := np.flatnonzero(np.isnan(offsets)).tolist():
            raise RowsRejected(dict.fromkeys(rows, f"the offset {self.name} is missing: give a number, or 0 for none"))
        if self.is_feature:
            return batch, offsets
        return batch.drop(columns=self.name) if is_frame else np.delete(batch, self.position, axis=1), offsets


NUMBER: Final = TrainedColumn(Use.NUMBER)
UNKNOWN: Final = TrainedColumn(Use.UNKNOWN)


def categorical(categories: Iterable[Any], **facts: Any) -> TrainedColumn:
    known = tuple(categories)
    return TrainedColumn(Use.CATEGORY, known, is_float32=were_float32(known), **facts)


def were_float32(values: Iterable[Any]) -> bool:
    """Whether some values of a column show that: 0.10000000149 was 0.1, but 1234567.25 is just a
    price."""
    floats = [value for value in values if isinstance(value, float) and abs(value) < 1e38]
    is_long = any(value % 1 and float(f"{value:.12g}") != value for value in floats)
    return is_long and np.array(floats, np.float32).tolist() == floats


def is_missing(cell: Any) -> bool:
    return cell is None or type(cell).__name__ == "NAType" or (isinstance(cell, float) and cell != cell)
