"""The cache of one deploy's survey (planner/projects/survey.py), which the kinds use too."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable
from contextvars import ContextVar
from typing import Generic, TypeVar, cast

T = TypeVar("T")


class SurveyCache:
    """The values of all sections, until `close`."""

    def __init__(self) -> None:
        self.values: dict[Hashable, object] = {}
        self.sizes = Counter[Hashable]()
        self.is_open = True

    def close(self) -> None:
        """A task may outlive the deploy whose context it has inherited."""
        self.is_open, self.values = False, {}


CURRENT: ContextVar[SurveyCache | None] = ContextVar("survey", default=None)


class Section(Generic[T]):
    """The values of one type in the current cache. Their sizes add up to at most `size_max`."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max

    def get(self, key: Hashable, make: Callable[[], T], size: int = 1) -> T:
        """Without a survey, or without room, the value is made each time."""
        cache = CURRENT.get()
        if cache is None or not cache.is_open:
            return make()
        values = cache.values
        if (self, key) in values:
            return cast("T", values[self, key])
        value = make()
        if cache.sizes[self] + size <= self._size_max:
            cache.sizes[self] += size
            values[self, key] = value
        return value
