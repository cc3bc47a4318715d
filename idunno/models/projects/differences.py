# What a project declares, and idunno does not apply.
#
# Rule 1: each difference is one line, which begins with its file. A plain app has none.
# Rule 2: every user can read the lines, so they have no value that looks like a credential.
from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from idunno.base.text import one_line, some_of
from idunno.models.hosted.variables import READ_AT_START
from idunno.models.projects.apps import App
from idunno.models.projects.commands import commands_of, recipes_in
from idunno.models.projects.folder import Folder, joined, parents
from idunno.models.projects.known_packages import NAMES
from idunno.models.projects.starting import Choice
from idunno.models.starts import programs, pythons
from idunno.models.starts.credentials import is_credential, redacted
from idunno.models.starts.recipes import Recipe
from idunno.models.starts.shell import Words, expanded, lines_of

DIFFERENCES_MAX: Final = 50
_OF_THE_IMAGE: Final = re.compile(
    r"PYTHON(UNBUFFERED|DONTWRITEBYTECODE|FAULTHANDLER|IOENCODING|UTF8|PATH|_VERSION)=.*|PYTHONHASHSEED=random"
    r"|((PIP|PIPENV|POETRY|UV|DEBIAN|FLASK_RUN)_\w+|(FLASK|QUART)_APP|VIRTUAL_ENV|PATH|PORT|HOST|(APP_)?HOME)=.*"
    r"|(APP_MODULE|WEB_CONCURRENCY|GUNICORN_CMD_ARGS|UVICORN_(HOST|PORT|WORKERS))=.*|FLASK_ENV=production"
    r"|(LANG|LC_\w+)=(C|en_US)\b.*"
)
"""The variables that change no response, or that idunno has read as a part of the command."""
_PLAIN_BASE: Final = re.compile(r"(.*/)?(python\d*|uv|uvicorn-gunicorn[\w-]*|custom)([:@].*)?|")
_WEBSOCKET: Final = re.compile(
    r"(?m)^[^#\n]*?(@[\w.]*websocket\w*\(|@sock\w*\.route\(|WebSocketRoute\(|add_\w*websocket\w*\(|SocketIO\("
    r"""|socketio\.\w*Server\(|["']websocket["']\s*:\s*[A-Z]).*"""
)
_REMEDIES: Final = {
    "timeout": ": set `timeout` in model.toml",
    "threads": ", so it has one thread: set `threads` in model.toml",
    "worker_class": ", so it has one thread: set `threads` in model.toml",
    "env_file": ": add `--env-file`",
    "forwarded_allow_ips": ": the nodes' `http_trusted_proxies` decide",
}


