"""The kernel's walk in numpy, for Spark ML: without the kernel, it has no library to run it."""

from __future__ import annotations

from typing import Final

import numpy as np

from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.trees.layout import Layout, keys_of

BLOCK_LEAVES: Final = 1 << 14
"""Rows times trees in one walk, so that its arrays stay in the CPU's cache."""


def scores_of(layout: Layout, matrix: Array) -> Array:
    """As a Kernel, for one group of trees that starts at zero and does not round its inputs."""
    step = max(1, BLOCK_LEAVES // (len(layout.tree_starts) - 1))
    scores = np.empty((len(matrix), len(layout.start)), layout.start.dtype)
    for first in range(0, len(matrix), step):
        leaves = layout.values[_leaves(layout, keys_of(matrix[first : first + step, layout.features]))]
        scores[first : first + step] = np.add.accumulate(leaves, axis=1)[:, -1]  # `sum` would add them in pairs
    return scores


def _leaves(layout: Layout, keys: Array) -> Array:
    """By row and tree."""
    roots, sizes = layout.tree_starts[:-1].astype(np.int64), np.diff(layout.tree_starts)
    at = np.tile(np.where(sizes > 0, roots, ~(roots + np.arange(len(roots)))), len(keys))
    walking = np.flatnonzero(at >= 0)
    while len(walking):
        nodes = layout.nodes[at[walking]]
        key, is_set = keys[walking // len(roots), nodes["input"] >> 1], nodes["is_set"] != 0
        is_right = key > nodes["threshold"]
        is_right[is_set] = _exceeds_odd(layout, nodes["threshold"][is_set].astype(np.int64), key[is_set])
        is_right |= (key == 0) & (nodes["input"] & 1 != 0)
        at[walking] = np.where(is_right, nodes["child"][:, 1], nodes["child"][:, 0])
        walking = walking[at[walking] >= 0]
    return ~at.reshape(len(keys), -1)


def _exceeds_odd(layout: Layout, sets: Array, keys: Array) -> Array:
    """A binary search in each key's set."""
    low, high = layout.set_starts[sets], layout.set_starts[sets + 1]
    while len(searching := np.flatnonzero(low < high)):
        middle = (low[searching] + high[searching]) // 2
        is_above = keys[searching] > layout.cuts[layout.set_cuts[middle]]
        low[searching[is_above]] = middle[is_above] + 1
        high[searching[~is_above]] = middle[~is_above]
    is_odd: Array = (low - layout.set_starts[sets]) % 2 == 1
    return is_odd
