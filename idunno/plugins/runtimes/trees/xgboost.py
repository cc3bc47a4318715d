"""Reads the trees of an XGBoost model from its JSON."""

from __future__ import annotations

from dataclasses import replace

import msgspec
import numpy as np

from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.trees.ensemble import Tree, UnusableTrees, below, edges_of, reading


class _TreeShape(msgspec.Struct):
    size_leaf_vector: str = "1"


class _Tree(msgspec.Struct):
    tree_param: _TreeShape
    left_children: list[int]
    right_children: list[int]
    split_indices: list[int]
    split_conditions: list[float]
    """A threshold, or the value of a leaf."""
    default_left: list[int | bool]
    base_weights: msgspec.Raw
    leaf_weights: list[float] = []
    categories: list[int] = []
    categories_nodes: list[int] = []
    categories_segments: list[int] = []
    categories_sizes: list[int] = []


class _Trees(msgspec.Struct):
    trees: list[msgspec.Raw]
    """Decoded one at a time, because lists of numbers are large."""
    tree_info: list[int]
    weight_drop: list[float] = []  # of DART, from 3.4 on


class _Booster(msgspec.Struct):
    model: _Trees | None = None
    gbtree: _Booster | None = None  # of DART, before 3.3
    weight_drop: list[float] = []  # of DART, before 3.4


class _Learner(msgspec.Struct):
    gradient_booster: _Booster


class _Document(msgspec.Struct):
    learner: _Learner


def groups_of(document: bytes | bytearray, in_place_from: Array | None = None) -> list[list[Tree]]:
    """The trees for each score. `in_place_from`: the initial margins, for a model that predicts in
    place. Before 3.3, DART then adds each leaf to them, and subtracts them again. Raises
    UnusableTrees."""
    with reading():
        document = document.replace(b"NaN", b"0")  # the threshold of a split by category, in older releases
        booster = msgspec.json.decode(document, type=_Document).learner.gradient_booster
        stored = (booster.gbtree or booster).model
        if stored is None:
            raise UnusableTrees("it has no trees")
        groups: dict[int, list[Tree]] = {}
        weights = booster.weight_drop or stored.weight_drop
        for number, (raw, score) in enumerate(zip(stored.trees, stored.tree_info, strict=True)):
            tree = _tree(msgspec.json.decode(raw, type=_Tree))
            if weights:
                start = np.float32(0 if in_place_from is None or booster.gbtree is None else in_place_from[score])
                tree = replace(tree, value=(start + tree.value - start) * np.float32(weights[number]))
            groups.setdefault(score, []).append(tree)
        return [groups[score] for score in range(len(groups))]


def _tree(tree: _Tree) -> Tree:
    left, right = np.array(tree.left_children, np.int64), np.array(tree.right_children, np.int64)
    conditions, codes = np.array(tree.split_conditions, np.float32), np.array(tree.categories, np.int64)
    sets = zip(tree.categories_nodes, tree.categories_segments, tree.categories_sizes, strict=True)
    return Tree(
        left,
        right,
        np.array(tree.split_indices, np.int64),
        below(conditions),
        np.array(tree.default_left, bool),
        _leaves(tree, conditions, left < 0, right),
        {node: edges_of(codes[first : first + size]) for node, first, size in sets},
    )


def _leaves(tree: _Tree, conditions: Array, is_leaf: Array, right: Array) -> Array:
    size = int(tree.tree_param.size_leaf_vector)
    if size <= 1:
        return conditions[:, None]
    if not tree.leaf_weights:  # before 3.2
        return np.array(msgspec.json.decode(tree.base_weights, type=list[float]), np.float32).reshape(-1, size)
    values: Array = np.array(tree.leaf_weights, np.float32).reshape(-1, size)[np.where(is_leaf, right, 0)]
    return values
