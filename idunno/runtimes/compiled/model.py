# A whole compiled model: from a signature's arrays to the results of the library's methods.
from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np

from idunno.inputs.common.rows import Array
from idunno.runtimes.common.tables import class_of
from idunno.runtimes.compiled import boosters, estimators
from idunno.runtimes.compiled.inputs import Inputs
from idunno.runtimes.compiled.parts import Declined, Unsupported, decline_extreme
from idunno.runtimes.compiled.steps import booster_categories, compile_steps, steps_of
from idunno.runtimes.compiled.trees import Scorer
from idunno.runtimes.tabular.boosters import Booster

BLOCK_CELLS: Final = 1 << 18
"""Rows are computed in blocks of this many cells, which stay in the CPU's cache."""
BLOCK_ROWS_MIN: Final = 64
SPARSE_WIDTH_MAX: Final = 512
"""With more columns, the library's sparse matrix is faster for a batch of several blocks."""
WIDTH_MAX: Final = 20_000
"""With more columns, compiling and checking would take seconds."""
PROBES: Final = 512


def steps_to_compile(model: Any) -> list[Any]:
    """Raises Unsupported if the last one has no compiled form."""
    steps = steps_of(model) or [model]
    if class_of(steps[-1]) not in estimators.COMPILERS.keys() | boosters.XGBOOST | boosters.LIGHTGBM:
        raise Unsupported(f"{type(steps[-1]).__name__} has no compiled form")
    return steps


class CompiledModel:
    """`methods`: by output name. `booster`: the last step, if it is one. `rounds`: as in
    TablePredictor. Raises Unsupported."""

    def __init__(
        self, all_steps: Sequence[Any], methods: Mapping[str, str], inputs: Inputs, booster: Booster | None, rounds: int
    ) -> None:
        *steps, last = all_steps
        kind, self._inputs = class_of(last), inputs
        given = compile_steps(steps, inputs.features)
        given = given if booster is None else booster_categories(booster, given)
        self._has_steps = bool(steps) or bool(booster and booster.categories)
        width = max(len(given.features), len(self._inputs.features))
        if width > WIDTH_MAX:
            raise Unsupported(f"it has more than {WIDTH_MAX:,} features")
        if kind in boosters.XGBOOST:
            self._estimator = boosters.of_xgboost(last, given, rounds)
        else:
            self._estimator = estimators.COMPILERS.get(kind, boosters.of_lightgbm)(last, given)
        for method in set(methods.values()) - set(self._estimator.methods):
            raise Unsupported(f"the method {method} of {type(last).__name__} has no compiled form")
        self._methods = {name: self._estimator.methods[method] for name, method in methods.items()}
        self.shapes: Mapping[str, tuple[int, ...]] = {}
        """Of the outputs, as the library returns them: a column, or one value for each row."""
        self._transform, self._block_rows = given.run, max(BLOCK_ROWS_MIN, BLOCK_CELLS // width)
        self._takes_blocks = not given.is_sparse or width <= SPARSE_WIDTH_MAX

    def __call__(self, arrays: Mapping[str, Array]) -> dict[str, Array] | None:
        """None: the library must get these rows."""
        count, step, score = len(next(iter(arrays.values()))), self._block_rows, self._estimator.score
        if not count or (count > step and not self._takes_blocks):
            return None
        try:
            if count <= step:
                scores = score(self._features(arrays))
            else:
                blocks = (take(arrays, slice(first, first + step)) for first in range(0, count, step))
                scores = np.concatenate([score(self._features(block)) for block in blocks])
        except Declined:
            return None
        scores = np.ascontiguousarray(scores)  # numpy's functions have another version for strided arrays
        return {name: method(scores).reshape(self.shapes.get(name, -1)) for name, method in self._methods.items()}

    def prepare(self) -> dict[str, Array]:
        """Choose how to score by measuring. Returns the rows for the check, without those that are
        left to the library. Raises Unsupported."""
        arrays = self._inputs.probes(min(PROBES, self._block_rows))
        while len(next(iter(arrays.values()))) >= BLOCK_ROWS_MIN // 4:
            try:
                features = self._features(arrays)
            except Declined as declined:
                arrays = take(arrays, np.flatnonzero(~declined.rows))  # a Frame takes no mask
                continue
            if isinstance(self._estimator.score, Scorer):
                self._estimator.score.tune(features)
            return arrays
        raise Unsupported("it rejects too many synthetic rows to be checked")

    def _features(self, arrays: Mapping[str, Array]) -> Array:
        """The matrix that the estimator gets. Raises Declined."""
        matrix, estimator = self._inputs.matrix(arrays), self._estimator
        if self._has_steps:
            decline_extreme(matrix, allow_missing=True)
        matrix = self._transform(matrix)
        decline_extreme(matrix, allow_missing=estimator.allows_missing)
        if estimator.zero_is_missing:
            matrix = np.where(matrix == 0, np.nan, matrix)
        return np.ascontiguousarray(matrix, estimator.precision)


def take(arrays: Mapping[str, Array], rows: slice | Array) -> dict[str, Array]:
    return {name: array[rows] for name, array in arrays.items()}
