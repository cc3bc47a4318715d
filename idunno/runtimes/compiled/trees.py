# Scores a few rows with all trees of an ensemble at once, in one numpy step for each level.
#
# Why: a library's call costs hundreds of microseconds before its first row.
# Rule 1: leaves are added in the order of the trees and in the type of their values, as the
#         libraries do. So a result has the same bits in a batch of any size.
from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import numpy as np

from idunno.inputs.common.rows import Array
from idunno.runtimes.compiled.parts import Feature, Step

VALUES_MAX: Final = 2_000_000
"""The limit of nodes times the outputs of a leaf. A node takes about 50 bytes, as do 50 cells in
the table of categories."""
PROBED_TREES: Final = 100
PROBED_SPLITS: Final = 20_000
"""So many thresholds are more than the check can try."""
SIZES: Final = (1, 4, 16, 32, 64, 128)
"""The batch sizes at which a walk is timed."""


@dataclass(frozen=True, slots=True)
class Tree:
    """Arrays by node; the root is node 0. A row goes left if its value is at most the threshold."""

    left: Array  # negative for a leaf
    right: Array
    feature: Array
    threshold: Array
    missing_left: Array
    value: Array  # a row of outputs for each node
    categories: Mapping[int, Sequence[int]] = field(default_factory=dict)
    """For the nodes that split by category: the codes that go right."""


def constant(value: Array) -> Tree:
    """A tree that is one leaf."""
    return Tree(np.array([-1]), np.array([-1]), np.array([0]), np.zeros(1), np.ones(1, bool), value.reshape(1, -1))


