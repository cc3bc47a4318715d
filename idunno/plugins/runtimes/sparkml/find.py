# Recognises a folder that Spark ML has saved, also inside an MLflow model.
from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from idunno.plugins.runtimes.common.files import yaml_value
from idunno.plugins.runtimes.interface import Found, InvalidArgument, Kind, listed, model_toml
from idunno.plugins.runtimes.interface.finding import FILES_MAX, head, model_file, toml_files
from idunno.plugins.runtimes.sparkml.folder import Folder, Stage, parts

TABLES: Final = ("data", "treesMetadata")


def find(path: Path, api: str) -> Found | None:
    root = _root(path)
    if root is None:
        return None
    folder = Folder(root)
    paths = [*folder.metadata, *(one for stage in folder.stages for name in TABLES for one in parts(stage.path / name))]
    if len(paths) > FILES_MAX - 2:
        raise InvalidArgument(f"{path} has {len(paths):,} part files: save a pipeline with fewer stages")
    files = [model_file(one, one.relative_to(root).as_posix()) for one in paths]
    files += toml_files(path / model_toml.NAME)
    _check_types(folder.stages, path)
    return Found(files)


def _root(path: Path) -> Path | None:
    if (path / "MLmodel").is_file() and yaml_value(head(path / "MLmodel", 1 << 20), "loader_module") == "mlflow.spark":
        path /= "sparkml"
    return path if parts(path / "metadata") else None


def _check_types(stages: Sequence[Stage], path: Path) -> None:
    """Raises InvalidArgument if an imputed mean depends on a type that is not known."""
    settings = model_toml.of_folder(path)
    declared, unsure = {one.name for one in settings.inputs if one.type}, []
    for stage in stages:
        if stage.kind == "ImputerModel" and stage.params.get("strategy") == "mean":
            unsure += [name for name in stage.inputs() if name not in declared]
        declared.update(stage.outputs())
    if unsure and not settings.lists_integers:
        raise InvalidArgument(
            f"a missing value of {listed(unsure)} becomes the mean, whose fraction Spark drops in an integer column, "
            f"and the folder has no types: list such columns in {path / model_toml.NAME}, as in "
            f'`integers = ["{unsure[0][:40]}"]`, or write `integers = []` there'
        )


KIND: Final = Kind("sparkml", find, "idunno.plugins.runtimes.sparkml.load:load", runs_code=False)
