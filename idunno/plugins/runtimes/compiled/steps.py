# Compiles scikit-learn's transformers: scalers, imputers, encoders, and their combinations.
#
# Rule 1: arithmetic is the library's, operation by operation, so that a value falls on the same
#         side of a tree's threshold.
from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from dataclasses import replace
from functools import partial
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.compiled.parts import (
    FLOAT32,
    FLOAT64,
    SPREAD,
    Declined,
    Feature,
    Step,
    Transform,
    Unsupported,
    decline_if,
    precision_of,
    require_numbers,
    takes_missing,
    unchanged,
)
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.tabular import walk
from idunno.plugins.runtimes.tabular.boosters import Booster
from idunno.plugins.runtimes.tabular.columns import EXACT_MAX
from idunno.plugins.runtimes.tabular.estimators import class_of, is_element_wise

_REJECTED: Final = -math.inf
"""In a lookup table: the library raises an error for this value."""
_SELECTOR_NAMES: Final = """
    GenericUnivariateSelect RFE RFECV SelectFdr SelectFpr SelectFromModel SelectFwe SelectKBest SelectPercentile
    SequentialFeatureSelector VarianceThreshold
"""
_SELECTORS: Final = frozenset(f"sklearn.{name}" for name in _SELECTOR_NAMES.split())


def steps_of(model: Any) -> list[Any]:
    """The steps to compile, in their order."""
    return [inner for step in walk.steps_of(model, exact=True) for inner in _parts_of(step)]


def _parts_of(step: Any) -> list[Any]:
    if "sklearn.HistGradientBoosting" in class_of(step) and getattr(step, "_preprocessor", None) is not None:
        encoding = copy(step._preprocessor)  # its other part only validates the numbers
        encoding.transformers_ = [
            (label, part if label == "encoder" else "passthrough", taken)
            for label, part, taken in encoding.transformers_
        ]
        return [encoding, step]
    is_identity = class_of(step) == "sklearn.FunctionTransformer" and step.func is None and not step.validate
    return [] if is_identity or step in (None, "passthrough") else [step]


def require_compilers(steps: Sequence[Any]) -> None:
    """Raises Unsupported."""
    for step in steps:
        if class_of(step) not in COMPILERS:
            raise Unsupported(f"{type(step).__name__} has no compiled form")


def compile_steps(steps: Sequence[Any], features: Sequence[Feature], *, is_sparse: bool = False) -> Transform:
    """Raises Unsupported."""
    require_compilers(steps)
    done, runs = Transform(unchanged, features, is_sparse), []
    for step in steps:
        if done.is_sparse and class_of(step) not in _SELECTORS:
            raise Unsupported(f"{type(step).__name__} has no compiled form for a sparse matrix")
        made = COMPILERS[class_of(step)](step, done.features)
        widest = max(done.inner_width, made.inner_width, len(done.features))
        done = replace(made, is_sparse=done.is_sparse or made.is_sparse, inner_width=widest)
        runs.append(done.run)
    return replace(done, run=runs[0] if len(runs) == 1 else partial(_in_turn, runs))


def _in_turn(runs: Sequence[Step], matrix: Array) -> Array:
    for run in runs:
        matrix = run(matrix)
    return matrix


def _column_transformer(step: Any, features: Sequence[Feature]) -> Transform:
    places = {one.name: at for at, one in enumerate(features) if one.name}
    names = getattr(step, "feature_names_in_", None) if places else None
    if step.transformer_weights:
        raise Unsupported("ColumnTransformer has no compiled form with weights")
    parts: list[tuple[Array, Transform]] = []
    for label, part, _ in step.transformers_:
        taken = step._transformer_to_input_indices[label]
        if part != "drop" and len(taken):
            taken = taken if names is None else [places[names[at]] for at in taken]
            parts.append((np.array(taken), compile_steps(steps_of(part), [features[at] for at in taken])))
    return Transform(
        lambda matrix: np.concatenate([part.run(matrix[:, taken]) for taken, part in parts], axis=1),
        [one for _, part in parts for one in part.features],
        step.sparse_output_,
        max((part.inner_width for _, part in parts), default=0),
    )


