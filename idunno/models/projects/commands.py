"""How a Procfile, Dockerfile or the like starts a project. Its paths are only looked up among
the project's files, so none leads outside."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from string import Template
from typing import Final

import msgspec

from idunno.models.projects.folder import TESTS, Folder, joined, parents

LINE_LENGTH_MAX: Final = 2000
LINES_MAX: Final = 500
_FILE: Final = re.compile(
    r"(?i)(?!.*(dev|test|train))(procfile|(.*\.)?(docker|container)file([._-].*)?|((docker-)?compose|render|app)\.ya?ml)"
)
_START: Final = re.compile(r"web\s*:\s*\S|(command|startCommand|entrypoint):.*(corn|flask|fastapi)")
_SERVER: Final = re.compile(
    r"gunicorn3?|uvicorn|hypercorn|daphne|granian|waitress-serve|uwsgi|flask|fastapi|python[\d.]*"
)
_TARGET: Final = re.compile(r"([\w./-]+?)(?:\.py)?(?::([A-Za-z_][\w.]*(?:\(.*\))?))?")


@dataclass(frozen=True, slots=True)
class Command:
    """The start of a module of the project."""

    source: str
    """The file that has the command."""
    file: str
    expression: str
    """The app in that module; "" if the command does not say."""
    directory: str | None
    env: dict[str, str]


@dataclass(slots=True)
class _Image:
    """The command of a container, and where it has the project's files."""

    words: list[str] = field(default_factory=list)
    workdir: str = "/"
    copies: list[tuple[str, str]] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)

    def origins(self, path: str, source: str) -> Iterator[str]:
        """What a path in it may be in the project. Any folder above `source` may be the context."""
        path = joined(self.workdir, path)
        for context in parents(source):
            for origin, target in reversed(self.copies):
                for place in (joined(target, posixpath.basename(origin)), target):
                    if f"{path}/".startswith(f"{place.rstrip('/')}/"):
                        yield joined(context, origin.lstrip("/"), posixpath.relpath(path, place))
            yield joined(context, posixpath.relpath(path, self.workdir))


def commands_in(folder: Folder) -> Iterator[Command]:
    for name in folder.files:
        if _FILE.fullmatch(posixpath.basename(name)) and not TESTS.search(name):
            lines = _lines(folder, name)
            web = [line.partition(":")[2] for line in lines if _START.match(line)]
            images = [_Image(_words(one)) for one in web] or [_image(lines)]
            yield from filter(None, (_command(folder, name, image) for image in images))


def _lines(folder: Folder, name: str) -> list[str]:
    text = "\n".join(line for line in map(str.strip, folder.text(name).splitlines()) if line[:1] not in "#")
    return [line[:LINE_LENGTH_MAX] for line in text.replace("\\\n", " ").splitlines()[:LINES_MAX]]


def _words(text: str) -> list[str]:
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(text, type=list[str])
    with suppress(ValueError):  # a quote is not closed
        return [word.rstrip(";") for word in shlex.split(text)]
    return text.split()


def _image(lines: list[str]) -> _Image:
    image, starts = _Image(), dict[str, list[str]]()
    for line in lines:
        instruction, _, rest = line.expandtabs().partition(" ")
        words = _words(Template(rest).safe_substitute(image.env)[:LINE_LENGTH_MAX])
        match instruction.upper(), words:
            case "WORKDIR", [path]:
                image.workdir = joined(image.workdir, path)
            case "COPY" | "ADD", [*origins, target] if "--from" not in rest:
                image.copies += [(one, joined(image.workdir, target)) for one in origins if not one.startswith("--")]
            case "ENV", [name, *value] if "=" not in name:
                image.env[name] = " ".join(value)
            case "ENV", _:
                image.env.update(word.partition("=")[::2] for word in words)
            case "ENTRYPOINT" | "CMD" as which, _:
                starts[which] = words
    image.words = [*starts.get("ENTRYPOINT", ()), *starts.get("CMD", ())]
    return image


def _command(folder: Folder, source: str, image: _Image) -> Command | None:
    words: list[str] = []
    for before, word in pairwise(["", *image.words]):
        scripts = [one for one in image.origins(word, source) if one in folder.files] if word.endswith(".sh") else []
        lines = _lines(folder, scripts[0]) if scripts else [word] if before == "-c" else [shlex.quote(word)]
        for one in (one for line in lines for one in _words(line)):
            words += one.split("=", 1) if one.startswith("--") else [one]
    after = dict(pairwise(words))
    directory = joined(after.get("cd", ""), after.get("--chdir", ""))
    search = joined(directory, after.get("--app-dir") or after.get("--pythonpath", ""))
    # Earlier commands prepare the start, as in `python train.py && gunicorn app:app`.
    start = max(
        (at for at, word in enumerate(words) if _SERVER.fullmatch(posixpath.basename(word))), default=len(words)
    )
    targets = [*words[start + 1 : start + 50], image.env.get("FLASK_APP", ""), image.env.get("APP_MODULE", "")]
    for target in sorted(filter(None, map(_TARGET.fullmatch, targets)), key=lambda one: not one[2]):
        if target[0] == "run" and "flask" in words:
            continue
        path = joined(search, target[1] if "/" in target[1] else target[1].replace(".", "/"))
        files = (one for end in ("/__init__.py", ".py") for one in image.origins(path + end, source))
        if file := next((one for one in files if one in folder.files), ""):
            is_factory = target[2] and "(" not in target[2] and ("--factory" in words or "--call" in words)
            possible = folder.folders if directory else parents(file)
            working = next((one for one in image.origins(directory, source) if one in possible), None)
            env = {name: value.removeprefix(f"{image.workdir}/") for name, value in image.env.items()}
            return Command(source, file, (target[2] or "") + "()" * bool(is_factory), working, env)
    return None
