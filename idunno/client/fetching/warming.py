"""Makes a started project download what it loads lazily."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import urlsplit

from idunno.base.errors import ModelFailed
from idunno.base.text import one_line
from idunno.client.fetching.start import Response, Started
from idunno.models.fetched.warm import WarmRequest
from idunno.planner.needs.downloads import Download

QUIET_S: Final = 4.0
BACKGROUND_S: Final = 1800.0
SCRIPT_RUNS_MAX: Final = 5
"""Streamlit gives up on a run after a minute, but the download that it has begun goes on."""
_RUN_SCRIPT: Final = WarmRequest("GET", "/_stcore/script-health-check", {})


@asynccontextmanager
async def within(timeout_s: float, what: str) -> AsyncIterator[None]:
    """Raises ModelFailed after that time."""
    try:
        async with asyncio.timeout(timeout_s):
            yield
    except TimeoutError:
        raise ModelFailed(f"{what} took more than {timeout_s:g} s: give a longer timeout") from None


@dataclass(frozen=True, slots=True)
class Warming:
    """The steps between a project's start and its stop. They raise ModelFailed."""

    started: Started
    timeout_s: float  # of each step
    inform: Callable[[str], None]
    warn: Callable[[str], None]
    masked: Callable[[str], str]

    async def send(self, requests: Sequence[WarmRequest]) -> None:
        for request in requests:
            response = await self._response(request)
            if response.status == 503:  # its model may still be loading
                await self.await_quiet()
                response = await self._response(request)
            if response.status in (307, 308):  # as for a missing final slash
                target = urlsplit(response.location)._replace(scheme="", netloc="").geturl()
                response = await self._response(replace(request, target=target or request.target))
            if response.status >= 307:
                text = one_line(self.masked(response.start.decode(errors="replace")), characters_max=300)
                how = "correct the request" if response.status < 500 else "correct the request or the project"
                raise ModelFailed(f"{request} was answered with {response.status} ({text}): {how}")
            self.inform(f"  {request}: {response.status}")

    async def run_script(self) -> bool:
        """Streamlit runs nothing until its page is opened. Returns whether it has succeeded."""
        self.inform("  running the Streamlit script")
        for _ in range(SCRIPT_RUNS_MAX):
            response = await self._response(_RUN_SCRIPT)
            if response.start != b"timeout":
                break
            await self.await_quiet()
        return response.start == b"ok"

    async def repeat(self, downloads: Sequence[Download]) -> None:
        for download in downloads:
            what = f"the download of {download.what} ({download.file}, line {download.line})"
            self.inform(f"  repeating {what}")
            async with within(self.timeout_s, what):
                failure = await self.started.run_python(download.code)
            if failure:
                why = one_line(self.masked(failure), characters_max=300)
                self.warn(f"{what} fails on its own ({why}): if it is not listed, add a `--warm` request that needs it")

    async def await_quiet(self) -> None:
        """Wait for downloads in other threads and processes."""
        limit_s = min(BACKGROUND_S, self.timeout_s)
        before = await self.started.activity()
        for turn in range(max(1, round(limit_s / QUIET_S))):
            await asyncio.sleep(QUIET_S)
            now = await self.started.activity()
            if now == before:
                return
            if turn == 0:
                self.inform(f"  waiting up to {limit_s:g} s for its work in the background")
            before = now
        self.warn(f"the project was still busy after {limit_s:g} s, so a download may be incomplete: check the sizes")

    async def _response(self, request: WarmRequest) -> Response:
        async with within(self.timeout_s, str(request)):
            return await self.started.send(request)
