# Loads MLflow models by their python_function flavour.
#
# Rule 1: MLflow's signature specifies the inputs. It refuses other types, so cells are read in
#         these.
# Rule 2: a new model must succeed on the example that was logged with it.
from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from idunno.models.kinds.interface import Predictor, Setup
from idunno.models.signature import TEXT, TensorSpec
from idunno.runtimes.common.row_wise import why_independent
from idunno.runtimes.compiled.accelerate import accelerate
from idunno.runtimes.sklearn.load import of_estimator

TYPES: Final = {
    "boolean": "bool",
    "integer": "int32",
    "long": "int64",
    "float": "float32",
    "double": "float64",
    "string": TEXT,
}
"""Column types. A model with others (dates, lists, objects) gets its cells unconverted."""
MODEL_ATTRS: Final = {"mlflow.sklearn": "sklearn_model", "mlflow.xgboost": "xgb_model", "mlflow.lightgbm": "lgb_model"}
"""By flavour: the attribute of MLflow's wrapper that holds the library's model."""


def load(setup: Setup) -> Predictor:
    return of_folder(setup.entry, setup)


def of_folder(folder: Path, setup: Setup) -> Predictor:
    os.environ["MLFLOW_DISABLE_TELEMETRY"] = "true"
    import mlflow.pyfunc

    model = mlflow.pyfunc.load_model(str(folder))
    if setup.signature is None and model.metadata.signature is not None and model.input_example is not None:
        # An MlflowException means only that the example has lost its types in its file.
        with suppress(mlflow.MlflowException):
            model.predict(model.input_example)
    inner, method = _library_model(model), model.metadata.flavors["python_function"].get("predict_fn", "predict")
    predictor = replace(_predictor(model, folder), independent=why_independent(inner))
    return predictor if inner is None else accelerate(predictor, inner, {"": method}, setup)


def _library_model(model: Any) -> Any:
    """What MLflow's own wrapper calls; None for other flavours. Older releases have no
    `get_raw_model`, and no wrapper for scikit-learn."""
    wrapper, name = (model._model_impl, MODEL_ATTRS.get(model.metadata.flavors["python_function"].get("loader_module")))
    return None if name is None else getattr(wrapper, name, wrapper)


def _predictor(model: Any, folder: Path) -> Predictor:
    import mlflow

    schema = model.metadata.get_input_schema()
    if schema is None:
        if "sklearn" in model.metadata.flavors:
            return replace(of_estimator(mlflow.sklearn.load_model(str(folder)), model.predict), labels=())
        return Predictor(model.predict, "frame")
    if not schema.is_tensor_spec():
        return _of_columns(model.predict, schema.inputs)
    specs = list(map(_tensor, schema.inputs))
    return Predictor(model.predict, "arrays" if schema.has_input_names() else "array", specs)


def _tensor(spec: Any) -> TensorSpec:
    type_ = TEXT if spec.type.kind in "OUS" else spec.type.name
    return TensorSpec(spec.name or "input", type_, tuple(None if n < 0 else n for n in spec.shape), 0)


def _of_columns(predict: Callable[[Any], Any], columns: Sequence[Any]) -> Predictor:
    types = [TYPES.get(_type(column), "") for column in columns]
    names = [column.name for column in columns]
    if names == [None] and types[0] in (TEXT, ""):  # a list of strings or of objects
        return Predictor(predict, "texts" if types[0] else "values")
    if not all(types) or not all(isinstance(one.name, str) and getattr(one, "required", True) for one in columns):
        return Predictor(partial(_in_types, predict, columns), "frame")
    if len(set(types)) == 1 and types[0] != TEXT:
        return Predictor(predict, "frame", [TensorSpec("input", types[0], (None, len(names)), 0, columns=tuple(names))])
    return Predictor(
        predict, "frame", [TensorSpec(name, type_, (None,), 0) for name, type_ in zip(names, types, strict=True)]
    )


def _type(column: Any) -> str:
    return str(getattr(column.type, "name", ""))


def _in_types(predict: Callable[[Any], Any], columns: Sequence[Any], frame: Any) -> Any:
    """JSON has one type of numbers, and no dates."""
    import pandas

    names = [column.name for column in columns]
    if None in names or list(frame.columns) == list(range(len(names))):
        frame.columns = [at if name is None else name for at, name in enumerate(names)]
    for at, column in enumerate(columns):
        name = at if column.name is None else column.name
        if name not in frame:
            continue
        if _type(column) == "datetime":
            frame[name] = pandas.to_datetime(frame[name]).astype("datetime64[ns]")
        elif _type(column) == "string":
            frame[name] = pandas.Series(list(map(_text, frame[name].tolist())), frame.index, object)
        elif _type(column) in ("float", "double"):
            frame[name] = frame[name].astype(TYPES[_type(column)])
        elif _type(column) == "integer" and frame[name].dtype.kind == "i" and frame[name].abs().max() < 2**31:
            frame[name] = frame[name].astype("int32")
    return predict(frame if None in names else frame[[name for name in names if name in frame]])


def _text(cell: Any) -> Any:
    """A table does not specify that 10115 is a string."""
    return str(cell).removesuffix(".0") if isinstance(cell, int | float) and cell == cell else cell
