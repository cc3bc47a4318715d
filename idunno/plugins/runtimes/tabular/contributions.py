"""Computes the contributions of boosters and linear models.

Rule 1: they are those of the last step, for the features that it gets.
Rule 2: a booster's values are its library's. Each call checks that they add up to the raw score,
        since the libraries return other numbers for some of their settings.
Rule 3: an offset is part of the base value.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeAlias

import numpy as np

from idunno.plugins.runtimes.interface.loading import Contributions, Explainer
from idunno.plugins.runtimes.tabular.boosters import Booster, CatBoost, LightGBM, XGBoost, best_rounds
from idunno.plugins.runtimes.tabular.columns import Offset
from idunno.plugins.runtimes.tabular.estimators import class_of, labels_of
from idunno.plugins.runtimes.tabular.walk import Walk, split_last

TOLERANCE: Final = 1e-3
"""Relative to the sum of the magnitudes. XGBoost adds thousands of trees in float32."""
CATBOOST_STEPS_MAX: Final = 10_000_000
"""These take about four seconds on one core."""
_LINEAR_MODULES: Final = ("sklearn.linear_model", "sklearn.svm", "sklearn.discriminant_analysis")
_Compute: TypeAlias = Callable[[Any], Any]
"""From the last step's input to `Contributions.values`."""


def explainer_of(model: Any, walk: Walk) -> Explainer:
    """For the batch that `model` takes."""
    steps, last = _split_scorer(model)
    booster, classes = walk.boosters.get(id(last)), labels_of(last)
    if isinstance(booster, LightGBM) and booster.has_linear_trees:
        return Explainer(why_not="LightGBM computes none for linear trees")
    if booster is not None:
        shap = _lightgbm if isinstance(booster, LightGBM) else _catboost
        call = partial(_xgboost, has_offset=bool(walk.offset)) if isinstance(booster, XGBoost) else shap
        compute, size = partial(call, last, booster), booster.width * max(1, len(classes))
    elif _is_linear(last):
        compute, size = partial(_linear, last), int(np.prod(last.coef_.shape))
    else:
        return Explainer(why_not=f"it predicts with {type(last).__name__}")
    own_names = booster.names if booster is not None else list(getattr(last, "feature_names_in_", ()))
    rows_min = _catboost_rows(last) if isinstance(booster, CatBoost) else 1
    return Explainer(_Steps(steps, compute, own_names, classes, walk.offset), size, rows_min)


def _split_scorer(model: Any) -> tuple[list[Any], Any]:
    """Like `split_last`, but looks into the wrappers that only act on an estimator's score."""
    steps, last = split_last(model)
    if class_of(last) in ("sklearn.TunedThresholdClassifierCV", "sklearn.FixedThresholdClassifier"):
        inner, last = _split_scorer(getattr(last, "estimator_", last.estimator))  # it may have come fitted
    elif class_of(last) == "sklearn.TransformedTargetRegressor":
        inner, last = _split_scorer(last.regressor_)
    else:
        return steps, last
    return steps + inner, last


def _catboost_rows(model: Any) -> int:
    """With more rows than a tree has leaves, CatBoost first computes the values of all leaves, and
    is then a hundred times faster for each row. For deep trees that would exceed the timeout."""
    leaves = model.get_tree_leaf_counts().astype(float)
    return 8_192 if (leaves**2).sum() * max(1, len(labels_of(model)) - 1) <= CATBOOST_STEPS_MAX else 1


@dataclass(eq=False)
class _Steps:
    steps: Sequence[Any]
    compute: _Compute
    own_names: Sequence[str]
    classes: Sequence[str]
    offset: Offset | None
    features: Sequence[str] = ()

    def __call__(self, batch: Any, names: Sequence[str] = ()) -> Contributions:
        if self.offset is not None:
            batch, offsets = self.offset.split(batch)
            names = [name for name in names if name != self.offset.name or self.offset.is_feature]
        for step in self.steps:
            batch = step.transform(batch)
        values = self.compute(batch)
        if self.offset is not None:
            values[:, 0, -1] += offsets
        self.features = self.features or self._name_features(names, values.shape[2] - 1)
        return Contributions(values, self.features, self.classes)

    def _name_features(self, inputs: Sequence[str], width: int) -> list[str]:
        names: Any = list(inputs) or None
        for step in () if self.own_names else self.steps:
            try:
                names = step.get_feature_names_out(getattr(step, "feature_names_in_", names))
            except (AttributeError, TypeError, ValueError):  # the step does not say what it makes
                names = None
        found = list(map(str, self.own_names or (() if names is None else names)))
        return found if len(found) == len(set(found)) == width else [f"x{at}" for at in range(width)]


def _is_linear(model: Any) -> bool:
    if not type(model).__module__.startswith(_LINEAR_MODULES) or not hasattr(model, "intercept_"):
        return False
    scores_pairs = hasattr(model, "support_") and len(labels_of(model)) > 2
    return hasattr(model, "coef_") and not scores_pairs


def _linear(model: Any, table: Any) -> Any:
    weights, rows = np.atleast_2d(_dense(model.coef_)), _dense(table)
    values = np.empty((len(rows), len(weights), rows.shape[1] + 1))
    values[..., :-1] = rows[:, None, :] * weights + 0.0  # without negative zeros
    values[..., -1] = model.intercept_
    return values


def _xgboost(model: Any, columns: Booster, table: Any, has_offset: bool) -> Any:
    import xgboost

    booster = model.get_booster() if hasattr(model, "get_booster") else model
    rounds = columns.rounds if booster is model else best_rounds(booster)
    types = None if hasattr(table, "columns") else booster.feature_types
    matrix = xgboost.DMatrix(
        columns.with_categoricals(table), missing=columns.missing, feature_types=types, enable_categorical=True
    )
    if has_offset:  # it takes the place of base_score
        matrix.set_base_margin(np.zeros(matrix.num_row()))
    predict = partial(booster.predict, matrix, iteration_range=(0, rounds), validate_features=False)
    return _checked(predict(pred_contribs=True), predict(output_margin=True))


def _lightgbm(model: Any, columns: Booster, table: Any) -> Any:
    booster = getattr(model, "booster_", model)
    values = booster.predict(table, pred_contrib=True)
    if isinstance(values, list):  # a sparse matrix for each class
        values = np.stack(list(map(_dense, values)), axis=1)
    values = _checked(values, booster.predict(table, raw_score=True))
    if isinstance(columns, LightGBM) and columns.is_forest:  # it predicts the mean of the trees, but explains their sum
        return values / (booster.best_iteration if booster.best_iteration > 0 else booster.current_iteration())
    return values


def _catboost(model: Any, columns: Booster, table: Any) -> Any:
    import catboost

    assert isinstance(columns, CatBoost)
    pool = columns.pool(table)
    values = model.get_feature_importance(pool, type="ShapValues", thread_count=columns.threads)
    return _checked(values, catboost.CatBoost.predict(model, pool, "RawFormulaVal", thread_count=1))


def _checked(values: Any, raw: Any) -> Any:
    """Raises ValueError."""
    raw = np.reshape(raw, (len(raw), -1))
    values = _dense(values).reshape(*raw.shape, -1)
    if (np.abs(values.sum(axis=2) - raw) > TOLERANCE * (np.abs(values).sum(axis=2) + TOLERANCE)).any():
        raise ValueError("the library's contributions do not add up to this model's raw score: omit the parameter")
    return values


def _dense(table: Any) -> Any:
    return np.asarray(table.toarray() if hasattr(table, "toarray") else table, float)
