"""The arrays that the kernel reads (see `idunno docs tree-kernel`), and their validation.

A model file may be damaged or crafted. `lay_out` accepts only trees, and a Layout cannot exist with
an index that leads outside its arrays.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields
from functools import cached_property
from typing import Final

import numpy as np

from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.trees.ensemble import Ensemble, Tree, UnusableTrees

NODE: Final = np.dtype([("threshold", "u8"), ("input", "u4"), ("is_set", "u4"), ("child", "i4", 2)])
"""A split, for the walk. `threshold` is a key, or the number of a set. `input` is twice the column,
plus 1 if missing values go right. A child is a later node, or the complement of a leaf's number."""
SPLIT: Final = np.dtype([("low", "u4"), ("high", "u4"), ("slot", "u4")])
"""The same split, for the sweep. Of the rows in `slot`, those that are in just one of the bitmaps
`low` and `high` stay. The others move to a new slot. In the end, a tree's slots are its leaves."""
VALUES_MAX: Final = 100_000_000
"""The limit of nodes times the scores of a leaf, and of the edges of all sets."""
_SIGN: Final = np.uint64(1 << 63)


@dataclass(frozen=True)
class Layout:
    """Part `i` of an array is between `starts[i]` and `starts[i + 1]`. Raises UnusableTrees."""

    nodes: Array
    splits: Array
    cuts: Array
    """For each column: two zeros, which stand for all rows and for those with a value, and then
    the keys of its thresholds in order. The sweep has a bitmap for each cut, and then each set."""
    values: Array
    """A row for each leaf."""
    features: Array
    """Of the columns: only those that some split tests."""
    column_starts: Array  # in `cuts`
    set_starts: Array  # in `set_cuts`
    set_cuts: Array
    tree_starts: Array  # in `nodes` and `splits`
    group_starts: Array  # among the trees
    start: Array
    width: int
    rounds_inputs: bool

    def __post_init__(self) -> None:
        types = {
            "nodes": NODE,
            "splits": SPLIT,
            "cuts": np.uint64,
            "values": self.start.dtype,
            "start": self.start.dtype,
        }
        for part in fields(self):
            if isinstance(array := getattr(self, part.name), np.ndarray):
                is_plain = (
                    array.flags.c_contiguous and array.flags.aligned and array.ndim == 1 + (part.name == "values")
                )
                _require(is_plain and array.dtype == types.get(part.name, np.uint32), "an array has another type")
                array.flags.writeable = False
        _require(self.start.dtype in (np.float32, np.float64), "scores are not floats")
        _require(self._has_whole_parts() and self._stays_inside(), "an index is out of range")

    @cached_property
    def is_symmetric(self) -> bool:
        """Whether all trees are full, and have one test for each level, as CatBoost's."""
        counts, own = np.diff(self.tree_starts), np.arange(len(self.splits))
        if (counts & (counts + 1)).any():
            return False
        in_tree = own - self.tree_starts[:-1].repeat(counts)
        in_level = in_tree + 1 - (1 << (np.frexp(in_tree + 1)[1] - 1))
        first = self.splits[own - in_level]
        first["slot"] = in_level
        return np.array_equal(first, self.splits)

    def _has_whole_parts(self) -> bool:
        trees, groups = len(self.tree_starts) - 1, len(self.group_starts) - 1
        return (
            _divides(self.column_starts, len(self.cuts), at_least=2)
            and _divides(self.set_starts, len(self.set_cuts))
            and _divides(self.tree_starts, len(self.nodes))
            and _divides(self.group_starts, trees)
            and len(self.splits) == len(self.nodes)
            and len(self.features) == len(self.column_starts) - 1
            and len(self.values) == len(self.nodes) + trees <= VALUES_MAX
            and len(self.start) == groups * self.values.shape[1]
        )

    def _stays_inside(self) -> bool:
        nodes, splits, sets = self.nodes, self.splits, len(self.set_starts) - 1
        own, children = np.arange(len(nodes)), nodes["child"]
        in_tree = own - self.tree_starts[:-1].repeat(np.diff(self.tree_starts))
        conditions = (
            self.features < self.width,
            self.set_cuts < len(self.cuts),
            nodes["input"] < 2 * len(self.features),
            nodes["threshold"][nodes["is_set"] != 0] < sets,
            np.where(children < 0, ~children < len(self.values), (own[:, None] < children) & (children < len(nodes))),
            np.maximum(splits["low"], splits["high"]) < len(self.cuts) + sets,
            splits["slot"] <= in_tree,
        )
        return all(condition.all() for condition in conditions)