def _selector(step: Any, features: Sequence[Feature]) -> Transform:
    mask = step.get_support()
    require_numbers(features, len(mask))
    kept, allows_missing = np.flatnonzero(mask), takes_missing(step.transform, len(mask))
    dtype = np.result_type(*{one.dtype for one in features})

    def run(matrix: Array) -> Array:
        if not allows_missing:
            decline_if(np.isnan(matrix))
        return matrix[:, kept]

    return Transform(run, [features[at].then(dtype) for at in kept.tolist()])


def _function(step: Any, features: Sequence[Feature]) -> Transform:
    if not is_element_wise(step) or step.func is np.reciprocal:  # which divides integers as such
        raise Unsupported("FunctionTransformer has a compiled form only with an element-wise NumPy function")
    types, dtype = {one.dtype.name for one in features}, precision_of(features)
    if any(one.codes is not None for one in features) or not (types <= {"float64", "int64"} or types == {"float32"}):
        raise Unsupported(f"FunctionTransformer has no compiled form for columns of {', '.join(sorted(types))}")

    def apply(matrix: Array) -> Array:
        with np.errstate(all="ignore"):
            return np.asarray(step.func(matrix.astype(dtype)), float)

    def run(matrix: Array) -> Array:
        found = apply(matrix)
        is_odd = ~(np.abs(found) < EXACT_MAX)  # the library warns, or its integers may overflow
        decline_if(is_odd if step.validate else is_odd & ~np.isnan(matrix))
        return found

    values = SPREAD**5
    for feature in features:
        feature.probe_at(values[np.abs(apply(values)) < EXACT_MAX])
    return Transform(run, [Feature(one.name, dtype=dtype) for one in features])


# -- scalers and imputers --------------------------------------------------------------------------


def _standard_scaler(step: Any, features: Sequence[Feature]) -> Transform:
    import sklearn

    rounds = [int(part) for part in sklearn.__version__.split(".")[:2]] >= [1, 8]  # its mean and scale too
    return _scaler(step, features, step.mean_ if step.with_mean else None, rounds=rounds)


def _scaler(step: Any, features: Sequence[Feature], centre: Array | None = None, *, rounds: bool = False) -> Transform:
    require_numbers(features, step.n_features_in_)
    dtype = precision_of(features)
    minus = np.zeros(len(features)) if centre is None else centre.astype(dtype if rounds else centre.dtype)
    by = np.ones(len(features)) if step.scale_ is None else step.scale_.astype(dtype if rounds else step.scale_.dtype)
    pairs = zip(features, minus.tolist(), by.tolist(), strict=True)

    def run(matrix: Array) -> Array:
        matrix = matrix.astype(dtype)
        matrix -= minus
        matrix /= by
        return matrix

    return Transform(
        _clipped(step, run, -1, 1), [one.then(dtype, 1 / scale, -mean / scale) for one, mean, scale in pairs]
    )


def _min_max_scaler(step: Any, features: Sequence[Feature]) -> Transform:
    require_numbers(features, step.n_features_in_)
    dtype, pairs = precision_of(features), zip(features, step.scale_.tolist(), step.min_.tolist(), strict=True)

    def run(matrix: Array) -> Array:
        matrix = matrix.astype(dtype)
        matrix *= step.scale_
        matrix += step.min_
        return matrix

    return Transform(_clipped(step, run, *step.feature_range), [one.then(dtype, *linear) for one, *linear in pairs])


def _clipped(step: Any, run: Step, low: float, high: float) -> Step:
    if getattr(step, "clip", False):
        return lambda matrix: run(matrix).clip(low, high).astype(float, copy=False)
    return lambda matrix: run(matrix).astype(float, copy=False)


