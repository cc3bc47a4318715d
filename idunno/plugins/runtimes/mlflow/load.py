# Loads MLflow models by their python_function flavour.
#
# Rule 1: MLflow's signature specifies the inputs. It refuses other types, so cells are read in
#         these.
# Rule 2: a new model must succeed on the example that was logged with it.
from __future__ import annotations

import base64
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

from idunno.plugins.runtimes.boosters.load import xgboost_call
from idunno.plugins.runtimes.compiled.accelerate import accelerate
from idunno.plugins.runtimes.interface import (
    BYTES,
    DATETIME,
    JSON,
    TEXT,
    Column,
    Parameter,
    Predictor,
    Setup,
    Signature,
    TensorSpec,
)
from idunno.plugins.runtimes.interface.arrays import samples_of
from idunno.plugins.runtimes.interface.loading import NO_EXPLAINER, Explainer, extended
from idunno.plugins.runtimes.mlflow.scoring import Scoring
from idunno.plugins.runtimes.tabular.contributions import explainer_of
from idunno.plugins.runtimes.tabular.estimators import class_of, lists_targets
from idunno.plugins.runtimes.tabular.predictor import (
    as_trained,
    of_model,
    walk_through,
    with_classes,
    with_columns,
    with_findings,
)
from idunno.plugins.runtimes.tabular.row_wise import is_library, why_independent
from idunno.plugins.runtimes.tabular.walk import Walk

TYPES: Final = {
    "boolean": "bool",
    "integer": "int32",
    "long": "int64",
    "float": "float32",
    "double": "float64",
    "string": TEXT,
}
"""The column types that a tensor can hold."""
PARAMETER_TYPES: Final = {
    "boolean": "bool",
    **dict.fromkeys(("integer", "long"), "int"),
    **dict.fromkeys(("float", "double"), "float"),
    **dict.fromkeys(("string", "datetime"), "str"),
}
"""All others are objects."""
MODEL_ATTRS: Final = {
    "mlflow.sklearn": "sklearn_model",
    "mlflow.xgboost": "xgb_model",
    "mlflow.lightgbm": "lgb_model",
    "mlflow.catboost": "cb_model",
}
"""By flavour: the attribute of MLflow's wrapper that holds the library's model."""


def load(setup: Setup) -> Predictor:
    return of_folder(setup.entry, setup)


def of_folder(folder: Path, setup: Setup) -> Predictor:
    os.environ["MLFLOW_DISABLE_TELEMETRY"] = "true"
    import mlflow.pyfunc

    model = mlflow.pyfunc.load_model(str(folder))
    inner, method = _library_model(model), model.metadata.flavors["python_function"].get("predict_fn", "predict")
    walk = None if inner is None else _walk(model, inner, method, setup)
    predict = partial(_with_params, model) if walk is None else as_trained(walk, partial(_with_params, model))
    has_example = getattr(model, "input_example", None) is not None  # older releases do not load it
    if setup.signature is None and model.metadata.signature is not None and has_example:
        # An MlflowException means only that the example has lost its types in its file.
        with suppress(mlflow.MlflowException):
            predict(model.input_example)
    predictor = replace(_predictor(model, predict, setup.signature), samples=_samples(model))
    if walk is not None:
        predictor = _with_training(predictor, model, inner, walk)
        if extended(predictor).explainer is NO_EXPLAINER:
            unknown = Explainer(why_not="the params of its signature may change its score")
            explainer = unknown if _parameters(model) else explainer_of(inner, walk)
            predictor = with_findings(
                predictor, walk, explainer, lambda call: _predictor(model, as_trained(walk, call), setup.signature)
            )
        predictor = with_classes(predictor, inner, {"": method})
    predictor = replace(
        extended(predictor),
        is_library=is_library(inner),
        independent="" if lists_targets(inner, method) else why_independent(inner),
        parameters=_parameters(model),
        invoke=Scoring(model, predict).invoke,
        mlflow_version=mlflow.__version__,
    )
    return predictor if inner is None else accelerate(predictor, inner, {"": method}, setup)


def _walk(model: Any, inner: Any, method: str, setup: Setup) -> Walk:
    walk = walk_through(inner, setup)
    if class_of(inner) == "xgboost.Booster" and ("c" in (inner.feature_types or ()) or walk.applies_missing):
        # MLflow's own DMatrix rejects categoricals, and has no setting for missing values.
        model._model_impl.xgb_model = SimpleNamespace(predict=xgboost_call(inner, walk))
    elif id(inner) in walk.boosters and "sklearn" in model.metadata.flavors and method != "predict":
        model._predict_fn = getattr(inner, method)  # MLflow has bound the one that the walk has replaced
    return walk


def _with_training(predictor: Predictor, model: Any, inner: Any, walk: Walk) -> Predictor:
    """With what the library's model shows of its columns. A signature decides their types."""
    if (schema := model.metadata.get_input_schema()) is not None:
        texts = {column.name for column in schema.inputs if _type(column) == "string"}
        return with_columns(predictor, walk, texts) if predictor.form == "frame" else predictor
    if "sklearn" in model.metadata.flavors and not _parameters(model):
        found = of_model(inner, walk, model.predict)
        return replace(found, labels=(), samples={**predictor.samples, **found.samples})
    # LightGBM itself ignores names, so they may not be those of the caller's columns.
    is_positional = "lightgbm" in model.metadata.flavors and not any(one.categories for one in walk.columns.values())
    table = TensorSpec("table", JSON, (None,), 0, "columns", () if is_positional else tuple(walk.names))
    return with_columns(replace(predictor, inputs=[table] if table.columns else ()), walk)


