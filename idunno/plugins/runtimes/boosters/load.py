"""Loads XGBoost, LightGBM and CatBoost models.

A model predicts like the class that saved it: an XGBClassifier stops at its best iteration and has
labels, an XGBRegressor or XGBRanker only stops there, a Booster does neither.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from idunno.plugins.runtimes.boosters.xgboost_files import xgboost_model
from idunno.plugins.runtimes.compiled.accelerate import accelerate
from idunno.plugins.runtimes.interface import JSON, ModelFailed, Predictor, Setup
from idunno.plugins.runtimes.tabular.boosters import best_rounds
from idunno.plugins.runtimes.tabular.estimators import (
    CLASSIFIER,
    RAW_SCORES,
    catboost_loss,
    class_of,
    methods_of,
    predict_of,
)
from idunno.plugins.runtimes.tabular.offsets import offset_call
from idunno.plugins.runtimes.tabular.predictor import of_model, walk_through, with_classes
from idunno.plugins.runtimes.tabular.walk import Walk

_CLASSIFIER_LOSSES: Final = ("Logloss", "CrossEntropy", "MultiClass", "MultiLogloss", "MultiCrossEntropy", "Focal")


def load_xgboost(setup: Setup) -> Predictor:
    model = xgboost_model(setup.entry)
    if hasattr(model, "get_booster"):
        return of_estimator(model, setup)
    if setup.api:
        raise ModelFailed(f"{setup.entry.name} was saved by a Booster or ranker, which has only predict: omit --api")
    predictor = of_booster(model, setup, as_estimator=model.attr("scikit_learn") is not None)
    return accelerate(predictor, model, {"": "predict"}, setup)


def load_lightgbm(setup: Setup) -> Predictor:
    model = lightgbm_model(setup.entry)
    return accelerate(of_booster(model, setup), model, {"": "predict"}, setup)


def lightgbm_model(path: Path) -> Any:
    import lightgbm

    # Read as text: LightGBM crashes on Windows line endings.
    return lightgbm.Booster(model_str=path.read_text("utf-8"))


def load_catboost(setup: Setup) -> Predictor:
    """The file does not record its class, which decides what `predict` returns. Its loss and its
    classes do."""
    import catboost

    model = catboost.CatBoost().load_model(str(setup.entry))
    loss = catboost_loss(model)
    if loss.startswith(_CLASSIFIER_LOSSES) or (len(model.classes_) and _stored_outputs(setup) != ["output"]):
        model = catboost.CatBoostClassifier().load_model(str(setup.entry))
    elif loss.startswith(("Poisson", "Tweedie", "RMSEWithUncertainty")):  # for others it returns the raw value too
        model = catboost.CatBoostRegressor().load_model(str(setup.entry))
    return of_estimator(model, setup)


def _stored_outputs(setup: Setup) -> list[str]:
    """The names of a stored version's typed default outputs. Until 0.4.0, a classifier with a
    custom loss had others than today. It keeps them, since its signature promises them."""
    stored = () if setup.signature is None or setup.api else setup.signature.outputs
    return [spec.name for spec in stored if spec.type != JSON]


def of_estimator(model: Any, setup: Setup) -> Predictor:
    """For anything with scikit-learn's methods."""
    # First, because it replaces a booster's methods.
    walk = walk_through(model, setup, may_doubt=False, takes_offset=True)
    methods = methods_of(model, setup.api)
    if methods is RAW_SCORES and _stored_outputs(setup) == list(CLASSIFIER):
        methods = CLASSIFIER
    call = predict_of(model, setup.api, methods)
    predictor = of_model(model, walk, call if walk.offset is None else offset_call(model, walk, methods))
    return accelerate(with_classes(predictor, model, methods), model, methods, setup)


def of_booster(booster: Any, setup: Setup, *, as_estimator: bool = False) -> Predictor:
    """`as_estimator`: predict as XGBoost's estimators do. Those need scikit-learn, which a model's
    own requirements may lack."""
    walk = walk_through(booster, setup, may_doubt=False, takes_offset=True)
    if class_of(booster) == "xgboost.Booster":
        walk.boosters[id(booster)].rounds = best_rounds(booster) if as_estimator else 0
        return of_model(booster, walk, xgboost_call(booster, walk))
    call = booster.predict if walk.offset is None else offset_call(booster, walk, {"": "predict"})
    return of_model(booster, walk, call)


def xgboost_call(booster: Any, walk: Walk) -> Callable[..., Any]:
    """`Booster.predict` for a table."""
    import xgboost

    columns, offset = walk.boosters[id(booster)], walk.offset

    def predict(table: Any, **params: Any) -> Any:
        table, offsets = (table, None) if offset is None else offset.split(table)
        matrix = xgboost.DMatrix(
            columns.with_categoricals(table), base_margin=offsets, missing=columns.missing, enable_categorical=True
        )
        return booster.predict(matrix, **({"iteration_range": (0, columns.rounds)} | params))

    return predict
