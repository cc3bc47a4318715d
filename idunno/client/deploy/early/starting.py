"""Shows what goes wrong in a version's start while its deploy still waits for further attempts."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final

from idunno.base.tasks import begin, end
from idunno.client.connection.base import Base
from idunno.features.model_logs.client import last_output
from idunno.features.refusals.client import refusals_of
from idunno.scheduler.api.calls import ModelInfo

if TYPE_CHECKING:
    from idunno.client.deploy.request import Listener

POLL_S: Final = 1.0
"""A deploy that ends sooner says it all once, in its report or its error."""


class StartWatch:
    """The watch over one version's start. `runs_code`: only then can it be refused anything.
    `shows_log`: False if the caller follows the log itself."""

    def __init__(self, client: Base, info: ModelInfo, listener: Listener, *, runs_code: bool, shows_log: bool) -> None:
        self._client, self._listener = client, listener
        self._runs_code, self._shows_log = runs_code, shows_log
        self._model, self._version = info.model, info.version
        self._failures: list[str] = []
        self._shown_output = ""  # the end of the log at the first crash

    def has_shown(self, output: str) -> bool:
        """Whether the first crash ended as this one does. Earlier lines may differ in a time."""
        return output.rstrip().rpartition("\n")[2] in filter(None, map(str.rstrip, self._shown_output.split("\n")))

    def on_progress(self, info: ModelInfo) -> None:
        if info.version == self._version:
            self._failures = [] if info.state == "failed" else info.failures  # its error has those
        if self._listener.progress is not None:
            self._listener.progress(info)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        task = begin(self._watch(), "the watch over a version's start")
        try:
            yield
        finally:
            await end(task)

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            if self._runs_code:
                await self._show_refusals()
            await self._show_failures()

    async def _show_refusals(self) -> None:
        """Only those for which code retries, and which last. A container's call to localhost may
        yet be answered."""
        for refusal in await refusals_of(self._client, self._model, self._version):
            if refusal.remedy.fetch or refusal.remedy.ports:
                self._listener.warn_once(f"warning: {refusal}")

    async def _show_failures(self) -> None:
        """A failure's reason has no printed lines, since the cluster stores it."""
        failures = self._failures
        if failures and self._shows_log and not self._shown_output:
            self._shown_output = await last_output(self._client, self._model, self._version)
            if self._shown_output:
                self._listener.warn(self._shown_output)
        for failure in failures:
            self._listener.warn_once(f"warning: a start has failed, and the cluster tries again: {failure}")
