"""What a Dockerfile, a Procfile or a start script declares about one process."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Literal

import msgspec

from idunno.models.hosted.variables import expanded
from idunno.planner.starts.shell import Words, assignments, commands_of, lines_of, words_of


@dataclass(slots=True)
class Recipe:
    """One process of a project, and how it is set up."""

    source: str
    """The file that declares it."""
    kind: Literal["image", "service", "platform", "script"]
    command: Words = ()
    entrypoint: Words = ()
    env: dict[str, str] = field(default_factory=dict)
    workdir: str = "/"
    copies: list[tuple[str, str]] = field(default_factory=list)
    """Each origin in the build context, with its place in the image."""
    base: str = ""
    """The image or the platform's runtime that it runs on."""
    dockerfile: str = ""
    """The one that builds a service's image."""
    name: str = ""
    has_ports: bool = False
    build_context: str | None = None
    """These three are of a service of Compose."""
    build_target: str = ""
    build_arguments: dict[str, str] = field(default_factory=dict)
    build_steps: list[Words] = field(default_factory=list)
    volumes: list[str] = field(default_factory=list)
    env_files: list[str] = field(default_factory=list)
    companions: list[str] = field(default_factory=list)
    """The other processes and services that it is declared with."""
    run_settings: dict[str, str] = field(default_factory=dict)
    """The keys for RunSettings, with their values as written."""
    error: str = ""
    """Why the file cannot be read."""


def in_shell(text: str) -> Words:
    return ("sh", "-c", text) if text.strip() else ()


def of_procfile(source: str, text: str) -> Recipe:
    recipe = Recipe(source, "platform")
    for line in lines_of(text):
        name, _, command = line.partition(":")
        if name.strip() == "web":
            recipe.command = in_shell(command)
        elif command:
            recipe.companions.append(line)
    return recipe


def of_dockerfile(source: str, text: str, service: Recipe | None = None) -> Recipe:
    """As `service` builds it. Earlier stages count, since the last one copies what they build."""
    recipe, arguments, stages = Recipe(source, "image"), dict[str, str](), dict[str, str]()
    service = service or recipe
    for line in _without_documents(lines_of(text)):
        instruction, _, rest = line.expandtabs().partition(" ")
        rest = re.sub(r"^\s*(--\S+\s+)*", "", rest)
        exec_form = _exec_form(rest)
        words = [expanded(word, arguments | recipe.env) for word in exec_form or words_of(rest)]
        match instruction.upper(), words:
            case "FROM", _ if service.build_target in stages:
                break
            case "FROM", [image, *_]:
                recipe.base = stages[words[-1]] = stages.get(image, image)
            case "ARG", _:
                arguments |= assignments(words) | service.build_arguments
            case "WORKDIR", [path]:
                recipe.workdir = _inside(recipe, path)
            case "COPY" | "ADD", [*origins, target] if "--from" not in line:
                recipe.copies += [(origin, _inside(recipe, target)) for origin in origins]
            case "ENV", [name, *value] if "=" not in name:
                recipe.env[name] = " ".join(value)
            case "ENV", _:
                recipe.env |= assignments(words)
            case "RUN", [first, *_] if first.startswith("<<"):
                recipe.build_steps.append(tuple(words))
            case "RUN", _:
                recipe.build_steps += commands_of(shlex.join(exec_form) if exec_form else rest)
            case "VOLUME", _:
                recipe.volumes += words
            case "ENTRYPOINT", _:
                recipe.entrypoint = in_shell(rest) if exec_form is None else exec_form
            case "CMD", _:
                recipe.command = in_shell(rest) if exec_form is None else exec_form
    return recipe


def _without_documents(lines: list[str]) -> Iterator[str]:
    """The body of a here-document has no instructions."""
    end = ""
    for line in lines:
        if not end:
            yield line
            end = found[1] if (found := re.search(r"""(?<!<)<<-?["']?([A-Za-z]\w*)""", line)) else ""
        elif line == end:
            end = ""


def _exec_form(text: str) -> Words | None:
    try:
        return msgspec.json.decode(text, type=Words)
    except msgspec.DecodeError:
        return None


def _inside(recipe: Recipe, path: str) -> str:
    return posixpath.normpath(posixpath.join(recipe.workdir, path))
