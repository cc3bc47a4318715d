# Runs the bentos of BentoML 1 with BentoML, but without its server.
#
# Rule 1: a row is what a client sends to the entry point: an object with its arguments, or the bare
#         value of a sole argument. Services that it depends on run in the same process.
# Rule 2: a table's row is accepted for a sole array or DataFrame. An array gets its values in
#         order: as they are, and as a batch of one row if the entry point fails on that.
from __future__ import annotations

import inspect
import math
import os
import shutil
import tempfile
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.bentoml import archives, bundles
from idunno.plugins.runtimes.bentoml.find import BUNDLE
from idunno.plugins.runtimes.interface import ARRAY, JSON, Form, ModelFailed, Predictor, Setup, TensorSpec
from idunno.plugins.runtimes.interface.loading import enter, waited

ALONE: Final = "a BentoML entry point gets each request alone"
ARRAYS: Final = ("ndarray", "NDArray", "Tensor")
ONE_ROW_INPUTS: Final[dict[str, Form]] = {"JSON": "values", "Text": "texts", "Image": "images"}
"""The inputs of BentoML 1.0 and 1.1 that hold one row."""


def load(setup: Setup) -> Predictor:
    if (setup.entry / BUNDLE).is_file():
        return bundles.load(setup)
    folder = Path(tempfile.mkdtemp())  # BentoML writes beside the models of a bento
    if setup.entry.is_dir():
        shutil.copytree(setup.entry, folder, copy_function=os.symlink, dirs_exist_ok=True)
    else:
        archives.unpack(setup.entry, folder)
    os.environ.update(BENTOML_HOME=tempfile.mkdtemp(), BENTOML_DO_NOT_TRACK="true")
    import bentoml

    enter(folder / "src")
    service = bentoml.load(str(folder))
    name = _choose_api(setup.api, service.apis)
    return _of_runners(service, service.apis[name]) if hasattr(service, "runners") else _of_class(service, name)


def _choose_api(api: str, apis: Collection[str]) -> str:
    if api not in apis and (api or len(apis) != 1):
        raise ModelFailed(f"the bento has the entry points {', '.join(apis)}: select one with --api")
    return api or next(iter(apis))


def _of_class(service: Any, name: str) -> Predictor:
    instance, api = service(), service.apis[name]
    for hook, member in inspect.getmembers(service.inner, callable):
        if getattr(member, "__bentoml_startup_hook__", False):
            waited(getattr(instance, hook))()
    method = waited(getattr(instance, name))
    if api.is_stream:
        raise ModelFailed(f"{name} returns a stream, which is not supported: select another entry point with --api")
    fields = api.input_spec.model_fields
    needed = [key for key, field in fields.items() if field.is_required()] or list(fields)[:1]
    context = {api.ctx_param: service.context} if api.ctx_param else {}
    takes = getattr(fields[needed[0]].annotation, "__name__", "") if len(needed) == 1 else ""
    if takes == "Image":
        return _one_each(lambda image: method(**{needed[0]: image}, **context), "images")

    def call(item: Any) -> Any:
        if getattr(api.input_spec, "__root_input__", False):
            checked = api.input_spec.model_validate(item)
            return method(getattr(checked, "root", checked), **context)
        if len(needed) == 1 and not (isinstance(item, dict) and needed[0] in item):
            if api.batchable:  # the row is one item of the batch
                return call({needed[0]: [item]})[0]
            item = {needed[0]: item}
        checked = api.input_spec.model_validate(item)
        arguments = {key: getattr(checked, key) for key in fields}
        more = arguments.pop("kwargs", {})
        return method(**arguments, **more, **context)

    spec = TensorSpec("arguments", JSON, (None,), 0, ARRAY if takes in ARRAYS else "arguments")
    rows = TableRows(call, takes, fields, is_batched=api.batchable)
    return Predictor(lambda batch: list(map(rows.call, batch)), "values", [spec], one_at_a_time=ALONE)


class TableRows:
    """Adapts table rows for `call`. `takes`: the name of the sole argument's type. `is_batched`:
    `call` wraps each row in a batch itself."""

    def __init__(self, call: Callable[[Any], Any], takes: str, arguments: Collection[str], *, is_batched: bool) -> None:
        self._call, self._arguments, self._is_batched = call, frozenset(arguments), is_batched
        self._takes_array, self._takes_frame = takes in ARRAYS, takes == "DataFrame"

    def call(self, item: Any) -> Any:
        if self._takes_array and self._has_columns(item):
            item = list(item.values())
        if self._takes_frame and self._has_columns(item) and not self._is_batched:
            return self._as_batch(item)
        if not (self._takes_array and isinstance(item, list) and _are_cells(item)):
            return self._call(item)
        row = [math.nan if cell is None else cell for cell in item]
        try:
            return self._call(row)
        except Exception:
            with suppress(Exception):  # the first error is the one to report
                if not self._is_batched:
                    return self._as_batch(row)
            raise

    def _has_columns(self, item: Any) -> bool:
        return isinstance(item, dict) and self._arguments.isdisjoint(item) and _are_cells(item.values())

    def _as_batch(self, row: Any) -> Any:
        result = self._call([row])
        has_rows = isinstance(result, list) or (bool(getattr(result, "shape", None)) and not hasattr(result, "iloc"))
        return result[0] if has_rows and len(result) == 1 else result


def _are_cells(values: Collection[Any]) -> bool:
    return bool(values) and not any(isinstance(value, list | dict) for value in values)


def _of_runners(service: Any, api: Any) -> Predictor:
    for runner in service.runners:
        runner.init_local(quiet=True)
    function, takes = waited(api.func), type(api.input).__name__
    if takes == "NumpyNdarray":
        return Predictor(lambda batch: function(np.asarray(batch, api.input._dtype)))
    if takes == "PandasDataFrame":
        return Predictor(function, "frame")
    if takes not in ONE_ROW_INPUTS:
        raise ModelFailed(
            f"{api.name} takes {takes}, which is not supported: select another with --api, or write a model.py"
        )
    checked = getattr(api.input, "_pydantic_model", None)
    return _one_each(function if checked is None else lambda item: function(checked(**item)), ONE_ROW_INPUTS[takes])


def _one_each(function: Callable[[Any], Any], form: Form) -> Predictor:
    def predict(batch: Sequence[Any]) -> list[Any]:
        return list(map(function, batch))

    return Predictor(predict, form, one_at_a_time=ALONE)
