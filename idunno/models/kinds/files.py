# Which local files go with a model.
#
# Rule 1: a single dog.pkl takes along only files with its stem, and the files that those name.
# Rule 2: a folder is taken whole, except for hidden files, caches and virtual environments.
#         Its .idunnoignore changes that.
from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.ids import check_file_name
from idunno.models import model_toml
from idunno.models.columns import listed
from idunno.models.findings import Gain
from idunno.models.kinds.ignore_file import IGNORE, IgnoreFile
from idunno.models.kinds.interface import Found, ModelFile
from idunno.models.kinds.unknown import NoSingleModel

ENTRY: Final = "idunno-entry.json"
LFS_POINTER: Final = b"version https://git-lfs.github.com/spec/"
REQUIREMENTS: Final = "requirements.txt"
FILES_MAX: Final = 998
"""A model may have 1,000 files, and two may be generated."""


def model_file(path: Path, name: str) -> ModelFile:
    return ModelFile(path, check_file_name(name), path.stat().st_size)


def requirements_in(files: Iterable[ModelFile]) -> bytes:
    """The content of their requirements.txt; empty if there is none. Raises OSError."""
    for file in files:
        if file.name == REQUIREMENTS:
            return file.path.read_bytes() if file.path else file.content
    return b""


def made_file(name: str, content: bytes) -> ModelFile:
    return ModelFile(None, name, len(content), content)


def files_in(folder: Path, below: str = "", *, generated: int = 0) -> list[ModelFile]:
    """The files of a folder, with names prefixed by `below`. `generated`: how many of them
    an earlier deploy has made. Raises InvalidArgument, OSError."""
    paths = list(islice(walk(folder), FILES_MAX + generated + 1))
    if len(paths) > FILES_MAX + generated:
        raise InvalidArgument(
            f"{folder} has more than {FILES_MAX} files: name those that the model does not need in {IGNORE}, or archive them"
        )
    return [model_file(path, below + path.relative_to(folder).as_posix()) for path in paths]


def walk(folder: Path, *, strict: bool = True) -> Iterator[Path]:
    """The files to deploy below a folder, including broken links. Raises InvalidArgument, and
    OSError if `strict`."""

    def fail(error: OSError) -> None:
        raise error

    def is_sent(path: Path, slash: str = "") -> bool:
        return is_included(path, ignore.sends(path.relative_to(folder).as_posix() + slash))

    ignore = IgnoreFile(folder)
    for top, folders, names in os.walk(folder, onerror=fail if strict else None, followlinks=True):
        here = Path(top)
        folders[:] = sorted(name for name in folders if is_sent(here / name, "/"))
        for path in (here / name for name in sorted(names)):
            if is_sent(path) and (path.is_file() or not path.exists()):
                yield path


def is_included(path: Path, wanted: bool | None) -> bool:
    """`wanted`: what .idunnoignore says."""
    is_hidden = path.name.startswith(".") or path.name in ("__pycache__", "__MACOSX")
    if wanted is False or (not wanted and (is_hidden or os.path.exists(path / "pyvenv.cfg"))):
        return False
    return not (path.is_symlink() and path.parent.resolve().is_relative_to(path.resolve()))  # a cycle


def files_beside(model: Path) -> list[ModelFile]:
    """A single file with dog.toml and dog.requirements.txt. Raises InvalidArgument, OSError."""
    if model.stat().st_size == 0:
        raise InvalidArgument(f"{model} is empty (0 bytes): save the model again")
    files = [model_file(model, model.name), *toml_files(model.with_suffix(".toml"))]
    requirements = model.with_suffix(f".{REQUIREMENTS}")
    return [*files, model_file(requirements, REQUIREMENTS)] if requirements.is_file() else files


def toml_files(toml: Path) -> list[ModelFile]:
    """A model.toml, if it is there, and the files that it names. Raises InvalidArgument."""
    if not toml.is_file():
        return []
    try:
        settings = model_toml.read(toml.read_bytes())
    except InvalidArgument as error:
        raise InvalidArgument(f"{toml}: {str(error).removeprefix(f'{model_toml.NAME}: ')}") from None
    if settings.labels_file and not (toml.parent / settings.labels_file).is_file():
        raise InvalidArgument(f"{toml} names the labels {settings.labels_file}, which are not in {toml.parent}")
    if settings.example and not (toml.parent / settings.example).is_file():
        raise InvalidArgument(f"{toml} names the example {settings.example}, which is not in {toml.parent}")
    names = filter(None, (settings.labels_file, settings.example))
    return [model_file(toml, model_toml.NAME), *(model_file(toml.parent / name, name) for name in names)]


def only_file(path: Path, fits: Callable[[Path], bool]) -> Path | None:
    """`path` if it fits. For a folder, the only file that fits, or the one with the stem "model".

    Raises InvalidArgument if several remain.
    """
    if not path.is_dir():
        return path if fits(path) else None
    found = [one for one in sorted(path.iterdir()) if not one.name.startswith(".") and one.is_file() and fits(one)]
    found = [one for one in found if IgnoreFile(path).sends(one.name) is not False]
    found = [one for one in found if one.stem == "model"] or found
    if len(found) > 1:
        raise NoSingleModel.outside_container(
            Gain.OWN_SERVER,
            f"{path} has {len(found)} models, {listed([one.name for one in found])}: deploy one of these files",
        )
    return found[0] if found else None


def unused_list_note(model: Path) -> str:
    how = f"deploy its folder, or name it {model.stem}.{REQUIREMENTS}"
    return f"{model.parent / REQUIREMENTS} is not used for a single file: {how}"


def found_file(path: Path, model: Path, requirements: Iterable[str] = (), api: str = "") -> Found:
    """A single-file model. `path` is what the user deploys: that file, or its folder."""
    if path != model:
        return Found(files_in(path), model.name, api, list(requirements))
    files, beside = files_beside(model), model.parent / REQUIREMENTS
    notes = []
    if beside.is_file() and all(file.name != REQUIREMENTS for file in files):
        notes.append(unused_list_note(model))
    return Found(files, model.name, api, list(requirements), notes)


def whole(path: Path) -> Path:
    """`path`, unless it only stands for a file. Raises InvalidArgument, OSError."""
    if path.is_symlink() and not path.exists():
        raise InvalidArgument(
            f"{path} is a link to {path.readlink()}, which does not exist: download it again, or copy the folder "
            "with `cp -rL`"
        )
    if path.is_file() and path.stat().st_size < 1024 and path.read_bytes().startswith(LFS_POINTER):
        raise InvalidArgument(f"{path} is a Git LFS pointer, not the file itself: run `git lfs pull` in its folder")
    return path
