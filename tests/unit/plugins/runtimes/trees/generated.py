"""Seeded ensembles of every shape, rows for them, and their scores by the plain definition."""

from __future__ import annotations

import numpy as np

from idunno.plugins.runtimes.trees.ensemble import Ensemble, Tree, edges_of
from idunno.plugins.runtimes.trees.kernel import Kernel, variants

ODD = np.array([np.nan, -np.nan, np.inf, -np.inf, 0.0, -0.0, 5e-324, -5e-324, 1e-45, 3.5e38, -1e308, 2.0**31, -0.5])


def grown(random, splits, thresholds, leaf_size, dtype, *, chain=False):
    """Each split divides a random leaf, or the newest. Feature 0 has categories."""
    size, leaves = 2 * splits + 1, [0]
    left, right = np.full((2, size), -1)
    for first in range(1, size, 2):
        at = -1 if chain else random.integers(len(leaves))
        node, leaves[at] = leaves[at], leaves[-1]
        left[node], right[node] = leaves[-1:] = (first, first + 1)[:: random.choice([1, -1])]
    feature = random.integers(len(thresholds), size=size)
    threshold = thresholds[feature, random.integers(thresholds.shape[1], size=size)]
    sets = np.flatnonzero((left >= 0) & (feature == 0))[:20].tolist()
    edges = {node: edges_of(random.choice(40, random.integers(12))) for node in sets}
    value = (random.normal(size=(size, leaf_size)) * 10.0 ** random.integers(-3, 3)).astype(dtype)
    return Tree(left, right, feature, threshold, random.random(size) < 0.5, value, edges)


def symmetric(random, depth, thresholds, leaf_size, dtype):
    counts, nodes = 1 << np.arange(depth + 1), np.arange((2 << depth) - 1)
    left, feature = (
        np.where(nodes < counts[-1] - 1, 2 * nodes + 1, -1),
        random.integers(len(thresholds), size=depth + 1),
    )
    tests = feature, thresholds[feature, random.integers(thresholds.shape[1], size=depth + 1)], feature % 2 == 0
    value = random.normal(size=(len(nodes), leaf_size)).astype(dtype)
    return Tree(left, left + 1, *(part.repeat(counts) for part in tests), value)


def case(seed):
    """An ensemble, and rows on and beside its thresholds."""
    random = np.random.default_rng(seed)
    width, dtype = random.choice([1, 3, 9, 300]), random.choice([np.float32, np.float64])
    thresholds = (
        random.normal(size=(width, random.choice([1, 7, 600]))).astype(random.choice(["f4", "f8"])).astype(float)
    )
    thresholds = np.where(random.random(thresholds.shape) < 0.05, random.choice(ODD[2:], thresholds.shape), thresholds)
    groups, leaf_size = [(1, 1), (1, 1), (3, 1), (1, 2), (1, 5)][random.integers(5)]

    def tree():
        if seed % 4 == 3:
            return symmetric(random, random.choice([0, 1, 3, 6, 9]), thresholds, leaf_size, dtype)
        splits = random.choice([0, 1, 6, 7, 8, 63, 64, 255, 256, 600], p=[0.14] * 5 + [0.06] * 5)
        return grown(random, splits, thresholds, leaf_size, dtype, chain=splits < 100 and random.random() < 0.2)

    trees = [[tree() for _ in range(random.choice([1, 7, 8, 19]))] for _ in range(groups)]
    ensemble = Ensemble(trees, random.normal(size=groups * leaf_size).astype(dtype), width, random.random() < 0.5)
    count = random.choice([1, 9, 127, 128, 257, 512, 513, 1100])
    rows = thresholds[np.arange(width), random.integers(thresholds.shape[1], size=(count, width))]
    rows[:, 0] = np.where(random.random(count) < 0.5, random.integers(-2, 42, count), rows[:, 0])
    return ensemble, around(rows, random)


def around(cells, random):
    """Each cell stays, moves one step in 64 or 32 bits, or becomes an odd value."""
    with np.errstate(over="ignore"):
        narrow = cells.astype(np.float32)
    sides = random.choice([-np.inf, np.inf], cells.shape)
    near = np.nextafter(narrow, sides.astype(np.float32))
    with np.errstate(invalid="ignore"):
        halfway = (near.astype(float) + narrow) / 2  # where rounding to float32 is a tie
    choices = cells, np.nextafter(cells, sides), narrow, near, halfway, random.choice(ODD, cells.shape)
    return np.choose(random.choice(6, cells.shape, p=[0.3, 0.3, 0.1, 0.1, 0.1, 0.1]), choices)


def expected_scores(ensemble, rows):
    with np.errstate(over="ignore"):
        rows = (rows.astype(np.float32) if ensemble.rounds_inputs else rows).astype(float)
    scores = np.tile(ensemble.start, (len(rows), 1))
    for part, trees in zip(np.split(scores, len(ensemble.groups), axis=1), ensemble.groups, strict=True):
        for tree in trees:
            part += tree.value[leaves_of(tree, rows)].astype(scores.dtype)
    return scores


def leaves_of(tree, rows):
    at = np.zeros(len(rows), int)
    while len(walking := np.flatnonzero(tree.left[at] >= 0)):
        nodes = at[walking]
        cells = rows[walking, tree.feature[nodes]]
        goes_right = cells > tree.threshold[nodes]
        for node in tree.edges.keys() & set(nodes.tolist()):
            goes_right[nodes == node] = (cells[nodes == node, None] > tree.edges[node]).sum(axis=1) % 2
        goes_right = np.where(np.isnan(cells), ~tree.missing_left[nodes], goes_right)
        at[walking] = np.where(goes_right, tree.right[nodes], tree.left[nodes])
    return at


def kernels(layout):
    """The walk, and the sweep of each variant, whatever the number of rows."""
    found = {"walk": Kernel(layout)} | {variant: Kernel(layout, variant) for variant in variants()}
    for name, kernel in found.items():
        kernel.swept_rows_min = np.inf if name == "walk" else 0
    return found


def assert_same_bits(found, expected, what=""):
    assert (found.dtype, found.shape) == (expected.dtype, expected.shape), what
    np.testing.assert_array_equal(found, expected, what)
