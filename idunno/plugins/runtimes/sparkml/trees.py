# Turns Spark's tables of nodes into the trees of the kernel (plugins/runtimes/trees).
#
# Rule 1: thresholds stay 64-bit floats. NaN goes right at a threshold.
# Rule 2: Spark tests a split by category against the smaller of its two sets. So whatever is not a
#         category goes the way of the larger one.
from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import Any, Final

import numpy as np
import pyarrow as pa

from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.interface.compiling import library
from idunno.plugins.runtimes.sparkml import tables, vectors
from idunno.plugins.runtimes.sparkml.folder import Stage
from idunno.plugins.runtimes.sparkml.vectors import Vectors
from idunno.plugins.runtimes.trees.ensemble import Ensemble, Tree, UnusableTrees, below
from idunno.plugins.runtimes.trees.fallback import scores_of
from idunno.plugins.runtimes.trees.kernel import Kernel
from idunno.plugins.runtimes.trees.layout import lay_out

BLOCK_CELLS: Final = 1 << 20
"""Rows times the features that the trees use."""
CATEGORY_CELLS_MAX: Final = 1 << 27
"""Distinct splits by category times their categories."""


@dataclass(frozen=True, slots=True)
class Leaves:
    """By node; only those of the leaves matter."""

    predictions: Array
    counts: Array
    """Of a classifier: for each class."""
    weights: Array
    """Of the node's tree."""


def scorer(stage: Stage, value: Callable[[Leaves], Array], classes: int = 0) -> tuple[Callable[[Vectors], Array], int]:
    """A function that adds up the `value` of a row's leaves, and the number of trees. Raises
    InvalidArgument, and what `reading` takes."""
    nodes, weights, ends = _nodes(stage)
    split = nodes.field("split")
    left, right, feature, arity = map(
        _integers,
        (
            nodes.field("leftChild"),
            nodes.field("rightChild"),
            split.field("featureIndex"),
            split.field("numCategories"),
        ),
    )
    is_split, (bounds, starts) = left >= 0, _lists(split.field("leftCategoriesOrThreshold"))
    if ((feature < 0) | (feature >= stage.features) | ((arity < 0) & (np.diff(starts) != 1)))[is_split].any():
        raise stage.damaged("a split has no feature or no threshold")
    counts = _lists(nodes.field("impurityStats"))[0].reshape(len(left), classes) if classes else np.empty(0)
    predictions = nodes.field("prediction").to_numpy()
    values = value(Leaves(predictions, counts, weights.repeat(np.diff(ends)))).reshape(len(left), -1)

    used = np.unique(feature[is_split]) if is_split.any() else np.zeros(1, int)
    feature, threshold = used.searchsorted(feature), np.append(bounds, 0.0)[starts[:-1]]
    by_category, trees = is_split & (arity >= 0), []
    tests: dict[tuple[int, int, bytes], tuple[Array, bool]] = {}
    for first, last in pairwise(ends):
        part, sets = slice(first, last), {}
        _check_links(stage, left[part], right[part])
        for node in np.flatnonzero(by_category[part]) + first:
            listed = bounds[starts[node] : starts[node + 1]]
            if (key := (feature[node], arity[node], listed.tobytes())) not in tests:
                if (len(tests) + 1) * arity[node] > CATEGORY_CELLS_MAX:
                    raise stage.unsupported("so many splits of so many categories", "train smaller trees")
                tests[key] = _smaller_set(stage, listed, arity[node])
            sets[node - first], is_left = tests[key]
            if is_left:  # in a Tree, the set goes right
                left[node], right[node] = right[node], left[node]
        trees.append(
            Tree(left[part], right[part], feature[part], threshold[part], by_category[part], values[part], sets)
        )
    try:
        layout = lay_out(Ensemble([trees], np.zeros(values.shape[1]), len(used)))
    except UnusableTrees as error:
        raise stage.damaged(str(error)) from error
    try:
        add: Callable[[Array], Array] = Kernel(layout)
    except library.Missing:
        add = partial(scores_of, layout)
    step = max(1, BLOCK_CELLS // len(used))

    def score(given: Vectors) -> Array:
        return np.concatenate([add(vectors.selected(block, used)) for block in vectors.blocks(given, step)])

    return score, len(trees)


def _nodes(stage: Stage) -> tuple[Any, Array, Array]:
    """All nodes in the order of their trees and ids, each tree's weight, and the trees' bounds."""
    rows = tables.table(stage)
    if stage.kind.startswith("DecisionTree"):
        nodes = pa.StructArray.from_arrays([one.combine_chunks() for one in rows.columns], rows.column_names)
        trees, weights = np.zeros(len(rows), int), np.ones(1)
    else:
        nodes, trees = rows["nodeData"].combine_chunks(), _integers(rows["treeID"])
        listed = tables.table(stage, "treesMetadata")
        ids, _, weights = (one.to_numpy() for one in listed.columns)  # releases name them differently
        weights = weights[ids.argsort()].astype(float)
    order = np.lexsort((_integers(nodes.field("id")), trees))
    nodes, ends = nodes.take(order), trees[order].searchsorted(np.arange(len(weights) + 1))
    ids = np.arange(ends[-1]) - ends[:-1].repeat(np.diff(ends))[: ends[-1]] if ends[0] == 0 else ()
    if not np.diff(ends).all() or not np.array_equal(_integers(nodes.field("id")), ids):
        raise stage.damaged("some trees or nodes are missing, or there twice")
    return nodes, weights, ends


def _check_links(stage: Stage, left: Array, right: Array) -> None:
    """Each node but the root has one parent, which comes before it."""
    parents = np.flatnonzero(left >= 0)
    children = np.stack((left[parents], right[parents]))
    if (children <= parents).any() or not np.array_equal(np.sort(children, axis=None), np.arange(1, len(left))):
        raise stage.damaged("its nodes do not form a tree")


def _smaller_set(stage: Stage, left: Array, arity: int) -> tuple[Array, bool]:
    """The edges around exactly its codes, and whether it is the left one."""
    if not ((left >= 0) & (left < arity) & (left == np.floor(left))).all():
        raise stage.damaged("a split has an unknown category")
    codes = set(left.astype(int).tolist())
    is_left = len(left) <= arity // 2
    smaller = np.array(list(codes if is_left else set(range(arity)) - codes), float)
    return np.append(below(smaller), smaller), is_left


def _integers(column: Any) -> Array:
    """A copy."""
    return np.asarray(column.to_numpy()).astype(np.int64, casting="safe")


def _lists(column: Any) -> tuple[Array, Array]:
    """The values of all lists, and where each begins and the last one ends."""
    lengths = column.value_lengths().to_numpy()
    return column.flatten().to_numpy().astype(float), np.append(0, lengths.cumsum())
