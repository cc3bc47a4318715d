# Holds a compiled model against its library: on synthetic rows at load, and then on a sample of the
# real ones.
#
# Rule 1: labels, types and shapes must be equal, and numbers within TOLERANCE of their size.
# Rule 2: after one difference the library runs every call, including the one that showed it.
from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final, TypeAlias

import numpy as np

from idunno.plugins.runtimes.compiled.model import take
from idunno.plugins.runtimes.interface.arrays import Array

Arrays: TypeAlias = Mapping[str, Array]
TOLERANCE: Final = 1e-6
NEGLIGIBLE: Final = 1e-12
"""A sum near zero, or 1 - p, has fewer exact digits than its terms."""
ROWS_BETWEEN: Final = 500
"""Between two comparisons. Otherwise every request of a quiet model would wait for the library."""
TIME_SHARE: Final = 0.005
"""Comparisons take at most this share of the time."""
ROWS_COMPARED: Final = 32


def difference(ours: Arrays, theirs: Arrays) -> str:
    """How the compiled form's outputs differ from the library's, without their values; or ""."""
    if list(ours) != list(theirs):
        return "it has other outputs"
    for name, expected in theirs.items():
        found, what = ours[name], name or "the output"
        if found.shape != expected.shape or (found.dtype != expected.dtype and expected.dtype.kind not in "OU"):
            return f"{what} has another type or shape"
        is_number = expected.dtype.kind == "f" and name != "label"
        same = np.isclose(found, expected, TOLERANCE, NEGLIGIBLE, equal_nan=True) if is_number else found == expected
        if wrong := np.count_nonzero(~same.reshape(len(same), -1).all(axis=1)):
            return f"{what} differs in {wrong} of {len(same)} rows"
    return ""


def have_same_bits(ours: Arrays, theirs: Arrays) -> bool:
    numbers = [name for name, one in theirs.items() if one.dtype.kind == "f"]
    return not difference(ours, theirs) and all(ours[name].tobytes() == theirs[name].tobytes() for name in numbers)


class Sampling:
    """The schedule of the comparisons on real rows."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock, self._rows_left, self._due_s = clock, 0, 0.0

    def is_due(self, rows: int) -> bool:
        self._rows_left -= rows
        return self._rows_left <= 0 and self._clock() >= self._due_s

    @contextmanager
    def comparing(self) -> Iterator[None]:
        self._rows_left, began_s = ROWS_BETWEEN, self._clock()
        yield
        self._due_s = began_s + (self._clock() - began_s) / TIME_SHARE


class Guard:
    """Calls `compiled`, and now and then `library`."""

    def __init__(
        self,
        compiled: Callable[[Arrays], Arrays | None],
        library: Callable[[Arrays], Arrays],
        on_difference: Callable[[], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._compiled, self._library, self._on_difference = compiled, library, on_difference
        self._is_on, self._sampling = True, Sampling(clock)

    def __call__(self, arrays: Arrays) -> Arrays | None:
        """None: the library must get these rows."""
        ours = self._compiled(arrays) if self._is_on else None
        if ours is None:
            return None
        count = len(next(iter(ours.values())))
        if not self._sampling.is_due(count):
            return ours
        rows = slice(None, None, -(-count // ROWS_COMPARED))
        with self._sampling.comparing():
            if self._agrees(take(arrays, rows), take(ours, rows)):
                return ours
        self._is_on = False  # nothing sets it again, so another thread cannot undo this
        self._on_difference()
        return None

    def _agrees(self, arrays: Arrays, ours: Arrays) -> bool:
        try:
            return not difference(ours, self._library(arrays))
        except MemoryError:
            raise
        except Exception:  # noqa: BLE001 - the library gets these rows again, and its error is reported then
            return False
