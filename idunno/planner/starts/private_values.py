# How values from env files and the shell reach an app.
#
# Rule 1: a Recipe has `${NAME}` in their place, so no plan or message can leak one.
# Rule 2: the app gets them as secrets of its version, like the values of `--env-file`.
# Rule 3: a credential needs a flag: `--env-file` or `--secret`, and `--build-arg` for a build.
from __future__ import annotations

import json
import posixpath
import re
import shlex
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Final

import msgspec
from blake3 import blake3

from idunno.base.errors import InvalidArgument
from idunno.base.text import some_of
from idunno.models.hosted.variables import COMPOSE_BUILD, COMPOSE_COMMAND, READ_AT_START, expanded, is_settable
from idunno.models.known.credentials import is_credential
from idunno.planner.compose.services import CommandLine, Service, is_unset, values_in
from idunno.planner.compose.values import PRIVATE, Origin, Use, Value, names_used_by, reference
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts.recipes import Recipe
from idunno.planner.starts.shell import Words

PRIVATE_COMMAND: Final = ("/bin/sh", "-c", f'eval "exec ${{{COMPOSE_COMMAND}:?}}"')
_REFERENCE: Final = re.compile(r"(\$\{\w+\})")
_SHELL: Final = re.compile(r"(.*/)?(ba)?sh")
_QUOTED: Final = re.compile(r"""\\.|"(?:\\.|[^"\\])*+"|'([^']*+)'""", re.DOTALL)


def build_arguments(service: Service) -> dict[str, Value]:
    """Those that the engine gets."""
    declared = service.build.arguments if service.build else {}
    withheld = withheld_arguments(service)
    return {name: value for name, value in declared.items() if name not in withheld and not is_unset(value)}


def withheld_arguments(service: Service) -> list[str]:
    """The build arguments that would take a credential from a variable."""
    declared = service.build.arguments if service.build else {}
    return [name for name, value in declared.items() if _has_credential(name, value, Origin.OPTION, *PRIVATE)]


def private_arguments(recipe: Recipe) -> dict[str, str]:
    """The real values of the build arguments that the recipe has as `${NAME}`."""
    if recipe.compose is None:
        return {}
    return {name: value.text for name, value in build_arguments(recipe.compose).items() if value.is_private}


def secret_of_build(arguments: Mapping[str, str]) -> dict[str, str]:
    """It lets `apply` see a changed argument. A public fingerprint would let users guess it."""
    return {COMPOSE_BUILD: blake3(json.dumps(arguments).encode()).hexdigest(16)} if arguments else {}


def secrets_of_environment(recipe: Recipe, options: ProjectOptions) -> dict[str, str]:
    """The private values in a service's `environment` that nothing else sets."""
    if recipe.compose is None or not options.is_local:
        return {}
    supplied = {*options.variables, *options.access.secrets, *options.config.secrets}
    secrets = {}
    for name, value in recipe.compose.environment.items():
        if name in supplied or not is_settable(name) or value.names(Origin.RUN_TIME, Origin.REQUIRED):
            continue
        if name in options.access.env_file and not value.names(Origin.GIVEN_FILE):
            continue
        if value.is_private and not _has_credential(name, value, Origin.PROJECT_FILE, Origin.SHELL):
            secrets[name] = value.text
    return secrets


def interpolated_names(recipe: Recipe, supplied: Collection[str]) -> set[str]:
    """The variables that a service uses, except for those behind an entry of its `environment`
    that is not among `supplied`."""
    if (service := recipe.compose) is None:
        return set()
    used = [*values_in(service.definition), *service.environment.values(), *build_arguments(service).values()]
    missing = [value for name, value in service.environment.items() if name not in supplied]
    return names_used_by(used) - names_used_by(missing)


def container_command(
    recipe: Recipe, shown: Words, root: Path, options: ProjectOptions
) -> tuple[Words, dict[str, str]]:
    """The command that a version stores, and its secret. `shown`: the whole command, with the
    service's entry point at its start or its command at its end. Raises InvalidArgument."""
    if (service := recipe.compose) is None:
        return shown, {}
    entrypoint, command = service.entrypoint, service.command
    words = (*entrypoint.words, *shown[len(entrypoint.shown) :])
    uses = entrypoint.uses
    if command.shown and words[-len(command.shown) :] == command.shown:  # else options replace it
        words = (*words[: -len(command.shown)], *command.words)
        uses |= command.uses
    _check_uses(recipe, service, uses, root, options)
    deferred = [use.name for use in uses if use.origin is Origin.RUN_TIME]
    if words == shown:
        return _expanding(words, deferred), {}
    return PRIVATE_COMMAND, {COMPOSE_COMMAND: _shell_line(words, () if _expands_itself(words, deferred) else deferred)}


def written_command(recipe: Recipe, shown: Words, root: Path, options: ProjectOptions) -> tuple[Words, dict[str, str]]:
    """The same for the CMD of a Dockerfile that idunno writes. It is () if that will do."""
    if (service := recipe.compose) is None:
        return (), {}
    secrets = _secrets_of_arguments(recipe, shown, root, options)
    deferred = [use.name for use in service.entrypoint.uses | service.command.uses if use.origin is Origin.RUN_TIME]
    command = _expanding(shown, [*secrets, *deferred])
    return () if command == shown else command, secrets


