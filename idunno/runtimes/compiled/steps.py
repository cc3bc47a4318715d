# Compiles scikit-learn's transformers: scalers, imputers, encoders, and their combinations.
#
# Rule 1: arithmetic is the library's, operation by operation, so that a value falls on the same
#         side of a tree's threshold.
from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from functools import partial
from typing import Any, Final

import numpy as np

from idunno.inputs.common.rows import Array
from idunno.runtimes.common.tables import class_of
from idunno.runtimes.compiled.parts import (
    Feature,
    Step,
    Transform,
    Unsupported,
    decline_if,
    require_numbers,
    unchanged,
)

_REJECTED: Final = -math.inf
"""In a lookup table: the library raises an error for this value."""


def steps_of(model: Any) -> list[Any]:
    """The steps that rows pass, in their order."""
    if class_of(model).startswith("sklearn.") and class_of(model).endswith("SearchCV"):
        return steps_of(model.best_estimator_)
    if class_of(model) == "sklearn.Pipeline":
        return [inner for _, step in model.steps for inner in steps_of(step)]
    if "sklearn.HistGradientBoosting" in class_of(model) and getattr(model, "_preprocessor", None) is not None:
        encoding = copy(model._preprocessor)  # its other part only validates the numbers
        encoding.transformers_ = [
            (label, part if label == "encoder" else "passthrough", taken)
            for label, part, taken in encoding.transformers_
        ]
        return [encoding, model]
    is_identity = class_of(model) == "sklearn.FunctionTransformer" and model.func is None and not model.validate
    return [] if is_identity or model in (None, "passthrough") else [model]


def used_columns(first: Any, count: int) -> Sequence[int]:
    """The positions of the columns that a model's first step does not drop."""
    if class_of(first) != "sklearn.ColumnTransformer":
        return range(count)
    kept = (label for label, part, _ in first.transformers_ if part != "drop")
    return sorted({at for label in kept for at in first._transformer_to_input_indices[label]})


def compile_steps(steps: Sequence[Any], features: Sequence[Feature]) -> Transform:
    """Raises Unsupported."""
    done, runs = Transform(unchanged, features), []
    for step in steps:
        if class_of(step) not in _COMPILERS:
            raise Unsupported(f"{type(step).__name__} has no compiled form")
        if done.is_sparse:
            raise Unsupported(f"{type(step).__name__} has no compiled form for a sparse matrix")
        if np.dtype(getattr(step, "dtype", float)).name in ("float16", "float32") and step is not steps[-1]:
            raise Unsupported(f"the steps after {type(step).__name__} compute in less than 64 bits")
        done = _COMPILERS[class_of(step)](step, done.features)
        runs.append(done.run)
    return Transform(runs[0] if len(runs) == 1 else partial(_in_turn, runs), done.features, done.is_sparse)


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
    )


# -- scalers and imputers --------------------------------------------------------------------------


def _standard_scaler(step: Any, features: Sequence[Feature]) -> Transform:
    return _scaler(step, features, step.mean_ if step.with_mean else None)


def _scaler(step: Any, features: Sequence[Feature], centre: Array | None = None) -> Transform:
    require_numbers(features, step.n_features_in_)
    minus = np.zeros(len(features)) if centre is None else centre
    by = np.ones(len(features)) if step.scale_ is None else step.scale_
    made = [one.then(1 / scale, -mean / scale) for one, mean, scale in zip(features, minus, by, strict=True)]
    return Transform(_clipped(step, lambda matrix: (matrix - minus) / by, -1, 1), made)


def _min_max_scaler(step: Any, features: Sequence[Feature]) -> Transform:
    require_numbers(features, step.n_features_in_)
    made = [one.then(scale, offset) for one, scale, offset in zip(features, step.scale_, step.min_, strict=True)]
    return Transform(_clipped(step, lambda matrix: matrix * step.scale_ + step.min_, *step.feature_range), made)


