"""What a deploy would send, and what it tells its user about a project."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from idunno.base.errors import IdunnoError, Incompatible, InvalidArgument, ModelFailed, NotFound
from idunno.base.text import some_of
from idunno.client.connection.base import Base
from idunno.client.files.files import read_file
from idunno.features.replicas import client as replicas
from idunno.models.examples import example_or_path
from idunno.models.hosted.access import Access
from idunno.models.hosted.replication import WorkerCounts, is_one_process
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel
from idunno.models.kinds.folders import ENTRY
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.kinds.launch import START_SINCE, Start, launch_in
from idunno.models.kinds.repositories import Choices
from idunno.models.projects.options import ProjectOptions, as_names
from idunno.models.signature import Signature, takes_raw
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion
from idunno.scheduler.api.calls import GET_MODEL, GetModel, ModelInfo

UNTRIED: Final = "was not tried: it has loaded, but has answered no request"


@dataclass(frozen=True, slots=True)
class DeployPlan:
    """What a deploy of a file or folder would send."""

    runtime: str  # its kind, such as "web" or "sklearn"
    files: dict[str, int]  # the bytes of each file that is sent, including generated ones
    left_out: dict[str, str]  # the reason for each file or folder that is not
    notes: list[str]  # what was chosen
    warnings: list[str]  # what the version would lack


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
    workers: int = 0,
    workers_min: int = 0,
    workers_max: int = 0,
) -> DeployPlan:
    """Return what `Cluster.deploy` would send for a local file or folder, with the same arguments.

    It needs no cluster, and runs none of the project's code. Raises InvalidArgument, OSError.

    >>> idunno.plan_deploy("iris", "example:iris").files
    """
    from idunno.models.projects.find import find_project

    if ":" in str(local := example_or_path(path)) and not local.exists():
        raise InvalidArgument("a dry run reads a file or folder on this machine: download the model first")
    listed, secret = (Path(one) if one else None for one in (requirements, env_file))
    project = ProjectOptions(
        web, route, listed, relax, env or {}, secret, as_names(groups), as_names(extras), model=model
    )
    found = find_project(local, api, Choices.of(task, quantize, options or {}), project)
    files = {file.name: file.size for file in found.files}
    notes, warnings = list(found.notes), [*found.other_pythons, *found.warnings]
    choice = replicas.choice_for(found, WorkerCounts(workers, workers_min, workers_max))
    if choice.note:
        notes.append(choice.note)
    if choice.warning:
        warnings.append(choice.warning)
    if is_one_process(choice.replication, choice.counts) and not choice.counts.allow_only_one:
        notes.append(f"if {model} already serves with replicas, it keeps them unless you add `--workers 1`")
    return DeployPlan(found.runtime, files, dict(found.left_out), notes, warnings)


async def check_keeps_app(client: Base, model: str, found: FoundModel) -> None:
    """Raises InvalidArgument if a forgotten option would replace an app by its bare model."""
    with suppress(NotFound):  # the model is new
        if found.app_commands and (await client._call(GET_MODEL, GetModel(model))).runtime == WEB:
            raise InvalidArgument(
                f"{model} is a web app, and this would replace it by a model of kind {found.runtime}. If you want that, "
                f"deploy the model's file, or name the app in {IGNORE}. To serve the app:\n\n{found.app_commands}"
            )


async def dropped_options(client: Base, model: str, found: FoundModel, access: Access) -> list[str]:
    """The options of the serving version that the new one lacks. Its code would use defaults.
    Raises InvalidArgument if a forgotten --env-file would publish that file."""
    try:
        stored = await client._call(STORED_MODEL, ByVersion(model))
        entries = [
            await read_file(client, one.name, client._deadline(), one.version)
            for one in stored.files
            if one.path == ENTRY
        ]
    except IdunnoError:  # the model is new, or this deploy replaces files that are lost
        return []
    added = {file.name for file in found.files} - {file.path for file in stored.files}
    if stored.access.env_file and (exposed := sorted(name for name in added if name.endswith(".env"))):
        raise InvalidArgument(
            f"every user could read {some_of(exposed)}: add `--env-file FILE`, or name it in {IGNORE}"
        )
    own = [file.path.read_bytes() if file.path else file.content for file in found.files if file.name == ENTRY]
    old, new = (launch_in(some[0] if some else b"{}") for some in (entries, own))
    variables = {*old.env, *stored.access.secret_names} - {*new.env, *access.secret_names}
    return [
        *([f"the route {old.route}"] if old.route and not new.route else []),
        *(f"the variable {name}" for name in sorted(variables)),
        *(f"port {port}" for port in stored.access.ports if port not in access.ports),
    ]


async def last_warnings(client: Base, found: FoundModel, signature: Signature | None) -> list[str]:
    """What a deployed version lacks."""
    own = [*found.other_pythons, *found.warnings]
    if signature is None:
        return own
    if found.runtime != WEB:  # its worker knows only the Python of its lock
        return [*(signature.differences or found.other_pythons), *found.warnings]
    try:
        await client._check_upgraded(START_SINCE, "its start")
    except Incompatible:
        return [*own, "until all nodes are upgraded, those of 0.5.0 ignore its command: see `idunno docs upgrade`"]
    except IdunnoError:  # the model is deployed all the same
        return own
    start = (await asyncio.to_thread(found.launch)).start or Start()
    of_the_worker = [line for line in signature.differences if line not in start.differences]
    return [*of_the_worker, *found.warnings]


def untried_notice(info: ModelInfo, signature: Signature | None, access: Access) -> str:
    """For a version without expected outputs: says so if no example or synthetic row has run."""
    if signature is None or signature.example or info.replay is not None:  # a replay has its own report
        return ""
    is_code = signature.kind == WEB or (signature.kind == "python" and not signature.endpoints)
    if not (is_code and (takes_raw(signature) or access.ports)):
        return ""
    takes_rows = signature.kind != WEB or signature.route
    how = "call it, or deploy with `--expect FILE`" if takes_rows else "call it to see that it works"
    return f"version {info.version} {UNTRIED}; {how}"


def explain_failure(error: ModelFailed, found: FoundModel, project: ProjectOptions) -> None:
    """Add what the version lacked to the error, and end it with the command to try next."""
    pythons = [text for text in found.other_pythons if text not in str(error)]
    lines = [f"warning: {text}" for text in (*pythons, *found.warnings)]
    project = replace(project, env_file=project.env_file or found.unused_env_file)
    if commands := project.relaxed(str(error), found.app_commands):
        lines = (
            [line.replace(found.app_commands, commands) for line in lines] if found.app_commands else [*lines, commands]
        )
    elif found.unused_env_file and not found.app_commands:
        lines.append(project.command())
    if lines:
        error.args = ("\n".join([str(error), "", *lines]),)
