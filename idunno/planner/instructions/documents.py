"""Collects a project's `docker` lines, and tells those of its own images from the others."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from typing import Final

from idunno.planner.instructions.lines import BuildLine, RunLine, lines_in
from idunno.planner.projects.folder import TESTS, Folder, joined, parents
from idunno.planner.projects.survey import per_folder

FILES_MAX: Final = 400
_PROSE: Final = r"\.(md|mdx|rst)"
_BY_AUTHORITY: Final = [
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        rf"readme({_PROSE}|\.txt)?",
        rf".*(docker|install|quick.?start|getting.?started).*{_PROSE}",
        rf".*{_PROSE}",
        r"(.*/)?(makefile|justfile|[^/]*\.sh)",
    )
]
NO_INSTRUCTIONS: Final = re.compile(r"(?i)change.?log|release.?notes|(^|/)(examples?|samples?|benchmarks?|blog)/")
_PACKAGE_NAME: Final = re.compile(r"""(?m)^\s*name *= *["']?([\w.-]+)""")
_TITLE: Final = re.compile(r"(?m)^# (.+)")
_ANY_PROJECT: Final = ("", "app", "api", "src", "web", "main", "server", "service", "backend", "docker", "model", "ml")
"""A folder with such a name says nothing about an image."""


@per_folder
def docker_lines(folder: Folder) -> list[BuildLine | RunLine]:
    """Those of the README come first, then those of the manual, and of scripts."""
    names = [name for name in folder.files if not (TESTS.search(name) or NO_INSTRUCTIONS.search(name))]
    names.sort(key=lambda name: name.count("/"))
    ordered = dict.fromkeys(name for pattern in _BY_AUTHORITY for name in filter(pattern.fullmatch, names))
    return [line for name in list(ordered)[:FILES_MAX] for line in lines_in(name, folder.text(name))]


def is_prose(source: str) -> bool:
    """Whether users read it. A script is often for the project's developers."""
    return any(pattern.fullmatch(source) for pattern in _BY_AUTHORITY[:-1])


def build_lines(folder: Folder, dockerfile: str) -> list[BuildLine]:
    lines = [line for line in docker_lines(folder) if isinstance(line, BuildLine)]
    return [line for line in lines if _dockerfile_of(folder, line) == dockerfile]


def _dockerfile_of(folder: Folder, line: BuildLine) -> str:
    """It may be run in its file's folder, or in one above."""
    paths = [line.file] if line.file else [joined(line.context, name) for name in ("Dockerfile", "Containerfile")]
    names = (joined(place, path) for place in parents(line.source) for path in paths)
    return next((name for name in names if name in folder.files), "")


def is_image_of(folder: Folder, dockerfile: str, image: str) -> bool:
    """Whether a build line gives the Dockerfile's image this name, or it has the project's."""
    tagged = _dockerfiles_by_tag(folder).get(image.removesuffix(":latest"))
    if tagged:
        return dockerfile in tagged
    repository = re.sub(r"^[^/]*\.[^/]*/|[:@][^/]*$", "", image)
    from_each_word = [_plain(repository[word.start() :]) for word in re.finditer(r"[A-Za-z0-9]+", repository)]
    return any(rest.startswith(name) for name in _own_names(folder, dockerfile) for rest in from_each_word)


@per_folder
def _dockerfiles_by_tag(folder: Folder) -> dict[str, set[str]]:
    found: dict[str, set[str]] = {}
    for line in docker_lines(folder):
        if isinstance(line, BuildLine) and (dockerfile := _dockerfile_of(folder, line)):
            for tag in line.tags:
                found.setdefault(tag.removesuffix(":latest"), set()).add(dockerfile)
    return found


@per_folder
def _own_names(folder: Folder, dockerfile: str) -> set[str]:
    """One of several services has only its own name, as shop-api/ has beside shop-page/."""
    of_project = {_plain(name) for name in _names_at(folder, "")}.difference(_ANY_PROJECT)
    of_service = {_plain(name) for name in _names_at(folder, posixpath.dirname(dockerfile))}
    if not posixpath.dirname(dockerfile):
        return of_project
    images = [_plain(line.image) for line in docker_lines(folder) if isinstance(line, RunLine)]
    longer = {name for name in of_service if any(one in name for one in of_project)}
    return {name for name in longer if any(name in image for image in images)} or of_project


def _names_at(folder: Folder, place: str) -> Iterator[str]:
    yield (folder.root / place).resolve().name
    patterns = dict.fromkeys(("pyproject.toml", "setup.py", "setup.cfg"), _PACKAGE_NAME) | {"README.md": _TITLE}
    for base, pattern in patterns.items():
        if (name := joined(place, base)) in folder.files:
            yield from pattern.findall(folder.text(name))[:1]


def _plain(name: str) -> str:
    return re.sub(r"[^a-z0-9]", "", name.lower())
