"""The step of a deploy that decides how the version runs, and whether this cluster can run it."""

from __future__ import annotations

import asyncio
import os
from dataclasses import dataclass, replace
from pathlib import Path

from idunno.base.errors import InvalidArgument
from idunno.client.connection.base import Base
from idunno.client.deploy.checking import Checked
from idunno.client.deploy.env_files import check_hides_secrets
from idunno.client.deploy.finding import Source
from idunno.client.deploy.request import DeployRequest
from idunno.client.serving.stored import serving_version, with_given
from idunno.client.sources import models as sources
from idunno.client.sources.provenance import with_differences
from idunno.features.config.client.lasting import with_settings
from idunno.features.machines import client as machines
from idunno.features.replicas import client as replicas
from idunno.features.secrets.client.deploying import check_variables
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.needs import StatedNeeds
from idunno.models.hosted.web import WEB
from idunno.models.kinds import WITH_OWN_STEPS, FoundModel, kind
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.kinds.launch import GivenOptions, entry_in
from idunno.models.requirements.python_choice import CHOICE_SINCE
from idunno.planner.runs.options import ProjectOptions
from idunno.planner.runs.spec import RecordedFlags, RunSpec, run_spec
from idunno.planner.runs.supplied import unsupplied


@dataclass(frozen=True, slots=True)
class VersionPlan:
    """A version that is ready for its upload."""

    request: DeployRequest
    checked: Checked
    source: Source
    spec: RunSpec
    needs: StatedNeeds  # as the version records them
    replicas: replicas.Choice
    settings: ModelConfig | None  # as in ModelRecord


async def plan_version(client: Base, request: DeployRequest, checked: Checked, source: Source) -> VersionPlan:
    """Raises InvalidArgument, Incompatible, Conflict, PermissionDenied, OSError."""
    found, resolved = source.found, source.resolved
    flags = RecordedFlags(checked.provisions.access, request.needs, request.counts)
    spec = await asyncio.to_thread(run_spec, found.runtime, found.run_files, flags, checked.provisions.config)
    if spec.launch.container is not None and found.image is None:
        raise InvalidArgument(
            "these are the files of a container version, but no image is read from them: deploy its project, or a "
            "folder of `idunno export --models` on this machine"
        )
    if request.rollout.canary and spec.launch.container is not None and spec.launch.container.framework:
        raise InvalidArgument(
            f"{spec.launch.container.framework} keeps its sessions in one process, and a canary would split each "
            "page's requests between two: deploy it without `--canary`, or try it under another name"
        )
    found = request.reported(replace(found, findings=unsupplied(found.findings, spec.config, request.model)))
    await asyncio.to_thread(check_variables, found, spec)

    if spec.machine_version:
        await client._check_upgraded(spec.machine_version, "a web app" if spec.runtime == WEB else "this model")
    if request.project.python and found.image is None:
        await client._check_upgraded(CHOICE_SINCE, "`--python` in the sandbox")
    needs = await machines.of_model(
        client, request.model, spec, inherit=resolved.inherits_needs, is_remote=sources.is_remote(resolved.path)
    )

    serving = await serving_version(client, request.model)
    if serving is not None:
        await asyncio.to_thread(check_keeps_kind, serving.runtime, found, source.project)
    stored = {file.path for file in serving.files} if serving is not None else set()
    await asyncio.to_thread(check_hides_secrets, found, stored, spec.config)
    choice = replicas.choice_for(spec)
    if checked.has_only_kept_files:
        choice = replicas.with_kept_files(request.model, spec, choice)
    if serving is not None and serving.runtime == WEB and spec.runtime != WEB:
        warning = (
            f"warning: {request.model} is a web app, and becomes a model of kind {spec.runtime}, without its routes"
        )
        found = replace(found, notes=[*found.notes, warning])
    found = with_given(found, await asyncio.to_thread(_given_options, source, request.api))
    if (start := spec.launch.start) is not None:
        findings = [one.public for one in source.found.findings if str(one.public) in start.differences]
        found = with_differences(found, start.differences, findings)
    settings: ModelConfig | None = None
    if not source.is_declared:
        project = replace(source.project, model=request.model)
        found, provisions, settings = await with_settings(client, project, found, checked.provisions, request.inherited)
        checked = checked._replace(provisions=provisions)
    return VersionPlan(request, checked, replace(source, found=found), spec, needs, choice, settings)


def _given_options(source: Source, api: str) -> GivenOptions | None:
    """What a version records for the next deploy. An exported one has its own record."""
    options, is_app = source.project, source.found.runtime == WEB
    if not kind(source.found.runtime).runs_code or (options.path and os.path.isfile(Path(options.path, ENTRY))):
        return None
    web, is_file = options.web, os.path.isfile(options.path)
    if is_app and (web or is_file) and source.found.image is None:  # in a form that fits any path to the project
        entry = entry_in(next(file.content for file in source.found.files if file.name == ENTRY))
        web = f"{entry.entry}:{entry.launch.app.partition(':')[2]}".removesuffix(":") if web else entry.entry
    given = GivenOptions(
        web=web,
        dockerfile=source.build.project.dockerfile if source.build and is_file else "",
        requirements=_name_in_project(options.requirements, Path(options.path)) if options.requirements else "",
        groups=options.groups,
        extras=options.extras,
        relax=options.relax,
        python="" if source.found.image else options.python,
        has_foreign_code=options.has_foreign_code,
        api=api,
    )
    content = next((file.content for file in source.found.files if file.name == ENTRY), b"")
    if not is_app and given == GivenOptions() and not entry_in(content or b"{}").given_api:
        return None
    return given


def _name_in_project(file: Path, deployed: Path) -> str:
    from idunno.planner.projects.find import root_of  # it would slow deploys of model files

    return Path(os.path.relpath(file, root_of(deployed))).as_posix()


def check_keeps_kind(serving: str, found: FoundModel, options: ProjectOptions) -> None:
    """Raises InvalidArgument if a folder with both an app and a model would replace one by the
    other, unasked. `serving`: the kind that serves now."""
    if serving == WEB and found.app_commands:
        raise InvalidArgument(
            f"{options.model} is a web app, and this would replace it by a model of kind {found.runtime}. If you want "
            f"that, deploy the model's file, or name the app in {IGNORE}. To serve the app:\n\n{found.app_commands}"
        )
    is_asked = options.web or options.route or options.container or not os.path.isdir(options.path)
    if found.runtime == WEB and serving not in (WEB, *WITH_OWN_STEPS) and not is_asked:
        from idunno.models.kinds.usage import is_model_file  # it would slow other deploys

        if any("/" not in file.name and file.path and is_model_file(file.path) for file in found.files):
            app = entry_in(next(file.content for file in found.files if file.name == ENTRY)).entry
            raise InvalidArgument(
                f"{options.model} is a model of kind {serving}, and this would replace it by the web app in {app}. To "
                f"keep the model, deploy its file, or name the app in {IGNORE}. To serve the app:\n\n"
                f"{replace(options, web=app).deploy_command()}"
            )
