# Compiles XGBoost and LightGBM models.
#
# Rule 1: XGBoost computes in float32. So do its links here, with the same operations: 1 - p has few
#         digits left if p is near 1.
from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
import numpy as np

from idunno.inputs.common.rows import Array
from idunno.runtimes.compiled.parts import (
    Estimator,
    Feature,
    Step,
    Transform,
    Unsupported,
    require_numbers,
    two_classes,
    unchanged,
)
from idunno.runtimes.compiled.trees import PROBED_TREES, Scorer, Tree, constant, probe_splits, probe_trees

XGBOOST: Final = frozenset(
    f"xgboost.{name}"
    for name in ("Booster", "XGBClassifier", "XGBRanker", "XGBRegressor", "XGBRFClassifier", "XGBRFRegressor")
)
LIGHTGBM: Final = frozenset(f"lightgbm.{name}" for name in ("Booster", "LGBMClassifier", "LGBMRanker", "LGBMRegressor"))
WALKED_BYTES_MAX: Final = 12 << 20
"""The size limit of an XGBoost model for a walk. Reading its trees takes about half a second."""


def of_xgboost(model: Any, given: Transform, rounds: int) -> Estimator:
    """`rounds`: those that a Booster uses; 0: all. Raises Unsupported."""
    booster = model.get_booster() if hasattr(model, "get_booster") else model
    require_numbers(given.features, booster.num_features())
    config = msgspec.json.decode(booster.save_config())["learner"]
    if config["gradient_booster"]["name"] == "gblinear":
        raise Unsupported("gblinear has no compiled form")
    if booster is not model:
        if model.missing is not None and model.missing == model.missing:
            raise Unsupported("XGBoost has no compiled form with a number for missing values")
        rounds = int(booster.attr("best_iteration") or -1) + 1

    def margins(matrix: Array) -> Array:
        found: Array = booster.inplace_predict(
            matrix, iteration_range=(0, rounds), predict_type="margin", validate_features=False
        )
        return found.reshape(len(matrix), -1)

    is_walked = config["gradient_booster"]["name"] == "gbtree" and len(booster.save_raw("ubj")) <= WALKED_BYTES_MAX
    used = booster[: (rounds or booster.num_boosted_rounds()) if is_walked else 1]
    groups = _xgboost_trees(used, given.features, is_walked=is_walked)
    methods = _xgboost_methods(model, config["objective"]["name"])
    return Estimator(Scorer(margins, groups, len(given.features)), methods, np.float32, True, given.is_sparse)


def _xgboost_trees(booster: Any, features: Sequence[Feature], *, is_walked: bool) -> list[list[Tree]]:
    """The trees for each score; none if they cannot be walked."""
    stored = msgspec.json.decode(booster.save_raw("json"))["learner"]["gradient_booster"]
    stored = stored.get("gbtree", stored)["model"]
    trees = list(map(_xgboost_tree, stored["trees"]))
    probe_trees(features, trees)
    if not is_walked or any(int(tree["tree_param"]["size_leaf_vector"]) > 1 for tree in stored["trees"]):
        return []
    return [
        [constant(first), *(tree for tree, score in zip(trees, stored["tree_info"], strict=True) if score == at)]
        for at, first in enumerate(_initial_margins(booster))
    ]


def _initial_margins(booster: Any) -> Array:
    """How they follow from base_score depends on objective and release. So the library is asked
    what it predicts if all leaves are zero."""
    document = msgspec.json.decode(booster[:1].save_raw("json"))
    for tree in document["learner"]["gradient_booster"]["model"]["trees"]:
        tree["split_conditions"] = [0.0] * len(tree["split_conditions"])
    empty, row = (
        type(booster)(model_file=bytearray(msgspec.json.encode(document))),
        np.zeros((1, booster.num_features())),
    )
    margins: Array = empty.inplace_predict(row, predict_type="margin", validate_features=False)
    return margins.reshape(-1)


def _xgboost_tree(tree: Mapping[str, Any]) -> Tree:
    values = np.array(tree["split_conditions"], np.float32)  # a threshold, or the value of a leaf
    parts = (tree.get(f"categories_{part}", ()) for part in ("nodes", "segments", "sizes"))
    return Tree(
        np.array(tree["left_children"]),
        np.array(tree["right_children"]),
        np.array(tree["split_indices"]),
        np.nextafter(values.astype(float), -np.inf),  # it goes left if it is less
        np.array(tree["default_left"], bool),
        values[:, None],
        {node: tree["categories"][first : first + size] for node, first, size in zip(*parts, strict=True)},
    )


def _xgboost_methods(model: Any, objective: str) -> dict[str, Step]:
    from scipy.special import expit, softmax

    link: Step = unchanged
    if objective in ("binary:logistic", "reg:logistic"):
        link = lambda margins: expit(np.maximum(margins, np.float32(-88.7)))  # noqa: E731
    elif objective in ("count:poisson", "reg:gamma", "reg:tweedie", "survival:aft", "survival:cox"):
        link = _exp
    elif objective == "multi:softprob":
        link = _softmax
    elif objective == "multi:softmax":
        link = lambda margins: margins.argmax(axis=1).astype(np.float32)  # noqa: E731
    elif objective == "binary:hinge":
        link = lambda margins: (margins > 0).astype(np.float32)  # noqa: E731
    if not hasattr(model, "predict_proba"):
        return {"predict": link}
    if objective == "multi:softmax":
        return {"predict": lambda margins: link(margins).astype(np.int32), "predict_proba": lambda m: softmax(m, 1)}
    if objective == "multi:softprob":
        return {"predict": lambda margins: link(margins).argmax(axis=1), "predict_proba": link}
    return {
        "predict": lambda margins: (link(margins) > 0.5).astype(int),
        "predict_proba": lambda margins: two_classes(link(margins)),
    }


def _exp(margins: Array) -> Array:
    """numpy's float32 version is less exact than the C library's."""
    with np.errstate(over="ignore"):
        powers: Array = np.exp(margins.astype(float)).astype(np.float32)
    return powers


def _softmax(margins: Array) -> Array:
    powers = _exp(margins - margins.max(axis=1, keepdims=True))
    powers /= powers.sum(axis=1, keepdims=True, dtype=float).astype(np.float32)
    return powers


def of_lightgbm(model: Any, given: Transform) -> Estimator:
    """Raises Unsupported."""
    booster = getattr(model, "booster_", model)
    require_numbers(given.features, booster.num_feature())
    if booster is not model and (
        callable(model.objective) or any(key.startswith("pred") for key in model.get_params())
    ):
        raise Unsupported("LightGBM has no compiled form with a custom objective or with prediction parameters")
    text = booster.model_to_string(num_iteration=max(1, PROBED_TREES // booster.num_model_per_iteration()))
    columns, thresholds = (
        np.array(" ".join(re.findall(rf"^{key}=(.*)$", text, re.MULTILINE)).split(), float)
        for key in ("split_feature", "threshold")
    )
    probe_splits(given.features, columns.astype(np.intp), thresholds)

    def score(matrix: Array) -> Array:
        found: Array = booster.predict(matrix)
        return found.reshape(len(matrix), -1)

    def probabilities(scores: Array) -> Array:
        return two_classes(scores) if scores.shape[1] == 1 else scores

    if not hasattr(model, "predict_proba"):
        return Estimator(score, {"predict": unchanged})
    return Estimator(
        score,
        {
            "predict": lambda scores: model.classes_.take(probabilities(scores).argmax(axis=1)),
            "predict_proba": probabilities,
        },
    )
