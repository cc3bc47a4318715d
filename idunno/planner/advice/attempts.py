"""One way to deploy a project, and what its code needs beyond that."""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from idunno.models.findings import Finding, Kind
from idunno.models.kinds import FoundModel
from idunno.models.kinds.repositories import Choices
from idunno.planner.advice.carrying import carried_findings
from idunno.planner.advice.guesses import guesses_for
from idunno.planner.builds.build import Build
from idunno.planner.builds.candidates import Candidate
from idunno.planner.builds.plans import plan_container
from idunno.planner.builds.versions import container_version
from idunno.planner.projects.find import find_project
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.runs.supplied import unsupplied


@dataclass(frozen=True, slots=True)
class Attempt:
    """The options of a deploy that was made or planned, and what it would lack."""

    options: ProjectOptions
    found: FoundModel | None = None  # None: it was refused
    build: Build | None = None
    guesses: Sequence[Finding] = ()  # from its code, and from its `docker run` line
    findings: Sequence[Finding] = ()  # of its plan, and of its run
    candidate: Candidate | None = None  # its own Dockerfile


def with_first_script(attempt: Attempt) -> Attempt:
    """With a `--command` that first runs the script that a finding asks for. It is planned again,
    since that script has needs of its own. Raises InvalidArgument, OSError."""
    script = next(filter(None, (one.remedy.first_script for one in attempt.findings)), "")
    if not script or attempt.build is None or attempt.build.written is None:
        return attempt
    serving = attempt.build.written.serving
    steps = [f"python {shlex.quote(posixpath.relpath(script, serving.directory or '.'))}", serving.line]
    if serving.directory:
        steps.insert(0, f"cd {shlex.quote(serving.directory)}")
    planned = plan_attempt(replace(attempt.options, command=" && ".join(steps), web=""))
    observed = [one for one in attempt.findings if one.kind == Kind.REFUSED_CALL or one.remedy.python]
    return replace(planned, findings=[*planned.findings, *observed])


def plan_attempt(
    options: ProjectOptions, found: FoundModel | None = None, candidate: Candidate | None = None
) -> Attempt:
    """`found`: its files, if they are known. `candidate`: its Dockerfile, as seen from a folder
    above the build's. Raises InvalidArgument, OSError."""
    build = None
    if options.container:
        plan = plan_container(options.path, options, lambda name, path: "")
        found, build = found or container_version(plan, None), plan.build
    found = found or find_project(Path(options.path), "", Choices(), options)
    findings = unsupplied([*found.noted, *found.findings], options.config)
    guesses = list(guesses_for(options, found, build))
    if build is not None and build.written is None:
        candidate = candidate or Candidate(build.project)
        guesses += unsupplied(carried_findings(candidate, options), options.config)
    return Attempt(options, found, build, guesses, findings, candidate)
