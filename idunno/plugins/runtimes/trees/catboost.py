"""Reads the trees of a CatBoost model from its JSON."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
import numpy as np

from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.trees.ensemble import Ensemble, Tree, UnusableTrees, reading


class _Feature(msgspec.Struct):
    feature_index: int
    flat_feature_index: int
    has_nans: bool = False
    nan_value_treatment: str = ""


class _Features(msgspec.Struct):
    float_features: list[_Feature]


class _Split(msgspec.Struct):
    float_feature_index: int
    border: float


class _SymmetricTree(msgspec.Struct):
    leaf_values: list[float]
    splits: list[_Split] | None
    """One for each level. The first gives the lowest bit of a leaf's number."""


class _Node(msgspec.Struct):
    split: _Split | None = None
    left: _Node | None = None
    right: _Node | None = None
    value: float | list[float] = 0.0


class _Document(msgspec.Struct):
    features_info: _Features
    scale_and_bias: tuple[float, list[float]]
    oblivious_trees: list[_SymmetricTree] = []
    trees: list[_Node] = []


def read(document: bytes, width: int) -> tuple[Ensemble, float, Array]:
    """For a model of numbers only. Its raw values are the sums of the trees, times the scale, plus
    the bias. Raises UnusableTrees."""
    with reading():
        stored = msgspec.json.decode(document, type=_Document)
        features = {feature.feature_index: feature for feature in stored.features_info.float_features}
        trees = [_symmetric(tree, features) for tree in stored.oblivious_trees]
        trees += [_nested(root, features) for root in stored.trees]
        if not trees:
            raise UnusableTrees("it has no trees")
        (scale, bias), scores = stored.scale_and_bias, trees[0].value.shape[1]
        return Ensemble([trees], np.zeros(scores), width, rounds_inputs=True), scale, np.array(bias or [0.0])


def _symmetric(tree: _SymmetricTree, features: Mapping[int, _Feature]) -> Tree:
    levels = (tree.splits or [])[::-1]
    values = np.array(tree.leaf_values).reshape(1 << len(levels), -1)
    nodes, counts = np.arange(2 * len(values) - 1), 1 << np.arange(len(levels) + 1)
    left = np.where(nodes < len(values) - 1, 2 * nodes + 1, -1)
    feature, threshold, missing_left = (part.repeat(counts) for part in _tests([*levels, None], features))
    return Tree(left, left + 1, feature, threshold, missing_left, np.concatenate((values[1:], values)))


def _nested(root: _Node, features: Mapping[int, _Feature]) -> Tree:
    nodes, left, leaves = [root], [], {}
    for at, node in enumerate(nodes):  # it grows
        if node.split is None or node.left is None or node.right is None:
            leaves[at] = np.atleast_1d(node.value)
            left.append(-1)
        else:
            left.append(len(nodes))
            nodes += (node.left, node.right)
    values = np.zeros((len(nodes), len(leaves[len(nodes) - 1])))
    values[list(leaves)] = list(leaves.values())
    return Tree(np.array(left), np.array(left) + 1, *_tests([node.split for node in nodes], features), values)


def _tests(splits: list[_Split | None], features: Mapping[int, _Feature]) -> tuple[Array, Array, Array]:
    """A Tree's `feature`, `threshold` and `missing_left`."""
    tested = [_Feature(0, 0) if split is None else features[split.float_feature_index] for split in splits]
    return (
        np.array([feature.flat_feature_index for feature in tested], np.int64),
        np.array([0.0 if split is None else split.border for split in splits], np.float32),
        np.array([not (feature.has_nans and feature.nan_value_treatment == "AsTrue") for feature in tested]),
    )
