# Helpers for tabular models of any library.
from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.interface import ModelFailed

CLASSIFIER: Final = {"label": "predict", "probabilities": "predict_proba"}
"""A classifier's default outputs, with their methods."""
RAW_SCORES: Final = {"raw_score": "predict"}
"""Those of a classifier that has neither labels nor probabilities."""
_MOST_PROBABLE: Final = frozenset(
    f"sklearn.{name}Classifier" for name in ("DecisionTree", "ExtraTree", "ExtraTrees", "RandomForest")
)
"""Their `predict` takes the argmax of `predict_proba`. That of SVC, for one, does not."""
_TIE_BREAKING: Final = frozenset(
    [
        f"sklearn.{name}Classifier"
        for name in ("Bagging", "GradientBoosting", "HistGradientBoosting", "KNeighbors", "Voting")
    ]
    + ["sklearn.CalibratedClassifierCV", "sklearn.LogisticRegression", "sklearn.LogisticRegressionCV"]
)
"""These too predict the most probable class, but may decide a tie by scores before rounding."""
_TIE: Final = 1e-6


def library_of(model: Any) -> str:
    return type(model).__module__.partition(".")[0]


def class_of(model: Any) -> str:
    """Such as "sklearn.Pipeline". A subclass is not its base class."""
    return f"{library_of(model)}.{type(model).__name__}"


def is_element_wise(step: Any) -> bool:
    """Whether it is a FunctionTransformer of a NumPy function from one number to another."""
    if class_of(step) != "sklearn.FunctionTransformer" or step.kw_args:
        return False
    func = step.func
    return isinstance(func, np.ufunc) and "d->d" in func.types and vars(np).get(func.__name__) is func


def methods_of(model: Any, api: str) -> Mapping[str, str]:
    """The estimator's method for each output; "" names the only output."""
    if not api and hasattr(model, "predict_proba") and labels_of(model):
        return RAW_SCORES if has_only_raw_scores(model) else CLASSIFIER
    return {"": api or ("predict" if getattr(model, "predict", None) else "transform")}


def has_only_raw_scores(model: Any) -> bool:
    """Whether it ends in an LGBMClassifier with a custom objective, whose link is unknown."""
    if hasattr(model, "best_estimator_"):
        return has_only_raw_scores(model.best_estimator_)
    if class_of(model) in ("sklearn.Pipeline", "imblearn.Pipeline"):
        return has_only_raw_scores(model.steps[-1][1])
    method = getattr(type(model), "predict_proba", None)
    return getattr(method, "__module__", "") == "lightgbm.sklearn" and callable(model.objective_)


def predict_of(model: Any, api: str, methods: Mapping[str, str] | None = None) -> Callable[[Any], Any]:
    """The method `api` of an estimator, or its default outputs. `methods`: in place of those of
    `methods_of`. Raises ModelFailed."""
    methods = methods or methods_of(model, api)
    if methods is RAW_SCORES:
        return lambda batch: dict.fromkeys(RAW_SCORES, model.predict(batch))
    if methods is CLASSIFIER:
        return _classify_once(model)
    method = getattr(model, methods[""], None)
    if not callable(method):
        raise ModelFailed(
            f"the file holds a {type(model).__name__}, which has no method {api or 'predict'}: name another by --api, or "
            "write a model.py"
        )
    if lists_targets(model, methods[""]):
        return lambda batch: [list(row) for row in zip(*method(batch), strict=True)]
    return method  # type: ignore[no-any-return]


def lists_targets(model: Any, method: str) -> bool:
    """Whether the method returns an array for each target, and so no item for each row."""
    return (
        method in ("predict_proba", "predict_log_proba")
        and isinstance(getattr(model, "classes_", None), list)
        and (type(model).__name__ != "ClassifierChain")
    )


def labels_of(model: Any) -> list[str]:
    """The classes of a classifier with one target, in the order of its probabilities."""
    classes = getattr(model, "classes_", ())
    return list(map(str, classes)) if getattr(classes, "ndim", 0) == 1 else []


def catboost_loss(model: Any) -> str:
    """The name of its loss function, or "". `get_all_params` fails for a result of `sum_models`."""
    params, of_sum = (json.loads(model.get_metadata().get(key) or "{}") for key in ("params", "loss_function"))
    return str(params.get("loss_function", of_sum).get("type", ""))


def _classify_once(model: Any) -> Callable[[Any], Any]:
    """A classifier's default outputs, without running its transformers or its trees twice."""
    if class_of(model) == "sklearn.Pipeline":
        steps = [step for _, step in model.steps[:-1] if step not in (None, "passthrough")]
        return partial(_after_steps, steps, _classify_once(model.steps[-1][1]))
    if class_of(model) in ("sklearn.GridSearchCV", "sklearn.RandomizedSearchCV"):
        return _classify_once(model.best_estimator_)
    last = model.final_estimator_ if class_of(model) == "sklearn.StackingClassifier" else model
    if class_of(last) in _TIE_BREAKING:
        return partial(_classify_unless_tied, model)
    return partial(_classify, model, model.classes_ if _predicts_most_probable(last) else None)


def _after_steps(steps: Sequence[Any], call: Callable[[Any], Any], batch: Any) -> Any:
    for step in steps:
        batch = step.transform(batch)
    return call(batch)


def _classify(model: Any, classes: Any, batch: Any) -> dict[str, Any]:
    if classes is None:
        return {"label": model.predict(batch), "probabilities": model.predict_proba(batch)}
    probabilities = model.predict_proba(batch)
    return {"label": classes.take(probabilities.argmax(axis=1)), "probabilities": probabilities}


def _classify_unless_tied(model: Any, batch: Any) -> dict[str, Any]:
    probabilities = model.predict_proba(batch)
    best = probabilities.argmax(axis=1)
    beaten = probabilities < np.take_along_axis(probabilities, best[:, None], axis=1) - _TIE
    is_clear = np.count_nonzero(beaten) == beaten.size - len(best)
    return {"label": model.classes_.take(best) if is_clear else model.predict(batch), "probabilities": probabilities}


def _predicts_most_probable(model: Any) -> bool:
    if class_of(model) == "lightgbm.LGBMClassifier":
        return not callable(model.objective)
    if class_of(model) == "xgboost.XGBClassifier":
        targets = json.loads(model.get_booster().save_config())["learner"]["learner_model_param"].get("num_target", "1")
        return bool(
            targets == "1" and model.objective == ("multi:softprob" if model.n_classes_ > 2 else "binary:logistic")
        )
    if class_of(model) == "catboost.CatBoostClassifier":  # its own labels are a column for more than two classes
        loss = catboost_loss(model)
        is_binary = loss.startswith(("Logloss", "CrossEntropy")) and model.get_probability_threshold() == 0.5
        return is_binary or loss.startswith("MultiClass")
    return class_of(model) in _MOST_PROBABLE
