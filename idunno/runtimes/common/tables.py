# Helpers for tabular models of any library.
from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from idunno.base.errors import ModelFailed
from idunno.models.kinds.interface import Predictor
from idunno.models.signature import TensorSpec


def numbers(predict: Callable[[Any], Any], width: int | None, names: Sequence[str] = ()) -> Predictor:
    """A model of numeric rows. It gets a DataFrame if it has column `names`."""
    spec = TensorSpec("input", "float64", (None, width), 0, columns=tuple(names), loose=width is None)
    return Predictor(predict, "frame" if names else "array", [spec])


def number_column(name: str) -> TensorSpec:
    return TensorSpec(name, "float64", (None,), 0)


def predict_of(model: Any, api: str) -> Callable[[Any], Any]:
    """The method `api` of an estimator, or its default outputs. Raises ModelFailed."""
    if not api and hasattr(model, "predict_proba") and labels_of(model):
        return lambda batch: {"label": model.predict(batch), "probabilities": model.predict_proba(batch)}
    method = getattr(model, api, None) if api else getattr(model, "predict", None) or getattr(model, "transform", None)
    if not callable(method):
        raise ModelFailed(
            f"the file holds a {type(model).__name__}, which has no method {api or 'predict'}: name another by --api, or "
            "write a model.py"
        )
    return method  # type: ignore[no-any-return]


def labels_of(model: Any) -> list[str]:
    """The classes of a classifier with one target, in the order of its probabilities."""
    classes = getattr(model, "classes_", ())
    return list(map(str, classes)) if getattr(classes, "ndim", 0) == 1 else []
