# What a project declares, and idunno does not apply.
#
# Rule 1: each difference is one line, which begins with its file. A plain app has none.
# Rule 2: every user can read a version, but not the project's build files. So the stored form of a
#         line has only names, small numbers and the project's files: any other word may be a
#         password.
from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from idunno.base.text import one_line, some_of
from idunno.models.hosted.variables import READ_AT_START
from idunno.models.known.credentials import is_credential, redacted
from idunno.models.requirements import indexes
from idunno.planner.packages.known_packages import NAMES
from idunno.planner.projects.declarations import Declarations
from idunno.planner.projects.folder import Folder, joined, parents
from idunno.planner.projects.starting import Choice
from idunno.planner.starts import programs
from idunno.planner.starts.recipes import Recipe
from idunno.planner.starts.shell import Words, lines_of
from idunno.planner.starts.volumes import unmounted

DIFFERENCES_MAX: Final = 50
_OF_THE_IMAGE: Final = re.compile(
    r"PYTHON(UNBUFFERED|DONTWRITEBYTECODE|FAULTHANDLER|IOENCODING|UTF8|PATH|_VERSION)=.*|PYTHONHASHSEED=random"
    r"|((PIP|PIPENV|POETRY|UV|DEBIAN|FLASK_RUN)_\w+|(FLASK|QUART)_APP|VIRTUAL_ENV|PATH|PORT|HOST|(APP_)?HOME)=.*"
    r"|(APP_MODULE|WEB_CONCURRENCY|GUNICORN_CMD_ARGS|UVICORN_(HOST|PORT|WORKERS))=.*|FLASK_ENV=production"
    r"|(LANG|LC_\w+)=(C|en_US)\b.*"
)
"""The variables that change no response, or that idunno has read as a part of the command."""
_NAMES_INDEX: Final = re.compile(r"(PIP|UV)_\w*(INDEX|INDEX_URL|FIND_LINKS)|PIPENV_PYPI_MIRROR")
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
_UNREAD_FILES: Final = {
    r"(?i)makefile|justfile": r"(?<!install )\b(gunicorn|waitress-serve|uvicorn.*--workers) ",
    r"(railway|nixpacks)\.(json|toml)|.*\.service|supervisord?\.conf": r"corn |waitress|flask |python",
    r"gunicorn[\w.-]*\.(py|conf)|uwsgi\.ini": r"\w",
    r"fly\.toml": r"\[(env|mounts|processes)\]",
}
"""Other places for a start, each with the sign that it has one."""
_PUBLIC_WORD: Final = re.compile(r"(--[a-z-]+=|\w+=)?(\d{1,3}(\.\d+)?|[Tt]rue|[Ff]alse)|--[a-z-]+|-\w|[\w-]+==[\d.]+")


class Difference(NamedTuple):
    """One line, for the deployer and as it is stored (rule 2)."""

    text: str
    stored: str


class Given(NamedTuple):
    """What a version gets from its deployer, and from discovery."""

    variables: Collection[str]
    has_env_file: bool
    timeout_s: float | None
    directory: str


def differences(declared: Declarations, modules: Sequence[str], given: Given) -> list[Difference]:
    folder = declared.folder
    found = [
        *_of_start(declared, given),
        *_of_other_commands(declared),
        *_of_variables(declared, modules, given),
        *(one for recipe in declared.recipes for one in _of_recipe(folder, recipe, given)),
        *_of_volumes(declared),
        *_of_other_files(declared),
        *(one for name in modules for one in _of_code(name, folder.text(name), declared.choice, given)),
    ]
    found = list(dict.fromkeys(found))
    if (more := len(found) - DIFFERENCES_MAX) > 0:
        found[DIFFERENCES_MAX:] = [_plain(f"{more:,} more declarations of the project are not applied")]
    return found


