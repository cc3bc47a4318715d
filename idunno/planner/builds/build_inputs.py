"""The target and the build arguments of a Dockerfile: those of a deploy, over those of Compose."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.ids import without_login
from idunno.base.text import some_of
from idunno.models.known.credentials import is_credential
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts.private_values import private_arguments
from idunno.planner.starts.recipes import Dockerfile, Recipe

MASK: Final = "***"
UNKNOWN: Final = "${...}"
"""A recipe takes this for a variable that may have any value."""
SHORT_CHARS: Final = 6
"""A shorter value is masked only as a whole word, or the engine's output would be unreadable."""
PREFIX_CHARS: Final = 16
"""A value is also known by this many characters, since a long line of output is cut."""
STAGES_SHOWN: Final = 30
_PREDEFINED: Final = re.compile(r"(?i:(https?|ftp|no|all)_proxy)|BUILDKIT_\w+|SOURCE_DATE_EPOCH")
"""The arguments that an engine takes without an ARG."""


@dataclass(frozen=True, slots=True)
class BuildInputs:
    """What the engine gets besides the Dockerfile and its context."""

    target: str = ""
    arguments: Mapping[str, str] = field(default_factory=dict, repr=False)
    private: tuple[str, ...] = ()  # the names of those whose values no output may have
    of_compose: Mapping[str, str] = field(default_factory=dict, repr=False)  # those from its env files or the shell

    def flags(self, text: str) -> list[str]:
        """For the Dockerfile `text`. Podman, unlike Docker, minds the case of a target."""
        flags = [f"--build-arg={name}={value}" for name, value in self.arguments.items()]
        if self.target:
            stage = Dockerfile("", text, {}).stage(self.target)
            flags.append(f"--target={stage.name if stage and stage.name else self.target}")
        return flags

    def applied_to(self, service: Recipe) -> Recipe:
        """The service, built with these. Messages quote recipes, so it has no private value."""
        arguments = {**self.arguments, **dict.fromkeys(self.private, UNKNOWN)}
        return replace(service, build_target=self.target, build_arguments=arguments)

    def masked(self, output: str) -> str:
        lines = [line.strip() for name in self.private for line in self.arguments[name].splitlines()]
        for line in sorted(filter(None, lines), key=len, reverse=True):
            if len(line) < SHORT_CHARS:
                output = re.sub(rf"(?<![^\W_]){re.escape(line)}(?![^\W_])", MASK, output)
            else:
                output = output.replace(line, MASK)
                output = re.sub(rf"{re.escape(line[:PREFIX_CHARS])}.*", MASK, output)
        return output


def build_inputs(service: Recipe | None, options: ProjectOptions) -> BuildInputs:
    service, given = service or Recipe("", "service"), _given_values(options)
    private = tuple(name for name in given if name not in options.public_build_args)
    of_compose = {name: value for name, value in private_arguments(service).items() if name not in given}
    arguments = service.build_arguments | of_compose | given
    return BuildInputs(options.target or service.build_target, arguments, (*private, *of_compose), of_compose)


def _given_values(options: ProjectOptions) -> dict[str, str]:
    """Sorted, since their order must not change a build's digest."""
    environment, values = without_login(), {}
    for name, value in sorted(options.build_args.items()):
        if value is not None:
            values[name] = value
        elif name in environment:
            values[name] = environment[name]
    return values


def check_inputs(inputs: BuildInputs, dockerfile: Dockerfile) -> None:
    """Raises InvalidArgument where the engine would fail, with a less clear error."""
    if inputs.target and dockerfile.stage(inputs.target) is None:
        names = [stage.name for stage in dockerfile.stages if stage.name]
        how = f"give `--target` one of {some_of(names, STAGES_SHOWN)}" if names else "it names none, so give no target"
        raise InvalidArgument(f"{dockerfile.source} has no stage {inputs.target[:80]!r}: {how}")
    for stage in dockerfile.needed_for(inputs.target):
        if stage.lacks:
            flags = " ".join(f"--build-arg {name}=VALUE" for name in stage.lacks)
            raise InvalidArgument(
                f"{dockerfile.source} has no value for {some_of(stage.lacks)}, which its FROM needs: add `{flags}`"
            )


def input_warnings(inputs: BuildInputs, dockerfile: Dockerfile, options: ProjectOptions) -> Iterator[str]:
    given = _given_values(options)
    if unset := [name for name in options.build_args if name not in given]:
        yield f"`--build-arg` has no effect for {some_of(unset)}, which your environment does not set"
    if unused := [name for name in given if name not in dockerfile.declared and not _PREDEFINED.fullmatch(name)]:
        declared = some_of(sorted(dockerfile.declared)) or "none"
        yield f"{dockerfile.source} has no ARG for the build argument {some_of(unused)}; it declares {declared}"
    if exposed := [name for name, value in inputs.arguments.items() if value and is_credential(name, value)]:
        yield (
            f"the image's history can keep the build argument {some_of(exposed)}, which may hold credentials: build "
            "it yourself with a secret mount, and deploy it as image:NAME"
        )
