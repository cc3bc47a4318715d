# Saved bundles of BentoML 0.x.
#
# Rule 1: that BentoML cannot be imported by Python 3.11, so the bundle's module imports a stand-in.
#         It has the decorators, and records which adapters and artifacts they name.
# Rule 2: an adapter or an artifact that is not known here is refused by its name.
from __future__ import annotations

import importlib.util
import inspect
import io
import json
import sys
from collections.abc import Callable, Sequence
from functools import cache
from importlib.machinery import ModuleSpec
from pathlib import Path, PureWindowsPath
from types import ModuleType, SimpleNamespace
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.bentoml.find import BUNDLE
from idunno.plugins.runtimes.common.files import yaml_value
from idunno.plugins.runtimes.interface import Form, ModelFailed, Predictor, Setup, TensorSpec
from idunno.plugins.runtimes.interface.finding import head
from idunno.plugins.runtimes.interface.loading import imported
from idunno.plugins.runtimes.sklearn.load import deserialize

NUMBERS: Final = {"ClipperInts": "int32", "ClipperFloats": "float32", "ClipperDoubles": "float64"}
ADAPTER_FORMS: Final[dict[str, Form]] = {
    "Dataframe": "frame",
    "Json": "values",
    "String": "texts",
    "ClipperStrings": "texts",
    "ClipperBytes": "bytes",
    "File": "bytes",
    "Image": "images",
}
"""Adapters, without the Input or Handler that their names end in."""


def load(setup: Setup) -> Predictor:
    config = (setup.entry / BUNDLE).read_bytes()
    name = yaml_value(config, "service_name")
    folder = setup.entry / name if (setup.entry / name).is_dir() else setup.entry
    sys.meta_path.insert(0, _StandIn())
    module = imported(folder / PureWindowsPath(yaml_value(config, "module_file")).as_posix(), folder)
    service_class = getattr(module, name)
    service_class.artifacts = _Artifacts(**{one.arguments[0]: _artifact(one, folder) for one in service_class.declared})
    service_class.name, service_class.version = name, yaml_value(config, "service_version")
    service = service_class()
    apis = {one.api_name: one for _, one in inspect.getmembers(service, lambda one: hasattr(one, "api_name"))}
    return _predictor(apis[setup.api])


def _predictor(method: Any) -> Predictor:
    adapter = type(method.adapter).__name__.removesuffix("Input").removesuffix("Handler")
    if adapter not in NUMBERS and adapter not in ADAPTER_FORMS:
        raise ModelFailed(
            f"{method.api_name} takes {type(method.adapter).__name__}, which is not supported: write a model.py"
        )
    config = method.adapter.named

    def predict(batch: Any) -> Any:
        if adapter == "Dataframe":
            if config.get("columns") and list(batch.columns) == list(range(batch.shape[1])):
                batch.columns = config["columns"]
            batch = batch[list(config["columns"])] if config.get("columns") else batch
            types = config.get("dtype") or config.get("input_dtypes")
            return method(batch.astype(types) if isinstance(types, dict) else batch)
        if adapter == "Image":
            batch = [np.asarray(image.convert(config.get("pilmode", "RGB"))) for image in batch]
        elif adapter == "File":
            batch = list(map(io.BytesIO, batch))
        return method(list(batch)) if method.batch or adapter.startswith("Clipper") else list(map(method, batch))

    known = "its entry point has batch=True" if method.batch else ""
    if adapter in NUMBERS:
        spec = TensorSpec("input", NUMBERS[adapter], (None, None), 0, loose=True)
        return Predictor(predict, "array", [spec], independent=known)
    return Predictor(predict, ADAPTER_FORMS[adapter], independent=known)


def _artifact(declared: _Declared, folder: Path) -> Any:
    """What the artifact holds. Raises ModelFailed."""
    kind, base = type(declared).__name__, folder / "artifacts" / declared.arguments[0]
    files = [path for path in sorted(base.parent.glob(f"{base.name}.*")) if path.suffix != ".yml"]
    if kind == "TensorflowSavedModelArtifact":
        return importlib.import_module("tensorflow").saved_model.load(f"{base}_saved_model")
    reader = _READERS.get(kind.removesuffix("Artifact"))
    if reader is None or not files:
        raise ModelFailed(f"the {kind} {base.name} cannot be loaded here: write a model.py that loads it")
    return reader(files[0])


def _pytorch(path: Path) -> Any:
    return importlib.import_module("torch").jit.load(path) if head(path, 2) == b"PK" else deserialize(path)


_READERS: Final[dict[str, Callable[[Path], Any]]] = {
    "SklearnModel": deserialize,
    "Pickle": deserialize,
    "JSON": lambda path: json.loads(path.read_bytes()),
    "TextFile": lambda path: path.read_text("utf-8"),
    "XgboostModel": lambda path: importlib.import_module("xgboost").Booster(model_file=str(path)),
    "LightGBMModel": lambda path: importlib.import_module("lightgbm").Booster(model_file=str(path)),
    "KerasModel": lambda path: importlib.import_module("keras").models.load_model(str(path), compile=False),
    "OnnxModel": lambda path: importlib.import_module("onnxruntime").InferenceSession(str(path)),
    "PytorchModel": _pytorch,
}


# -- the stand-in ----------------------------------------------------------------------------------


class _Declared:
    """An adapter or an artifact. Its class has the name by which the bundle imported it."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        self.arguments, self.named = arguments or (named.get("name"),), named


class _Artifacts(SimpleNamespace):
    def __getitem__(self, name: str) -> Any:
        return SimpleNamespace(get=lambda: getattr(self, name))


class _Service:
    declared: Sequence[_Declared] = ()


def _artifacts(declared: Sequence[_Declared]) -> Callable[[Any], Any]:
    def decorate(service: Any) -> Any:
        service.declared = declared
        return service

    return decorate


def _api(
    *handler: Any, input: Any = None, api_name: str = "", batch: bool = False, **named: Any
) -> Callable[[Any], Any]:
    def decorate(function: Any) -> Any:
        function.adapter = input or handler[0](**named)
        function.api_name, function.batch = api_name or function.__name__, batch
        return function

    return decorate


def _ignored(*arguments: Any, **named: Any) -> Callable[[Any], Any]:
    return lambda service: service


_KNOWN: Final = {
    "BentoService": _Service,
    "api": _api,
    "artifacts": _artifacts,
    **dict.fromkeys(("env", "ver", "web_static_content"), _ignored),
}


@cache
def _member(name: str) -> Any:
    """What any module of the stand-in has by this name."""
    if name.startswith("__"):
        raise AttributeError(name)
    if name in _KNOWN:
        return _KNOWN[name]
    return type(name, (_Declared,), {}) if name[0].isupper() else importlib.import_module(f"bentoml.{name}")


class _StandIn:
    """Finds and creates `bentoml` and every module below it."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self, is_package=True) if name.partition(".")[0] == "bentoml" else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__getattr__"] = _member
