"""Compiles XGBoost, LightGBM and CatBoost models.

Each link has its library's operations and precision. XGBoost computes in float32, and there 1 - p
has few digits left if p is near 1.
"""

from __future__ import annotations

import math
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import msgspec
import numpy as np

from idunno.plugins.runtimes.compiled.parts import (
    Estimator,
    Step,
    Transform,
    Unsupported,
    ordered_softmax,
    two_classes,
    unchanged,
)
from idunno.plugins.runtimes.compiled.trees import kernel_of
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.tabular.estimators import catboost_loss, labels_of
from idunno.plugins.runtimes.trees import catboost, lightgbm, xgboost
from idunno.plugins.runtimes.trees.ensemble import Ensemble
from idunno.plugins.runtimes.trees.kernel import exp

XGBOOST: Final = frozenset(
    f"xgboost.{name}"
    for name in ("Booster", "XGBClassifier", "XGBRanker", "XGBRegressor", "XGBRFClassifier", "XGBRFRegressor")
)
LIGHTGBM: Final = frozenset(f"lightgbm.{name}" for name in ("Booster", "LGBMClassifier", "LGBMRanker", "LGBMRegressor"))
CATBOOST: Final = frozenset(f"catboost.CatBoost{name}" for name in ("", "Classifier", "Ranker", "Regressor"))
CATBOOST_LEAVES_MAX: Final = 2_000_000
"""Its JSON takes a second, and 100 MB, for each million."""


def _sigmoid(scores: Array) -> Array:
    probabilities: Array = 1 / (1 + exp(-scores))
    return probabilities


def _softmax(scores: Array) -> Array:
    return ordered_softmax(scores, exp)


def _of_probabilities(classes: Array, link: Step) -> dict[str, Step]:
    """The methods of a classifier that predicts its most probable class."""

    def probabilities(scores: Array) -> Array:
        return two_classes(link(scores)) if scores.shape[1] == 1 else link(scores)

    return {
        "predict": lambda scores: classes.take(probabilities(scores).argmax(axis=1)),
        "predict_proba": probabilities,
    }


# -- XGBoost ---------------------------------------------------------------------------------------


def of_xgboost(model: Any, given: Transform, rounds: int, marker: float) -> Estimator:
    """`rounds`: those that a Booster uses; 0: all. `marker`: the number for a missing value."""
    booster = model.get_booster() if hasattr(model, "get_booster") else model
    config = msgspec.json.decode(booster.save_config())["learner"]
    if config["gradient_booster"]["name"] == "gblinear":
        raise Unsupported("gblinear has no compiled form")
    missing = [0.0] if given.is_sparse else []  # a sparse matrix does not hold its zeros
    missing += [] if math.isnan(marker) else [marker]
    if booster is not model:
        rounds = int(booster.attr("best_iteration") or -1) + 1
    start, document = _initial_margins(booster), (booster[:rounds] if rounds else booster).save_raw("json")
    groups = xgboost.groups_of(document, None if booster is model else start)
    ensemble = Ensemble(groups, start, booster.num_features(), rounds_inputs=True)
    kernel = kernel_of(ensemble, given.features)

    def with_missing(matrix: Array, offsets: Array | None = None) -> Array:
        matrix = matrix.astype(np.float32)
        matrix[np.isin(matrix, np.array(missing, np.float32))] = np.nan
        return kernel(matrix, offsets)

    methods = _xgboost_methods(model, config["objective"]["name"], len(start))
    if hasattr(model, "predict_proba") and labels_of(model) != list(map(str, range(model.n_classes_))):
        position, classes = methods["predict"], model.classes_  # until 1.5, a classifier took any labels
        methods["predict"] = lambda margins: classes.take(position(margins))
    return Estimator(with_missing if missing else kernel, methods)


def _initial_margins(booster: Any) -> Array:
    """How they follow from base_score depends on objective and release. So the library is asked
    what it predicts if all leaves are zero."""
    document = msgspec.json.decode(booster[:1].save_raw("json").replace(b"NaN", b"0.0"))
    stored = document["learner"]["gradient_booster"]
    for tree in stored.get("gbtree", stored)["model"]["trees"]:
        for values in tree.keys() & {"split_conditions", "base_weights", "leaf_weights"}:
            tree[values] = [-0.0] * len(tree[values])
    empty = type(booster)(model_file=bytearray(msgspec.json.encode(document)))
    margins = empty.inplace_predict(
        np.zeros((1, booster.num_features())), predict_type="margin", validate_features=False
    )
    return np.array(margins, np.float32).reshape(-1)