class Declarations:
    """All that a project says about how one app runs."""

    def __init__(self, folder: Folder, app: App, choice: Choice, env: Mapping[str, str]) -> None:
        self._folder, self._app, self._choice, self._env = folder, app, choice, env
        self._files = {app.file, choice.script, choice.command.file if choice.command else ""}
        every = recipes_in(folder)
        self._recipes = [one for one in every if self._is_for_the_app(one)]
        images = {one.dockerfile for one in self._recipes}
        self._recipes += [one for one in every if one.source in images and one not in self._recipes]

    def pythons(self) -> dict[str, str]:
        """The Python that each file declares."""
        return declared_pythons(self._folder, self._app.file, self._recipes)

    def variables(self) -> dict[str, tuple[str, str]]:
        """The source and the value of each declared environment variable."""
        found: dict[str, tuple[str, str]] = {}
        for recipe in sorted(self._recipes, key=lambda one: bool(one.dockerfile)):  # a service overrides its image
            for name, value in recipe.env.items():
                value = expanded(value, {}).removeprefix(f"{recipe.workdir}/")
                if name not in found or found[name][1] != value:
                    found[name] = recipe.source, value
        return found | (self._choice.command.exported if self._choice.command else {})

    def differences(
        self, modules: Sequence[str], given: Collection[str], timeout_s: float | None, *, has_env_file: bool
    ) -> tuple[str, ...]:
        """`given`: the names of the variables that the version has."""
        lines = [
            *self._of_start(timeout_s, has_env_file),
            *self._of_other_commands(),
            *self._of_variables(given),
            *(line for recipe in self._recipes for line in self._of_recipe(recipe, has_env_file)),
            *self._of_package_files(),
            *self._of_code(modules, given),
        ]
        lines = list(dict.fromkeys(map(one_line, lines)))
        if (more := len(lines) - DIFFERENCES_MAX) > 0:
            lines[DIFFERENCES_MAX:] = [f"{more:,} more declarations of the project are not applied"]
        return tuple(lines)

    def _is_for_the_app(self, recipe: Recipe) -> bool:
        """In doubt it is, if it lies above the app. A project may also have a user interface."""
        if started := {one.file for one in commands_of(self._folder, recipe, self._env)}:
            return bool(started & self._files)
        is_foreign = recipe.source.endswith(".sh") or (recipe.base and "compose" in recipe.source)
        is_above = posixpath.dirname(recipe.dockerfile or recipe.source) in parents(self._app.file)
        has_other_use = self._choice.command is not None and bool(recipe.command or recipe.entrypoint)
        return is_above and not is_foreign and not has_other_use

    def _of_start(self, timeout_s: float | None, has_env_file: bool) -> Iterator[str]:
        choice = self._choice
        for script in choice.unrun:
            yield (
                f"{script}: it is not run as a script, so its `__main__` block does not run; {self._app} is only "
                "imported: see `idunno docs web-apps`"
            )
        for option in choice.server.unapplied(timeout_s):
            if not (option.name == "env_file" and has_env_file):
                yield f"{option.source}: `{redacted(option.text)}` is not applied{_REMEDIES.get(option.name, '')}"
        for step in choice.command.others if choice.command else ():
            yield from _of_program(step.source, step.words)

    def _of_other_commands(self) -> Iterator[str]:
        chosen = self._choice.command
        for recipe in self._recipes:
            other = next((one for one in commands_of(self._folder, recipe, self._env) if one.file in self._files), None)
            words = recipe.entrypoint + recipe.command
            if not words or (chosen is not None and other is not None and chosen.starts_like(other)):
                continue
            text = redacted(words[2].strip() if words[:2] == ("sh", "-c") and words[2:] else " ".join(words))
            why = f"the app starts as {chosen.source} says" if chosen else "idunno finds no start of this app in it"
            yield f"{recipe.source}: `{text}` is not applied, because {why}"

    def _of_variables(self, given: Collection[str]) -> Iterator[str]:
        for name, (source, value) in self.variables().items():
            if name in given or _OF_THE_IMAGE.fullmatch(f"{name}={value}"):
                continue
            if is_credential(name, value) or "$" in value:
                yield f"{source}: the variable {name} is not set: if the app needs it, add --secret {shlex.quote(name)}"
            elif READ_AT_START.fullmatch(name):
                yield f"{source}: {name}={value} is not applied"
            else:
                flag = shlex.join(["--env", f"{name}={value}"])
                yield f"{source}: the variable {name} is not set: if the app needs it, add {flag}"

    def _of_recipe(self, recipe: Recipe, has_env_file: bool) -> Iterator[str]:
        source = recipe.source
        if recipe.error:
            yield f"{source}: nothing of it is applied, because it cannot be read ({recipe.error})"
        if not _PLAIN_BASE.fullmatch(recipe.base):
            yield f"{source}: the image {recipe.base} is not used, so its Python and packages are missing"
        for words in recipe.build_steps:
            yield from _of_program(source, words, "" if source.endswith("ml") or words[0] == "ADD" else "RUN ")
        for volume in recipe.volumes:
            if not volume.endswith(":ro"):
                yield f"{source}: the volume {volume} is not kept: what the app writes is lost when its process ends"
        for file in () if has_env_file else recipe.env_files:
            yield f"{source}: the variables in {file} are not set: add `--env-file`"
        for companion in recipe.companions:
            yield f"{source}: `{redacted(companion)}` is not started"

    def _of_package_files(self) -> Iterator[str]:
        names = (
            joined(one, base) for one in parents(self._app.file) for base in ("packages.txt", "Aptfile", "apt.txt")
        )
        for name in names:
            if name in self._folder.files and (packages := lines_of(self._folder.text(name))):
                yield _not_installed(name, packages)

    def _of_code(self, modules: Sequence[str], given: Collection[str]) -> Iterator[str]:
        for name in modules:
            text = self._folder.text(name)
            for found in _WEBSOCKET.finditer(text):
                yield f"{name}: `{redacted(found[0].strip())}` is not served: a WebSocket request gets 501"
            if self._choice.script and "WERKZEUG_RUN_MAIN" in text and "WERKZEUG_RUN_MAIN" not in given:
                yield f"{name}: Flask's reloader does not run: if the app needs it, add --env WERKZEUG_RUN_MAIN=true"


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


def _of_program(source: str, words: Words, instruction: str = "") -> Iterator[str]:
    if packages := programs.system_packages(words):
        yield _not_installed(source, packages)
    elif not programs.is_housekeeping(words, NAMES):
        yield f"{source}: `{instruction}{redacted(' '.join(words))}` is not run"


def _not_installed(source: str, packages: Sequence[str]) -> str:
    return f"{source}: system packages are not installed: {redacted(some_of(packages, 30))}"
