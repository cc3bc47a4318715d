"""Unites all that a deploy lacks into one command, so that its user needs no third attempt."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.models.findings import Finding, Gain, Kind, Offer, Remedy, findings_of
from idunno.models.hosted.links import links_in
from idunno.models.hosted.volumes import is_within
from idunno.models.hosted.web import WEB
from idunno.models.known.pythons import SUPPORTED
from idunno.planner.advice.attempts import Attempt, plan_attempt, with_first_script
from idunno.planner.advice.carrying import carried_options
from idunno.planner.advice.gpu_offers import gpu_build, with_gpus
from idunno.planner.advice.suggestions import plan_candidate, suggest
from idunno.planner.builds.choosing import server_builds
from idunno.planner.needs.services import HTTPS
from idunno.planner.projects.services import folder_for
from idunno.planner.runs.options import OTHER_WORDS, ProjectOptions
from idunno.planner.runs.supplied import unsupplied


@dataclass(frozen=True, slots=True)
class WholeCommand:
    """A deploy, and the setting that comes before it."""

    options: ProjectOptions
    volumes: Sequence[str]
    attempt: Attempt  # the plan that it completes
    gains: Sequence[str] = ()  # of a container that it adds
    links: Sequence[str] = ()
    other_dockerfiles: Sequence[str] = ()
    stop_timeout_s: int = 0  # 0: the setting stays as it is

    def remaining(self) -> list[Finding]:
        """The findings of its plan that it does not end."""
        options = self.options
        carried = [one for one in self.attempt.guesses if one.kind != Kind.GUESS]
        volumes = (*options.config.volumes, *self.volumes)
        config = msgspec.structs.replace(options.config, env=options.variables, volumes=volumes)
        config = msgspec.structs.replace(config, stop_timeout=self.stop_timeout_s or config.stop_timeout)
        findings = unsupplied([*carried, *self.attempt.findings], config, options.model)
        if options.env_file is None:
            return findings
        return [one for one in findings if one.kind != Kind.ENV_FILE and one.subject != str(options.env_file)]

    def lines(self) -> list[str]:
        flags = [word for path in self.volumes for word in ("--volume", path)]
        flags += [word for link in self.links for word in ("--link", link)]
        flags += ["--stop-timeout", str(self.stop_timeout_s)] if self.stop_timeout_s else []
        if not flags:
            return [self.options.deploy_command()]
        cluster = OTHER_WORDS.get()[:2] if OTHER_WORDS.get()[:1] == ("--cluster",) else ()
        setting = shlex.join(["idunno", "config", self.options.model, *cluster, *flags])
        return [f"  {setting}", self.options.deploy_command()]


def whole_commands(attempt: Attempt) -> list[WholeCommand]:
    """One for each app that it could mean. Raises InvalidArgument, OSError."""
    return _on_gpus(attempt) or _in_a_container(attempt, _lacks(attempt)) or [completed(attempt)]


def _on_gpus(attempt: Attempt) -> list[WholeCommand]:
    """With the project's GPU build, if its cards are free."""
    if not attempt.options.offered_gpus:
        return []
    attempt = replace(attempt, options=with_gpus(attempt.options, attempt.options.offered_gpus))
    options = attempt.options
    if not options.container:
        attempt = replace(attempt, findings=[*attempt.findings, Finding.outside_container(Gain.GPU, "")])
        lacks = _lacks(attempt)
        return _in_a_container(attempt, lacks) if lacks else []
    candidate = gpu_build(options)
    is_folder = os.path.isdir(options.path)
    planned = plan_candidate(candidate, options) if candidate and is_folder else plan_attempt(options)
    return [replace(completed(_with_refusals(planned, attempt, ())), gains=[Gain.GPU])]


def completed_offer(offer: Offer, own: Attempt) -> list[WholeCommand]:
    """For a command that a finding of the deploy offers, as with `--web` or `--relax`. It
    stays in the sandbox if it can work there. Raises InvalidArgument, OSError."""
    options = own.options.taking(offer)
    if (options.path, options.web) == (own.options.path, own.options.web):
        return [completed(replace(own, options=options))]
    try:
        other = _plan_offered(options, own)
    except InvalidArgument as error:
        if not offer.web:
            raise
        refused = Attempt(options, findings=[*findings_of(error), Finding.outside_container(Gain.OWN_IMAGE, "")])
        return _in_a_container(refused, _lacks(refused))
    essential = (Gain.PROGRAMS, Gain.WEBSOCKETS, Gain.IMPLIED, Gain.PORTS, Gain.LINKS, Gain.SYSTEM_PACKAGES, Gain.GPU)
    lacks = [one for one in _lacks(other) if one.remedy.container in essential]
    return _in_a_container(other, lacks) or [completed(other)]


def _plan_offered(options: ProjectOptions, own: Attempt) -> Attempt:
    """An offered Dockerfile is planned with the instructions of the whole project."""
    root = Path(own.options.path)
    for candidate in server_builds(folder_for(root, options)) if options.container and root.is_dir() else ():
        if root / candidate.build.dockerfile == Path(options.path):
            return plan_candidate(candidate, own.options)
    return plan_attempt(options)


