"""Compiles scikit-learn's CalibratedClassifierCV, given its compiled members."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np

from idunno.inputs.common.rows import Array
from idunno.runtimes.compiled.parts import Estimator, Step, Unsupported, two_classes, unchanged


def of_calibrator(model: Any, compile_member: Callable[[Any], Estimator]) -> Estimator:
    """Raises Unsupported."""
    members = [_calibrated(member, compile_member(member.estimator)) for member in model.calibrated_classifiers_]

    def mean(matrix: Array) -> Array:
        total = np.zeros((len(matrix), len(model.classes_)))
        for member in members:
            total += member(matrix)
        return total / len(members)

    methods = {"predict": lambda scores: model.classes_.take(scores.argmax(axis=1)), "predict_proba": unchanged}
    return Estimator(mean, methods, allows_infinite=True)  # each member declines for itself


def _calibrated(member: Any, estimator: Estimator) -> Step:
    method = "decision_function" if hasattr(member.estimator, "decision_function") else "predict_proba"
    if method not in estimator.methods:
        raise Unsupported(f"the method {method} of {type(member.estimator).__name__} has no compiled form")
    respond, is_binary = estimator.methods[method], len(member.classes) == 2
    calibrate = partial(_by_temperature, member, method) if member.method == "temperature" else _by_class(member)

    def probabilities(matrix: Array) -> Array:
        responses = respond(estimator.scores_of(matrix))
        found = calibrate(responses[:, -1:] if is_binary else responses)
        found[(found > 1) & (found <= 1 + 1e-5)] = 1
        return found

    return probabilities


def _by_temperature(member: Any, method: str, responses: Array) -> Array:
    is_probability = responses.shape[1] == 1 and method == "predict_proba"
    found: Array = member.calibrators[0].predict(two_classes(responses) if is_probability else responses)
    return found


def _by_class(member: Any) -> Step:
    curves, count = list(map(_curve, member.calibrators)), len(member.classes)
    places = np.unique(member.classes).searchsorted(member.estimator.classes_)  # a fold may lack a class

    def calibrate(responses: Array) -> Array:
        if count == 2:
            return two_classes(curves[0](responses[:, 0]).astype(float)[:, None])
        found = np.zeros((len(responses), count))
        for place, curve, column in zip(places, curves, responses.T, strict=True):
            found[:, place] = curve(column)
        total = found.sum(axis=1, keepdims=True)
        shares: Array = np.divide(found, total, out=np.full_like(found, 1 / count), where=total != 0)
        return shares

    return calibrate


def _curve(calibrator: Any) -> Step:
    """Its `predict`, without the validation."""
    from scipy.special import expit

    if hasattr(calibrator, "a_"):
        return lambda responses: expit(-(calibrator.a_ * responses + calibrator.b_))
    dtype, ends = calibrator.X_thresholds_.dtype, (calibrator.X_min_, calibrator.X_max_)
    return lambda responses: calibrator.f_(responses.astype(dtype).clip(*ends)).astype(dtype)
