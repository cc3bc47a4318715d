# What a project declares, and idunno does not apply.
#
# Rule 1: each difference is one line, which begins with its file. A plain app has none.
# Rule 2: a version lacks the project's build files. So the stored form of a line has only names,
#         small numbers and the project's files: any other word may be a password.
from __future__ import annotations

import os
import posixpath
import re
import shlex
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from idunno.base.text import some_of
from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.models.hosted.containers import RELEASE
from idunno.models.known.credential_files import ENV_TEMPLATE
from idunno.models.known.credentials import redacted
from idunno.models.requirements import indexes
from idunno.planner.packages.known_packages import NAMES
from idunno.planner.projects.declarations import Declarations
from idunno.planner.projects.folder import Folder, joined, parents
from idunno.planner.projects.starting import Choice
from idunno.planner.starts import programs, unapplied
from idunno.planner.starts.recipes import Recipe
from idunno.planner.starts.servers import Option
from idunno.planner.starts.shell import Words, lines_of
from idunno.planner.starts.volumes import mounted_code, unmounted

DIFFERENCES_MAX: Final = 50
READS_ENV_FILE: Final = re.compile(r"""DOTENV|ENV_FILE|READ_ENV|BASESETTINGS|\.ENV[\w.]*["']""")
"""For code in upper case."""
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


class Given(NamedTuple):
    """What a version gets from its deployer, and from discovery."""

    variables: Collection[str]
    has_env_file: bool
    timeout_s: float | None
    directory: str


def differences(
    declared: Declarations, modules: Sequence[str], given: Given, of_variables: Sequence[Finding]
) -> list[Finding]:
    folder = declared.folder
    found = [
        *_of_start(declared, given),
        *_of_other_commands(declared),
        *(one for one in of_variables if one.kind != Kind.UNSETTLED and one.subject not in given.variables),
        *(one for recipe in declared.recipes for one in _of_recipe(folder, recipe, given)),
        *_of_volumes(declared),
        *_of_other_files(declared),
        *(one for name in modules for one in _of_code(name, folder.text(name), declared.choice, given)),
    ]
    return bounded(found)


def bounded(findings: Iterable[Finding]) -> list[Finding]:
    """As a version stores them: one line each, and not too many."""
    found = list(dict.fromkeys(one.on_one_line() for one in findings))
    if (more := len(found) - DIFFERENCES_MAX) > 0:
        found[DIFFERENCES_MAX:] = [Finding.plain(f"{more:,} more declarations of the project are not applied")]
    return found


def _of_start(declared: Declarations, given: Given) -> Iterator[Finding]:
    folder, choice, command = declared.folder, declared.choice, declared.choice.command
    for script in choice.unrun:
        text = "it seems to start the app, but does not run as `__main__`: see `idunno docs web-apps`"
        yield Finding.outside_container(Gain.COMMANDS, text, script)
    if choice.has_other_server:
        text = "it has no run call that idunno knows, so it runs only until it opens a socket"
        yield Finding.outside_container(Gain.OWN_SERVER, text, choice.script)
    for option in choice.server.unapplied(given.timeout_s):
        if not (option.name == "env_file" and given.has_env_file):
            yield _of_option(folder, option)
    if command is None:
        return
    if not command.step.runs:
        why = (
            "idunno cannot tell whether its branch runs"
            if command.step.runs is None
            else "with these variables, its branch does not run"
        )
        fate = f"is followed as a guess, because {why}"
        yield _quoting(folder, Kind.COMMAND, command.step.source, command.step.words, fate, Gain.COMMANDS)
    for step in command.others:
        yield from _of_program(folder, step.source, step.words)
    if command.directory not in (None, given.directory):
        places = f"{command.directory or '.'}/, but the app runs in {given.directory or '.'}/"
        text = f"its working directory is {places}, where the files that it names are"
        yield Finding.plain(text, command.source)


def _of_option(folder: Folder, option: Option) -> Finding:
    words = option.text.split() if option.name else [option.text]
    kind = Kind.ENV_FILE if option.name == "env_file" else Kind.SETTING
    gain = "" if option.name in ("timeout", "env_file", "forwarded_allow_ips") else Gain.COMMANDS
    return _quoting(folder, kind, option.source, words, f"is not applied{_REMEDIES.get(option.name, '')}", gain)


def _of_other_commands(declared: Declarations) -> Iterator[Finding]:
    chosen = declared.choice.command
    for recipe in declared.recipes:
        words, other = recipe.entrypoint + recipe.command, declared.command_in(recipe)
        if not words or (chosen and other and (chosen.recipe == recipe or chosen.starts_like(other))):
            continue
        why = f"the app starts as {chosen.source} says" if chosen else "idunno finds no start of this app in it"
        line = " ".join(words).removeprefix("sh -c ")
        fate, gain = f"is not applied, because {why}", "" if chosen else Gain.COMMANDS
        yield _quoting(declared.folder, Kind.COMMAND, recipe.source, line.split(), fate, gain)


def left_out_env_file(path: Path) -> Finding:
    file = shlex.quote(str(path))
    how = (
        "fill in a copy, and name that with `--env-file`"
        if ENV_TEMPLATE.fullmatch(path.name)
        else f"add `--env-file {file}`"
    )
    text = f"{file} is left out, so its variables are not set: if the code needs them, {how}"
    return Finding(Kind.OTHER, "", text, subject=str(path))


