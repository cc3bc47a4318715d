# The parts of compiled models that need no library. tests/models/test_compiled.py has the others.
from __future__ import annotations

import numpy as np
import pytest

from idunno.runtimes.compiled import guard
from idunno.runtimes.compiled.guard import Guard, difference
from idunno.runtimes.compiled.trees import Scorer, Tree, Walk, constant

VALUES = np.array([-np.pi, -1, -0.0, 0, 0.5, np.nextafter(0.5, 1), 1, 2, 2.5, 7, np.nan])


def random_tree(random, splits):
    """Each split divides a leaf, so the tree is unbalanced. Column 2 has categories."""
    size = 2 * splits + 1
    left, right = np.full(size, -1), np.full(size, -1)
    for first in range(1, size, 2):
        node = random.choice(np.flatnonzero(left[:first] < 0))
        left[node], right[node] = first, first + 1
    feature, threshold = random.integers(3, size=size), random.choice([*VALUES[:-1], np.inf], size)
    sets = {node: random.choice(4, 2).tolist() for node in np.flatnonzero((left >= 0) & (feature == 2))}
    value = random.normal(size=(size, 1)).astype(np.float32)
    return Tree(left, right, feature, threshold, random.random(size) < 0.5, value, sets)


def leaf_value(tree, row):
    node = 0
    while tree.left[node] >= 0:
        cell = row[tree.feature[node]]
        if np.isnan(cell):
            goes_left = tree.missing_left[node]
        elif node in tree.categories:
            goes_left = np.floor(cell) not in tree.categories[node]
        else:
            goes_left = cell <= tree.threshold[node]
        node = tree.left[node] if goes_left else tree.right[node]
    return tree.value[node, 0]


def test_a_walk_adds_the_leaves_in_order_at_any_batch_size():
    random = np.random.default_rng(0)
    groups = [[constant(np.float32(k)), *(random_tree(random, splits) for splits in range(12))] for k in range(2)]
    rows, walk = random.choice(VALUES, (60, 3)), Walk(groups, 3)
    expected = [[sum((leaf_value(tree, row) for tree in group), np.float32(0)) for group in groups] for row in rows]
    assert walk(rows).dtype == np.float32
    np.testing.assert_array_equal(walk(rows), expected)
    np.testing.assert_array_equal([walk(row[None])[0] for row in rows], expected)


def test_a_walk_that_differs_from_the_library_is_not_used():
    scorer = Scorer(lambda matrix: np.full((len(matrix), 1), 2.0), [[constant(np.float64(1))]], 1)
    scorer.tune(np.zeros((8, 1)))
    assert scorer(np.zeros((1, 1))).tolist() == [[2]]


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
