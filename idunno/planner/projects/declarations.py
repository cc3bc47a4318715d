"""The declarations of a project that concern one app: its recipes, variables and Python."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping, Sequence

from idunno.models.hosted.variables import expanded
from idunno.models.known import pythons
from idunno.planner.projects.apps import App
from idunno.planner.projects.commands import Command, commands_of, file_of, origins, recipes_in
from idunno.planner.projects.folder import Folder, joined, parents
from idunno.planner.projects.starting import Choice
from idunno.planner.starts import programs
from idunno.planner.starts.recipes import Recipe


class Declarations:
    """All that a project says about how one app runs. `env`: the deployer's variables."""

    def __init__(self, folder: Folder, app: App, choice: Choice, env: Mapping[str, str]) -> None:
        self.folder, self.app, self.choice, self._env = folder, app, choice, env
        self._files = {app.file, choice.script, choice.command.file if choice.command else ""}
        every = recipes_in(folder)
        self.recipes = [one for one in every if self._is_for_the_app(one)]
        images = {one.dockerfile for one in self.recipes}
        self.recipes += [one for one in every if one.source in images and one not in self.recipes]

    def command_in(self, recipe: Recipe) -> Command | None:
        """How a recipe starts the app."""
        return next((one for one in commands_of(self.folder, recipe, self._env) if one.file in self._files), None)

    def pythons(self) -> dict[str, str]:
        return declared_pythons(self.folder, self.app.file, self.recipes)

    def variables(self) -> dict[str, tuple[str, str]]:
        """The source and the value of each environment variable."""
        found: dict[str, tuple[str, str]] = {}
        for recipe in sorted(self.recipes, key=lambda one: bool(one.dockerfile)):  # a service overrides its image
            for name, value in recipe.env.items():
                value = expanded(value, {}).removeprefix(f"{recipe.workdir}/")
                if name not in found or found[name][1] != value:
                    found[name] = recipe.source, value
        return found | (self.choice.command.exported if self.choice.command else {})

    def installed_lists(self) -> dict[str, str]:
        """The project's package lists that a recipe installs, each with that recipe's file."""
        found = {}
        for recipe in self.recipes:
            directory = ""  # of the last `cd`, which may have been in an earlier RUN line
            for words in recipe.build_steps:
                if words[0] == "cd":
                    directory = words[-1]
                for path in programs.installed_lists(words):
                    if name := file_of(self.folder, recipe, posixpath.join(directory, path), path):
                        found[name] = recipe.source
        return found

    def python_path(self) -> list[str]:
        """The project's folders in PYTHONPATH."""
        _, value = self.variables().get("PYTHONPATH", ("", ""))
        entries = [expanded(one, {"PWD": "."}).replace("$(pwd)", ".") for one in value.split(":") if one]
        places = ([one for recipe in self.recipes for one in origins(recipe, entry)] for entry in entries)
        return [found[0] for some in places if (found := [one for one in some if one in self.folder.folders])]

    def _is_for_the_app(self, recipe: Recipe) -> bool:
        """In doubt it is, if it lies above the app. A project may also have a user interface."""
        if any(commands_of(self.folder, recipe, self._env)):
            return self.command_in(recipe) is not None
        is_foreign = recipe.kind == "script" or (recipe.kind == "service" and not recipe.dockerfile)
        is_above = posixpath.dirname(recipe.dockerfile or recipe.source) in parents(self.app.file)
        has_other_use = self.choice.command is not None and bool(recipe.command or recipe.entrypoint)
        return is_above and not is_foreign and not has_other_use


def declared_pythons(folder: Folder, entry: str, recipes: Sequence[Recipe] | None = None) -> dict[str, str]:
    """The Python that each file above `entry` declares. By default, so do all recipes there."""
    above = parents(entry) or [""]
    if recipes is None:
        recipes = [one for one in recipes_in(folder) if posixpath.dirname(one.source) in above]
    found = {one.source: version for one in recipes if (version := pythons.of_image(one.base))}
    for name in (joined(one, base) for one in above for base in pythons.PATTERNS):
        if folder.is_readable(name) and (wanted := pythons.declared_in(posixpath.basename(name), folder.text(name))):
            found[name] = wanted
    return found
