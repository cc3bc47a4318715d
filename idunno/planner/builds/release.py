"""A Procfile's `release`, such as a migration, which `--release` runs before a container's server.

Rule 1: a version records only the switch. Each deploy reads the line again.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.models.known.credentials import redacted
from idunno.planner.builds.build import Build
from idunno.planner.runs.options import ProjectOptions, may_be_copied
from idunno.planner.starts.chains import after_steps, as_step, copied_command
from idunno.planner.starts.recipes import Recipe
from idunno.planner.starts.shell import Words

_VARIABLE: Final = re.compile(r'"?\$(\w+|\{\w+\})"?')
_USER_WITH_VARIABLE: Final = re.compile(r"(?<=://)[^\s/:@]+:\*\*\*(?=@)")
_WHEN: Final = "it then runs at every start of every process, so it must be safe to repeat"
_HIDE_CREDENTIALS: Final = "move their credentials into `--secret`"


def web_for_own_image(build: Build) -> Words:
    """The Procfile's `web`, if neither the project's Dockerfile nor Compose has a start."""
    procfile = build.procfile
    return procfile.command if procfile is not None and _lacks_start(build) else ()


def with_release(build: Build, command: Words, options: ProjectOptions) -> Words:
    """`command` of the project's own image, after the release. The version stores the result."""
    release = build.procfile.release if build.procfile else ""
    is_of_project = not (options.command or options.arguments) and (release or web_for_own_image(build))
    if _has_credentials(release, *(command if is_of_project else ())):
        raise InvalidArgument(
            f"with `--release`, the release and the server's command are stored unencrypted: {_HIDE_CREDENTIALS}; "
            "if the server's command only seems to have one, repeat it with `--command`"
        )
    return after_steps([as_step(release)] if release else [], command)


def release_findings(build: Build, options: ProjectOptions) -> Iterator[Finding]:
    """What the container does not follow of its Procfile."""
    if (procfile := build.procfile) is None:
        if options.release:
            yield Finding.plain("`--release` runs nothing, because the app has no Procfile: `--no-release` ends it")
    elif _looks_copied(procfile, options):
        yield from _of_copy(build, procfile, options)
    elif procfile.release and not options.release and procfile.release not in options.command:
        yield _unrun(build, procfile)


def _looks_copied(procfile: Recipe, options: ProjectOptions) -> bool:
    """A user may also write `A && B`. It is no copy if the Procfile has no step to copy, or if the
    switch runs that step."""
    if not (procfile.command and may_be_copied(options.command)):
        return False
    if options.release:
        return bool(procfile.release) and f"{as_step(procfile.release)} && " in options.command
    return bool(procfile.release) or options.command.endswith(f" && {as_step(procfile.command[-1])}")


def _of_copy(build: Build, procfile: Recipe, options: ProjectOptions) -> Iterator[Finding]:
    directory = posixpath.dirname(procfile.source) if build.written is not None else ""
    web = procfile.command[-1].strip()
    if options.release:
        how = "take it out there, or drop `--command` with `--reset-options`"
        yield Finding(Kind.COMMAND, procfile.source, f"its `release` runs twice, since `--command` has it too: {how}")
    elif options.command not in (web, copied_command(directory, procfile.release, web)):
        how = "if that is an old copy of its lines, deploy with `--release` and without `--command`"
        yield Finding(Kind.COMMAND, procfile.source, f"it differs from `--command`, which runs in its place: {how}")


def _unrun(build: Build, procfile: Recipe) -> Finding:
    how, remedy = "`--release` runs it before the server", Remedy(container=Gain.COMMANDS, release=True)
    if build.written is None:
        if build.recipe.entrypoint or build.service.entrypoint or build.service.command:
            how, remedy = "add `--release` if the image's own start lacks it", Remedy()
        elif _has_credentials(procfile.release, *(build.recipe.command or procfile.command)):
            how, remedy = f"`--release` would show it and the server's command, so first {_HIDE_CREDENTIALS}", Remedy()
    return Finding(Kind.COMMAND, procfile.source, f"`release` is not run: {how}; {_WHEN}", remedy, "release")


def _lacks_start(build: Build) -> bool:
    return build.written is None and not any(one.command or one.entrypoint for one in (build.recipe, build.service))


def _has_credentials(*words: str) -> bool:
    literal = _VARIABLE.sub("***", " ".join(words))  # a variable is no value
    literal = _USER_WITH_VARIABLE.sub("***", literal)
    return redacted(literal) != literal