def _imputer(step: Any, features: Sequence[Feature]) -> Transform:
    marker = math.nan if type(step.missing_values).__name__ == "NAType" else step.missing_values
    markers = np.array([one.code(marker) for one in features])
    fills = np.array([one.code(fill) for one, fill in zip(features, step.statistics_, strict=True)])
    dtype = precision_of(features)
    if dtype == FLOAT32 or getattr(step, "_fill_dtype", FLOAT64) == FLOAT32:
        fills = fills.astype(FLOAT32).astype(float)
    markers = markers.astype(dtype).astype(float)
    for feature in features:
        if marker == marker and feature.codes is None:
            feature.probe_at(np.append(SPREAD, [marker] * len(SPREAD)))
    kept = np.flatnonzero(~np.isnan(fills))  # the library drops a column that it never saw filled
    flagged = step.indicator_.features_ if step.add_indicator else ()

    def run(matrix: Array) -> Array:
        missing = np.isnan(matrix)
        if marker == marker:
            decline_if(missing)
            missing = matrix == markers
        filled = np.where(missing, fills, matrix)
        filled = filled if len(kept) == len(fills) else filled[:, kept]
        return np.concatenate((filled, missing[:, flagged]), axis=1) if len(flagged) else filled

    return Transform(
        run, [*(features[at].then(dtype) for at in kept.tolist()), *(Feature(dtype=dtype) for _ in flagged)]
    )


# -- encoders --------------------------------------------------------------------------------------


class _Lookup:
    """A function from a column to the value of each cell's category. It raises Declined."""

    def __init__(self, feature: Feature, values: Mapping[Any, float], unknown: float) -> None:
        feature.probes.extend(values)
        by_code = {feature.code(category): value for category, value in values.items()}
        codes = np.array(sorted(code for code in by_code if code == code))
        self._by_code, self._unknown = by_code, unknown
        self._missing = next((value for code, value in by_code.items() if code != code), unknown)
        # A known code falls between two edges of its own. NaN sorts last.
        self._edges = np.append(np.column_stack((codes, np.nextafter(codes, np.inf))), np.nan)
        self._table = np.full(len(self._edges) + 1, unknown, float)
        self._table[1:-1:2] = [by_code[code] for code in codes.tolist()]
        self._table[-1] = self._missing
        self._rejects = bool((self._table == _REJECTED).any())

    def __call__(self, column: Array) -> Array:
        found: Array = self._table[self._edges.searchsorted(column, "right")]
        if self._rejects:
            decline_if(found == _REJECTED)
        return found

    def of_cell(self, cell: float) -> float:
        """For a single row, without the overhead of arrays."""
        found = self._by_code.get(cell, self._unknown) if cell == cell else self._missing
        if found == _REJECTED:
            raise Declined(np.ones(1, bool))
        return found


def _positions(step: Any, at: int, categories: Sequence[Any]) -> tuple[dict[Any, float], int | None]:
    """The position of each category of a column, and the one that infrequent ones share."""
    grouped = getattr(step, "infrequent_categories_", None)
    rare = [] if grouped is None or grouped[at] is None else grouped[at].tolist()
    is_rare = {one if one == one else math.nan for one in rare}.__contains__
    frequent = [one for one in categories if not is_rare(one if one == one else math.nan)]
    positions: dict[Any, float] = {one: place for place, one in enumerate(frequent)}
    return positions | dict.fromkeys(rare, len(frequent)), len(frequent) if rare else None


def _ordinal_encoder(step: Any, features: Sequence[Feature]) -> Transform:
    unknown = _REJECTED if step.handle_unknown == "error" else step.unknown_value
    lookups = {}
    for at, (feature, categories) in enumerate(zip(features, step.categories_, strict=True)):
        present = [one for one in categories.tolist() if one == one]
        missing = {math.nan: step.encoded_missing_value} if len(present) < len(categories) else {}
        lookups[at] = _Lookup(feature, _positions(step, at, present)[0] | missing, unknown)
    return _recoded(lookups, features, np.dtype(step.dtype))


