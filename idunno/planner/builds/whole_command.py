"""Unites all that a deploy lacks into one command, so that its user needs no third attempt."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.models.hosted.changed_files import is_within
from idunno.models.hosted.links import links_in
from idunno.models.hosted.web import WEB
from idunno.models.known.credentials import is_credential
from idunno.planner.builds.attempts import Attempt, plan_attempt
from idunno.planner.builds.suggestions import suggest
from idunno.planner.runs import remedies
from idunno.planner.runs.options import COUNT_FLAGS, OTHER_WORDS, ProjectOptions
from idunno.planner.runs.remedies import Lack


@dataclass(frozen=True, slots=True)
class WholeCommand:
    """A deploy, and the setting that comes before it."""

    options: ProjectOptions
    volumes: Sequence[str]
    needs: Sequence[str]  # the reasons in the project's code
    gains: Sequence[str] = ()  # of a container that it adds
    links: Sequence[str] = ()

    def lines(self) -> list[str]:
        if not (self.volumes or self.links):
            return [self.options.deploy_command()]
        cluster = OTHER_WORDS.get()[:2] if OTHER_WORDS.get()[:1] == ("--cluster",) else ()
        flags = [word for path in self.volumes for word in ("--volume", path)]
        flags += [word for link in self.links for word in ("--link", link)]
        setting = shlex.join(["idunno", "config", self.options.model, *cluster, *flags])
        return [f"  {setting}", self.options.deploy_command()]


def whole_commands(attempt: Attempt) -> list[WholeCommand]:
    """One for each app that it could mean. Raises InvalidArgument, OSError."""
    return _in_a_container(attempt, _lacks(attempt)) or [completed(attempt)]


def completed_line(line: str, own: Attempt) -> list[WholeCommand]:
    """For a command that another message of the deploy offers, as with `--web` or `--relax`. It
    stays in the sandbox if it can work there. Raises InvalidArgument, OSError."""
    options = _options_in(line, own.options)
    if (options.path, options.web) == (own.options.path, own.options.web):
        return [completed(replace(own, options=options))]
    other = plan_attempt(options)
    essential = (remedies.PROGRAMS, remedies.WEBSOCKETS, remedies.IMPLIED, remedies.PORTS, remedies.LINKS)
    lacks = [one for one in _lacks(other) if one.what in essential]
    return _in_a_container(other, lacks) or [completed(other)]


def _options_in(line: str, given: ProjectOptions) -> ProjectOptions:
    _, _, _, path, *words = shlex.split(line)
    values = dict(pairwise(words))
    options = replace(
        given,
        path=path,
        web=values.get("--web", ""),
        env_file=Path(values["--env-file"]) if "--env-file" in values else None,
        relax="--relax" in words,
    )
    if sorted(shlex.split(options.deploy_command())) != sorted(shlex.split(line)):
        raise InvalidArgument("this command has other options: run it as it is")
    return options


def _lacks(attempt: Attempt) -> list[Lack]:
    if attempt.options.container is not None:
        return []
    lacks = remedies.lacks_in([*attempt.messages, *attempt.needs])
    if attempt.options.ports_need_container and _needs_ports(attempt):
        lacks.append(Lack(remedies.PORTS, ""))
    if attempt.found is None or attempt.found.runtime == WEB:
        return lacks
    # A container runs a server, and no model.py or model file.
    return lacks if any(one.what == remedies.OWN_SERVER for one in lacks) else []


def _needs_ports(attempt: Attempt) -> bool:
    options = completed(attempt).options
    return bool(options.access.ports or options.config.network)


def _in_a_container(attempt: Attempt, lacks: Sequence[Lack]) -> list[WholeCommand]:
    if not lacks or (suggestion := suggest(attempt.options, lacks)) is None:
        return []
    # A container has no more network than the sandbox, and its own build may download.
    refusals = remedies.refusals_in(attempt.messages) + [one.line for one in lacks if one.what == remedies.LINKS]
    commands = []
    for options in suggestion.choices:
        planned = plan_attempt(options)
        planned = replace(planned, messages=[*planned.messages, *refusals])
        commands.append(replace(completed(planned), gains=suggestion.gains))
    return commands


def completed(attempt: Attempt) -> WholeCommand:
    """With the options that its messages ask for."""
    options, wanted = attempt.options, remedies.options_in([*attempt.messages, *attempt.needs])
    ports = {*options.access.ports, *(port for port in wanted.ports if port not in options.config.network)}
    secrets = tuple(dict.fromkeys([*options.access.secrets, *sorted(wanted.secrets)]))
    options = replace(
        options,
        fetch=True if wanted.fetch and options.fetch is None and not options.warm else options.fetch,
        access=msgspec.structs.replace(options.access, ports=tuple(sorted(ports)), secrets=secrets),
        env={**_variables_of_service(attempt), **wanted.variables, **options.env},
        env_file=options.env_file or (attempt.found.unused_env_file if attempt.found else None),
    )
    volumes: list[str] = []
    for path in sorted(wanted.volumes):  # a folder comes before its files
        if not is_within(path, [*options.config.volumes, *volumes]):
            volumes.append(path)
    if volumes:  # they allow only one process
        numbers = {flag: value for flag, value in options.serving.numbers.items() if flag not in COUNT_FLAGS}
        options = replace(options, serving=replace(options.serving, numbers=numbers))
    links = remedies.links_lacking([*attempt.messages, *attempt.needs], links_in(options.config.links))
    return WholeCommand(options, volumes, attempt.needs, links=links if options.container else ())


def _variables_of_service(attempt: Attempt) -> dict[str, str]:
    """Those of Compose that are not set, and that every user may read."""
    if attempt.build is None or (service := attempt.build.project.service) is None:
        return {}
    unset = [name for name in service.env if any(f"variable {name} is not set" in one for one in attempt.messages)]
    values = {name: service.env[name] for name in unset}
    return {name: text for name, text in values.items() if text and "$" not in text and not is_credential(name, text)}
