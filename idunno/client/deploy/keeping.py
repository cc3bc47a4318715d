"""Gives a redeploy each option of the serving version that it leaves open (decision 85)."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
from collections.abc import Awaitable, Callable
from dataclasses import fields, replace
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.client.connection.base import Base
from idunno.client.deploy.container_choice import choose_container, path_of
from idunno.client.deploy.request import DeployRequest
from idunno.client.hub.sources import source_of
from idunno.client.serving.stored import own_settings, serving_version, stored_bytes, stored_run_files
from idunno.features.config.client import config_of
from idunno.features.replicas.client import counts_of
from idunno.models import model_toml, requirements
from idunno.models.hosted.access import Access
from idunno.models.hosted.config import joined, keeps_files
from idunno.models.hosted.needs import GPU
from idunno.models.hosted.web import WEB
from idunno.models.kinds import origin_of, upstream
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import Entry, GivenOptions, Launch, entry_in
from idunno.models.kinds.repositories import Choices
from idunno.models.kinds.upstream import starts_model
from idunno.models.known.credentials import redacted
from idunno.models.requirements.python_choice import PythonChoice
from idunno.models.requirements.stored import StoredRequirements
from idunno.planner.runs.options import ProjectOptions, model_flags, recorded_options
from idunno.scheduler.api.applications import StoredModel

_IMAGE_OPTION: Final = re.compile(rb'image = "([\w-]+)"\n')
"""`--option image=` is stored as the first line of model.toml."""


class Kept(NamedTuple):
    """A request with what it keeps of the serving version."""

    request: DeployRequest
    note: str = ""
    kind: str = ""  # of the serving version
    for_other_kind: DeployRequest | None = None  # without the options that describe such a source

    async def first_that_fits[T](
        self, find: Callable[[DeployRequest], Awaitable[tuple[T, str]]]
    ) -> tuple[DeployRequest, T]:
        """Only `find` tells the kind of a source. One of the serving kind gets the kept options, or
        their error. Raises what `find` raises."""
        refusal = None
        try:
            result, kind = await find(self.request)
            if kind == self.kind or self.for_other_kind is None:
                return self.request, result
        except InvalidArgument as error:
            if self.for_other_kind is None:
                raise
            refusal = error
        try:
            result, kind = await find(self.for_other_kind)
        except InvalidArgument as error:
            raise refusal or error from None
        if refusal is not None and kind == self.kind:
            raise refusal
        return self.for_other_kind, result


async def keep_options(client: Base, request: DeployRequest) -> Kept:
    """A cluster file keeps nothing. Raises InvalidArgument, OSError."""
    if request.is_declared or (serving := await serving_version(client, request.model)) is None:
        return Kept(request)
    try:
        entry = await stored_bytes(client, serving, ENTRY) or b"{}"
        inherited = await own_settings(client, serving)
    except IdunnoError as error:
        if request.project.reset or not (serving.runtime == WEB or serving.access):  # it replaces lost files
            return Kept(request)
        how = "try again, or give them all, with `--reset-options`"
        raise InvalidArgument(f"the options of {request.model} cannot be read ({error}): {how}") from None
    config = joined(await config_of(client, request.model), inherited)
    path = path_of(request)
    project = replace(
        request.project,
        model=request.model,
        path=os.fspath(path) if isinstance(path, str | os.PathLike) else "",
        access=Access(tuple(request.secrets), tuple(request.ports)),
        config=config,
    )
    given = replace(request, project=project, inherited=inherited)
    if request.project.reset or serving.has_failed_to_start:  # its options may be the cause
        return Kept(given)

    in_container = await choose_container(client, request)
    placed = await _with_placement(client, given, serving, in_container=in_container)
    if (
        serving.runtime == WEB
        and project.is_local
        and (in_container or await asyncio.to_thread(os.path.exists, project.path))
    ):
        kept, note = await _with_start(placed, serving, entry_in(entry), in_container=in_container)
        return Kept(kept, "; ".join(filter(None, [note, _note(given, kept, serving)])))
    if in_container or (serving.runtime != WEB and (project.web or project.route)):
        placed = with_counts_for(WEB, placed, given, serving.runtime)
        return Kept(placed, _note(given, placed, serving))
    is_export = await asyncio.to_thread(Path(project.path, ENTRY).is_file)
    if project.path and is_export:  # it has its own options
        return Kept(placed, _note(given, placed, serving), serving.runtime)
    kept = await _with_source_options(client, placed, serving, entry)
    adds_any = set(_flags(kept)) != set(_flags(placed))
    return Kept(kept, _note(given, kept, serving), serving.runtime, placed if adds_any else None)


def with_counts_for(runtime: str, kept: DeployRequest, given: DeployRequest, serving_kind: str) -> DeployRequest:
    """The workers of a model are no promise that the app which replaces it can have replicas."""
    return replace(kept, counts=given.counts) if runtime == WEB and serving_kind not in ("", WEB) else kept


def _filled[T: (ProjectOptions, Choices)](new: T, old: T) -> T:
    """`new`, with the value of `old` in every field that it leaves empty."""
    empty = [one.name for one in fields(new) if getattr(new, one.name) in (None, "", (), False)]
    return replace(new, **{name: value for name in empty if (value := getattr(old, name))})


async def _with_placement(
    client: Base, request: DeployRequest, serving: StoredModel, *, in_container: bool
) -> DeployRequest:
    """With the options that fit any source: its workers, its share, and its nodes."""
    old, settings = counts_of(serving), serving.settings
    counts = request.counts.over(old._replace(minimum=0) if request.has_no_minimum else old)
    needs, has = request.needs, serving.needs
    # The scheduler passes needs on, but below model.toml. One that differs from that was a flag.
    of_toml = (await stored_run_files(client, serving)).toml.needs
    if needs.require is None and of_toml.require not in (None, has.labels):
        needs = msgspec.structs.replace(needs, require=has.labels)
    if not needs.device and of_toml.device not in ("", has.device):
        needs = msgspec.structs.replace(needs, device=has.device)
    if in_container and needs.device == GPU and has.gpus and not (needs.gpus or needs.gpu_memory):
        needs = msgspec.structs.replace(needs, gpus=has.gpus, gpu_memory=has.gpu_memory)
    return replace(
        request,
        counts=counts,
        needs=needs,
        project=replace(request.project, needs=needs),
        batch_size=settings.batch_size if request.batch_size is None else request.batch_size,
        weight=settings.weight if request.weight is None else request.weight,
    )


async def _with_start(
    request: DeployRequest, serving: StoredModel, old: Entry, *, in_container: bool
) -> tuple[DeployRequest, str]:
    """For an app on this machine, whose files show what still applies. Also returns a note."""
    # It would slow other deploys.
    from idunno.planner.builds.redeploy import kept_options, replaced_copy_note

    if request.api or (request.choices and not in_container):
        return request, ""
    given = replace(request.project, choices=request.choices)
    files = {file.path for file in serving.files}
    kept = await asyncio.to_thread(kept_options, given, old, files, in_container=in_container)
    kept = _guarded(given, kept, serving, old)
    if "model" not in given.choices.options:
        check_kept_model(kept, old.launch)
    path = request.path if kept.path == given.path else kept.path
    note = replaced_copy_note(given, kept, old) if in_container else ""
    return replace(request, path=path, choices=kept.choices, project=kept), note


def _guarded(given: ProjectOptions, kept: ProjectOptions, serving: StoredModel, old: Entry) -> ProjectOptions:
    if serving.other_authors == [] and not serving.has_weaker_author and not (old.given and old.given.has_foreign_code):
        return kept
    from idunno.planner.builds.redeploy import with_foreign_code  # it would slow other deploys

    return with_foreign_code(given, kept, is_from_peer=not serving.has_weaker_author)


async def _with_source_options(
    client: Base, request: DeployRequest, serving: StoredModel, content: bytes
) -> DeployRequest:
    """For a model, and for an app that is uploaded or downloaded."""
    entry, given = entry_in(content), request.project
    recorded = entry.given or await _inferred(client, serving, entry)
    web = recorded.web if ":" in recorded.web else ""
    old = ProjectOptions(web=web, route=entry.launch.route, relax=recorded.relax, python=recorded.python)
    has_files = bool(given.path) and not upstream.is_source(given.path)
    project = _filled(given, old if has_files else ProjectOptions(python=recorded.python))
    if has_files and (recorded.requirements or recorded.groups or recorded.extras):
        from idunno.planner.builds.redeploy import with_packages  # these would slow other deploys
        from idunno.planner.projects.find import root_of

        project = await asyncio.to_thread(lambda: with_packages(project, recorded, root_of(Path(given.path))))
    if project.web != given.web:
        project = _guarded(given, project, serving, entry)
    before = await _recorded_choices(client, serving, content, path_of(request))
    options = dict(sorted({**before.options, **request.choices.options}.items()))
    choices = replace(_filled(request.choices, before), options=options)
    return replace(request, api=request.api or recorded.api, choices=choices, project=project)


async def _inferred(client: Base, serving: StoredModel, entry: Entry) -> GivenOptions:
    """The options of a model that records none, as far as its files show them."""
    python = StoredRequirements(await stored_bytes(client, serving, requirements.NAME)).python
    is_given = len(python.allowed) == 1 and python == PythonChoice.given(python.allowed[0])
    return GivenOptions(api=entry.given_api, python=python.allowed[0] if is_given else "")


async def _recorded_choices(client: Base, serving: StoredModel, content: bytes, path: object) -> Choices:
    """Those that can apply to the source at `path`."""
    if isinstance(path, str) and upstream.is_source(path):
        stored = await stored_bytes(client, serving, upstream.FILE)
        return upstream.choices_of(stored) if stored else Choices()
    origin, new = origin_of(content), source_of(path) if isinstance(path, str) else None
    old = source_of(origin.source) if origin.source else None
    choices = origin.choices
    if (old and old.repository) != (new and new.repository):  # a task says what those very weights do
        choices = replace(choices, task="")
    if new and new.quantize:
        choices = replace(choices, quantize="")
    image = _IMAGE_OPTION.match(await stored_bytes(client, serving, model_toml.NAME))
    if image and not await asyncio.to_thread(_has_own_image, path):
        choices = replace(choices, options={**choices.options, "image": image[1].decode()})
    return choices


def _has_own_image(path: object) -> bool:
    """Whether the source's .toml file may say how images are prepared. A remote one is not read."""
    if not isinstance(path, str | os.PathLike) or not os.path.exists(path):
        return True
    toml = Path(path, model_toml.NAME) if os.path.isdir(path) else Path(path).with_suffix(".toml")
    return toml.is_file() and bool(model_toml.read(toml.read_bytes()).image)


