# A whole compiled model: from a signature's arrays to the results of the library's methods.
from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.compiled import boosters, estimators
from idunno.plugins.runtimes.compiled.calibration import of_calibrator
from idunno.plugins.runtimes.compiled.inputs import Inputs
from idunno.plugins.runtimes.compiled.parts import (
    Declined,
    Estimator,
    Feature,
    Transform,
    Unsupported,
    decline_extreme,
    unchanged,
)
from idunno.plugins.runtimes.compiled.steps import booster_categories, compile_steps, require_compilers, steps_of
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.interface.compiling import library
from idunno.plugins.runtimes.tabular.boosters import Booster, recorded_missing
from idunno.plugins.runtimes.tabular.columns import Offset
from idunno.plugins.runtimes.tabular.estimators import class_of

BLOCK_CELLS: Final = 1 << 18
"""Rows are computed in blocks of this many cells, which stay in the CPU's cache."""
BLOCK_ROWS_MIN: Final = 64
TREE_ROWS: Final = 512
"""The kernel's largest block. One that is partly filled costs almost as much."""
SPARSE_WIDTH_MAX: Final = 512
"""With more columns, the library's sparse matrix is faster for a batch of several blocks."""
WIDTH_MAX: Final = 20_000
"""With more columns, compiling and checking would take seconds."""
PROBES: Final = 512
_CALIBRATOR: Final = "sklearn.CalibratedClassifierCV"
_LAST_STEPS: Final = {*estimators.COMPILERS, *boosters.XGBOOST, *boosters.LIGHTGBM, *boosters.CATBOOST, _CALIBRATOR}


def steps_to_compile(model: Any) -> list[Any]:
    """Raises Unsupported if one has no compiled form."""
    steps = steps_of(model) or [model]
    if class_of(steps[-1]) not in _LAST_STEPS:
        raise Unsupported(f"{type(steps[-1]).__name__} has no compiled form")
    require_compilers(steps[:-1])
    return steps


