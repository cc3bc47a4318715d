# Recognises the folder of an MLServer model.
#
# Rule 1: models for its scikit-learn, XGBoost, LightGBM and MLflow runtimes are served by idunno's
#         own kinds, without MLServer. Every other runtime is run by the package mlserver.
from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from idunno.plugins.runtimes.boosters import find as boosters
from idunno.plugins.runtimes.common.files import with_packages
from idunno.plugins.runtimes.interface import Found, InvalidArgument, Kind, listed
from idunno.plugins.runtimes.interface.finding import check_label, files_in
from idunno.plugins.runtimes.mlflow import find as mlflow
from idunno.plugins.runtimes.registry import FOLDER_MARKERS
from idunno.plugins.runtimes.sklearn import find as sklearn

SETTINGS: Final = FOLDER_MARKERS["mlserver"]
USUAL_FILES: Final = {
    "mlserver_sklearn": ("model.joblib", "model.pickle", "model.pkl"),
    "mlserver_xgboost": ("model.bst", "model.json", "model.ubj"),
    "mlserver_lightgbm": ("model.bst",),
    "mlserver_mlflow": (mlflow.DESCRIPTION,),
}
"""What these runtimes look for in a folder."""
OLD_RUNTIMES: Final = {
    "mlserver.models.SKLearnModel": "mlserver_sklearn",
    "mlserver.models.XGBoostModel": "mlserver_xgboost",
}
"""Their names from when they were part of the package mlserver."""


@dataclass(frozen=True, slots=True)
class Settings:
    package: str
    """Of the runtime."""
    model: Path
    """The file or folder that `uri` names."""
    extra: dict[str, Any]
    version: str


def find(path: Path, api: str) -> Found | None:
    folder = path.parent if path.name == SETTINGS else path
    if not (folder / SETTINGS).is_file():
        below = sorted(one.parent for one in folder.glob(f"*/{SETTINGS}"))
        if len(below) > 1:
            raise InvalidArgument(
                f"{folder} has {len(below)} MLServer models, {listed([one.name for one in below])}: deploy each of "
                "these folders, or all by `idunno up --models`"
            )
        if not below:
            return None
        folder = below[0]
    return Found(with_packages(files_in(folder), _requirements(folder, settings_of(folder))))


def settings_of(folder: Path) -> Settings:
    """Raises InvalidArgument."""
    file = folder / SETTINGS
    try:
        config = json.loads(file.read_bytes())
        package, parameters = config["implementation"].partition(".")[0], config.get("parameters") or {}
        package, version = OLD_RUNTIMES.get(config["implementation"], package), str(parameters.get("version") or "")
        uri = (parameters.get("uri") or ".").removeprefix("file://")
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise InvalidArgument(f"{file} is not JSON that names an implementation: {error!r}") from None
    model = folder / uri
    if package not in USUAL_FILES:  # its own code may mean anything by `uri`
        return Settings(package, model, {}, version)
    if "://" in uri or Path(uri).is_absolute() or ".." in Path(uri).parts or not model.exists():
        raise InvalidArgument(f"{file} names {uri}, which is not in its folder: put the model there, and correct `uri`")
    if model.is_dir():
        names = USUAL_FILES[package]
        model = next((model / name for name in names if (model / name).is_file()), model)
        if model.is_dir():
            raise InvalidArgument(f"{model} has no {' or '.join(names)}: name the model's file as `uri` in {SETTINGS}")
    return Settings(package, model, parameters.get("extra") or {}, version)


def stated_name(folder: Path) -> str:
    """The name by which MLServer serves the model in this folder; "": it has none."""
    try:
        name = json.loads((folder / SETTINGS).read_bytes())["name"]
        check_label("model", name)
    except (OSError, ValueError, KeyError, TypeError, InvalidArgument):  # `find` reports what matters
        return ""
    return str(name)


def _requirements(folder: Path, settings: Settings) -> list[str]:
    match settings.package:
        case "mlserver_sklearn":
            return sklearn.requirements(settings.model)
        case "mlserver_xgboost":
            return boosters.xgboost_requirements(settings.model)
        case "mlserver_lightgbm":
            return list(boosters.LIGHTGBM_REQUIREMENTS)
        case "mlserver_mlflow":
            return mlflow.requirements(settings.model.parent)
        case package if package.startswith("mlserver_") and not any(folder.glob(f"{package}*")):
            return ["mlserver", package]
        case _:
            return ["mlserver"]


def _opens(files: Mapping[str, Path]) -> list[str]:
    """A runtime with code of its own may open anything that `uri` names."""
    settings = settings_of(files[SETTINGS].parent)
    named = settings.model.parent if settings.model.name == mlflow.DESCRIPTION else settings.model
    code = [name for name in files if name.endswith(".py") or name == SETTINGS]
    below = [name for name, path in files.items() if path.is_relative_to(named)]
    return below if settings.package in USUAL_FILES else [*below, *code]


KIND: Final = Kind("mlserver", find, "idunno.plugins.runtimes.mlserver.load:load", opens=_opens)
