"""What a Dockerfile, a Procfile or a start script declares about one process."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Literal

import msgspec

from idunno.models.hosted.variables import expanded
from idunno.planner.compose.services import Service
from idunno.planner.starts.hardware import Hardware
from idunno.planner.starts.shell import Words, assignments, commands_of, lines_of, words_of

_OTHER_STAGE: Final = re.compile(r"(?:--|[=,])from=([^\s,]+)")
_PLATFORM_ARGUMENT: Final = re.compile(r"(TARGET|BUILD)(PLATFORM|OS|ARCH|VARIANT)")
"""The engine sets these."""
_INCOMPLETE_IMAGE: Final = re.compile(r"(^|[/:@])($|[-./:@])|[-_.][/:@]|^[^:]*[-_.]$")
"""A name or tag that is empty, or that a separator makes invalid."""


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
    """The other processes that it is declared with."""
    run_settings: dict[str, str] = field(default_factory=dict)
    """The keys for RunSettings."""
    declared: Recipe | None = field(default=None, repr=False, compare=False)
    """A service without what it takes from its Dockerfile, which differs for another target."""
    release: str = ""
    """The line that a platform runs before a new version starts."""
    error: str = ""
    """Why the file cannot be read."""
    is_error_fatal: bool = False
    # The rest is of a service of Compose. A private value is `${NAME}` in all fields but `compose`
    # and `run_settings` (planner/starts/private_values.py).
    image: str = ""  # its name, also if it is built
    ports: tuple[int, ...] = ()  # the container's; the published ones first
    is_started: bool = True  # by plain `docker compose up`
    is_variant: bool = False  # its file needs `-f`
    profiles: list[str] = field(default_factory=list)
    other_services: list[str] = field(default_factory=list)  # that `up` starts
    compose: Service | None = field(default=None, repr=False)

    @property
    def gpus(self) -> int:
        return self.compose.gpus if self.compose else 0

    @property
    def device(self) -> Hardware:
        """The one that it reserves."""
        if self.compose is None or not self.compose.has_gpu:
            return Hardware.UNSTATED
        return Hardware.NVIDIA if self.gpus else Hardware.OTHER

    @property
    def has_entrypoint(self) -> bool:
        """Whether it replaces the image's, if only with an empty one."""
        return bool(self.entrypoint) or (self.compose is not None and self.compose.entrypoint.is_set)


def in_shell(text: str) -> Words:
    return ("sh", "-c", text) if text.strip() else ()


def of_procfile(source: str, text: str) -> Recipe:
    recipe = Recipe(source, "platform")
    for line in lines_of(text):
        name, _, command = line.partition(":")
        if name.strip() == "web":
            recipe.command = in_shell(command)
        elif name.strip() == "release":
            recipe.release = command.strip()
        elif command:
            recipe.companions.append(line)
    return recipe


def of_dockerfile(source: str, text: str, service: Recipe | None = None) -> Recipe:
    """The image that `service` builds, with the copies and steps of the stages that it needs."""
    service = service or Recipe("", "service")
    return _united(Dockerfile(source, text, service.build_arguments).needed_for(service.build_target))


def of_all_stages(source: str, text: str) -> Recipe:
    """The last stage, with the copies and steps of all: a build context must suit any target."""
    return _united(Dockerfile(source, text, {}).stages)


def _united(stages: Sequence[Stage]) -> Recipe:
    copies = [copy for stage in stages for copy in stage.recipe.copies]
    steps = [step for stage in stages for step in stage.recipe.build_steps]
    return replace(stages[-1].recipe, copies=copies, build_steps=steps)


@dataclass(slots=True, eq=False)
class Stage:
    """A FROM and its instructions."""

    recipe: Recipe  # with only its own copies and steps
    name: str = ""
    arguments: dict[str, str] = field(default_factory=dict)  # those in its scope that have a value
    sources: list[str] = field(default_factory=list)  # the stages and images that it takes files from
    lacks: list[str] = field(default_factory=list)  # the unset arguments without which FROM names no image
    has_own_command: bool = False