class Compiler:
    """Compiles a model's steps, also those under a calibrator, and notes what it finds."""

    def __init__(self, known: Mapping[int, Booster]) -> None:
        self._boosters = known
        self.width = 1
        """Of the widest matrix."""
        self.is_sparse = False
        self.has_trees = False

    @property
    def probe_rows(self) -> int:
        return min(PROBES, max(BLOCK_ROWS_MIN, BLOCK_CELLS // self.width))

    @property
    def block_rows(self) -> int:
        rows = max(BLOCK_ROWS_MIN, BLOCK_CELLS // self.width)
        return max(1, rows // TREE_ROWS) * TREE_ROWS if self.has_trees else rows

    @property
    def takes_blocks(self) -> bool:
        return not self.is_sparse or self.width <= SPARSE_WIDTH_MAX

    def note(self, *made: Transform) -> None:
        """Record the size of these matrices. Raises Unsupported."""
        self.width = max(self.width, *(max(one.inner_width, len(one.features)) for one in made))
        self.is_sparse |= any(one.is_sparse for one in made)
        if self.width > WIDTH_MAX:
            raise Unsupported(f"it has more than {WIDTH_MAX:,} features")

    def steps(self, all_steps: Sequence[Any], before: Transform) -> Estimator:
        """It takes the matrix that `before` returns."""
        *steps, last = all_steps
        given = compile_steps(steps, before.features, is_sparse=before.is_sparse)
        if (booster := self._boosters.get(id(last))) is not None:
            given = booster_categories(booster, given)
        self.note(before, given)
        estimator = self._estimator(last, given)
        if not steps and not (booster and booster.categories):
            return estimator

        def score(matrix: Array, offsets: Array | None = None) -> Array:
            return estimator.scores_of(given.run(np.asarray(matrix, float)), offsets)

        return Estimator(score, estimator.methods, exact_methods=estimator.exact_methods)

    def with_offset(self, steps: Sequence[Any], features: Sequence[Feature], offset: Offset) -> Estimator:
        """It takes a matrix of these features, one of which is the offset."""
        if offset.name not in (names := [one.name for one in features]):
            raise Unsupported("its inputs are not the columns that it was trained with")
        place = names.index(offset.name)
        own = np.array([at for at in range(len(features)) if at != place or offset.is_feature])
        estimator = self.steps(steps, Transform(unchanged, [features[at] for at in own.tolist()]))
        features[place].probe_at(np.linspace(-3, 3, 20))

        def score(matrix: Array) -> Array:
            offsets = matrix[:, place : place + 1]
            decline_extreme(offsets, allow_missing=False)
            return estimator.scores_of(matrix[:, own], offsets)

        return Estimator(score, estimator.methods, allows_infinite=True)

    def _estimator(self, model: Any, given: Transform) -> Estimator:
        kind = class_of(model)
        if kind == _CALIBRATOR:
            return of_calibrator(model, lambda member: self.steps(steps_to_compile(member), given))
        if kind in estimators.LINEAR:
            return estimators.COMPILERS[kind](model, given)
        library.load()  # before the trees are read
        self.has_trees = True
        if kind in boosters.XGBOOST:
            known = self._boosters.get(id(model))
            missing = recorded_missing(model) if known is None else known.missing
            return boosters.of_xgboost(model, given, 0 if known is None else known.rounds, missing)
        if kind in boosters.CATBOOST:
            return boosters.of_catboost(model, given)
        return estimators.COMPILERS.get(kind, boosters.of_lightgbm)(model, given)


class CompiledModel:
    """`methods`: by output name. `known` boosters and `offset`: as in TablePredictor.
    Raises Unsupported, UnusableTrees and library.Missing."""

    def __init__(
        self,
        steps: Sequence[Any],
        methods: Mapping[str, str],
        inputs: Inputs,
        known: Mapping[int, Booster],
        offset: Offset | None = None,
    ) -> None:
        compiler = Compiler(known)
        if offset is None:
            estimator = compiler.steps(steps, Transform(unchanged, inputs.features))
        else:
            estimator = compiler.with_offset(steps, inputs.features, offset)
        for method in set(methods.values()) - set(estimator.methods):
            raise Unsupported(f"the method {method} of {type(steps[-1]).__name__} has no compiled form")
        self._inputs, self._estimator = inputs, estimator
        self._methods = {name: estimator.methods[method] for name, method in methods.items()}
        self.has_trees = compiler.has_trees
        self.shapes: Mapping[str, tuple[int, ...]] = {}
        """Of the outputs, as the library returns them: a column, or one value for each row."""
        self._probes, self._block_rows = compiler.probe_rows, compiler.block_rows
        self._takes_blocks = compiler.takes_blocks

    def __call__(self, arrays: Mapping[str, Array]) -> dict[str, Array] | None:
        """None: the library must get these rows."""
        count, step = len(next(iter(arrays.values()))), self._block_rows
        if not count or (count > step and not self._takes_blocks):
            return None
        try:
            if count <= step:
                scores = self._scores(arrays)
            else:
                blocks = (take(arrays, slice(first, first + step)) for first in range(0, count, step))
                scores = np.concatenate(list(map(self._scores, blocks)))
        except Declined:
            return None
        scores = np.ascontiguousarray(scores)  # numpy's functions have another version for strided arrays
        return {name: method(scores).reshape(self.shapes.get(name, -1)) for name, method in self._methods.items()}

    def probes(self) -> dict[str, Array]:
        """The rows for the check, without those left to the library. Raises Unsupported."""
        return accepted_probes(self._inputs.probes(self._probes), self._scores)

    def _scores(self, arrays: Mapping[str, Array]) -> Array:
        """Raises Declined."""
        return self._estimator.scores_of(self._inputs.matrix(arrays))


def accepted_probes(arrays: dict[Any, Array], run: Callable[[dict[Any, Array]], object]) -> dict[Any, Array]:
    """The rows of these arrays that `run` does not decline. Raises Unsupported."""
    while len(next(iter(arrays.values()))) >= BLOCK_ROWS_MIN // 4:
        try:
            run(arrays)
        except Declined as declined:
            arrays = take(arrays, np.flatnonzero(~declined.rows))  # a Frame takes no mask
            continue
        return arrays
    raise Unsupported("it rejects too many synthetic rows to be checked")


def take(arrays: Mapping[str, Array], rows: slice | Array) -> dict[str, Array]:
    return {name: array[rows] for name, array in arrays.items()}
