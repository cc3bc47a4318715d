# Recognises ONNX models.
#
# Rule 1: a single dog.onnx takes along only `dog.toml` and the files that these two name. A
#         deployed folder also takes its config files.
# Rule 2: everything is checked before anything is uploaded: one model, and all files that it names.
# Rule 3: a worker looks for external data beside the model, so names are relative to the model's
#         own folder.
from __future__ import annotations

from pathlib import Path
from typing import Final

from idunno.plugins.runtimes.export import image_plans
from idunno.plugins.runtimes.interface import Found, InvalidArgument, Kind, ModelFile, configs, model_toml, some_of
from idunno.plugins.runtimes.interface.finding import model_file, pieces, toml_files, true_suffix
from idunno.plugins.runtimes.onnx.files import data_files, map_file


def find(path: Path, api: str) -> Found | None:
    if path.is_dir():
        return _in_folder(path)
    if true_suffix(path) != ".onnx":
        return None
    notes = []
    if (path.parent / configs.PREPROCESSOR).is_file():
        notes.append(
            f"{path.parent / configs.PREPROCESSOR} is not used for a single file: deploy the folder {path.parent}"
        )
    return Found(_with_what_it_names(path, path.with_suffix(".toml")), notes=notes)


def _in_folder(folder: Path) -> Found | None:
    model = _only_model(folder)
    if model is None:
        return None
    places = (folder, model.parent)
    tomls = [*(place / model_toml.NAME for place in places), model.with_suffix(".toml")]
    toml = next((path for path in tomls if path.is_file()), tomls[0])
    files = _with_what_it_names(model, toml)
    known = {file.name for file in files}
    for name in configs.FILES:
        found = next((place / name for place in places if (place / name).is_file()), None)
        if found is not None and name not in known:
            files.append(model_file(found, name))
    return Found(files)


def _only_model(folder: Path) -> Path | None:
    """model.onnx in the folder or in a folder below it, or the only .onnx file there."""
    visible = [path for path in sorted(folder.iterdir()) if not path.name.startswith(".")]
    below = [path for one in visible if one.is_dir() for path in sorted(one.iterdir())]
    found = [path for path in (*visible, *below) if path.suffix.lower() == ".onnx" and path.is_file()]
    first = [folder / "model.onnx", folder / "onnx" / "model.onnx"]
    chosen = next((path for path in first if path in found), None)
    if chosen is not None:
        return chosen
    if len(found) == 1:
        return found[0]
    if found:
        names = some_of([str(path.relative_to(folder)) for path in found], 10)
        raise InvalidArgument(
            f"{folder} has {len(found)} models, {names}: deploy one of these files, or name the one to serve model.onnx"
        )
    return None


def external_data(model: Path) -> list[str]:
    """The names of the files that hold its weights. Raises InvalidArgument."""
    if model.stat().st_size == 0:
        raise InvalidArgument(f"{model} is empty (0 bytes): give a .onnx model")
    with map_file(model) as view:
        return data_files(view)


def _with_what_it_names(model: Path, toml: Path) -> list[ModelFile]:
    """The model, its data files, its model.toml if there is one, and the files that it names."""
    data = external_data(model)
    missing = [name for name in data if not (model.parent / name).is_file()]
    if missing:
        names = some_of(missing, 5)
        raise InvalidArgument(
            f"{model} keeps its weights in {names}, which {'is' if len(missing) == 1 else 'are'} not in {model.parent}: "
            "put it there, or save the model with its weights inside"
        )
    # A worker loads the only .onnx file, or model.onnx.
    alone = not any(name.endswith(".onnx") for name in data)
    files = [model_file(model, f"{model.stem}.onnx" if alone else "model.onnx")]
    files += [model_file(model.parent / name, name) for name in data]
    files += toml_files(toml)
    return list({file.name: file for file in files}.values())


def _fits_in_process(folder: Path) -> bool:
    """This operator may need $LOCPATH (session.py)."""
    return not any(b"StringNormalizer" in piece for path in folder.glob("*.onnx") for piece in pieces(path))


KIND: Final = Kind(
    "onnx",
    find,
    "idunno.plugins.runtimes.onnx.load:load",
    runs_code=False,
    select=image_plans.select,
    libraries=("onnxruntime",),
    fits_in_process=_fits_in_process,
)