def _of_start(declared: Declarations, given: Given) -> Iterator[Difference]:
    folder, choice, command = declared.folder, declared.choice, declared.choice.command
    for script in choice.unrun:
        yield _plain(f"{script}: it seems to start the app, but does not run as `__main__`: see `idunno docs web-apps`")
    if choice.has_other_server:
        yield _plain(f"{choice.script}: it has no run call that idunno knows, so it runs only until it opens a socket")
    for option in choice.server.unapplied(given.timeout_s):
        if not (option.name == "env_file" and given.has_env_file):
            words = option.text.split() if option.name else [option.text]
            yield _quoting(folder, option.source, words, f"is not applied{_REMEDIES.get(option.name, '')}")
    if command is None:
        return
    for step in command.others:
        yield from _of_program(folder, step.source, step.words)
    if command.directory not in (None, given.directory):
        places = f"{command.directory or '.'}/, but the app runs in {given.directory or '.'}/"
        yield _plain(f"{command.source}: its working directory is {places}, where the files that it names are")


def _of_other_commands(declared: Declarations) -> Iterator[Difference]:
    chosen = declared.choice.command
    for recipe in declared.recipes:
        words, other = recipe.entrypoint + recipe.command, declared.command_in(recipe)
        if not words or (chosen and other and (chosen.recipe == recipe or chosen.starts_like(other))):
            continue
        why = f"the app starts as {chosen.source} says" if chosen else "idunno finds no start of this app in it"
        line = " ".join(words).removeprefix("sh -c ")
        yield _quoting(declared.folder, recipe.source, line.split(), f"is not applied, because {why}")


def _of_variables(declared: Declarations, modules: Sequence[str], given: Given) -> Iterator[Difference]:
    code = "".join(map(declared.folder.text, modules))
    required = set(re.findall(r"environ\[.(\w+).\]", code)) - {"PATH", "HOME"}
    if declared.choice.script:
        required.discard("PORT")
    workdirs = {recipe.workdir for recipe in declared.recipes}
    for name, (source, value) in declared.variables().items():
        if _NAMES_INDEX.fullmatch(name):
            for url in (one for one in value.split() if "://" in one and not indexes.is_pypi(one)):
                yield _plain(f"{source}: the index {indexes.shown(url)} is not used: workers use their own pip's")
            continue
        is_of_the_image = _OF_THE_IMAGE.fullmatch(f"{name}={value}") or (value in workdirs and name not in code)
        if name in given.variables or (is_of_the_image and name not in required):
            continue
        unset = one_line(f"{source}: the variable {name} is not set")
        if is_credential(name, value) or "$" in value:
            yield _plain(f"{unset}: if the app needs it, add --secret {shlex.quote(name)}")
        elif READ_AT_START.fullmatch(name):
            yield _plain(f"{source}: {name}={value} is not applied")
        else:
            text = one_line(f"{unset}: if the app needs it, add --env {shlex.quote(f'{name}={value}')}")
            yield Difference(text, text if _is_public(declared.folder, value) else unset)


def _of_recipe(folder: Folder, recipe: Recipe, given: Given) -> Iterator[Difference]:
    source = recipe.source
    if recipe.error:
        yield _plain(f"{source}: nothing of it is applied, because it cannot be read ({recipe.error})")
    if not _PLAIN_BASE.fullmatch(recipe.base):
        yield _plain(f"{source}: the image {recipe.base} is not used, so its Python and packages are missing")
    for words in recipe.build_steps:
        yield from _of_program(folder, source, words, "RUN " if recipe.kind == "image" else "")
    for origin, target in recipe.copies if recipe.kind == "image" else ():
        if "://" in origin or _is_renamed(folder, recipe, origin, target):
            fate = "is not applied: put it into the project, where the app looks for it"
            yield _quoting(folder, source, ["ADD" if "://" in origin else "COPY", origin, target], fate)
    for file in () if given.has_env_file else recipe.env_files:
        yield _plain(f"{source}: the variables in {file} are not set: add `--env-file`")
    for companion in recipe.companions:
        yield _quoting(folder, source, companion.split(), "is not started")
    if recipe.run_settings:
        from idunno.planner.starts.run_settings import RunSettings  # few projects need it

        yield from map(_plain, RunSettings(recipe).unapplied())


def _of_volumes(declared: Declarations) -> Iterator[Difference]:
    for recipe in declared.recipes:
        workdir = next((one.workdir for one in (recipe, *declared.recipes) if one.workdir != "/"), "/")
        for volume in recipe.volumes:
            yield _plain(unmounted(recipe.source, volume, workdir, declared.folder.files, in_container=False))


