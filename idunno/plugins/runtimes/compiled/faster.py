"""Gives each batch of a whole compiled model to the faster path for its size.

Rule 1: until the library has won, every output is the compiled form's. It needs equal bits to win.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from idunno.plugins.runtimes.compiled.guard import Arrays, have_same_bits
from idunno.plugins.runtimes.compiled.race import Race, size_class

Path: TypeAlias = Callable[[Arrays], Arrays | None]
"""From inputs to outputs. None: the caller must give these rows to the library itself."""


class Faster:
    """A Path. `speedup`: of the compiled form in its check, where it had the library's bits."""

    def __init__(self, compiled: Path, library: Callable[[Arrays], Arrays], speedup: float) -> None:
        self._compiled, self._library, self._speedup = compiled, library, speedup
        self._races: dict[int, Race] = {}
        self._is_exact = True

    def __call__(self, arrays: Arrays) -> Arrays | None:
        count = len(next(iter(arrays.values())))
        if not self._is_exact or not count:
            return self._compiled(arrays)
        if (race := self._races.get(size := size_class(count))) is None:
            race = self._races[size] = Race(count, self._speedup)
        if race.is_due():
            return self._trial(race, count, arrays)
        return self._by_library(arrays) if race.library_wins else self._compiled(arrays)

    def _trial(self, race: Race, count: int, arrays: Arrays) -> Arrays | None:
        with race.trial(count) as by_library:
            if not by_library:
                return self._compiled(arrays) or self._by_library(arrays)
            theirs = self._by_library(arrays)
        if (ours := self._compiled(arrays)) is None:
            return theirs
        if theirs is None or not have_same_bits(ours, theirs):
            self._is_exact = False
        return ours

    def _by_library(self, arrays: Arrays) -> Arrays | None:
        try:
            return self._library(arrays)
        except MemoryError:
            raise
        except Exception:  # noqa: BLE001 - the library gets these rows again, and its error is reported then
            return None