def _note(given: DeployRequest, kept: DeployRequest, serving: StoredModel) -> str:
    """One line on what `kept` adds; "" if nothing."""
    project, typed = kept.project, set(_flags(given))
    flags = [redacted(shlex.join(flag)) for flag in dict.fromkeys(_flags(kept)) if flag not in typed]
    parts = [project.path] if project.path != given.project.path else []
    if project.prefers_app and not (project.web or given.project.route):
        parts.append("the web app")
    if flags:
        parts.append(f"`{' '.join(flags)}`")
    if not parts:
        return ""
    how = "`--reset-options`" + (" or `--no-container`" if project.container != given.project.container else "")
    return f"{kept.model} keeps {' and '.join(parts)} of version {serving.settings.version}; {how} ends that"


def _flags(request: DeployRequest) -> list[tuple[str, ...]]:
    of_model = model_flags(request.api, request.choices, request.counts, request.batch_size, request.weight)
    return [*of_model, *request.project.flags()]


def check_kept_model(kept: ProjectOptions, old: Launch) -> None:
    """Raises InvalidArgument if an engine no longer starts the model of its kept option. It could
    serve that one from its cache or volume."""
    if not (keeps_files(kept.config) and (model := kept.choices.options.get("model"))):
        return
    before = recorded_options(old.container)
    old_start = [before.command, *before.arguments, *kept.config.env.values()]
    new_start = [kept.command, *kept.arguments, *kept.variables.values()]
    if starts_model(old_start, model) and not starts_model(new_start, model):
        raise InvalidArgument(
            f"{kept.model} would keep `--option model={model}`, but its start no longer names that model: "
            "name the one to serve with `--option model=NAME`"
        )
