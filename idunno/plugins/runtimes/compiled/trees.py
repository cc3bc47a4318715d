"""Runs a library's trees on the kernel, and has the check try their thresholds."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np

from idunno.plugins.runtimes.compiled.parts import Feature, require_numbers
from idunno.plugins.runtimes.trees.ensemble import Ensemble, Tree
from idunno.plugins.runtimes.trees.kernel import Kernel
from idunno.plugins.runtimes.trees.layout import lay_out

PROBED_TREES: Final = 100
PROBED_SPLITS: Final = 20_000
"""So many thresholds are more than the check can try."""


def kernel_of(ensemble: Ensemble, features: Sequence[Feature]) -> Kernel:
    """Raises Unsupported, UnusableTrees and library.Missing."""
    require_numbers(features, ensemble.width)
    kernel = Kernel(lay_out(ensemble))
    trees = [tree for group in ensemble.groups for tree in group[: PROBED_TREES // len(ensemble.groups) + 1]]
    _probe(features, trees)
    return kernel


def _probe(features: Sequence[Feature], trees: Sequence[Tree]) -> None:
    """Have the check try values on and beside the thresholds, in 64 and in 32 bits."""
    tests = [(tree.feature[tree.left >= 0], tree.threshold[tree.left >= 0]) for tree in trees]
    tests += [(tree.feature[[node] * len(some[:4])], some[:4]) for tree in trees for node, some in tree.edges.items()]
    columns, thresholds = map(np.concatenate, zip(*tests, strict=True))
    chosen = np.flatnonzero((np.abs(thresholds) < 1e37) & (columns < len(features)))
    chosen = chosen[:: len(chosen) // PROBED_SPLITS + 1]
    exact, rounded = thresholds[chosen].astype(float), thresholds[chosen].astype(np.float32)
    beside = [np.nextafter(on, on.dtype.type(side)) for on in (exact, rounded) for side in (-np.inf, np.inf)]
    values, columns = np.column_stack((exact, rounded, *beside)), columns[chosen]
    for column in np.unique(columns):
        features[column].probe_at(values[columns == column].reshape(-1))