def secrets_of_sandbox(
    recipe: Recipe, app: str, arguments: Words, root: Path, options: ProjectOptions
) -> dict[str, str]:
    """Those of `environment` and of the start. The sandbox expands a script's arguments, but not a
    factory's. Raises InvalidArgument."""
    if recipe.compose is not None and (found := _REFERENCE.search(app)):
        raise _unpassable(recipe, found[0].strip("${}"), options)
    of_environment = {
        name: text
        for name, text in secrets_of_environment(recipe, options).items()
        if name != "PATH" and not READ_AT_START.fullmatch(name)  # the sandbox has its own
    }
    return of_environment | _secrets_of_arguments(recipe, arguments, root, options)


def _secrets_of_arguments(recipe: Recipe, arguments: Words, root: Path, options: ProjectOptions) -> dict[str, str]:
    """The variables for a start that expands `${NAME}` in its arguments. Raises InvalidArgument."""
    if (service := recipe.compose) is None:
        return {}
    lines = service.entrypoint, service.command
    every = {use for one in lines for use in one.uses} | {
        use for one in service.environment.values() for use in one.uses
    }
    named = {use for use in every if use.origin in PRIVATE and reference(use.name) in " ".join(arguments)}
    required = {use for one in lines for use in one.uses if use.origin is Origin.REQUIRED}
    _check_uses(recipe, service, named | required, root, options)
    secrets = {use.name: service.variables[use.name].text for use in named if use.name in service.variables}
    words = [word for one in lines for word in one.words]
    for name, text in secrets.items():
        is_split = bool(re.search(r"""[\s'"\\]""", text)) and (
            _has_shell(words) or not any(text in one for one in words)
        )
        has_two_values = name in service.environment and service.environment[name].text != text
        if is_split or has_two_values or not is_settable(name) or not options.is_local:
            raise _unpassable(recipe, name, options)
    return secrets


def _unpassable(recipe: Recipe, name: str, options: ProjectOptions) -> InvalidArgument:
    """The error for a private variable that would have to be in the version's public record."""
    problem = f"{recipe.source}: its command uses {name}, whose value cannot be passed privately here"
    if recipe.dockerfile and not options.container:
        command = replace(options, container=True, web="").deploy_command()
        return InvalidArgument(f"{problem}: deploy it in a container\n\n{command}")
    return InvalidArgument(f"{problem}: if it is no secret, write it there or add `--env {name}=VALUE`")


def _expanding(words: Words, names: Collection[str]) -> Words:
    """A command in which the container replaces `${NAME}` for these names."""
    if not names or _expands_itself(words, names):
        return words
    return "/bin/sh", "-c", f"exec {_shell_line(words, names)}"


def as_digested(recipe: Recipe) -> tuple[Words, Words]:
    """The entry point and command for a build's digest. Release 0.6.0 took them as
    written, and so does this wherever that meant the same."""
    if (service := recipe.compose) is None:
        return recipe.entrypoint, recipe.command
    entrypoint = _as_written(service, service.entrypoint) or recipe.entrypoint
    return entrypoint, _as_written(service, service.command) or recipe.command


def _as_written(service: Service, line: CommandLine) -> Words:
    known = {name: reference(name) for name, _ in line.uses}
    known |= {name: service.variables[name].shown for name, origin in line.uses if origin is Origin.OPTION}
    meant = tuple("$".join(expanded(piece, known) for piece in word.split("$$")) for word in line.written)
    return tuple(word.replace("$$", "$") for word in line.written) if meant == line.shown else line.shown


def _has_credential(name: str, value: Value, *origins: Origin) -> bool:
    variables = value.names(*origins)
    return bool(variables and value.text) and any(is_credential(one, value.text) for one in (name, *variables))


def _check_uses(recipe: Recipe, service: Service, uses: Collection[Use], root: Path, options: ProjectOptions) -> None:
    """Raises InvalidArgument if a command lacks a value. A server needs its key."""
    if required := sorted(use.name for use in uses if use.origin is Origin.REQUIRED):
        raise InvalidArgument(f"{recipe.source}: its command requires {some_of(required)}: add `--env` or `--secret`")
    unasked = [use for use in uses if use.origin in (Origin.PROJECT_FILE, Origin.SHELL)]
    credentials = [use for use in unasked if _has_credential(use.name, service.variables[use.name], use.origin)]
    if not credentials:
        return
    names = sorted(use.name for use in credentials)
    if options.env_file or any(use.origin is Origin.SHELL for use in credentials):
        access = msgspec.structs.replace(options.access, secrets=(*options.access.secrets, *names))
        lines = [*(f"  idunno secret set {name}" for name in names), replace(options, access=access).deploy_command()]
    else:
        lines = [replace(options, env_file=root / posixpath.dirname(recipe.source) / ".env").deploy_command()]
    problem = f"{recipe.source}: its command uses {some_of(names)}, which may be a credential: pass it explicitly"
    raise InvalidArgument("\n".join([problem, "", *lines]))


def _has_shell(words: Iterable[str]) -> bool:
    """Whether it is like `sh -c TEXT`, which expands variables itself."""
    return any(_SHELL.fullmatch(one) and re.fullmatch(r"-\w*c\w*", flag) for one, flag in pairwise(words))


def _expands_itself(words: Words, names: Collection[str]) -> bool:
    """Whether each `${NAME}` is in the text of `sh -c`, and outside its single quotes."""
    for at in range(2, len(words)):
        if _has_shell(words[at - 2 : at]):
            literal = " ".join([*words[:at], *_QUOTED.findall(words[at]), *words[at + 1 :]])
            return not any(reference(name) in literal for name in names)
    return False


def _shell_line(words: Words, names: Collection[str]) -> str:
    references = set(map(reference, names))

    def quoted(word: str) -> str:
        pieces = filter(None, _REFERENCE.split(word))
        return "".join(f'"{one}"' if one in references else shlex.quote(one) for one in pieces) or "''"

    return " ".join(map(quoted, words))
