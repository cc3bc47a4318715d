# Loads MLServer models.
#
# Rule 1: its tabular runtimes return `predict`, with a column for a single value, and for
#         classifiers also `predict_proba`.
# Rule 2: another runtime gets an Open Inference Protocol request as its client wrote it. A plain
#         row is wrapped in one, and gets the values of the outputs.
from __future__ import annotations

import json
import os
import tempfile
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.boosters import load as boosters
from idunno.plugins.runtimes.boosters.xgboost_files import xgboost_model
from idunno.plugins.runtimes.compiled.accelerate import accelerate
from idunno.plugins.runtimes.interface import JSON, Predictor, Setup, TensorSpec
from idunno.plugins.runtimes.interface.loading import enter, signature_of, waited
from idunno.plugins.runtimes.mlflow import load as mlflow
from idunno.plugins.runtimes.mlserver.find import SETTINGS, Settings, settings_of
from idunno.plugins.runtimes.sklearn import load as sklearn
from idunno.plugins.runtimes.tabular.estimators import labels_of
from idunno.plugins.runtimes.tabular.predictor import of_model, walk_through

DATATYPES: Final = {"b": "BOOL", "i": "INT64", "f": "FP64"}
"""MLServer's datatype for each numpy dtype kind. All others are BYTES."""


def load(setup: Setup) -> Predictor:
    settings = settings_of(setup.entry)
    return replace(_predictor(settings, setup), stated_version=settings.version)


def _predictor(settings: Settings, setup: Setup) -> Predictor:
    enter(setup.entry)
    match settings.package:
        case "mlserver_sklearn":
            model = sklearn.deserialize(settings.model)
        case "mlserver_xgboost":
            model = xgboost_model(settings.model)
        case "mlserver_lightgbm":
            model = boosters.lightgbm_model(settings.model)
        case "mlserver_mlflow":
            return mlflow.of_folder(settings.model.parent, setup)
        case _:
            return _of_runtime(setup.entry)
    if type(model).__name__ == "Booster":  # whose file MLServer loads as an XGBRegressor
        predictor = _as_predict(boosters.of_booster(model, setup, as_estimator=settings.package == "mlserver_xgboost"))
        return accelerate(predictor, model, {"predict": "predict"}, setup)
    names = [settings.extra.get("predict_fn", "predict")]
    if names == ["predict"] and hasattr(model, "predict_proba") and labels_of(model):
        names.append("predict_proba")
    walk = walk_through(model, setup, may_doubt=False)
    predictor = of_model(model, walk, lambda batch: {name: _column(getattr(model, name)(batch)) for name in names})
    return accelerate(predictor, model, {name: name for name in names}, setup)


def _as_predict(predictor: Predictor) -> Predictor:
    return replace(predictor, predict=lambda batch: {"predict": _column(predictor.predict(batch))})


def _column(values: Any) -> Any:
    return values.reshape(-1, 1) if isinstance(values, np.ndarray) and values.ndim == 1 else values


def _of_runtime(folder: Path) -> Predictor:
    os.environ.setdefault("MLSERVER_METRICS_DIR", tempfile.gettempdir())
    from mlserver.context import model_context
    from mlserver.repository.load import load_model_settings

    settings = load_model_settings(str(folder / SETTINGS))
    with model_context(settings):
        model = settings.implementation(settings)
        waited(model.load)()
    model.ready = True

    def predict(batch: Sequence[Any]) -> list[Any]:
        with model_context(settings):
            return list(map(partial(_predict_one, model), batch))

    spec = TensorSpec("request", JSON, (None,), 0, "request")
    return Predictor(predict, "values", [spec], one_at_a_time="an MLServer runtime gets each request alone")


def _predict_one(model: Any, row: Any) -> Any:
    from mlserver.types import InferenceRequest

    inputs = row.get("inputs") if isinstance(row, dict) else None
    is_request = isinstance(inputs, list) and all(isinstance(one, dict) and "datatype" in one for one in inputs)
    request = InferenceRequest.model_validate(row if is_request else _request(row, model))
    response = waited(model.predict)(request)
    response.id = request.id
    written = json.loads(response.model_dump_json(exclude_none=True))
    if is_request:
        return written
    outputs = {one["name"]: _row(one) for one in written["outputs"]}
    return outputs if len(outputs) != 1 else outputs.popitem()[1]


def _request(row: Any, model: Any) -> dict[str, Any]:
    """A request with one row, for the inputs that the model's settings name. `decode_args` finds
    them by the names of the arguments."""
    datatypes = {one.name: one.datatype for one in model.settings.inputs}
    arguments = signature_of(model.predict).parameters if hasattr(model.predict, "__wrapped__") else ()
    first = [*datatypes, *arguments, "input"][0]
    inputs = []
    for name, value in row.items() if isinstance(row, dict) else [(first, row)]:
        array = np.asarray([json.dumps(value) if isinstance(value, dict) else value])
        datatype = datatypes.get(name) or DATATYPES.get(array.dtype.kind, "BYTES")
        tensor = {"name": name, "datatype": datatype, "shape": list(array.shape), "data": array.reshape(-1).tolist()}
        is_text = array.dtype.kind == "U" and name not in datatypes
        inputs.append(tensor | {"parameters": {"content_type": "str"}} if is_text else tensor)
    return {"inputs": inputs}


def _row(output: dict[str, Any]) -> Any:
    """The values of an output, without the axis of its only row."""
    data, shape = np.asarray(output["data"], object), output["shape"]
    if data.size != np.prod(shape):  # the shape of a string may be its length
        return output["data"]
    return data.reshape(shape[1:] if shape[:1] == [1] else shape).tolist()
