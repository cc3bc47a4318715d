"""Finds the options of the serving version that a deploy omits, to keep them or tell its user."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from idunno.base.errors import IdunnoError, Incompatible, InvalidArgument
from idunno.client.connection.base import Base
from idunno.client.deploy.container_choice import choose_container
from idunno.client.deploy.request import DeployRequest, Listener
from idunno.client.serving.stored import serving_flags, serving_version, stored_bytes, stored_spec
from idunno.features.config.client import config_of
from idunno.features.replicas.client import counts_of
from idunno.models.hosted.access import Access
from idunno.models.hosted.config import CONFIG_SINCE, keeps_files
from idunno.models.hosted.replication import WorkerCounts
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel
from idunno.models.kinds.folders import ENTRY
from idunno.models.kinds.launch import Launch, entry_in
from idunno.models.kinds.upstream import starts_model
from idunno.planner.runs.dropped import Dropped, dropped_counts, dropped_flags, dropped_warning, ended_flag
from idunno.planner.runs.options import ProjectOptions, recorded_options
from idunno.planner.runs.spec import RunSpec
from idunno.planner.runs.supplied import names_in
from idunno.scheduler.api.applications import StoredModel


async def keep_options(client: Base, request: DeployRequest) -> tuple[DeployRequest, str]:
    """The request with what it keeps of the serving version, and a note on that (decision 85).
    Cluster files and watched folders, whose paths are resolved, keep nothing."""
    if request.project.reset or not isinstance(request.path, str | os.PathLike):
        return request, ""
    serving = await serving_version(client, request.model)
    if serving is None or serving.has_failed_to_start:  # its options may be the cause
        return request, ""
    try:
        old = entry_in(await stored_bytes(client, serving, ENTRY) or b"{}")
    except IdunnoError as error:
        if serving.runtime != WEB:  # this deploy replaces files that are lost
            return request, ""
        how = "try again, or give them all, with `--reset-options`"
        raise InvalidArgument(f"the options of {request.model} cannot be read ({error}): {how}") from None
    config = await config_of(client, request.model)
    has_counts = any(request.counts) or any(config.counts) or config.volumes
    given = replace(
        request.project,
        model=request.model,
        path=os.fspath(request.path),
        access=Access(tuple(request.secrets), tuple(request.ports)),
        config=config,
        serving=serving_flags(serving, old.launch, with_counts=not has_counts),
    )
    if serving.runtime != WEB or request.api or not client._may_build:
        return replace(request, project=given), ""
    if in_container := await choose_container(client, request):
        given = replace(given, choices=request.choices)
    elif request.choices:
        return replace(request, project=given), ""
    # It would slow other deploys.
    from idunno.planner.builds.redeploy import kept_note, kept_options, replaced_copy_note, with_foreign_code

    files = {file.path for file in serving.files}
    kept = await asyncio.to_thread(kept_options, given, old, files, in_container=in_container)
    if serving.other_authors != [] or serving.has_weaker_author or (old.given and old.given.has_foreign_code):
        kept = with_foreign_code(given, kept, is_from_peer=serving.has_weaker_author is False)
    if "model" not in given.choices.options:
        check_kept_model(kept, old.launch)
    keeps_one_worker = kept.route != given.route and not has_counts and counts_of(serving).allow_only_one
    if keeps_one_worker:  # else the kept route would give it replicas
        request = replace(request, counts=counts_of(serving))
    note = kept_note(given, kept, serving.settings.version, keeps_one_worker=keeps_one_worker)
    if in_container:
        note = "; ".join(filter(None, [replaced_copy_note(given, kept, old), note]))
    path = request.path if kept.path == given.path else kept.path
    return replace(request, path=path, choices=kept.choices, project=kept), note


def check_kept_model(kept: ProjectOptions, old: Launch) -> None:
    """Raises InvalidArgument if an engine no longer starts the model of its kept option. It could
    serve that one from its cache or volume."""
    if not (keeps_files(kept.config) and (model := kept.choices.options.get("model"))):
        return
    before = recorded_options(old.container)
    old_start = [before.command, *before.arguments, *old.env.values()]
    new_start = [kept.command, *kept.arguments, *kept.variables.values()]
    if starts_model(old_start, model) and not starts_model(new_start, model):
        raise InvalidArgument(
            f"{kept.model} would keep `--option model={model}`, but its start no longer names that model: "
            "name the one to serve with `--option model=NAME`"
        )


async def find_dropped(
    client: Base,
    serving: StoredModel | None,
    project: ProjectOptions,
    found: FoundModel,
    spec: RunSpec,
    counts: WorkerCounts | None,
) -> list[Dropped]:
    """`counts`: those of the new version, or None not to compare them."""
    if serving is None:
        return []
    try:
        old = await stored_spec(client, serving, spec.config)
    except IdunnoError:  # this deploy replaces files that are lost
        return []
    env_file = await asyncio.to_thread(_former_env_file, found, serving)
    dropped = dropped_flags(old, spec, env_file, " or ".join(serving.other_authors or ()))
    ended = ended_flag(recorded_options(old.launch.container), project)
    dropped = [one for one in dropped if one.flag != ended]
    if counts is not None:
        dropped += dropped_counts(old.flags.counts, counts, spec.config.counts)
    if dropped:
        try:
            await client._check_upgraded(CONFIG_SINCE, "a setting")
        except Incompatible:
            return [one._replace(is_setting=False) for one in dropped]
    return dropped


def announce_dropped(model: str, dropped: Sequence[Dropped], listener: Listener, *, is_declared: bool) -> None:
    """Raises what `listener.confirm_dropped` raises."""
    if dropped:
        listener.warn(dropped_warning(model, dropped, is_declared=is_declared))
        if listener.confirm_dropped is not None:
            listener.confirm_dropped()


def _former_env_file(found: FoundModel, serving: StoredModel) -> str:
    """A version records only the names in its file. The project's own counts if it has them all."""
    path = found.unused_env_file
    with suppress(OSError):
        if path is not None and names_in(path).issuperset(serving.access.env_file):
            return str(path)
    return "FILE"