def _clipped(step: Any, run: Step, low: float, high: float) -> Step:
    return (lambda matrix: run(matrix).clip(low, high)) if getattr(step, "clip", False) else run


def _imputer(step: Any, features: Sequence[Feature]) -> Transform:
    if step.statistics_.dtype == np.float32:
        raise Unsupported("SimpleImputer was fitted in 32 bits")
    marker = math.nan if type(step.missing_values).__name__ == "NAType" else step.missing_values
    for feature in features:
        feature.types.discard(np.dtype(bool))  # it rejects them
    markers = np.array([one.code(marker) for one in features])
    fills = np.array([one.code(fill) for one, fill in zip(features, step.statistics_, strict=True)])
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

    return Transform(run, [*(features[at] for at in kept.tolist()), *(Feature() for _ in flagged)])


# -- encoders --------------------------------------------------------------------------------------


def _lookup(feature: Feature, values: Mapping[Any, float], unknown: float) -> Step:
    """A function from a column to the value of each cell's category."""
    feature.probes.extend(values)
    by_code = {feature.code(category): value for category, value in values.items()}
    codes = np.array(sorted(code for code in by_code if code == code))
    # A known code falls between two edges of its own. NaN sorts last.
    edges = np.append(np.column_stack((codes, np.nextafter(codes, np.inf))), np.nan)
    table = np.full(len(edges) + 1, unknown, float)
    table[1:-1:2] = [by_code[code] for code in codes.tolist()]
    table[-1] = next((value for code, value in by_code.items() if code != code), unknown)
    rejects = bool((table == _REJECTED).any())

    def look_up(column: Array) -> Array:
        found: Array = table[edges.searchsorted(column, "right")]
        if rejects:
            decline_if(found == _REJECTED)
        return found

    return look_up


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
        lookups[at] = _lookup(feature, _positions(step, at, present)[0] | missing, unknown)
    return _recoded(lookups, features)


def booster_categories(known: Mapping[str, Sequence[Any]], features: Sequence[Feature], *, strict: bool) -> Transform:
    """The codes of pandas categoricals. `strict`: an unknown one is rejected, not missing."""
    lookups = {}
    for at, feature in enumerate(features):
        if feature.name in known:
            codes = {category: float(code) for code, category in enumerate(known[feature.name])}
            lookups[at] = _lookup(feature, codes | {math.nan: math.nan}, _REJECTED if strict else math.nan)
    return _recoded(lookups, features)


def _recoded(lookups: Mapping[int, Step], features: Sequence[Feature]) -> Transform:
    def run(matrix: Array) -> Array:
        matrix = matrix.copy()
        for at, look_up in lookups.items():
            matrix[:, at] = look_up(matrix[:, at])
        return matrix

    return Transform(run, [Feature() if at in lookups else one for at, one in enumerate(features)])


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
        lookups.append(_lookup(feature, {one: columns.get(to, nowhere) for one, to in positions.items()}, unknown))
        width += len(kept)

    def run(matrix: Array) -> Array:
        encoded, rows = np.zeros((len(matrix), width + 1)), np.arange(len(matrix))  # the last column is nowhere
        for at, look_up in enumerate(lookups):
            encoded[rows, look_up(matrix[:, at]).astype(np.intp)] = 1
        return encoded[:, :width]

    return Transform(run, [Feature() for _ in range(width)], step.sparse_output)


_COMPILERS: Final[dict[str, Callable[[Any, Sequence[Feature]], Transform]]] = {
    "sklearn.ColumnTransformer": _column_transformer,
    "sklearn.MaxAbsScaler": _scaler,
    "sklearn.MinMaxScaler": _min_max_scaler,
    "sklearn.OneHotEncoder": _one_hot_encoder,
    "sklearn.OrdinalEncoder": _ordinal_encoder,
    "sklearn.RobustScaler": lambda step, features: _scaler(step, features, step.center_),
    "sklearn.SimpleImputer": _imputer,
    "sklearn.StandardScaler": _standard_scaler,
}