def keys_of(values: Array) -> Array:
    """Integers in the order of these numbers, as `key_of` in kernel.c. NaN becomes 0."""
    sizes = np.abs(values, dtype=float).view(np.uint64)
    return np.where(np.isnan(values), np.uint64(0), np.where(values < 0, _SIGN - sizes, _SIGN + sizes))


def lay_out(ensemble: Ensemble) -> Layout:
    """Raises UnusableTrees."""
    trees = [tree for group in ensemble.groups for tree in group]
    _require_shapes(trees, len(ensemble.start) // max(1, len(ensemble.groups)))
    sizes = np.array([len(tree.left) for tree in trees])
    roots, owner = _starts(sizes)[:-1].astype(np.int64), np.arange(len(trees)).repeat(sizes)
    children = np.column_stack((_joined(trees, "left", np.int64), _joined(trees, "right", np.int64)))
    is_split = children[:, 0] >= 0
    _require(((children >= 0) & (children < sizes[owner, None]))[is_split].all(), "a child is not in its tree")
    children += roots[owner, None]
    levels = _levels(roots, children, is_split)

    # Splits are numbered by tree, parents first. A left child keeps its parent's slot.
    splits = np.concatenate(levels)
    splits = splits[np.argsort(owner[splits], kind="stable")]
    tree_starts = _starts(np.bincount(owner[splits], minlength=len(trees)))
    number, slot = np.zeros((2, len(owner)), np.int64)
    number[splits] = np.arange(len(splits))
    for level in levels:
        slot[children[level, 0]] = slot[level]
        slot[children[level, 1]] = number[level] - tree_starts[owner[level]] + 1
    leaves = np.concatenate((roots, children[splits].reshape(-1)))
    leaves = leaves[~is_split[leaves]]
    places = tree_starts[owner[leaves]] + owner[leaves] + slot[leaves]
    number[leaves] = ~places
    values = _joined(trees, "value", ensemble.start.dtype)[leaves[np.argsort(places)]]

    feature = _joined(trees, "feature", np.int64)[splits]
    _require(((feature >= 0) & (feature < ensemble.width)).all(), "a split has an unknown feature")
    features, column = np.unique(feature, return_inverse=True)
    edges = np.full(len(owner), None, object)
    for root, tree in zip(roots.tolist(), trees, strict=True):
        for node, some in tree.edges.items():
            edges[root + node] = some
    tests = _Tests(column, _joined(trees, "threshold", float)[splits], edges[splits], len(features))
    missing_right = ~_joined(trees, "missing_left", bool)[splits]

    nodes, swept = np.empty(len(splits), NODE), np.empty(len(splits), SPLIT)
    nodes["threshold"], nodes["is_set"] = tests.thresholds, tests.is_set
    nodes["input"], nodes["child"] = 2 * column + missing_right, number[children[splits]]
    swept["low"], swept["high"], swept["slot"] = (
        tests.column_starts[column] + missing_right,
        tests.bitmaps,
        slot[splits],
    )
    return Layout(
        nodes=nodes,
        splits=swept,
        cuts=tests.cuts,
        values=np.ascontiguousarray(values),
        features=features.astype(np.uint32),
        column_starts=tests.column_starts,
        set_starts=tests.set_starts,
        set_cuts=tests.set_cuts,
        tree_starts=tree_starts,
        group_starts=_starts(np.array(list(map(len, ensemble.groups)))),
        start=ensemble.start.copy(),
        width=ensemble.width,
        rounds_inputs=ensemble.rounds_inputs,
    )


def _require_shapes(trees: Sequence[Tree], leaf_size: int) -> None:
    _require(bool(trees), "there are none")
    for tree in trees:
        size = len(tree.left)
        by_node = (tree.left, tree.right, tree.feature, tree.threshold, tree.missing_left)
        is_whole = all(array.shape == (size,) for array in by_node) and tree.value.shape == (size, leaf_size)
        _require(is_whole and tree.value.size > 0, "a tree lacks some of its values")
        _require(all(0 <= node < size for node in tree.edges), "a set belongs to no split")
    if sum(tree.value.size for tree in trees) > VALUES_MAX:
        raise UnusableTrees(f"its trees have more than {VALUES_MAX:,} values")


def _levels(roots: Array, children: Array, is_split: Array) -> list[Array]:
    """The splits at each depth. Nodes that no root reaches, which pruning leaves, are dropped."""
    levels, level = [], roots
    visitor = np.full(len(children), -1)
    while len(level):
        is_new, ids = visitor[level] < 0, np.arange(len(level))
        visitor[level] = ids
        _require(is_new.all() and (visitor[level] == ids).all(), "the nodes do not form a tree")
        levels.append(level[is_split[level]])
        level = children[levels[-1]].T.reshape(-1)  # so a full tree's slots are in order
    return levels


class _Tests:
    """The distinct thresholds and sets of the splits. The arguments are by split."""

    def __init__(self, column: Array, threshold: Array, edges: Array, columns: int) -> None:
        self.is_set = np.fromiter((some is not None for some in edges), bool, len(edges))
        sets: dict[tuple[int, bytes], int] = {}
        numbers = [
            sets.setdefault((at, np.sort(np.asarray(some, float)).tobytes()), len(sets))
            for at, some in zip(column[self.is_set].tolist(), edges[self.is_set], strict=True)
        ]
        sizes = np.array([len(some) // 8 for _, some in sets], np.int64)
        _require(sizes.sum() <= VALUES_MAX, "its sets of categories are too large")
        values = np.concatenate((np.frombuffer(b"".join(some for _, some in sets)), threshold[~self.is_set]))
        _require(not np.isnan(values).any(), "a threshold is not a number")
        of_sets = np.array([at for at, _ in sets], np.int64).repeat(sizes)
        self.cuts, self.column_starts, places = _cuts(
            np.concatenate((of_sets, column[~self.is_set])), keys_of(values), columns
        )
        self.set_starts, self.set_cuts = _starts(sizes), places[: len(of_sets)].astype(np.uint32)
        self.bitmaps, self.thresholds = np.empty(len(column), np.uint32), np.empty(len(column), np.uint64)
        self.bitmaps[~self.is_set] = places[len(of_sets) :]
        self.thresholds[~self.is_set] = self.cuts[places[len(of_sets) :]]
        self.bitmaps[self.is_set] = np.array(numbers, np.int64) + len(self.cuts)
        self.thresholds[self.is_set] = numbers


def _cuts(column: Array, keys: Array, columns: int) -> tuple[Array, Array, Array]:
    """Layout's `cuts` and `column_starts`, and the place of each key in the cuts."""
    order = np.lexsort((keys, column))
    column, keys = column[order], keys[order]
    is_first = np.ones(len(keys), bool)
    is_first[1:] = (column[1:] != column[:-1]) | (keys[1:] != keys[:-1])
    starts = _starts(np.bincount(column[is_first], minlength=columns) + 2)
    cuts, places = np.zeros(starts[-1], np.uint64), np.empty(len(keys), np.int64)
    places[order] = is_first.cumsum() + 2 * column + 1
    cuts[places[order]] = keys
    return cuts, starts, places


def _joined(trees: Sequence[Tree], part: str, type_: type | np.dtype[np.generic]) -> Array:
    return np.concatenate([getattr(tree, part) for tree in trees], dtype=type_, casting="unsafe")


def _starts(sizes: Array) -> Array:
    return np.append(0, sizes.cumsum()).astype(np.uint32)


def _divides(starts: Array, total: int, at_least: int = 0) -> bool:
    sizes = np.diff(starts.astype(np.int64))
    return bool(len(starts) and starts[0] == 0 and starts[-1] == total and (sizes >= at_least).all())


def _require(holds: bool | np.bool_, otherwise: str) -> None:
    if not holds:
        raise UnusableTrees(f"its trees are damaged: {otherwise}")