class Dockerfile:
    """The stages of a Dockerfile, with the build arguments `given`."""

    def __init__(self, source: str, text: str, given: Mapping[str, str]) -> None:
        self.source, self._given = source, given
        self.stages: list[Stage] = []
        self.declared: set[str] = set()  # the names of all ARGs
        self.defaults: dict[str, str] = {}
        self._preamble = Stage(Recipe(source, "image"))  # what precedes the first FROM
        self._globals: set[str] = set()  # the names of its ARGs
        for line in _without_documents(lines_of(text)):
            self._read(line, self.stages[-1] if self.stages else self._preamble)
        self.stages = self.stages or [self._preamble]

    def stage(self, name: str) -> Stage | None:
        """The one with this name, in any case, or with this number."""
        for number, stage in reversed(list(enumerate(self.stages))):
            if name and name.lower() in (stage.name.lower(), str(number)):
                return stage
        return None

    def needed_for(self, target: str) -> list[Stage]:
        """The stages that build `target`, or else the last stage. They end with that one."""
        last = self.stage(target) or self.stages[-1]
        needed, names = [last], {name.lower() for name in last.sources}
        for number in reversed(range(self.stages.index(last))):
            stage = self.stages[number]
            if stage.name.lower() in names or str(number) in names:
                needed.append(stage)
                names.update(name.lower() for name in stage.sources)
        return needed[::-1]

    def _read(self, line: str, stage: Stage) -> None:
        instruction, _, with_flags = line.expandtabs().partition(" ")
        rest = re.sub(r"^\s*(--\S+\s+)*", "", with_flags)
        recipe, exec_form = stage.recipe, _exec_form(rest)
        variables = self._preamble.arguments | stage.arguments | recipe.env
        words = [expanded(word, variables) for word in exec_form or words_of(rest)]
        for other in _OTHER_STAGE.findall(with_flags.removesuffix(rest)):
            stage.sources += self._candidates(expanded(other.strip("\"'"), variables))
        match instruction.upper(), words:
            case "FROM", [_, *_]:
                self.stages.append(self._begin(*words_of(rest)))
            case "ARG", _:
                self._declare(words, stage)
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
                if not stage.has_own_command:
                    recipe.command = ()
            case "CMD", _:
                recipe.command = in_shell(rest) if exec_form is None else exec_form
                stage.has_own_command = True

    def _declare(self, words: Sequence[str], stage: Stage) -> None:
        names = {word.partition("=")[0] for word in words}
        stage.arguments |= assignments(words) | {name: self._given[name] for name in names if name in self._given}
        self.declared |= names
        self.defaults |= assignments(words)
        if stage is self._preamble:
            self._globals |= names

    def _begin(self, written: str, *alias: str) -> Stage:
        image = expanded(written, self._preamble.arguments)
        stage = Stage(Recipe(self.source, "image", base=image), name=alias[-1] if alias else "")
        stage.sources, stage.lacks = self._candidates(image), self._lacking(written)
        if (parent := self.stage(image)) is not None:
            old = parent.recipe
            stage.recipe = replace(old, env=dict(old.env), volumes=list(old.volumes), copies=[], build_steps=[])
            stage.arguments = dict(parent.arguments)
        return stage

    def _candidates(self, name: str) -> list[str]:
        """The names that it may stand for: one such as base-$TARGETARCH is known only in part."""
        prefix, has_variable, _ = name.partition("$")
        if not has_variable:
            return [name]
        return [stage.name for stage in self.stages if stage.name.lower().startswith(prefix.lower())]

    def _lacking(self, written: str) -> list[str]:
        """As in Stage. An unset argument is empty, which does no harm in ${REGISTRY}python."""
        image = expanded(written, self._preamble.arguments)
        names = dict.fromkeys(re.findall(r"\$\{?(\w+)", image))
        unset = [name for name in names if name in self._globals and not _PLATFORM_ARGUMENT.fullmatch(name)]
        image = expanded(image, dict.fromkeys(unset, ""))
        is_invalid = "${" not in image and _INCOMPLETE_IMAGE.search(image) and self.stage(image) is None
        return unset if is_invalid else []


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