def _xgboost_methods(model: Any, objective: str, scores: int) -> dict[str, Step]:
    link: Step = unchanged
    if objective in ("binary:logistic", "reg:logistic"):
        link = lambda margins: _sigmoid(np.maximum(margins, np.float32(-88.7)))  # noqa: E731
    elif objective in ("count:poisson", "reg:gamma", "reg:tweedie", "survival:aft", "survival:cox"):
        link = exp
    elif objective == "multi:softprob":
        link = _softmax
    elif objective == "multi:softmax":
        link = lambda margins: margins.argmax(axis=1).astype(np.float32)  # noqa: E731
    elif objective == "binary:hinge":
        link = lambda margins: (margins > 0).astype(np.float32)  # noqa: E731
    if not hasattr(model, "predict_proba"):
        return {"predict": link}
    if objective == "multi:softmax":
        from scipy.special import softmax

        return {"predict": lambda margins: link(margins).astype(np.int32), "predict_proba": lambda m: softmax(m, 1)}
    if scores > 1 and model.n_classes_ == 2:  # a 0 or 1 for each of several labels
        return {"predict": lambda margins: (link(margins) > 0.5).astype(float), "predict_proba": link}
    if scores > 1:
        return {"predict": lambda margins: link(margins).argmax(axis=1), "predict_proba": link}
    return {
        "predict": lambda margins: (link(margins) > 0.5).astype(int),
        "predict_proba": lambda margins: two_classes(link(margins)),
    }


# -- LightGBM --------------------------------------------------------------------------------------


def of_lightgbm(model: Any, given: Transform) -> Estimator:
    booster = getattr(model, "booster_", model)
    if booster is not model and (
        callable(model.objective) or any(key.startswith("pred") for key in model.get_params())
    ):
        raise Unsupported("LightGBM has no compiled form with a custom objective or with prediction parameters")
    text = booster.model_to_string()  # up to its best iteration, as `predict`
    header, ensemble = lightgbm.read(text, is_sparse=given.is_sparse)
    kernel, objective = kernel_of(ensemble, given.features), header.get("objective", "custom")
    convert = _softmax if objective.startswith("multiclass ") else lightgbm.link_of(objective, exp)
    rounds = len(ensemble.groups[0]) if "average_output" in header else 1

    def link(scores: Array) -> Array:
        return convert(scores if rounds == 1 else scores / rounds)

    methods: dict[str, Step] = {"predict": link}
    if hasattr(model, "predict_proba"):
        methods = _of_probabilities(model.classes_, link) | {"decision_function": unchanged}
    return Estimator(kernel, methods, allows_infinite=True)


# -- CatBoost --------------------------------------------------------------------------------------


def of_catboost(model: Any, given: Transform) -> Estimator:
    if model.get_cat_feature_indices() or model.get_text_feature_indices() or model.get_embedding_feature_indices():
        raise Unsupported("CatBoost has no compiled form with categorical, text or embedding features")
    if model.get_tree_leaf_counts().sum() > CATBOOST_LEAVES_MAX:
        raise Unsupported(f"its trees have more than {CATBOOST_LEAVES_MAX:,} leaves")
    with TemporaryDirectory() as folder:
        model.save_model(str(path := Path(folder, "model.json")), format="json")
        ensemble, scale, bias = catboost.read(path.read_bytes(), len(model.feature_names_))
    if catboost_loss(model).startswith("MultiClass") and len(model.classes_) > len(ensemble.start):
        raise Unsupported("CatBoost has no compiled form with classes that its training data lacked")
    kernel = kernel_of(ensemble, given.features)

    def score(matrix: Array, offsets: Array | None = None) -> Array:
        scores: Array = kernel(matrix) * scale + bias
        return scores if offsets is None else scores + offsets.astype(np.float32)  # as a Pool holds them

    return Estimator(score, _catboost_methods(model), allows_infinite=True)


def _catboost_methods(model: Any) -> dict[str, Step]:
    loss = catboost_loss(model)
    if hasattr(model, "predict_proba"):
        if loss in ("MultiLogloss", "MultiCrossEntropy"):
            return {"predict": lambda scores: (scores > 0).astype(np.int64), "predict_proba": _sigmoid}
        is_softmax = loss == "MultiClass" or (len(model.classes_) > 2 and loss != "MultiClassOneVsAll")
        methods = _of_probabilities(model.classes_, _softmax if is_softmax else _sigmoid)
        if not loss.startswith("MultiClass") and (threshold := model.get_probability_threshold()) != 0.5:
            classes = model.classes_
            methods["predict"] = lambda scores: classes.take(_sigmoid(scores) > threshold)
        return methods
    has_link = type(model).__name__ == "CatBoostRegressor" and model.get_metadata().get("params")  # a sum has none
    if has_link and loss in ("Poisson", "Tweedie"):
        return {"predict": exp}
    if has_link and loss == "RMSEWithUncertainty":  # a mean and a variance
        return {"predict": lambda scores: np.column_stack((scores[:, 0], exp(2 * scores[:, 1])))}
    return {"predict": unchanged}
