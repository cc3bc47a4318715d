"""Finds a service that loads from BentoML's model store, which is on its author's machine."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from typing import Final

from idunno.base.text import some_of
from idunno.models.findings import Finding, Kind, Remedy
from idunno.planner.dockerfiles.serving import Serving
from idunno.planner.projects.folder import TESTS, Folder

_LOADS: Final = re.compile(r"\bbentoml\.(\w+\.(get|load_model)|models\.BentoModel)\(")
_SAVES: Final = re.compile(r"\bbentoml\.(\w+\.(save_model|import_model)|models\.create)\(")


def empty_model_store(folder: Folder, serving: Serving) -> Iterator[Finding]:
    """At most one finding, if neither the build nor the start saves a model."""
    loader = next((name for name in serving.modules if _LOADS.search(folder.text(name))), "")
    if not loader:
        return
    scripts = [name for name in folder.files if name.endswith(".py") and not TESTS.search(name)]
    savers = [name for name in scripts if _SAVES.search(folder.text(name))]
    built = {posixpath.basename(word) for step in serving.recipe.build_steps for word in step}
    if any(name in serving.modules or posixpath.basename(name) in built for name in savers):
        return
    remedy = Remedy()
    if len(savers) == 1:
        how, remedy = f"let `--command` run {savers[0]} before the server", Remedy(first_script=savers[0])
    elif savers:
        how = f"if one of {some_of(savers)} saves its model, let `--command` run that before the server"
    else:
        how = "load the model from a file of the project"
    yield Finding(Kind.MODEL_STORE, loader, f"the image lacks BentoML's model store: {how}", remedy)
