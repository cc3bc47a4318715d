"""Carries the owner's `docker build` and `docker run` over into the options of a deploy."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import replace

from idunno.base.text import some_of
from idunno.models.findings import Finding, Kind, Remedy
from idunno.models.hosted.variables import is_settable
from idunno.models.known.credentials import is_credential, redacted
from idunno.planner.builds.candidates import Candidate
from idunno.planner.instructions.choosing import hardware_of_run
from idunno.planner.instructions.lines import RunLine, is_literal
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts.hardware import CARD_VARIABLES, hardware_in
from idunno.planner.starts.volumes import lacks_code, mounted_code, unmounted


def carried_options(candidate: Candidate, options: ProjectOptions) -> ProjectOptions:
    """The user's own build and command win."""
    if not (options.target or options.build_args):
        options = replace(options, target=candidate.target, build_args=candidate.build_args)
    run = candidate.run_line
    if run is None or options.command or options.arguments or not _has_usable_command(run, candidate.build.folder.gpus):
        return options
    if run.entrypoint:
        return replace(options, command=shlex.join([*run.entrypoint, *run.arguments]))
    return replace(options, arguments=run.arguments)


def carried_findings(candidate: Candidate, options: ProjectOptions) -> Iterator[Finding]:
    """On the rest of the two lines."""
    line = candidate.build_line
    if line is not None and (unset := [name for name in line.unset if name not in options.build_args]):
        text = f"its build takes {some_of(unset)}, without a default: if needed, add `--build-arg {unset[0]}=VALUE`"
        yield Finding.plain(text, line.source)
    if (run := candidate.run_line) is None:
        return
    gpus = candidate.build.folder.gpus
    if not (_has_usable_command(run, gpus) or options.command or options.arguments):
        device = "another device" if gpus else "a GPU"
        text = f"the arguments for its image have a placeholder, a credential or {device}: add your own after `--`"
        yield Finding(Kind.COMMAND, run.source, text)
    files = candidate.build.folder.files
    for volume in run.volumes:
        if not mounted_code(run.source, volume, files) or lacks_code(candidate.recipe):
            yield from unmounted(run.source, volume, candidate.recipe.workdir, files, in_container=True)
    yield from _variables(run, options, gpus)
    if run.unapplied:
        yield Finding(Kind.SETTING, run.source, f"{some_of(run.unapplied)} of its `docker run` is not carried over")


def _has_usable_command(run: RunLine, gpus: int) -> bool:
    line = " ".join([*run.entrypoint, *run.arguments])
    return is_literal(line) and redacted(line) == line and not _is_for_other_device(run, line, gpus)


def _variables(run: RunLine, options: ProjectOptions, gpus: int) -> Iterator[Finding]:
    given = {*options.variables, *options.access.secret_names, *options.config.secrets}
    given.update(CARD_VARIABLES if gpus else ())
    unknown = []
    for name, value in run.env.items():
        if name in given or _is_for_other_device(run, f"{name} {value}", gpus):
            continue
        if value and is_literal(value) and is_settable(name) and not is_credential(name, value):
            text = f"the variable {name} is not set: add `--env`"
            yield Finding(Kind.VARIABLE, run.source, text, Remedy(env=((name, value),)), name)
        else:
            unknown.append(name)
    if unknown and not options.env_file:
        text = f"it leaves {some_of(unknown)} to you: if the app needs that, add `--env` or `--secret`"
        yield Finding.plain(text, run.source)


def _is_for_other_device(run: RunLine, text: str, gpus: int) -> bool:
    return not (hardware_of_run(run).suits(gpus) or hardware_in(text).suits(gpus))
