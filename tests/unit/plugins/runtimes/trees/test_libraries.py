"""Generated models of each library and objective, against that library.

The rows lie on and beside the thresholds in the library's own description of its trees, and have
missing values, infinities, negative zeros and unseen categories.
"""

from __future__ import annotations

import json
import re
from importlib import import_module

import numpy as np
import pytest

from idunno.models.signature import TensorSpec
from idunno.plugins.runtimes.compiled.inputs import Inputs, Layout
from idunno.plugins.runtimes.compiled.model import CompiledModel, steps_to_compile
from idunno.plugins.runtimes.trees import kernel
from tests.support.seeds import seeds
from tests.unit.plugins.runtimes.trees.generated import around, assert_same_bits

pytestmark = pytest.mark.filterwarnings("ignore")
WIDTH = 5
"""Column 0 holds categories, and column 1 many zeros."""
TINY = float(np.float32(1e-35))

NUMBERS_ONLY = {"feature_types": None, "enable_categorical": False}
XGBOOST_LOSSES = {
    "value": "reg:squarederror reg:absoluteerror reg:pseudohubererror",
    "positive": "reg:squaredlogerror count:poisson reg:gamma reg:tweedie survival:cox",
    "two": "reg:logistic binary:hinge binary:logitraw",
}
LIGHTGBM_LOSSES = {
    "value": "regression regression_l1 huber fair quantile mape",
    "positive": "poisson gamma tweedie",
    "two": "cross_entropy cross_entropy_lambda",
}
CATBOOST_LOSSES = {"value": "RMSE MAE RMSEWithUncertainty", "positive": "Poisson", "values": "MultiRMSE"}


def each(name, key, losses):
    return [(name, target, {key: loss}) for target, some in losses.items() for loss in some.split()]


CASES = [
    *each("XGBRegressor", "objective", XGBOOST_LOSSES),
    ("XGBRegressor", "value", {"objective": "reg:quantileerror", "quantile_alpha": np.array([0.1, 0.9])}),
    ("XGBRegressor", "values", {}),
    ("XGBRegressor", "values", {"multi_strategy": "multi_output_tree", **NUMBERS_ONLY}),
    ("XGBRegressor", "value", {"grow_policy": "lossguide", "max_depth": 0, "max_leaves": 300, "min_child_weight": 0}),
    ("XGBRegressor", "value", {"tree_method": "exact", "gamma": 2, **NUMBERS_ONLY}),
    ("XGBRegressor", "value", {"missing": 0.0}),
    *(("XGBClassifier", target, {}) for target in ("two", "many", "labels")),
    *(("XGBClassifier", target, {"booster": "dart", "rate_drop": 0.3}) for target in ("two", "many")),
    ("XGBClassifier", "two", {"rate_drop": 0.3}),  # from 3.3 on, this alone selects DART
    ("XGBClassifier", "many", {"objective": "multi:softmax", "num_parallel_tree": 2}),
    ("XGBClassifier", "many", {"multi_strategy": "multi_output_tree", **NUMBERS_ONLY}),
    ("XGBRFClassifier", "two", {}),
    ("XGBRanker", "two", {}),
    *each("LGBMRegressor", "objective", LIGHTGBM_LOSSES),
    ("LGBMRegressor", "positive", {"reg_sqrt": True}),
    ("LGBMRegressor", "value", {"zero_as_missing": True}),
    ("LGBMRegressor", "value", {"use_missing": False, "max_bin": 1000, "num_leaves": 300}),
    ("LGBMRegressor", "value", {"min_child_samples": 10_000}),
    *(("LGBMClassifier", target, {}) for target in ("two", "many")),
    ("LGBMClassifier", "two", {"sigmoid": 0.7, "boosting_type": "dart"}),
    ("LGBMClassifier", "two", {"boosting_type": "rf", "subsample": 0.6, "subsample_freq": 1}),
    ("LGBMClassifier", "many", {"objective": "multiclassova"}),
    ("LGBMRanker", "two", {}),
    *each("CatBoostRegressor", "loss_function", CATBOOST_LOSSES),
    *(("CatBoostClassifier", "two", {"grow_policy": one}) for one in ("SymmetricTree", "Depthwise", "Lossguide")),
    ("CatBoostClassifier", "two", {"nan_mode": "Max", "depth": 10, "iterations": 2}),
    *each("CatBoostClassifier", "loss_function", {"many": "MultiClass MultiClassOneVsAll", "labels": "MultiLogloss"}),
    *((f"{name}Classifier", "many", {}) for name in ("DecisionTree", "ExtraTrees", "RandomForest")),
    *(("RandomForestClassifier", target, {}) for target in ("two", "labels")),
    *((f"{name}Regressor", target, {}) for name in ("ExtraTrees", "RandomForest") for target in ("value", "values")),
    *((f"{name}GradientBoostingClassifier", target, {}) for name in ("", "Hist") for target in ("two", "many")),
    *((f"{name}Classifier", "nine", {}) for name in ("XGB", "LGBM", "GradientBoosting", "HistGradientBoosting")),
    *each("GradientBoostingRegressor", "loss", {"value": "squared_error absolute_error huber quantile"}),
    *each("HistGradientBoostingRegressor", "loss", {"value": "squared_error absolute_error", "positive": "gamma"}),
]