def lacking_env_files(recipe: Recipe, root: Path) -> Iterator[Finding]:
    """Those that it names, and whose values the project does not have. A version is known to need
    the flag by the sentence's end."""
    for file in recipe.env_files:
        if ENV_TEMPLATE.fullmatch(file) or not os.path.isfile(root / file):
            text = (
                f"the project lacks values in {file}, so its variables are not set. If you fill it in: add `--env-file`"
            )
            yield Finding(Kind.ENV_FILE, recipe.source, text, subject=file)


def _of_recipe(folder: Folder, recipe: Recipe, given: Given) -> Iterator[Finding]:
    source = recipe.source
    if recipe.error:
        text = f"nothing of it is applied, because it cannot be read ({recipe.error})"
        yield Finding.plain(text, source)
    if not _PLAIN_BASE.fullmatch(recipe.base):
        text = f"the image {recipe.base} is not used, so its Python and packages are missing"
        yield Finding.outside_container(Gain.SYSTEM_PACKAGES, text, source, Kind.BASE_IMAGE)
    for words in recipe.build_steps:
        yield from _of_program(folder, source, words, "RUN " if recipe.kind == "image" else "")
    for origin, target in recipe.copies if recipe.kind == "image" else ():
        if "://" in origin or _is_renamed(folder, recipe, origin, target):
            fate = "is not applied: put it into the project, where the app looks for it"
            words = ("ADD" if "://" in origin else "COPY", origin, target)
            yield _quoting(folder, Kind.BUILD_STEP, source, words, fate, Gain.COMMANDS)
    yield from () if given.has_env_file else lacking_env_files(recipe, folder.root)
    if recipe.release:
        words, fate = ("release:", *recipe.release.split()), "is not run: that takes `--container --release`"
        yield replace(_quoting(folder, Kind.COMMAND, source, words, fate, Gain.COMMANDS), subject=RELEASE)
    for companion in recipe.companions:
        yield _quoting(folder, Kind.SERVICE, source, companion.split(), "is not started")
    yield from unapplied.of_service(recipe, given.variables)
    if recipe.run_settings:
        from idunno.planner.starts.run_settings import RunSettings  # few projects need it

        yield from RunSettings(recipe).unapplied()


def _of_volumes(declared: Declarations) -> Iterator[Finding]:
    for recipe in declared.recipes:
        workdir = next((one.workdir for one in (recipe, *declared.recipes) if one.workdir != "/"), "/")
        for volume in recipe.volumes:
            if not mounted_code(recipe.source, volume, declared.folder.files):
                yield from unmounted(recipe.source, volume, workdir, declared.folder.files, in_container=False)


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


def _of_other_files(declared: Declarations) -> Iterator[Finding]:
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
                text = "it is not read: if it starts the app, write that command into a Procfile"
                yield Finding.plain(text, name)


def _of_code(name: str, text: str, choice: Choice, given: Given) -> Iterator[Finding]:
    for found in _WEBSOCKET.finditer(text):
        text = f"`{found[0].strip()}` is not served: a WebSocket request gets 501"
        yield Finding.outside_container(Gain.WEBSOCKETS, text, name)
    if patch := re.search(r"\b(monkey\.patch_all|eventlet\.monkey_patch)\(", text):
        text = f"`{patch[1]}()` does nothing, because idunno needs real threads"
        yield Finding.outside_container(Gain.COMMANDS, text, name)
    if choice.script and "WERKZEUG_RUN_MAIN" in text and "WERKZEUG_RUN_MAIN" not in given.variables:
        text = "Flask's reloader does not run: if the app needs it, add --env WERKZEUG_RUN_MAIN=true"
        yield Finding(Kind.VARIABLE, name, text, Remedy(container=Gain.COMMANDS), "WERKZEUG_RUN_MAIN")


def _of_program(folder: Folder, source: str, words: Words, instruction: str = "") -> Iterator[Finding]:
    if packages := programs.system_packages(words):
        yield _not_installed(source, packages)
    elif not programs.is_housekeeping(words, NAMES):
        arguments = map(_without_token, words[1:]) if programs.is_installer(words) else words[1:]
        kind = Kind.BUILD_STEP if instruction else Kind.COMMAND
        yield _quoting(folder, kind, source, [instruction + words[0], *arguments], "is not run", Gain.COMMANDS)


def _without_token(word: str) -> str:
    """Of a private index, only the host is shown."""
    return re.sub(r"(?<![\w+])https?://\S+", lambda url: indexes.shown(url[0]), word)


def _not_installed(source: str, packages: Sequence[str]) -> Finding:
    text = f"system packages are not installed: {redacted(some_of(packages, 30))}"
    return Finding.outside_container(Gain.SYSTEM_PACKAGES, text, source, Kind.SYSTEM_PACKAGES)


def _quoting(folder: Folder, kind: Kind, source: str, words: Sequence[str], fate: str, gain: str = "") -> Finding:
    """The first word is the name of a program, option or hook."""
    name = words[0] if _is_public(folder, words[0]) else re.split(r"""[=('"]""", words[0])[0]
    public = [name, *(word if _is_public(folder, word) else "..." for word in words[1:])]
    text, stored = redacted(" ".join(words)), re.sub(r"( \.\.\.)+", " ...", redacted(" ".join(public)))
    return Finding(kind, source, f"`{text}` {fate}", Remedy(container=gain), public_text=f"`{stored}` {fate}")


def _is_public(folder: Folder, word: str) -> bool:
    return joined(word) in folder.files or bool(_PUBLIC_WORD.fullmatch(word))
