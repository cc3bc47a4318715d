"""Compiles scikit-learn's CalibratedClassifierCV, given its compiled members."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np

from idunno.plugins.runtimes.compiled.parts import Estimator, Step, Unsupported, two_classes, unchanged
from idunno.plugins.runtimes.interface.arrays import Array


def of_calibrator(model: Any, compile_member: Callable[[Any], Estimator]) -> Estimator:
    """Raises Unsupported."""
    import sklearn

    # From 1.10 on, it prefers probabilities to scores, turns them into logits, and keeps float32.
    takes_logits = [int(part) for part in sklearn.__version__.split(".")[:2]] >= [1, 10]
    first, *others = [
        _calibrated(member, compile_member(member.estimator), takes_logits) for member in model.calibrated_classifiers_
    ]

    def mean(matrix: Array) -> Array:
        total = first(matrix)
        total = total.astype(total.dtype if takes_logits else float, order="C")
        for member in others:
            total += member(matrix)
        return total / (1 + len(others))

    methods = {"predict": lambda scores: model.classes_.take(scores.argmax(axis=1)), "predict_proba": unchanged}
    return Estimator(mean, methods, allows_infinite=True)  # each member declines for itself


def _calibrated(member: Any, estimator: Estimator, takes_logits: bool) -> Step:
    preferred = ("predict_proba", "decision_function") if takes_logits else ("decision_function", "predict_proba")
    method = preferred[0] if hasattr(member.estimator, preferred[0]) else preferred[1]
    if method not in estimator.methods:
        raise Unsupported(f"the method {method} of {type(member.estimator).__name__} has no compiled form")
    respond, is_binary = estimator.methods[method], len(member.classes) == 2
    calibrate: Step = member.calibrators[0].predict if member.method == "temperature" else _by_class(member)
    prepare = _from_probabilities(member.method, is_binary, takes_logits) if method == "predict_proba" else unchanged

    def probabilities(matrix: Array) -> Array:
        responses = respond(estimator.scores_of(matrix))
        found = calibrate(prepare(responses[:, -1:] if is_binary else responses))
        found[(found > 1) & (found <= 1 + 1e-5)] = 1
        return found

    return probabilities


def _from_probabilities(calibration: str, is_binary: bool, takes_logits: bool) -> Step:
    """What the calibrators get of them. Two classes come as the column of the second."""
    from scipy.special import logit

    widen = two_classes if is_binary and calibration == "temperature" else unchanged
    if not takes_logits or calibration == "isotonic":
        return widen

    def logits(probabilities: Array) -> Array:
        least = np.finfo(probabilities.dtype).eps
        clipped = widen(probabilities.clip(least, 1 - least))
        if calibration == "sigmoid":
            found: Array = logit(clipped)
        else:  # relative to their geometric mean
            found = np.log(clipped / np.exp(np.log(clipped).mean(axis=1, keepdims=True)))
        return found

    return logits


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
