"""Which of a project's modules its container runs."""

from __future__ import annotations

from idunno.planner.builds.build import Build
from idunno.planner.projects import scripts
from idunno.planner.projects.commands import commands_of, file_of, steps_of
from idunno.planner.projects.own_servers import with_pages


def started_modules(build: Build) -> list[str]:
    """They begin with the app's; [] if they are not known. Raises OSError."""
    if build.written is not None:
        return list(build.written.serving.modules)
    folder, recipe = build.project.folder, build.project.service or build.recipe
    commands = list(commands_of(folder, recipe, {}))
    words = [word for step in steps_of(folder, recipe, {}) for word in step.words]
    entries = [one.file for one in commands]
    entries += filter(None, (file_of(folder, recipe, word) for word in words if word.endswith(".py")))
    modules = [name for entry in entries for name in scripts.reached(folder, entry)]
    if "streamlit" in words:
        modules = with_pages(folder, modules)
    return list(dict.fromkeys(modules))
