"""The steps of a deploy that say what was chosen and what is lacking, before the upload."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.text import some_of
from idunno.client.connection.base import Base
from idunno.client.deploy.container_choice import choose_container
from idunno.client.deploy.hint import OFFER, Hint
from idunno.client.deploy.planning import VersionPlan
from idunno.client.deploy.request import DeployRequest, Listener
from idunno.client.serving.stored import serving_version
from idunno.features.machines import client as machines
from idunno.features.secrets.client.deploying import late_variables_note
from idunno.models.findings import Finding, Gain, Kind
from idunno.models.hosted.config import NO_CONFIG, ModelConfig, entries
from idunno.models.hosted.link_advice import unused_links
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel, kind
from idunno.models.kinds.ignore_file import IGNORE
from idunno.models.requirements.indexes import CUDA_NOTICE, TORCH_NOTE
from idunno.planner.runs.spec import RunSpec
from idunno.planner.runs.supplied import unsupplied

KEYS_SHOWN: Final = 12
_CUDA_NOTES: Final = (CUDA_NOTICE, TORCH_NOTE)
"""What the list of packages, a fetch and the workers would each say of the same libraries."""


class Forewarning:
    """A first deploy's report on what the project lacks, before any build, fetch or upload. A
    redeploy says that at its end. The methods raise what a terminal's offer raises."""

    def __init__(self, client: Base, request: DeployRequest, hint: Hint, listener: Listener) -> None:
        self._client, self._request, self._hint, self._listener = client, request, hint, listener

    async def before_build(self) -> None:
        """For a container, whose plan tells nearly all that its image will."""
        if await self._is_due() and await choose_container(self._client, self._request):
            self._hint.set_container()
            await asyncio.to_thread(self._hint.read_build)
            await self._give()

    async def before_upload(self, found: FoundModel) -> None:
        """A redeploy gets only the warnings on what its code needs."""
        if found.image is not None:
            self._hint.set_container()
        guesses = await asyncio.to_thread(self._hint.read, found) if self._hint.is_on else []
        if await self._is_due():
            await self._give()
        for text in guesses:
            self._listener.warn(f"warning: {text}")

    async def _is_due(self) -> bool:
        if not self._hint.is_on:
            return False
        serving = await serving_version(self._client, self._request.model)
        return serving is None or serving.has_failed_to_start

    async def _give(self) -> None:
        hint, listener = self._hint, self._listener
        hint.set_first()
        await hint.offer_gpus(self._client, self._request)
        cuda_warning = await asyncio.to_thread(hint.cuda_warning)
        command = await asyncio.to_thread(hint.early_text)
        obstacle = await self._obstacle_to_container() if command else ""
        with ExitStack() as prompt:
            if command and not obstacle and (offering := OFFER.get()) is not None:
                prompt.enter_context(listener.pausing())
                prompt.enter_context(offering(hint))
            for text in self._findings(cuda_warning):
                listener.warn_once(text)
            if command:
                listener.warn(f"{command}\n")
            if obstacle:
                listener.warn(f"warning: that command cannot run yet, so your own continues: {obstacle}")
        if cuda_warning:
            listener.said_early.update(_CUDA_NOTES)

    async def _obstacle_to_container(self) -> str:
        """Why a recommended container is known to fail, or ""."""
        from idunno.client.containers.engine import find_engine  # it would slow other deploys

        if (command := await asyncio.to_thread(self._hint.container_command)) is None:
            return ""
        request = self._request
        try:
            await find_engine()
            await machines.container_architecture(
                self._client, request.model, command.options.needs, request.counts, is_trial=request.rollout.is_trial
            )
        except IdunnoError as error:
            return str(error)
        return ""

    def _findings(self, cuda_warning: str) -> Iterator[str]:
        """As the later steps would word them, so that those leave them out."""
        from idunno.client.deploy.early.old_pins import old_pins  # it would slow other deploys

        if (attempt := self._hint.attempt) is None or (found := attempt.found) is None:
            return
        yield from attempt.build.notes() if attempt.build else ()
        yield from (note for note in found.notes if not (cuda_warning and note in _CUDA_NOTES))
        yield from filter(None, [cuda_warning])
        yield from (f"warning: {one}" for one in old_pins(attempt))
        findings = unsupplied(found.findings, attempt.options.config, self._request.model)
        if attempt.options.fetches or any(one.remedy.fetch for one in attempt.guesses):  # that start may download them
            findings = [one for one in findings if one.kind != Kind.MISSING_FILE]
        warnings = [*self._hint.guesses(), *self._request.reported(replace(found, findings=findings)).warnings]
        yield from (f"warning: {text}" for text in warnings)


def announce_plan(plan: VersionPlan, listener: Listener) -> None:
    for text in _choices(plan):
        listener.warn(text)
    for text in _files(plan):
        listener.inform(text)
    if plan.spec.config:
        listener.inform(settings_note(plan.request.model, plan.spec))
    if plan.spec.config.links and plan.spec.launch.container is None:
        listener.report(Finding.outside_container(Gain.LINKS, unused_links(plan.request.model)))


def settings_note(model: str, spec: RunSpec) -> str:
    """One line on what the name's settings mean for this version."""
    overridden = list(entries(spec.overridden))
    unused = list(entries(_unused(spec)))
    applied = [key for key in entries(spec.config) if key not in overridden and key not in unused]
    parts = [f"uses {some_of(applied, KEYS_SHOWN) or 'none'}"]
    if overridden:
        parts.append(f"its options replace {some_of(overridden, KEYS_SHOWN)}")
    if unused:
        what = "the sandbox" if spec.runtime == WEB else f"a model of kind {spec.runtime}"
        parts.append(f"{what} has no use for {some_of(unused, KEYS_SHOWN)}")
    return f"of the settings in `idunno config {model}`, this version {'; '.join(parts)}"


def _unused(spec: RunSpec) -> ModelConfig:
    config = spec.config
    if spec.runtime == WEB:
        return NO_CONFIG if spec.launch.container else config.for_containers
    unused = msgspec.structs.replace(
        config.for_containers, health=config.health, hosts=config.hosts, public=config.public
    )
    if kind(spec.runtime).runs_code:
        return unused
    return msgspec.structs.replace(unused, env=config.env, secrets=config.secrets, network=config.network)


def _choices(plan: VersionPlan) -> Iterator[str]:
    takes_rows = plan.spec.runtime != WEB or plan.request.project.route or plan.spec.launch.engine
    if plan.request.rollout.shadow and not takes_rows:
        yield "warning: a web app's shadow gets no requests unless it has a `--route`: else deploy a canary"
    yield from plan.source.found.notes
    if note := late_variables_note(plan.spec):
        yield note
    if plan.replicas.note:
        yield plan.replicas.note
    if plan.replicas.warning:
        yield f"warning: {plan.replicas.warning}"


def _files(plan: VersionPlan) -> Iterator[str]:
    from idunno.planner.projects.sending import summary  # it would slow every command

    found = plan.source.found
    if len(found.local) > 1 and plan.request.example is None and found.image is None:
        yield f"{plan.source.project.path} is sent as {found.listed()}"
    if left_out := "; ".join(summary(found.left_out, [file.name for file in found.files])):
        yield f"left out: {left_out}; {IGNORE} changes that"
