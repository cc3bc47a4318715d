# Finds the `--container` command that gives a project what it lacks in the sandbox.
#
# Rule 1: a command is suggested only if its build can be planned, and it serves the same app.
# Rule 2: no command is suggested that is known to fail.
from __future__ import annotations

import logging
import os
import posixpath
import shlex
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument
from idunno.models.findings import Finding, Gain, Kind, offers_in
from idunno.models.hosted.containers import RELEASE
from idunno.models.known import pythons
from idunno.models.known.imports import MODULES
from idunno.models.requirements.lines import name_of
from idunno.planner.advice.attempts import Attempt, plan_attempt
from idunno.planner.advice.carrying import carried_options
from idunno.planner.builds.build import Build, plan_build
from idunno.planner.builds.candidates import Candidate, entry_files
from idunno.planner.builds.choosing import own_build, server_builds
from idunno.planner.builds.moving import for_dockerfile, is_started, of_whole_project
from idunno.planner.dockerfiles.serving import SeveralApps
from idunno.planner.dockerfiles.writing import write_dockerfile
from idunno.planner.packages.choosing import LISTS
from idunno.planner.projects import apps
from idunno.planner.projects.commands import recipes_in
from idunno.planner.projects.readme import readme_packages
from idunno.planner.projects.services import folder_for
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.starts.recipes import Recipe

log = logging.getLogger("idunno.client")

_MAY_BRING_MODULES: Final = (Gain.PYTHON, Gain.OLDER_PYTHON, Gain.ANY_PACKAGES, Gain.COMMANDS, Gain.OWN_SERVER)
"""With these, an image has other packages than the sandbox, or starts in another way."""


class Suggestion(NamedTuple):
    """What a container adds, and the plan for each app that it could serve."""

    gains: list[str]
    choices: Sequence[Attempt]
    other_dockerfiles: Sequence[str] = ()


def suggest(attempt: Attempt, lacks: Sequence[Finding]) -> Suggestion | None:
    try:
        options = of_whole_project(attempt.options)
        folder = folder_for(Path(options.path), options)
        candidates = server_builds(folder)
        if options.web:
            candidates = [one for one in candidates if _serves_named_app(one, options)]
        if candidates:
            return _with_own_dockerfile(attempt, replace(options, web=""), candidates, lacks)
        if lacks and not own_build(folder.root, options).dockerfile:
            return _with_written_dockerfile(options, lacks)
    except (InvalidArgument, OSError, RecursionError) as error:  # rule 1: the deploy's own messages stand
        log.info("no container is suggested: %s", error)
    return None


def _serves_named_app(candidate: Candidate, options: ProjectOptions) -> bool:
    """A command that is not understood is taken to start the project's only app."""
    folder = candidate.build.folder
    named = [app.file for app in apps.named(folder, apps.apps_in(folder, options.variables), options.web)]
    if named and named == entry_files(folder) and not candidate.starts_other_script:
        return True
    return is_started(folder, candidate.build.dockerfile, options)


def plan_candidate(candidate: Candidate, options: ProjectOptions) -> Attempt:
    """`options`: with the path of the project. Raises InvalidArgument, OSError."""
    options = carried_options(candidate, for_dockerfile(options, candidate.build))
    if candidate.only_lacks_command and not (options.command or options.arguments):
        build = plan_build(Path(options.path), options, lambda name, path: "")
        options = replace(options, command=_usual_command(build, options))
    return plan_attempt(options, candidate=candidate)


def _with_own_dockerfile(
    attempt: Attempt, options: ProjectOptions, candidates: Sequence[Candidate], lacks: Sequence[Finding]
) -> Suggestion | None:
    best, *others = candidates
    if _is_unknown_to(attempt, best):
        lacks = [*lacks, Finding.outside_container(Gain.OWN_IMAGE, "")]
    if not lacks:
        return None
    planned = plan_candidate(best, options)
    needed = ",".join(f">={one.remedy.python}" for one in lacks if one.remedy.python)
    if planned.build and not _may_have_python(planned.build.recipe, needed):  # rule 2
        return None
    paths = [os.path.normpath(os.path.join(options.path, one.build.dockerfile)) for one in others]
    return Suggestion(gains, [planned], paths) if (gains := _gains(planned, lacks)) else None