def fitted(name, target, settings, random):
    count = 500
    rows = random.normal(size=(count, WIDTH)) * 10.0 ** random.integers(-3, 4, WIDTH)
    rows[:, 0], rows[:, 1] = random.integers(40, size=count), rows[:, 1] * (random.random(count) < 0.6)
    score = random.normal(size=40)[rows[:, 0].astype(int)] + (rows[:, 1:] / rows[:, 1:].std(axis=0)).sum(axis=1)
    score += (rows[:, 1] == 0) * 2
    if not name.startswith("Gradient"):
        gaps = (random.random(rows.shape) < 0.1) & (random.random(WIDTH) < 0.7)
        rows, score = np.where(gaps, np.nan, rows), score + gaps @ random.normal(size=WIDTH) * 3
    targets = {
        "two": (score > np.median(score)).astype(int),
        "many": score.argsort().argsort() * random.choice([3, 9]) // count,
        "nine": score.argsort().argsort() * 9 // count,  # numpy adds eight or more values in another order
        "labels": np.column_stack((score > 0, score > 1, np.abs(score) < 1)).astype(int),
        "value": score,
        "positive": np.exp(score / 4),
        "values": np.column_stack((score, np.abs(score))),
    }
    rounds, depth, fit = int(random.integers(3, 12)), int(random.integers(3, 8)), {}
    if name.startswith("XGB"):
        usual = {"n_estimators": rounds, "max_depth": depth, "feature_types": list("cqqqq"), "enable_categorical": True}
        module, usual = "xgboost", usual | {"n_jobs": 1, "max_cat_to_onehot": random.choice([1, 50])}
    elif name.startswith("LGBM"):
        usual = {"n_estimators": rounds, "num_leaves": 1 << depth, "min_child_samples": 2, "min_data_per_group": 2}
        module, usual, fit = "lightgbm", usual | {"n_jobs": 1, "verbose": -1}, {"categorical_feature": [0]}
    elif name.startswith("CatBoost"):
        usual = {"iterations": rounds, "depth": depth, "border_count": 20, "allow_writing_files": False}
        module, usual = "catboost", usual | {"thread_count": 1, "verbose": 0}
    elif name.startswith("Hist"):
        module, usual = "sklearn.ensemble", {"max_iter": rounds, "categorical_features": [0], "min_samples_leaf": 2}
    else:
        module, usual = ("sklearn.tree", {}) if "Decision" in name else ("sklearn.ensemble", {"n_estimators": rounds})
    fit |= {"group": [count // 10] * 10} if name.endswith("Ranker") else {}
    return getattr(import_module(module), name)(random_state=0, **usual | settings).fit(
        rows, targets[target], **fit
    ), rows


def thresholds_of(model):
    """Each split's column and threshold."""
    if hasattr(model, "get_booster"):
        trees = json.loads(model.get_booster().save_raw("json"))["learner"]["gradient_booster"]
        trees = trees.get("gbtree", trees)["model"]["trees"]
        parts = (zip(tree["split_indices"], np.float32(tree["split_conditions"]), strict=True) for tree in trees)
        return [split for part in parts for split in part]
    if hasattr(model, "booster_"):
        dump = json.dumps(model.booster_.dump_model())
        return [
            (int(at), float(on)) for at, on in re.findall(r'"split_feature": (\d),[^{]*"threshold": ([^,"]+),', dump)
        ]
    if hasattr(model, "get_borders"):
        return [(at, border) for at, borders in model.get_borders().items() for border in borders]
    if hasattr(model, "_predictors"):
        nodes = np.concatenate([one.nodes for round_ in model._predictors for one in round_])
        return list(zip(nodes["feature_idx"], nodes["num_threshold"], strict=True))
    trees = [one.tree_ for one in np.ravel(getattr(model, "estimators_", [model]))]
    return [split for tree in trees for split in zip(tree.feature, tree.threshold, strict=True) if split[0] >= 0]


def rows_for(model, training, random):
    rows, splits = training[random.integers(len(training), size=700)], thresholds_of(model)
    for column in range(WIDTH):
        values = [on for at, on in splits if at == column] + [TINY, -TINY]
        values += [-1, -0.5, 40, 77, 2**24, *range(40)] if column == 0 else []
        rows[:, column] = np.where(random.random(len(rows)) < 0.6, random.choice(values, len(rows)), rows[:, column])
    return around(rows, random)


def raw_scores(model, rows):
    """The sums of the leaves; None for a forest, whose outputs are their mean."""
    if hasattr(model, "get_booster"):
        return model.predict(rows, output_margin=True)
    if hasattr(model, "booster_"):
        return model.predict(rows, raw_score=True)
    if hasattr(model, "get_borders"):
        return model.predict(rows, prediction_type="RawFormulaVal")
    return (
        model._raw_predict(rows.astype("f8" if "Hist" in str(type(model)) else "f4"))
        if "Boost" in str(type(model))
        else None
    )


def compiled_of(model, methods):
    layout = Layout([TensorSpec("x", "float64", (None, WIDTH), 0)], None)
    return CompiledModel(steps_to_compile(model), {name: name for name in methods}, Inputs(layout, ()), {})


@pytest.mark.parametrize("round_", seeds(10))
@pytest.mark.parametrize(("name", "target", "settings"), CASES, ids=str)
@pytest.mark.sampled
def test_a_model_equals_its_library(monkeypatch, name, target, settings, round_):
    random = np.random.default_rng([round_, *f"{name}{target}{settings}".encode()])
    model, training = fitted(name, target, settings, random)
    has_one_array = hasattr(model, "predict_proba") and not isinstance(model.classes_, list)
    methods = ["predict", "predict_proba"] if has_one_array else ["predict"]
    compiled, rows = compiled_of(model, methods), rows_for(model, training, random)
    if not name.startswith(("LGBM", "CatBoost")):  # the library gets what it may reject
        assert compiled({"x": rows}) is None
        rows = rows[~(np.abs(rows) > 1e38).any(axis=1) & ~(np.isnan(rows).any(axis=1) & name.startswith("Gradient"))]

    for matrix in (rows.astype(np.float32), rows):
        if (raw := raw_scores(model, matrix)) is not None:
            assert_same_bits(compiled._scores({"x": matrix}).reshape(raw.shape), raw)
        found = compiled({"x": matrix})
        for method in methods:
            expected = getattr(model, method)(matrix)
            ours = found[method].reshape(expected.shape)
            if expected.dtype.kind == "f" and (name.startswith("CatBoost") or "lambda" in str(settings)):
                np.testing.assert_allclose(ours, expected, rtol=1e-12, atol=1e-15)  # another exp or log
            else:
                assert_same_bits(ours, expected, method)

    for variant in kernel.variants()[1:]:
        monkeypatch.setenv(kernel.VARIANT, variant)
        narrower = compiled_of(model, methods)({"x": rows})
        for method in methods:
            assert_same_bits(narrower[method], found[method], variant)
    for first, end in ((0, 1), (1, 2), (2, 9), (9, 80), (80, len(rows))):
        for method, part in compiled({"x": rows[first:end]}).items():
            assert_same_bits(part, found[method].reshape(len(rows), -1)[first:end].reshape(-1), method)
