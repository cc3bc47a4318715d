"""Which of a project's modules its container runs."""

from __future__ import annotations

import posixpath
from typing import NamedTuple

from idunno.models.builds.build import Build
from idunno.models.projects import scripts
from idunno.models.projects.commands import commands_of, file_of, steps_of
from idunno.models.projects.folder import joined


class StartedCode(NamedTuple):
    """The modules, which begin with the app's, and their working directory in the project."""

    modules: list[str]  # empty: they are not known
    directory: str


def started_code(build: Build) -> StartedCode:
    """Raises OSError."""
    if build.written is not None:
        return StartedCode(list(build.written.serving.modules), build.written.serving.directory)
    folder, recipe = build.project.folder, build.project.service or build.recipe
    commands = list(commands_of(folder, recipe, {}))
    words = [word for step in steps_of(folder, recipe, {}) for word in step.words]
    entries = [one.file for one in commands]
    entries += filter(None, (file_of(folder, recipe, word) for word in words if word.endswith(".py")))
    if entries and "streamlit" in words:
        pages = joined(posixpath.dirname(entries[0]), "pages")
        entries += [name for name in folder.files if name.startswith(f"{pages}/") and name.endswith(".py")]
    modules = [name for entry in entries for name in scripts.reached(folder, entry)]
    directory = commands[0].directory if commands else None
    return StartedCode(list(dict.fromkeys(modules)), build.project.directory if directory is None else directory)
