"""Which files of a store belong to a model that is named by one file."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.models import configs, model_toml
from idunno.models.kinds.files import REQUIREMENTS
from idunno.plugins.runtimes import registry
from idunno.runtimes.python import find as python

OF_A_FOLDER: Final = tuple(registry.FOLDER_MARKERS.values())
"""Files that stand for the folder that they are in."""


async def side_names(model: Path, files: Collection[str]) -> AsyncIterator[str]:
    """The files and folders that a deploy of the local file would take along or mention. The caller
    copies each beside `model` if it exists, so that what it names can follow. `files`: those beside
    the original."""
    names = [model.name, f"{model.stem}.toml", f"{model.stem}.{REQUIREMENTS}", REQUIREMENTS, configs.PREPROCESSOR]
    if model.suffix == ".py":
        names += sorted(name for name in files if name.startswith(f"{model.stem}."))
    seen = set[str]()
    for name in names:  # grows during the loop
        if name not in seen:
            seen.add(name)
            yield name
            names += await asyncio.to_thread(_named_by, model.parent / name, model)


def _named_by(path: Path, model: Path) -> Iterable[str]:
    if not path.is_file():
        return []
    with suppress(InvalidArgument):  # the deploy reports it, with the file's name
        if path == model.with_suffix(".toml"):
            settings = model_toml.read(path.read_bytes())
            return [name for name in (settings.labels_file, settings.example) if name]
        if path == model and path.suffix.lower() == ".onnx":
            return registry.onnx_external_data(path)
        if path.suffix == model.suffix == ".py":
            return sorted(name for name in python.path_candidates(python.parsed(path)) if not name.startswith("."))
    return []