def _target_encoder(step: Any, features: Sequence[Feature]) -> Transform:
    means, lookups = np.atleast_1d(step.target_mean_), []  # with more than two classes, each has its own column
    for at, encodings in enumerate(step.encodings_):
        column, target = divmod(at, len(means))
        values = dict(zip(step.categories_[column].tolist(), encodings.tolist(), strict=True))
        lookups.append((column, _Lookup(features[column], values, means[target])))
    return Transform(
        lambda matrix: np.array([look_up(matrix[:, column]) for column, look_up in lookups]).T,
        [Feature() for _ in lookups],
    )


def booster_categories(booster: Booster, given: Transform) -> Transform:
    """`given`, and then the codes of the booster's pandas categoricals. Raises Unsupported."""
    if len(given.features) != booster.width:
        raise Unsupported("its inputs are not the columns that it was trained with")
    lookups = {}
    for at, known in booster.categories.items():
        is_guess = booster.is_guess(at)  # then only a known number shows that the column is the right one
        codes = {category: float(code) for code, category in enumerate(known)}
        codes |= {} if is_guess and given.features[at].codes is None else {math.nan: math.nan}
        lookups[at] = _Lookup(given.features[at], codes, _REJECTED if booster.is_strict or is_guess else math.nan)
    recoded = _recoded(lookups, given.features, FLOAT64)
    return Transform(partial(_in_turn, [given.run, recoded.run]), recoded.features) if lookups else given


def _recoded(lookups: Mapping[int, Step], features: Sequence[Feature], dtype: np.dtype[Any]) -> Transform:
    def run(matrix: Array) -> Array:
        matrix = matrix.copy()
        for at, look_up in lookups.items():
            matrix[:, at] = look_up(matrix[:, at])
        return matrix

    return Transform(run, [Feature(dtype=dtype) if at in lookups else one for at, one in enumerate(features)])


def _one_hot_encoder(step: Any, features: Sequence[Feature]) -> Transform:
    lookups, width, nowhere = [], 0, -1
    for at, (feature, categories) in enumerate(zip(features, step.categories_, strict=True)):
        known = categories.tolist()
        positions, rare = _positions(step, at, known)
        kept = sorted(set(positions.values()))
        if step.drop_idx_ is not None and step.drop_idx_[at] is not None:
            kept.remove(positions[known[step.drop_idx_[at]]])
        columns: dict[float | None, int] = {position: width + column for column, position in enumerate(kept)}
        unknown = {"error": _REJECTED, "ignore": nowhere}.get(step.handle_unknown, columns.get(rare, nowhere))
        lookups.append(_Lookup(feature, {one: columns.get(to, nowhere) for one, to in positions.items()}, unknown))
        width += len(kept)

    def run(matrix: Array) -> Array:
        encoded, rows = np.zeros((len(matrix), width + 1)), np.arange(len(matrix))  # the last column is nowhere
        if len(matrix) == 1:
            places = map(_Lookup.of_cell, lookups, matrix[0].tolist())
            encoded.put(list(map(int, places)), 1)
        else:
            for at, look_up in enumerate(lookups):
                encoded[rows, look_up(matrix[:, at]).astype(np.intp)] = 1
        return encoded[:, :width]

    is_sparse = step.sparse_output if hasattr(step, "sparse_output") else step.sparse  # its name until 1.2
    return Transform(run, [Feature(dtype=np.dtype(step.dtype)) for _ in range(width)], is_sparse)


COMPILERS: Final[dict[str, Callable[[Any, Sequence[Feature]], Transform]]] = {
    **dict.fromkeys(_SELECTORS, _selector),
    "sklearn.ColumnTransformer": _column_transformer,
    "sklearn.FunctionTransformer": _function,
    "sklearn.MaxAbsScaler": _scaler,
    "sklearn.MinMaxScaler": _min_max_scaler,
    "sklearn.OneHotEncoder": _one_hot_encoder,
    "sklearn.OrdinalEncoder": _ordinal_encoder,
    "sklearn.RobustScaler": lambda step, features: _scaler(step, features, step.center_),
    "sklearn.SimpleImputer": _imputer,
    "sklearn.StandardScaler": _standard_scaler,
    "sklearn.TargetEncoder": _target_encoder,
}
