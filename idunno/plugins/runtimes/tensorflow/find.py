# Recognises TensorFlow SavedModels and Keras files.
from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from idunno.plugins.runtimes.common.files import first, members, only_of_format, without_gpu
from idunno.plugins.runtimes.interface import CONFIG, Found, InvalidArgument, Kind, model_toml
from idunno.plugins.runtimes.interface.finding import (
    BY_CODE,
    REQUIREMENTS,
    files_in,
    found_file,
    is_misnamed,
    model_file,
    pieces,
    pinned,
    toml_files,
    true_suffix,
)
from idunno.plugins.runtimes.registry import FOLDER_MARKERS

GRAPH: Final = FOLDER_MARKERS["tensorflow"]
_HDF5_VERSION: Final = rb"\0{4}[\x05-\x10]\0{7}(\d\.\d+\.\d+)"
"""The value of the attribute keras_version: a string in HDF5's global heap, after its length."""
_NUMPY: Final = "numpy<2.6"
"""TensorFlow 2.22 allows a later one, but its import then fails: it sets attributes of NumPy's
functions."""


def find_saved_model(path: Path, api: str) -> Found | None:
    """Of the numbered versions in a TensorFlow Serving folder, the highest is used."""
    folder = path.parent if path.name == GRAPH else path
    versions = [graph.parent for graph in folder.glob(f"*/{GRAPH}") if graph.parent.name.isdecimal()]
    if (folder / GRAPH).is_file():
        files = files_in(folder)
    elif versions:
        files = files_in(max(versions, key=lambda one: int(one.name))) + toml_files(folder / model_toml.NAME)
        files += [model_file(folder / REQUIREMENTS, REQUIREMENTS)] if (folder / REQUIREMENTS).is_file() else []
    else:
        return None
    return Found(files, api=api, requirements=_tensorflow())  # which reads those of earlier releases


def find_keras(path: Path, api: str) -> Found | None:
    model = only_of_format(path, ".keras", ".h5", ".hdf5")
    if model is None or (model.name == "tf_model.h5" and (path / CONFIG).is_file()):  # weights of transformers
        return None
    if model.name.endswith(".weights.h5"):
        raise InvalidArgument(f"{model} holds weights without their model: use model.save('model.keras'), or {BY_CODE}")
    found = found_file(path, model, _keras_requirements(model))
    if model != path or not is_misnamed(model):
        return found
    name = model.stem + true_suffix(model)  # Keras chooses its reader by the name
    return replace(found, files=[model_file(model, name), *found.files[1:]], entry=name)


def _tensorflow() -> list[str]:
    return [*without_gpu("tensorflow"), _NUMPY]


def _keras_requirements(model: Path) -> list[str]:
    version, is_hdf5 = keras_version(model), true_suffix(model) != ".keras"
    if not version.startswith("2."):
        return [pinned("keras", "" if is_hdf5 else version), *_tensorflow()]
    if not is_hdf5 and re.match(r"2\.1[0-5]\.", version):  # then it had the version of TensorFlow
        return without_gpu(f"tensorflow=={version.rpartition('.')[0]}.*")
    # Keras 2 lives on as tf-keras. The TensorFlow that wrote an .h5 file seldom has a wheel for
    # today's Python.
    return ["tf-keras", _NUMPY]


def keras_version(model: Path) -> str:
    """The release that saved the file; "" if it is unknown."""
    if true_suffix(model) == ".keras":
        return first(rb'"keras_version": *"(.*?)"', b"".join(members(model, "metadata.json").values()))
    return next(filter(None, (first(_HDF5_VERSION, piece) for piece in pieces(model))), "")


def _opens(files: Mapping[str, Path]) -> list[str]:
    return [name for name in files if name == GRAPH or name.startswith(("assets/", "variables/"))]


SAVED_MODEL: Final = Kind(
    "tensorflow", find_saved_model, "idunno.plugins.runtimes.tensorflow.load:load_saved_model", opens=_opens
)
KERAS: Final = Kind("keras", find_keras, "idunno.plugins.runtimes.tensorflow.load:load_keras")
