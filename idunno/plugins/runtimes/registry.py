# All that the core knows of the model runtimes: their kinds, and a few functions.
#
# Rule 1: a plug-in is imported by its name, and only when it is needed. A node imports this file.
from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, Final

_FAMILY: Final = "idunno.plugins.runtimes."

WRAPPING_KINDS: Final = {
    "mlserver": _FAMILY + "mlserver.find:KIND",
    "mlflow": _FAMILY + "mlflow.find:KIND",
    "bentoml": _FAMILY + "bentoml.find:KIND",
    "torchserve": _FAMILY + "torchserve.find:KIND",
}
"""The packages of other servers, which hold models of the other kinds."""
LIBRARY_KINDS: Final = {
    "onnx": _FAMILY + "onnx.find:KIND",
    "tensorflow": _FAMILY + "tensorflow.find:SAVED_MODEL",
    "keras": _FAMILY + "tensorflow.find:KERAS",
    "pytorch": _FAMILY + "pytorch.find:KIND",
    "xgboost": _FAMILY + "boosters.find:XGBOOST",
    "lightgbm": _FAMILY + "boosters.find:LIGHTGBM",
    "catboost": _FAMILY + "boosters.find:CATBOOST",
    "sklearn": _FAMILY + "sklearn.find:KIND",
    "gguf": _FAMILY + "gguf.find:KIND",
    "whisper": _FAMILY + "whisper.find:KIND",
    "encoder": _FAMILY + "encoder.find:KIND",
    "sparkml": _FAMILY + "sparkml.find:KIND",
}
"""What a library has saved. Each table is tried in order. Versions store these names."""
FOLDER_MARKERS: Final = {"mlflow": "MLmodel", "mlserver": "model-settings.json", "tensorflow": "saved_model.pb"}
"""By kind: the file that stands for the folder that it is in."""

CONVERSION_PREFIX: Final = "idunno.runtimes."
"""Begins the `Conversion.function` of a plug-in here, in place of this package's name. That string
must not follow the code: clients and workers of 0.8.0 exchange it, unfinished conversions store
it, and it is part of the digest by which a deploy finds an earlier result."""


def locate_conversion(function: str) -> str:
    """The "module:name" to import for a `Conversion.function`."""
    name = function.removeprefix(CONVERSION_PREFIX)
    return function if name == function else _FAMILY + name


def _call(where: str, /, *arguments: Any) -> Any:
    module, _, name = where.partition(":")
    return getattr(import_module(_FAMILY + module), name)(*arguments)


# These read a model's files, and import no library.
releases_of: Callable[[Path], list[Any]] = partial(_call, "releases.find:releases_of")
onnx_external_data: Callable[[Path], list[str]] = partial(_call, "onnx.find:external_data")
onnx_input_shape: Callable[[bytes | memoryview], list[int]] = partial(_call, "onnx.files:first_shape")
mlserver_name: Callable[[Path], str] = partial(_call, "mlserver.find:stated_name")
xgboost_lines: Callable[[str, str], list[str]] = partial(_call, "boosters.find:xgboost_lines")

# These examine a fitted object in the process of its owner, who deploys it.
methods_of: Callable[[Any, str], Mapping[str, str]] = partial(_call, "tabular.estimators:methods_of")
output_of: Callable[[Any, str, Any], Any] = partial(_call, "tabular.fitted:output_of")
transformed: Callable[[Any, Any], Any] = partial(_call, "tabular.fitted:transformed")
are_lightgbm_categories: Callable[[Any, Sequence[str]], bool] = partial(_call, "tabular.fitted:are_lightgbm_categories")

# These compile the estimators that a model's own code calls: around the load, and in a job.
estimator_patches: Callable[[], dict[str, Any]] = partial(_call, "compiled.hooks:patches")
start_accelerator: Callable[..., None] = partial(_call, "in_place.accelerator:start")
on_all_cores: Callable[[], AbstractContextManager[None]] = partial(_call, "in_place.threads:on_all_cores")
