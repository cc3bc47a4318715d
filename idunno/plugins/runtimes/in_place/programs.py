"""Compiles one method of an estimator or a transformer, with the library's exact arithmetic."""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Mapping
from copy import copy
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, TypeAlias

import numpy as np

from idunno.plugins.runtimes.compiled import boosters, estimators, steps
from idunno.plugins.runtimes.compiled.hooks import LIBRARIES
from idunno.plugins.runtimes.compiled.inputs import probe_columns
from idunno.plugins.runtimes.compiled.model import BLOCK_CELLS, BLOCK_ROWS_MIN, Compiler, accepted_probes
from idunno.plugins.runtimes.compiled.parts import (
    FLOAT64,
    SPREAD,
    Estimator,
    Feature,
    Step,
    Transform,
    Unsupported,
    decline_extreme,
    decline_if,
    unchanged,
)
from idunno.plugins.runtimes.in_place.arguments import Matrix, Rows, Table, rows_of
from idunno.plugins.runtimes.in_place.results import csr_of
from idunno.plugins.runtimes.in_place.threads import map_blocks
from idunno.plugins.runtimes.interface import COMPILED
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.tabular.boosters import Booster, XGBoost
from idunno.plugins.runtimes.tabular.columns import EXACT_MAX
from idunno.plugins.runtimes.tabular.estimators import class_of, library_of

ESTIMATORS: Final = frozenset((*estimators.COMPILERS, *boosters.XGBOOST, *boosters.LIGHTGBM, *boosters.CATBOOST))
TRANSFORMERS: Final = frozenset((*steps.COMPILERS, "sklearn.Pipeline")) - {"sklearn.FunctionTransformer"}
TREE_COPIES_MAX: Final = 3
Trees: TypeAlias = dict[Hashable, tuple[Estimator, list[Feature], Compiler]]
"""An object's compiled trees. Sparse matrices and categoricals need copies of their own."""


@dataclass(frozen=True, slots=True)
class Program:
    """A compiled method for one kind of rows, before its check."""

    compute: Callable[[Any], Any]
    """From Rows to an array or a CSR matrix. If it raises, the library must get the call."""
    probes: Callable[[Any], Rows]
    """From Rows to synthetic ones of their kind."""
    how: str = COMPILED


