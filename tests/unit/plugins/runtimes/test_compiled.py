# The parts of compiled models that need no library. tests/models/test_compiled.py has the others.
from __future__ import annotations

import numpy as np
import pytest

from idunno.plugins.runtimes.compiled import guard
from idunno.plugins.runtimes.compiled.guard import Guard, difference


@pytest.mark.parametrize(
    ("name", "ours", "theirs", "why"),
    [
        ("", [1e9 + 100, 1e-13, np.nan], [1e9, 0, np.nan], ""),
        ("", [1e-5, 1], [1.1e-5, 1], "the output differs in 1 of 2 rows"),
        ("label", [1e9 + 1], [1e9], "label differs in 1 of 1 rows"),
        ("label", ["a"], np.array(["a"], object), ""),
        ("p", [[1.0]], [1.0], "p has another type or shape"),
        ("p", [1.0], np.ones(1, np.float32), "p has another type or shape"),
    ],
)
def test_labels_must_be_equal_and_numbers_close(name, ours, theirs, why):
    assert difference({name: np.asarray(ours)}, {name: np.asarray(theirs)}) == why


class World:
    """A compiled form that returns its input, and a library whose call takes a second."""

    def __init__(self, library=lambda x: x):
        self.now_s, self.compared, self.reports, self._library = 0.0, [], [], library
        self.guard = Guard(dict, self.library, lambda: self.reports.append(self.now_s), lambda: self.now_s)

    def library(self, arrays):
        self.now_s += 1
        self.compared.append(len(arrays["x"]))
        return {"x": self._library(arrays["x"])}

    def call(self, rows):
        return self.guard({"x": np.arange(rows, dtype=float)})


def test_comparisons_are_bounded_in_rows_and_in_time():
    world = World()
    assert world.call(10_000) is not None
    world.call(10_000)
    assert world.compared == [guard.ROWS_COMPARED]
    world.now_s += 1 / guard.TIME_SHARE
    world.call(1)
    world.now_s += 1e6
    for _ in range(guard.ROWS_BETWEEN):
        assert world.compared == [guard.ROWS_COMPARED, 1]
        world.call(1)
    assert len(world.compared) == 3
    assert not world.reports


@pytest.mark.parametrize("library", [np.negative, lambda x: x[9]], ids=["differs", "raises"])
def test_a_difference_leaves_that_call_and_all_later_ones_to_the_library(library):
    world = World(library)
    assert world.call(3) is None
    assert world.call(1) is None
    assert len(world.reports) == 1