def _is_unknown_to(attempt: Attempt, candidate: Candidate) -> bool:
    """Whether the owner starts the app in a way that the sandbox's plan has not looked at."""
    if attempt.found is None or attempt.options.web or not candidate.starts_server:
        return False
    if candidate.modules.isdisjoint(attempt.found.modules):
        return candidate.is_documented or not candidate.starts_other_script
    return bool(candidate.build_args or candidate.target or (candidate.run_line and candidate.run_line.arguments))


def _with_written_dockerfile(options: ProjectOptions, lacks: Sequence[Finding]) -> Suggestion | None:
    try:
        planned = plan_attempt(options)
    except SeveralApps as error:
        if options.web or all(one.remedy.container != Gain.OWN_SERVER for one in lacks):
            return None
        return Suggestion([Gain.OWN_SERVER], [plan_attempt(options.taking(one)) for one in offers_in(error.findings)])
    if _lacks_its_model(planned) or _lacks_the_same_module(planned, lacks):
        return None
    return Suggestion(gains, [planned]) if (gains := _gains(planned, lacks)) else None


def _lacks_its_model(planned: Attempt) -> bool:
    return any(one.kind == Kind.MODEL_STORE and not one.remedy.first_script for one in planned.findings)


def _lacks_the_same_module(planned: Attempt, lacks: Sequence[Finding]) -> bool:
    """Whether the sandbox has failed for a module that the written image does not get either."""
    if planned.build is None or planned.build.written is None:
        return False
    folder, serving = planned.build.project.folder, planned.build.written.serving
    if not any(one.remedy.container == Gain.IMPORTED and not _is_supplied(one, planned) for one in lacks):
        return False
    has_other_packages = serving.recipe.build_steps or readme_packages(folder, serving.places)
    return not has_other_packages and set(_gains(planned, lacks)).isdisjoint(_MAY_BRING_MODULES)


def _gains(planned: Attempt, lacks: Sequence[Finding]) -> list[str]:
    gains = [one.remedy.container for one in lacks if _is_supplied(one, planned)]
    specific = [one for one in gains if one != Gain.OWN_IMAGE]  # these say more
    return list(dict.fromkeys(specific or gains))


def _usual_command(build: Build, options: ProjectOptions) -> str:
    """Raises InvalidArgument, OSError."""
    serving = write_dockerfile(build.context.root, options, build.context.sizes()).serving
    line, folder = serving.line, build.project.folder
    installed = "".join([build.text, *(folder.text(name) for name in LISTS if name in folder.files)])
    if line.startswith("gunicorn ") and "gunicorn" not in installed:
        line = f"flask --app {line.split()[1]} run --port $PORT"
    return f"cd {shlex.quote(serving.directory)} && {line}" if serving.directory else line


def _is_supplied(lack: Finding, planned: Attempt) -> bool:
    if (build := planned.build) is None:
        return False
    folder = build.project.folder
    if lack.subject == RELEASE:
        return any(one.remedy.release for one in planned.findings)
    if lack.remedy.container == Gain.OLDER_PYTHON:
        return _may_have_python(build.recipe, lack.subject)
    if lack.remedy.container == Gain.OWN_IMAGE:
        return build.written is None
    if lack.remedy.container == Gain.PYTHON:
        return _has_other_python(build.recipe)
    if lack.remedy.container == Gain.IMPORTED:
        module = lack.subject
        return MODULES.get(module, name_of(module)) in map(name_of, build.text.split())
    declaring = [one for one in recipes_in(folder) if one.source == lack.file]
    if not declaring:
        return True
    if build.written is not None:
        return posixpath.basename(lack.file) in build.text or lack.file == build.written.source
    used = [build.recipe, *filter(None, [build.project.service])]
    return any(one.source == lack.file for one in used) or declaring[0].kind == "script"


def _may_have_python(recipe: Recipe, wanted: str) -> bool:
    version = pythons.of_image(recipe.base)
    return not version or pythons.allows(wanted, version)


def _has_other_python(recipe: Recipe) -> bool:
    version = pythons.of_image(recipe.base)
    return not version or not pythons.is_supported(version)