def _lacks(attempt: Attempt) -> list[Finding]:
    if attempt.options.container is not None:
        return []
    findings = [*attempt.findings, *attempt.guesses]
    lacks = [one for gain in Gain for one in findings if one.remedy.container == gain]
    if attempt.options.ports_need_container and _needs_ports(attempt):
        lacks.append(Finding.outside_container(Gain.PORTS, ""))
    if attempt.found is None or attempt.found.runtime == WEB:
        return lacks
    # A container runs a server, and no model.py or model file.
    return lacks if any(one.remedy.container == Gain.OWN_SERVER for one in lacks) else _of_unserved_code(lacks)


def _of_unserved_code(lacks: Sequence[Finding]) -> list[Finding]:
    return [one for one in lacks if one.kind == Kind.OWN_SERVER]


def _needs_ports(attempt: Attempt) -> bool:
    options = completed(attempt).options
    return bool(options.access.ports or options.config.network)


def _in_a_container(attempt: Attempt, lacks: Sequence[Finding]) -> list[WholeCommand]:
    is_open = attempt.options.container is None and attempt.found is not None and attempt.found.runtime == WEB
    if not (lacks or is_open) or (suggestion := suggest(attempt, lacks)) is None:
        return []
    commands = [completed(_with_refusals(planned, attempt, lacks)) for planned in suggestion.choices]
    return [replace(one, gains=suggestion.gains, other_dockerfiles=suggestion.other_dockerfiles) for one in commands]


def _with_refusals(planned: Attempt, attempt: Attempt, lacks: Sequence[Finding]) -> Attempt:
    """Without the guesses on the other plan, since this one's build may download."""
    refusals = [one for one in attempt.findings if one.kind == Kind.REFUSED_CALL]
    links = [one for one in lacks if one.remedy.links]
    new_pins = [one for one in lacks if planned.build and planned.build.has_python_below(one.remedy.python)]
    return replace(planned, findings=[*planned.findings, *refusals, *links, *new_pins])


def completed(attempt: Attempt) -> WholeCommand:
    """With the remedies of its findings. Raises InvalidArgument, OSError."""
    attempt = with_first_script(attempt)
    findings = [*attempt.findings, *attempt.guesses]
    options = carried_options(attempt.candidate, attempt.options) if attempt.candidate else attempt.options
    is_on_gpu = attempt.build is not None and attempt.build.project.folder.gpus
    for finding in findings:
        options = _with_remedy(options, _without_fetch(finding.remedy) if is_on_gpu else finding.remedy)
    options = replace(options, env_file=options.env_file or (attempt.found.unused_env_file if attempt.found else None))
    volumes = _new_volumes(options, [one.remedy for one in findings if one.kind == Kind.VOLUME])
    stop_timeout_s = max((one.remedy.stop_timeout_s for one in findings), default=0)
    return WholeCommand(options, volumes, attempt, links=_new_links(options, findings), stop_timeout_s=stop_timeout_s)


def _without_fetch(remedy: Remedy) -> Remedy:
    """That start would have no GPU, so the worker downloads."""
    return msgspec.structs.replace(remedy, fetch=False, ports=(*remedy.ports, HTTPS)) if remedy.fetch else remedy


def _with_remedy(options: ProjectOptions, remedy: Remedy) -> ProjectOptions:
    """The user's own options win, except a Python for which its pins cannot be installed."""
    has_python = bool(remedy.python) and (bool(options.container) or remedy.python in SUPPORTED)
    if has_python:
        options = replace(options, python=remedy.python)
    if remedy.relax and not (options.container or has_python):
        options = replace(options, relax=True)
    if remedy.fetch and options.fetch is None and not options.fetches:
        options = replace(options, fetch=True)
    options = replace(options, fetch_only=options.fetch_only or remedy.fetch_only)
    if remedy.release and options.release is None:
        options = replace(options, release=True)
    ports = set(options.access.ports) | (set(remedy.ports) - set(options.config.network))
    access = msgspec.structs.replace(options.access, ports=tuple(sorted(ports)))
    return replace(options, access=access, env={**dict(remedy.env), **options.env})


def _new_volumes(options: ProjectOptions, remedies: Sequence[Remedy]) -> list[str]:
    volumes: list[str] = []
    for path in sorted(path for remedy in remedies for path in remedy.volumes):  # a folder comes before its files
        if not is_within(path, [*options.config.volumes, *volumes]):
            volumes.append(path)
    return volumes


def _new_links(options: ProjectOptions, findings: Sequence[Finding]) -> list[str]:
    """One for each host name that has none. Any link at its port takes a call to localhost."""
    known, added = links_in(options.config.links), dict[str, str]()
    for finding in findings if options.container else ():
        for link in finding.remedy.links:
            host, _, port = link.partition(":")
            if not any(str(one.port) == port if finding.subject == "localhost" else one.host == host for one in known):
                added[host] = link
    return list(added.values())