def _samples(model: Any) -> dict[str, Any]:
    """The first row of the example that was logged with the model."""
    example: Any = getattr(model, "input_example", None)
    columns = example.head(1).to_dict("list") if hasattr(example, "columns") else {}
    named = {name: cells for name, cells in columns.items() if isinstance(name, str)}
    return samples_of(named)


def _library_model(model: Any) -> Any:
    """What MLflow's own wrapper calls; None for other flavours. Older releases have no
    `get_raw_model`, and no wrapper for scikit-learn."""
    wrapper, name = (model._model_impl, MODEL_ATTRS.get(model.metadata.flavors["python_function"].get("loader_module")))
    return None if name is None else getattr(wrapper, name, wrapper)


def _with_params(model: Any, batch: Any, /, **params: Any) -> Any:
    """Older releases have no `params`."""
    return model.predict(batch, params=params) if params else model.predict(batch)


def _parameters(model: Any) -> list[Parameter]:
    schema = getattr(model.metadata.signature, "params", None)
    found = []
    for spec in () if schema is None else schema.params:
        type_ = PARAMETER_TYPES.get(getattr(spec.dtype, "name", ""), "dict")
        default = spec.default.tolist() if hasattr(spec.default, "tolist") else spec.default
        found.append(Parameter(spec.name, f"list[{type_}]" if spec.shape else type_, default))
    return found


def _predictor(model: Any, predict: Callable[..., Any], stored: Signature | None) -> Predictor:
    schema = model.metadata.get_input_schema()
    if schema is None:
        return Predictor(predict, "frame")
    if not schema.is_tensor_spec():
        return _of_columns(predict, schema.inputs, has_schema=stored is None or bool(stored.schema))
    specs = list(map(_tensor, schema.inputs))
    return Predictor(predict, "arrays" if schema.has_input_names() else "array", specs)


def _tensor(spec: Any) -> TensorSpec:
    type_ = TEXT if spec.type.kind in "OUS" else spec.type.name
    return TensorSpec(spec.name or "input", type_, tuple(None if n < 0 else n for n in spec.shape), 0)


def _of_columns(predict: Callable[..., Any], columns: Sequence[Any], *, has_schema: bool) -> Predictor:
    types = [TYPES.get(_type(column), "") for column in columns]
    names = [column.name for column in columns]
    if names == [None] and types[0] in (TEXT, ""):  # a list of strings or of objects
        return Predictor(predict, "texts" if types[0] else "values")
    if not all(types) or not all(isinstance(one.name, str) and getattr(one, "required", True) for one in columns):
        schema = [_column(one) for one in columns if isinstance(one.name, str)]
        return Predictor(partial(_in_order, predict, columns, has_schema), "frame", schema=schema)
    if len(set(types)) == 1 and types[0] != TEXT:
        return Predictor(predict, "frame", [TensorSpec("input", types[0], (None, len(names)), 0, columns=tuple(names))])
    return Predictor(
        predict, "frame", [TensorSpec(name, type_, (None,), 0) for name, type_ in zip(names, types, strict=True)]
    )


def _type(column: Any) -> str:
    return str(getattr(column.type, "name", ""))


def _column(spec: Any) -> Column:
    type_ = (TYPES | {"datetime": DATETIME, "binary": BYTES}).get(_type(spec), JSON)
    return Column(spec.name, type_, naive=type_ == DATETIME)


def _in_order(predict: Callable[..., Any], columns: Sequence[Any], is_typed: bool, frame: Any, /, **params: Any) -> Any:
    """`is_typed`: the input readers know the types of named columns. They do not for a version that
    an earlier release deployed."""
    names = [at if column.name is None else column.name for at, column in enumerate(columns)]
    if not all(isinstance(name, str) for name in names) or list(frame.columns) == list(range(len(names))):
        frame.columns, is_typed = names, False
    for name, column in () if is_typed else zip(names, columns, strict=True):
        if name in frame:
            frame[name] = _in_type(frame[name], _type(column))
    return predict(frame[[name for name in names if name in frame]], **params)


def _in_type(cells: Any, type_: str) -> Any:
    import pandas

    if type_ == "datetime":
        if cells.dtype.kind in "iu":  # such as 20260304, which pandas would take for nanoseconds
            cells = cells.astype(str)
        return pandas.to_datetime(cells, utc=True).dt.tz_localize(None).astype("datetime64[ns]")
    if type_ == "string":
        return pandas.Series(list(map(_text, cells.tolist())), cells.index, object)
    if type_ == "binary":
        return cells.astype(object).map(lambda cell: base64.b64decode(cell) if isinstance(cell, str) else cell)
    fits = type_ == "integer" and cells.dtype.kind == "i" and cells.abs().max() < 2**31
    return cells.astype(TYPES[type_]) if fits or type_ in ("float", "double") else cells


def _text(cell: Any) -> Any:
    """A table does not specify that 10115 is a string."""
    return str(cell).removesuffix(".0") if isinstance(cell, int | float) and cell == cell else cell