def probe_splits(features: Sequence[Feature], columns: Array, thresholds: Array) -> None:
    """Have the check try values on and beside these thresholds, in 64 and in 32 bits."""
    chosen = np.flatnonzero(np.abs(thresholds) < 1e37)
    chosen = chosen[:: len(chosen) // PROBED_SPLITS + 1]
    exact, rounded = thresholds[chosen], thresholds[chosen].astype(np.float32)
    beside = [np.nextafter(on, on.dtype.type(side)) for on in (exact, rounded) for side in (-np.inf, np.inf)]
    values, columns = np.column_stack((exact, rounded, *beside)), columns[chosen]
    for column in np.unique(columns):
        features[column].probe_at(values[columns == column].reshape(-1))


def probe_trees(features: Sequence[Feature], trees: Sequence[Tree]) -> None:
    splits = [(tree.feature[tree.left >= 0], tree.threshold[tree.left >= 0]) for tree in trees[:PROBED_TREES]]
    probe_splits(features, *map(np.concatenate, zip(*splits, strict=True)))
    for tree in trees[:PROBED_TREES]:
        for node, codes in tree.categories.items():
            features[tree.feature[node]].probe_at(np.array(codes[:4], float))


class Walk:
    """`groups`: equally many trees for each score, or one group whose leaves have all scores.
    `width`: of the matrix."""

    def __init__(self, groups: Sequence[Sequence[Tree]], width: int) -> None:
        trees = [tree for round_ in zip(*groups, strict=True) for tree in round_]
        sizes = [len(tree.left) for tree in trees]
        roots = np.cumsum([0, *sizes[:-1]])
        left, right, feature, threshold, missing_left, value = (
            np.concatenate([getattr(tree, part) for tree in trees])
            for part in ("left", "right", "feature", "threshold", "missing_left", "value")
        )
        is_leaf, feature, missing_left = left < 0, feature.astype(np.intp), missing_left.astype(bool)
        children = np.column_stack((left, right)) + roots.repeat(sizes)[:, None]
        children[is_leaf], feature[is_leaf] = np.flatnonzero(is_leaf)[:, None], 0  # a row stays at its leaf
        self._depth, level = 0, roots[~is_leaf[roots]]
        while len(level):
            level = children[level].reshape(-1)
            self._depth, level = self._depth + 1, level[~is_leaf[level]]

        # Each distinct split by category gets a column of its own, which says whether to go right.
        sets = {root + at: one for root, tree in zip(roots, trees, strict=True) for at, one in tree.categories.items()}
        nodes = np.array(list(sets), np.intp)
        splits = list(
            zip(feature[nodes].tolist(), map(tuple, sets.values()), missing_left[nodes].tolist(), strict=True)
        )
        columns = {split: 2 * width + at for at, split in enumerate(dict.fromkeys(splits))}
        self._categorical = np.array([split[0] for split in columns], np.intp)
        self._sides = _sides([split[1] for split in columns], np.array([split[2] for split in columns], bool))
        feature[nodes], threshold[nodes], missing_left[nodes] = [columns[split] for split in splits], 0.5, True

        # NaN is greater than nothing, so it goes left. Where it must go right, the node is
        # mirrored: it tests the negated column, and its children change places.
        mirrored = ~missing_left
        feature[mirrored] += width
        threshold[mirrored] = np.nextafter(-threshold[mirrored], -np.inf)
        children[mirrored] = children[mirrored, ::-1]

        # A position is twice a node's number, so that adding the comparison selects the child.
        self._feature, self._threshold = feature.repeat(2), threshold.repeat(2)
        self._next, self._roots = 2 * children.reshape(-1), 2 * roots
        self._value, self._rounds = value, len(groups[0])

    def __call__(self, matrix: Array) -> Array:
        count, parts = len(matrix), [matrix, -matrix]
        if len(self._categorical):
            last = self._sides.shape[1] - 1
            columns = np.fmin((np.floor(matrix) + 1).clip(0, last - 1), last).astype(np.intp)  # fmin replaces NaN
            parts.append(self._sides[np.arange(len(self._sides)), columns[:, self._categorical]])
        cells = np.concatenate(parts, axis=1, dtype=float).reshape(-1)
        feature, threshold, following, at = self._feature, self._threshold, self._next, self._roots
        if count == 1:
            for _ in range(self._depth):
                at = following[at + (cells[feature[at]] > threshold[at])]
        else:
            starts, at = np.arange(0, len(cells), len(cells) // count).repeat(len(at)), np.tile(at, count)
            for _ in range(self._depth):
                at = following.take(at + (cells.take(feature.take(at) + starts) > threshold.take(at)))
        leaves = self._value.take(at >> 1, axis=0).reshape(count, self._rounds, -1)
        total: Array = np.add.accumulate(leaves, axis=1)[:, -1]  # `sum` would add them in pairs
        return total


def _highest(sets: Sequence[Sequence[int]]) -> int:
    return max((max(codes, default=0) for codes in sets), default=0)


def _sides(sets: Sequence[Sequence[int]], missing_left: Array) -> Array:
    """For each split, whether a code goes right. The columns: negative codes, each code up to the
    highest, all higher ones, and missing values."""
    sides = np.zeros((len(sets), _highest(sets) + 4), bool)
    for row, codes in zip(sides, sets, strict=True):
        row[1:][list(codes)] = True
    sides[:, -1] = ~missing_left
    return sides


class Scorer:
    """Scores by a walk at the batch sizes where `tune` finds that faster, else by the `library`'s
    call. The other arguments are those of Walk."""

    def __init__(self, library: Step, groups: Sequence[Sequence[Tree]], width: int) -> None:
        trees = [tree for group in groups for tree in group]
        sets = [codes for tree in trees for codes in tree.categories.values()]
        size = sum(tree.value.size for tree in trees) + len(sets) * _highest(sets) // 50
        self._library, self._rows_max = library, 0
        self._walk = Walk(groups, width) if 0 < size <= VALUES_MAX else library

    def __call__(self, matrix: Array) -> Array:
        return (self._walk if len(matrix) <= self._rows_max else self._library)(matrix)

    def tune(self, matrix: Array) -> None:
        """`matrix`: the rows of the check."""
        if self._walk is not self._library and np.array_equal(self._walk(matrix), self._library(matrix)):
            for size in SIZES:
                if _time_s(self._walk, matrix[:size]) > _time_s(self._library, matrix[:size]):
                    break
                self._rows_max = size
        if not self._rows_max:
            self._walk = self._library  # frees the nodes


def _time_s(score: Step, matrix: Array) -> float:
    """The shortest of three calls. Other processes do not count."""
    times_s = []
    for _ in range(3):
        began_s = time.thread_time()
        score(matrix)
        times_s.append(time.thread_time() - began_s)
    return min(times_s)
