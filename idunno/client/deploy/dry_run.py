"""What a deploy would send. This needs no cluster."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

from idunno.base.errors import InvalidArgument
from idunno.client.deploy.announcing import settings_note
from idunno.client.deploy.container_choice import is_container, remembered_note
from idunno.client.deploy.env_files import check_hides_secrets
from idunno.client.deploy.finding import find_local_files
from idunno.client.deploy.hint import Hint
from idunno.client.deploy.request import DeployRequest
from idunno.client.fetching.planning import Earlier, export_at
from idunno.client.serving.predictions import encoded
from idunno.features.machines import client as machines
from idunno.features.replicas import client as replicas
from idunno.models.examples import example_or_path
from idunno.models.hosted.access import Access
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.kinds import FoundModel, kind, size_text
from idunno.models.kinds.repositories import Choices
from idunno.models.requirements.python_choice import ANY_PYTHON
from idunno.planner.projects.survey import surveying
from idunno.planner.runs.options import ProjectOptions, as_build_args, as_names, as_path
from idunno.planner.runs.spec import RecordedFlags, run_spec
from idunno.planner.runs.supplied import unsupplied

if TYPE_CHECKING:
    from idunno.planner.builds.build import Build


@dataclass(frozen=True, slots=True)
class DeployPlan:
    """What a deploy of a file or folder would send."""

    runtime: str  # its kind, such as "web" or "sklearn"
    files: dict[str, int]  # the bytes of each file that is sent, including generated ones
    left_out: dict[str, str]  # the reason for each file or folder that is not
    notes: list[str]  # what was chosen
    warnings: list[str]  # what the version would lack
    dockerfile: str = ""  # the text that builds its container's image; `files` is then what the build gets
    hint: str = ""  # the whole command, if that would end a warning
    writes_dockerfile: bool = False  # `dockerfile` is not the project's own


def plan_deploy(
    model: str,
    path: str | os.PathLike[str],
    *,
    api: str = "",
    task: str = "",
    quantize: str = "",
    options: Mapping[str, object] | None = None,
    web: str = "",
    route: str = "",
    requirements: str | os.PathLike[str] | None = None,
    groups: Sequence[str] = (),
    extras: Sequence[str] = (),
    relax: bool = False,
    env: Mapping[str, str] | None = None,
    env_file: str | os.PathLike[str] | None = None,
    container: bool | None = None,
    command: str = "",
    release: bool | None = None,
    port: int = 0,
    python: str = "",
    apt: Sequence[str] = (),
    rebuild: bool = False,
    target: str = "",
    build_args: Mapping[str, str | None] | None = None,
    arguments: Sequence[str] = (),
    fetch: bool | None = None,
    warm: Sequence[str] = (),
    fetch_only: Sequence[str] = (),
    workers: int = 0,
    workers_min: int = 0,
    workers_max: int = 0,
) -> DeployPlan:
    """Return what `Cluster.deploy` would send for a local file or folder, with the same arguments.

    It needs no cluster, so it does not know the settings of the name. It runs none of the project's
    code. Raises InvalidArgument, OSError.

    >>> idunno.plan_deploy("iris", "example:iris").files
    """
    request = DeployRequest(
        model,
        path,
        api=api,
        choices=Choices.of(task, quantize, options or {}),
        project=ProjectOptions(
            web=web,
            route=route,
            requirements=as_path(requirements),
            groups=as_names(groups),
            extras=as_names(extras),
            relax=relax,
            env=env or {},
            env_file=as_path(env_file),
            container=container,
            command=command,
            release=release,
            port=port,
            python=python,
            apt=as_names(apt),
            rebuild=rebuild,
            target=target,
            build_args=as_build_args(build_args),
            arguments=as_names(arguments),
            fetch=fetch,
            warm=as_names(warm),
            fetch_only=as_names(fetch_only),
        ),
        counts=WorkerCounts(workers, workers_min, workers_max),
    )
    with surveying():
        return dry_run(request, path)


def dry_run(
    request: DeployRequest,
    path: str | os.PathLike[str],
    *,
    remembers_container: bool = False,
    earlier: Earlier | None = None,
    is_first: bool = False,
) -> DeployPlan:
    """The steps of a deploy that need no cluster. Raises InvalidArgument, OSError."""
    access = Access(tuple(request.secrets), tuple(request.ports))
    request = replace(
        request, project=replace(request.project, model=request.model, access=access, needs=request.needs)
    )
    hint = Hint(request)
    if is_first:
        hint.set_first()
    try:
        if is_container(request, is_remembered=remembers_container):
            hint.set_container()
            found, plan = _of_container(request, path if isinstance(path, str) else Path(path), earlier)
        else:
            found = _with_fetched(find_local_files(_local(path), request), request, earlier)
            plan = _of_files(request, found)
    except InvalidArgument as error:
        hint.add_to(error)
        raise
    guesses = hint.read(found)
    if request.is_brief and (recommended := _recommended(hint)) is not None:
        return recommended
    warnings = list(map(hint.completed, [*guesses, *plan.warnings]))
    return replace(plan, warnings=warnings, hint=hint.text())


def _recommended(hint: Hint) -> DeployPlan | None:
    """The plan of the container that the hint's command has, in place of the sandbox's."""
    command = hint.container_command()
    if command is None or (found := command.attempt.found) is None or (build := command.attempt.build) is None:
        return None
    plan = _with_build(DeployPlan(found.runtime, {}, {}, list(found.notes), []), build)
    note = "this is the plan of the command below; `--verbose` shows what yours would run in the sandbox"
    return replace(plan, notes=[note, *plan.notes], hint=hint.text(with_plan=True))


def _with_build(plan: DeployPlan, build: Build) -> DeployPlan:
    return replace(
        plan,
        files=build.context.sizes(),
        left_out=build.context.left_out,
        notes=[*build.notes(), *plan.notes],
        dockerfile=build.text,
        writes_dockerfile=build.written is not None,
    )


def _local(path: str | os.PathLike[str]) -> Path:
    local = example_or_path(path)
    if ":" in str(local) and not local.exists():
        raise InvalidArgument("a dry run reads a file or folder on this machine: download the model first")
    return local


def _of_container(request: DeployRequest, path: str | Path, earlier: Earlier | None) -> tuple[FoundModel, DeployPlan]:
    # These would slow `import idunno`.
    from idunno.client.containers.images import linux_architecture
    from idunno.client.deploy.containers import container_plan
    from idunno.models.images.archive import read_archive
    from idunno.planner.builds.versions import container_version

    container = container_plan(path, request, _expected_files(request))
    image = read_archive(container.archive) if container.archive else None
    found = _with_fetched(container_version(container, image), request, earlier, container.build)
    plan = _of_files(request, found)
    if (build := container.build) is not None:
        plan = _with_build(plan, build)
        return found, replace(plan, notes=[*filter(None, [remembered_note(request)]), *plan.notes])
    if image is None:
        note = f"a dry run does not read {container.reference}, whose command may ask for another number of processes"
    else:
        architecture = linux_architecture(f"{image.os}/{image.architecture}")
        note = f"the image {image.id[:12]} is for {architecture}, and has {size_text(image.size)}"
    return found, replace(plan, notes=[note, *plan.notes])


def _with_fetched(
    found: FoundModel, request: DeployRequest, earlier: Earlier | None, build: Build | None = None
) -> FoundModel:
    options, export = request.project, export_at(request.path)
    if not (options.fetches or earlier or export) or not kind(found.runtime).runs_code:
        return found
    # These would slow `import idunno`.
    from idunno.client.fetching.project import Project
    from idunno.client.fetching.step import FetchStep

    spec = run_spec(found.runtime, found.run_files, RecordedFlags(options.access), options.config)
    return FetchStep(Project(found, options, spec, build), earlier, export).planned()


def _expected_files(request: DeployRequest) -> list[Path]:
    if request.expect is None:
        return []
    from idunno.features.expect.client.table import read  # it loads the readers of tables

    return read(request.expect, encoded).files()


def _of_files(request: DeployRequest, found: FoundModel) -> DeployPlan:
    model, project = request.model, request.project
    check_hides_secrets(found, project.kept_files, project.config)
    flags = RecordedFlags(project.access, request.needs, request.counts)
    spec = run_spec(found.runtime, found.run_files, flags, project.config)
    machines.check_app_device(spec)
    spec.needs.check_reservable()
    choice = replicas.choice_for(spec)

    files = {file.name: file.size for file in found.files}
    notes = list(found.notes)
    found = request.reported(replace(found, findings=unsupplied(found.findings, spec.config, model)))
    warnings = found.warnings
    if (python := found.run_files.requirements.python) != ANY_PYTHON and kind(found.runtime).runs_code:
        notes.append(f"it gets Python {' or '.join(python.allowed)}, because {python.why}")
    if spec.config:
        notes.append(settings_note(model, spec))
    if choice.note:
        notes.append(choice.note)
    if choice.warning:
        warnings.append(choice.warning)
    return DeployPlan(found.runtime, files, dict(found.left_out), notes, warnings)