def _is_renamed(folder: Folder, recipe: Recipe, origin: str, target: str) -> bool:
    """Whether the image has a file under another name, or anything in the place of another."""
    contexts = [one for one in parents(recipe.source) if joined(one, origin) in folder.files.keys() | folder.folders]
    if not contexts or origin.endswith(".sh"):
        return False
    own, place = joined(contexts[0], origin), joined(contexts[0], posixpath.relpath(target, recipe.workdir))
    if own in folder.folders:
        if contexts[0] in (own, place) or place == own:
            return False
        # A folder of code keeps its place relative to the app, wherever it is copied.
        has_code = any(name.startswith(f"{own}/") and name.endswith(".py") for name in folder.files)
        return place in folder.folders or (not has_code and posixpath.basename(place) != posixpath.basename(own))
    has_new_name = "." in posixpath.basename(target) and posixpath.basename(target) != posixpath.basename(own)
    return has_new_name or (place != own and place in folder.files)


def _of_other_files(declared: Declarations) -> Iterator[Difference]:
    folder, above = declared.folder, parents(declared.app.file)
    for name in folder.files:
        directory, base = posixpath.split(name)
        if directory not in above and not directory.startswith("deploy"):
            continue
        if base in programs.SYSTEM_LISTS and (packages := lines_of(folder.text(name))):
            yield _not_installed(name, packages)
        elif declared.choice.command is None or base == "fly.toml":
            signs = (sign for pattern, sign in _UNREAD_FILES.items() if re.fullmatch(pattern, base))
            if any(re.search(sign, folder.text(name)) for sign in signs):
                yield _plain(f"{name}: it is not read: if it starts the app, write that command into a Procfile")


def _of_code(name: str, text: str, choice: Choice, given: Given) -> Iterator[Difference]:
    for found in _WEBSOCKET.finditer(text):
        yield _plain(f"{name}: `{found[0].strip()}` is not served: a WebSocket request gets 501")
    if patch := re.search(r"\b(monkey\.patch_all|eventlet\.monkey_patch)\(", text):
        yield _plain(f"{name}: `{patch[1]}()` does nothing, because idunno needs real threads")
    if choice.script and "WERKZEUG_RUN_MAIN" in text and "WERKZEUG_RUN_MAIN" not in given.variables:
        yield _plain(f"{name}: Flask's reloader does not run: if the app needs it, add --env WERKZEUG_RUN_MAIN=true")


def _of_program(folder: Folder, source: str, words: Words, instruction: str = "") -> Iterator[Difference]:
    if packages := programs.system_packages(words):
        yield _not_installed(source, packages)
    elif not programs.is_housekeeping(words, NAMES):
        arguments = map(_without_token, words[1:]) if programs.is_installer(words) else words[1:]
        yield _quoting(folder, source, [instruction + words[0], *arguments], "is not run")


def _without_token(word: str) -> str:
    """Of a private index, only the host is shown."""
    return re.sub(r"(?<![\w+])https?://\S+", lambda url: indexes.shown(url[0]), word)


def _not_installed(source: str, packages: Sequence[str]) -> Difference:
    return _plain(f"{source}: system packages are not installed: {redacted(some_of(packages, 30))}")


def _plain(text: str) -> Difference:
    return Difference(one_line(text), one_line(text))


def _quoting(folder: Folder, source: str, words: Sequence[str], fate: str) -> Difference:
    """The first word is the name of a program, option or hook."""
    name = words[0] if _is_public(folder, words[0]) else re.split(r"""[=('"]""", words[0])[0]
    public = [name, *(word if _is_public(folder, word) else "..." for word in words[1:])]
    text, stored = redacted(" ".join(words)), re.sub(r"( \.\.\.)+", " ...", redacted(" ".join(public)))
    return Difference(one_line(f"{source}: `{text}` {fate}"), one_line(f"{source}: `{stored}` {fate}"))


def _is_public(folder: Folder, word: str) -> bool:
    return joined(word) in folder.files or bool(_PUBLIC_WORD.fullmatch(word))
