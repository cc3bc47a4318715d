"""The step of a first deploy that says what the project lacks, before any build, fetch or upload.

A redeploy says the same at its end, since its user has seen the project serve.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from typing import Final

from idunno.client.connection.base import Base
from idunno.client.deploy.container_choice import choose_container
from idunno.client.deploy.hint import OFFER, Hint
from idunno.client.deploy.request import DeployRequest, Listener
from idunno.client.serving.stored import serving_version
from idunno.models.findings import Kind
from idunno.models.kinds import FoundModel
from idunno.models.requirements.indexes import CUDA_NOTICE, TORCH_NOTE
from idunno.planner.runs.supplied import unsupplied

_CUDA_NOTES: Final = (CUDA_NOTICE, TORCH_NOTE)
"""What the list of packages, a fetch and the workers would each say of the same libraries."""


class Forewarning:
    """The early report of one deploy. Its methods raise what the terminal's offer raises."""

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
        with ExitStack() as prompt:
            if command and (offering := OFFER.get()) is not None:
                prompt.enter_context(listener.pausing())
                prompt.enter_context(offering(hint))
            for text in self._findings(cuda_warning):
                listener.warn_once(text)
            if command:
                listener.warn(f"{command}\n")
        if cuda_warning:
            listener.said_early.update(_CUDA_NOTES)

    def _findings(self, cuda_warning: str) -> Iterator[str]:
        """As the later steps would word them, so that those leave them out."""
        if (attempt := self._hint.attempt) is None or (found := attempt.found) is None:
            return
        yield from attempt.build.notes() if attempt.build else ()
        yield from (note for note in found.notes if not (cuda_warning and note in _CUDA_NOTES))
        yield from filter(None, [cuda_warning])
        findings = unsupplied(found.findings, attempt.options.config, self._request.model)
        if attempt.options.fetches:  # that start may download them
            findings = [one for one in findings if one.kind != Kind.MISSING_FILE]
        warnings = [*self._hint.guesses(), *self._request.reported(replace(found, findings=findings)).warnings]
        yield from (f"warning: {text}" for text in warnings)
