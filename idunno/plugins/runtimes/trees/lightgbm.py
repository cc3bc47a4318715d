"""Reads the trees of a LightGBM model from its text."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

import numpy as np

from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.trees.ensemble import Ensemble, Tree, UnusableTrees, below, edges_of, members_of, reading

_ZERO: Final = float(np.float32(1e-35))
"""LightGBM takes values up to this size for zero: in dense rows, and where zero means missing."""
_ZERO_EDGES: Final = np.array([below(np.array(-_ZERO)), _ZERO])
_IS_CATEGORICAL: Final = 1
_DEFAULT_LEFT: Final = 2
"""Bits of a split's `decision_type`. The next two say what counts as missing."""
_NOTHING_MISSING: Final = 0
_ZERO_MISSING: Final = 1


def read(text: str, *, is_sparse: bool = False) -> tuple[Mapping[str, str], Ensemble]:
    """The header, and the trees. `is_sparse`: for sparse rows. Raises UnusableTrees."""
    with reading():
        header, *trees = map(_fields, text.partition("\nend of trees")[0].split("\nTree="))
        scores = int(header["num_tree_per_iteration"])
        if not 0 < scores <= len(trees):
            raise UnusableTrees("it has no trees")
        groups = [[_tree(one, is_sparse) for one in trees[score::scores]] for score in range(scores)]
        return header, Ensemble(groups, np.zeros(scores), int(header["max_feature_idx"]) + 1)


def link_of(objective: str, exp: Callable[[Array], Array] = np.exp) -> Callable[[Array], Array]:
    """The function from a raw score to its prediction, for any objective but softmax. `objective`:
    as in the header."""
    name, *settings = objective.split(" ")
    slope = next((float(setting[8:]) for setting in settings if setting.startswith("sigmoid:")), 1.0)
    match name:
        case "binary" | "multiclassova" | "cross_entropy":
            return lambda scores: 1 / (1 + exp(-scores if slope == 1 else -slope * scores))
        case "poisson" | "gamma" | "tweedie":
            return exp
        case "cross_entropy_lambda":
            return lambda scores: np.log1p(exp(scores))
    return (lambda scores: np.sign(scores) * scores * scores) if "sqrt" in settings else lambda scores: scores


def _fields(block: str) -> dict[str, str]:
    return {name: value for name, _, value in (line.partition("=") for line in block.split("\n"))}


def _tree(fields: Mapping[str, str], is_sparse: bool) -> Tree:
    def numbers(name: str, type_: type = np.int64) -> Array:
        return np.array(fields.get(name, "").split(), type_)

    if fields.get("is_linear", "0") != "0":
        raise UnusableTrees("linear trees have no compiled form")
    values, kinds, stored = numbers("leaf_value", float), numbers("decision_type"), numbers("threshold", float)
    left, right = (np.where(side < 0, len(kinds) + ~side, side) for side in map(numbers, ("left_child", "right_child")))
    is_categorical, missing = kinds & _IS_CATEGORICAL != 0, kinds >> 2 & 3
    is_zero = (stored >= -_ZERO) & (stored < _ZERO) & ((missing == _ZERO_MISSING) | (not is_sparse))
    threshold = np.where(is_zero, np.where(stored < 0, *_ZERO_EDGES), stored)
    zero_left = threshold >= 0
    missing_left = np.where(missing == _NOTHING_MISSING, zero_left, kinds & _DEFAULT_LEFT != 0)

    zero_turns = (missing == _ZERO_MISSING) & (missing_left != zero_left) & ~is_categorical
    edges = {node: np.append(_ZERO_EDGES, threshold[node]) for node in np.flatnonzero(zero_turns).tolist()}
    bounds, words = numbers("cat_boundaries"), numbers("cat_threshold")
    words_left = len(words)
    for node in np.flatnonzero(is_categorical).tolist():
        first, end = bounds[int(stored[node]) :][:2]
        if (words_left := words_left - len(words[first:end])) < 0:  # or a small file could fill the memory
            raise UnusableTrees("its splits share their sets of categories")
        codes = members_of(words[first:end])
        edges[node] = edges_of(codes)
        if 0 in codes:  # it rounds towards zero
            edges[node][0] = -1.0
        left[node], right[node], missing_left[node] = right[node], left[node], True  # its set goes left

    def with_leaves(by_split: Array) -> Array:
        return np.append(by_split, np.full(len(values), -1, by_split.dtype))

    left, right, feature = map(with_leaves, (left, right, numbers("split_feature")))
    value = np.append(np.zeros(len(kinds)), values)[:, None]
    return Tree(left, right, feature, with_leaves(threshold), with_leaves(missing_left), value, edges)