def of_linear(model: Any, method: str, rows: Matrix) -> Program:
    """It reads the model's own arrays, and BLAS gets the same ones as from the library."""
    model = copy(model)
    if type(model.coef_) is not np.ndarray:
        raise Unsupported("its coefficients are not a dense array")
    finish = _method(estimators.linear_methods(model, len(np.atleast_2d(model.coef_))), method)

    def compute(rows: Matrix) -> Array:
        matrix = rows.numbers()
        decline_extreme(matrix.data if rows.is_sparse else matrix, allow_missing=False)
        return finish((matrix @ model.coef_.T + model.intercept_).reshape(rows.count, -1))

    def probes(rows: Matrix) -> Rows:
        count = max(2, min(BLOCK_ROWS_MIN, BLOCK_CELLS // rows.width))
        columns = np.random.default_rng(0).random((rows.width, count)) * np.geomspace(1e-4, 4, count)
        return rows_of(rows.like(range(rows.width), columns))

    return Program(compute, probes)


def of_trees(model: Any, method: str, rows: Matrix, known: Trees) -> Program:
    features, library = list(map(rows.feature, range(rows.width))), library_of(model)
    is_sparse = rows.is_sparse and library != "xgboost"  # whose absent cells are read as NaN
    categoricals = rows.categoricals if isinstance(rows, Table) else []
    if library == "catboost" and isinstance(rows, Table) and list(map(str, rows.names)) != model.feature_names_:
        raise Unsupported("its inputs are not the columns that it was trained with")
    key = is_sparse, *categoricals, tuple(one.codes is None for one in features)
    if key not in known:
        if len(known) >= TREE_COPIES_MAX:
            raise Unsupported("it got too many kinds of input")
        own = copy(model) if library == "sklearn" else model  # the form must not keep the object alive
        blank = [Feature(codes=one.codes, dtype=FLOAT64 if one.codes is None else one.dtype) for one in features]
        compiler = Compiler({id(own): _categories(own, categoricals, rows.width)} if library != "sklearn" else {})
        known[key] = compiler.steps(steps.steps_of(own), Transform(unchanged, blank, is_sparse)), blank, compiler
    estimator, blank, compiler = known[key]
    finish = _method({**estimator.methods, **estimator.exact_methods}, method.removeprefix("inplace_"))
    typed = {at: replace(blank[at], dtype=one.dtype) for at, one in enumerate(features)}
    compiler = copy(compiler)
    compiler.is_sparse = rows.is_sparse
    blocks = _Blocks(typed, compiler, estimator.scores_of, math.nan if library == "xgboost" else 0.0)
    return Program(lambda rows: finish(blocks(rows)), blocks.probes, f"{COMPILED}, on the tree kernel")


def _categories(model: Any, places: list[int], width: int) -> Booster:
    """How a booster reads a table with categoricals at these places. Raises Unsupported."""
    found = Booster()
    found.width = width
    if library_of(model) == "xgboost":
        stored = XGBoost(model)
        if places and list(stored.categories) != places:
            raise Unsupported("its categoricals are not those that it has recorded")
        found.categories, found.is_strict = stored.categories if places else {}, True
        found.missing = math.nan if stored.booster is model else stored.missing
    elif library_of(model) == "lightgbm" and places:
        found.categories = dict(zip(places, getattr(model, "booster_", model).pandas_categorical, strict=True))
    return found


def _method(methods: Mapping[str, Step], name: str) -> Step:
    if name not in methods:
        raise Unsupported("this method has no compiled form")
    return methods[name]


def of_transformer(model: Any, rows: Matrix) -> Program:
    all_steps = _exact_steps(model)
    if rows.is_sparse or (type(rows.given) is np.ndarray and rows.given.dtype.kind == "O"):
        raise Unsupported("it has no compiled form for a sparse matrix, or an array of objects")
    if all(class_of(one) == "sklearn.FunctionTransformer" for one in all_steps):
        raise Unsupported("it would not be faster")
    features = {at: rows.feature(at) for at in _used_columns(all_steps[0], rows)}
    made, compiler = steps.compile_steps(all_steps, list(features.values())), Compiler({})
    if any(one.codes is not None for one in made.features):
        raise Unsupported("it returns strings")
    compiler.note(made)
    for feature in features.values():
        if feature.codes is None and not feature.probes:
            feature.probe_at(SPREAD**9)

    def run(matrix: Array) -> Any:
        decline_extreme(matrix := np.asarray(matrix, float), allow_missing=True)
        return csr_of(made.run(matrix)) if made.is_sparse else made.run(matrix)

    blocks = _Blocks(features, compiler, run, 0.0, "C")  # as most steps return, so that it needs no copy
    return Program(blocks, blocks.probes)


def _used_columns(step: Any, rows: Matrix) -> list[int]:
    if not (isinstance(rows, Table) and hasattr(step, "transformers_") and hasattr(step, "feature_names_in_")):
        return list(range(rows.width))
    places = (step._transformer_to_input_indices[label] for label, part, _ in step.transformers_ if part != "drop")
    used = {name for some in places for name in step.feature_names_in_[some]}
    return [at for at, name in enumerate(rows.names) if name in used]


def _exact_steps(model: Any) -> list[Any]:
    """Copies of its steps, which reject the values that they would warn about. Raises Unsupported
    for a step that does more than return a result."""
    from sklearn.pipeline import Pipeline

    steps.require_compilers(found := steps.steps_of(model))
    for step in (found := list(map(copy, found))):
        if not getattr(step, "copy", True):
            raise Unsupported(f"{type(step).__name__} changes its input, since it has copy=False")
        has_code = any(callable(vars(step).get(key)) for key in ("importance_getter", "feature_names_out"))
        if has_code or library_of(vars(step).get("estimator_", step)) not in LIBRARIES:
            raise Unsupported(f"{type(step).__name__} calls custom code")
        if class_of(step) == "sklearn.OneHotEncoder" and (step.handle_unknown == "warn" or step.drop is not None):
            step.handle_unknown = "error"
        if class_of(step) == "sklearn.ColumnTransformer":
            places = step._transformer_to_input_indices
            step.transformers_ = [
                (label, Pipeline(list(enumerate(_exact_steps(part)))), taken)
                for label, part, taken in step.transformers_
                if part != "drop" and len(places[label])
            ]
    return found


class _Blocks:
    """A function of a matrix, applied to a call's rows in blocks that stay in the CPU's cache."""

    def __init__(
        self,
        features: Mapping[int, Feature],
        compiler: Compiler,
        run: Step,
        absent: float,
        order: Literal["C", "K"] = "K",
    ) -> None:
        self._order = order  # of a result of several blocks
        self._features, self._compiler, self._run, self._absent = features, compiler, run, absent
        self._step = compiler.block_rows
        types = [one.dtype for one in features.values()]
        self._integers = np.flatnonzero([one.kind in "iu" for one in types])
        # Without a float64 beside them, LightGBM may convert integers to float32.
        self._integer_max = 2**24 if compiler.has_trees and FLOAT64 not in types else EXACT_MAX

    def __call__(self, rows: Matrix) -> Any:
        if rows.count <= self._step:
            return self._block(rows, slice(0, self._step))
        if not self._compiler.takes_blocks:
            raise Unsupported("the library is faster for a large batch with so many sparse features")
        firsts = range(self._step, rows.count, self._step)

        def block(first: int) -> Any:
            return self._block(rows, slice(first, first + self._step))

        if type(head := block(0)) is not np.ndarray:
            from scipy import sparse

            return sparse.vstack([head, *map_blocks(block, firsts)])
        whole = np.empty_like(head, order=self._order, shape=(rows.count, *head.shape[1:]))
        whole[: self._step] = head
        map_blocks(lambda first: np.copyto(whole[first : first + self._step], block(first), "no"), firsts)
        return whole

    def _block(self, rows: Any, some: slice) -> Any:
        matrix = rows.read(self._features, some, self._absent)
        if len(self._integers):
            decline_if(np.abs(matrix[:, self._integers], dtype=float) >= self._integer_max)
        return self._run(matrix)

    def probes(self, rows: Matrix) -> Rows:
        """Without those that are left to the library. Raises Unsupported."""

        def rows_with(columns: Mapping[int, Array]) -> Rows:
            return rows_of(rows.like(list(columns), list(columns.values())))

        count = self._compiler.probe_rows
        columns = dict(zip(self._features, probe_columns(list(self._features.values()), count, {}), strict=True))
        return rows_with(accepted_probes(columns, lambda some: self._block(rows_with(some), slice(0, count))))
