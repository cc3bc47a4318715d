"""A Procfile's `release`, such as a migration, which a container can run before its server."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Iterator
from typing import Final

from idunno.models.findings import Finding, Gain, Kind, Remedy
from idunno.models.known.credentials import redacted
from idunno.planner.builds.build import Build
from idunno.planner.projects.commands import recipes_in
from idunno.planner.projects.folder import joined
from idunno.planner.runs.options import ProjectOptions

_VARIABLE: Final = re.compile(r'"?\$(\w+|\{\w+\})"?')
_NEEDS_SUBSHELL: Final = re.compile(r"[;|]|(?<![&>])&(?!&)|(^|&& *)(cd|exec|exit|export)\b")
_WHEN: Final = "it then runs at every start of every process, so it must be safe to repeat"


def unrun_release(build: Build, options: ProjectOptions) -> Iterator[Finding]:
    """With its command, unless that would publish a credential or replace another start."""
    if options.command:
        return
    if build.written is not None:
        recipes, directory, has_own_start = [build.service], posixpath.dirname(build.service.source), False
    else:
        beside = joined(build.project.directory, "Procfile")
        recipes, directory = [one for one in recipes_in(build.project.folder) if one.source == beside], ""
        has_own_start = bool(build.recipe.entrypoint or build.service.entrypoint or build.service.command)
    for recipe in (one for one in recipes if one.release and one.command):
        command = _chained(directory, recipe.release, recipe.command[-1])
        how, remedy = "`--command` runs it before the server", Remedy(container=Gain.COMMANDS, command=command)
        if has_own_start:
            how, remedy = "add it to the image's own start, if that lacks it", Remedy()
        elif redacted(literal := _VARIABLE.sub("***", command)) != literal:
            how, remedy = "move its credentials into `--secret`, and add `--command 'RELEASE && WEB'`", Remedy()
        yield Finding(Kind.COMMAND, recipe.source, f"`release` is not run: {how}; {_WHEN}", remedy, "release")


def _chained(directory: str, *lines: str) -> str:
    """Each line runs only if those before it have succeeded, and in the same directory."""
    parts = [f"cd {shlex.quote(directory)}"] if directory else []
    for line in map(str.strip, lines):
        if re.search(r"#|\[\[|\bsource ", line):  # platforms run bash, and a comment would hide the rest
            parts.append(shlex.join(["bash", "-c", line]))
        else:
            parts.append(f"( {line} )" if _NEEDS_SUBSHELL.search(line) else line)
    return " && ".join(parts)
