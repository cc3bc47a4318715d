"""The server of a container that has been started for `--fetch`."""

from __future__ import annotations

import asyncio
import posixpath
import time
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.base.tasks import in_thread
from idunno.client.connection.base import Deadline
from idunno.client.containers.engine import EMULATOR_ADVICE, EMULATOR_CRASH, QUERY_S
from idunno.client.containers.processes import Outcome, run_command
from idunno.client.fetching.container_files import AddedFiles
from idunno.client.fetching.exchange import exchange
from idunno.client.fetching.reaching import Address, FromInside, FromOutside, Observed, Streams
from idunno.client.fetching.start import Response, StartSettings
from idunno.client.fetching.warming import QUIET_S
from idunno.models.fetched.archives import Added
from idunno.models.fetched.layers import LayerPaths
from idunno.models.fetched.warm import WarmRequest
from idunno.runtimes.web.container.ports import UNLIKELY_S, Answer, PortChoice

POLL_S: Final = 0.5
QUIET_BYTES: Final = 100_000
"""An idle server's logs and timers move less within QUIET_S."""
STALL_S: Final = 60.0
"""How long an open file and a connection count as a download, although nothing moves."""


class ContainerApp:
    """Implements Started. `volumes`: the folders that the engine's export omits."""

    def __init__(
        self,
        way: FromInside | FromOutside,
        running: asyncio.Task[Outcome],
        paths: LayerPaths,
        volumes: Sequence[str],
        settings: StartSettings,
    ) -> None:
        self._way, self._running, self._volumes, self._settings = way, running, volumes, settings
        self._health = settings.spec.config.health or "/"
        self._address: Address = ("", 0)
        self._moved_s = self._window_s = time.monotonic()
        self._window_bytes = self._busy_checks = 0
        self.files = AddedFiles(paths, settings.scratch)

    async def await_server(self, choice: PortChoice, idle_s: float) -> None:
        """Choose the port as a worker does. Raises ModelFailed."""
        answers: dict[int, Answer] = {}
        probes: dict[int, asyncio.Task[None]] = {}
        late_s = time.monotonic() + idle_s  # some apps are never quiet
        try:
            while True:
                await asyncio.wait([self._running], timeout=POLL_S)
                listening = (await self._observe()).listening
                hosts = {port: host for host, port in sorted(listening, key=lambda one: ":" not in one[0])}
                for port in hosts.keys() - probes.keys():
                    probes[port] = asyncio.create_task(self._probe((hosts[port], port), answers))
                current = {port: answers.get(port, Answer.SILENT) for port in hosts}
                quiet_s = time.monotonic() - self._moved_s
                if port := choice.choose(current, max(quiet_s, UNLIKELY_S) if time.monotonic() > late_s else quiet_s):
                    self._address = hosts[port], port
                    return
                if quiet_s > idle_s or choice.is_hopeless(current, quiet_s):
                    unseen = "; if it has a fixed port, add `--port`" if isinstance(self._way, FromOutside) else ""
                    raise ModelFailed(choice.failure(current, quiet_s, self._health) + unseen)
        finally:
            for probe in probes.values():
                probe.cancel()
            await asyncio.gather(*probes.values(), return_exceptions=True)

    def connect(self) -> AbstractAsyncContextManager[Streams]:
        return self._way.connect(self._address)

    async def send(self, request: WarmRequest) -> Response:
        try:
            async with self.connect() as streams:
                return await exchange(streams, request)
        except ConnectionError as error:
            raise ModelFailed(
                f"{request} got no whole response ({error}): correct the request or the project"
            ) from None

    async def run_python(self, code: str) -> str:
        return await self._way.run_python(code, self._settings.on_line)

    async def activity(self) -> int:
        observed = await self._observe()
        if observed.may_download and time.monotonic() - self._moved_s < STALL_S:
            self._busy_checks += 1
        return self._busy_checks

    async def finish(self) -> list[Added]:
        """It is killed, since an app may delete its downloads when it shuts down."""
        engine, name, timeout_s = self._way.engine, self._way.container, self._settings.timeout_s
        await run_command([engine, "kill", name], Deadline(None, QUERY_S))
        await asyncio.wait([self._running], timeout=QUERY_S)
        await in_thread(self.files.read, [engine, "export", name], "", timeout_s)
        for volume in map(posixpath.normpath, self._volumes):
            words = [engine, "cp", f"{name}:{volume}", "-"]
            await in_thread(self.files.read, words, posixpath.dirname(volume), timeout_s)
        return list(self.files.added.values())

    async def _observe(self) -> Observed:
        """The engine refuses while the container is starting or ending, so this tries again."""
        deadline = Deadline(None, QUERY_S)
        while not self._running.done():
            try:
                observed = await self._way.observe()
            except ModelFailed:
                if deadline.remaining_s < 0:
                    raise
                await asyncio.wait([self._running], timeout=POLL_S)
            else:
                self._note_movement(observed.activity)
                return observed
        output = self._running.result().indented
        if EMULATOR_CRASH in output:
            raise ModelFailed(f"the container has ended, because {EMULATOR_ADVICE}")
        if "already in use" in output.lower():
            raise ModelFailed("the container has ended, because its port is in use on this machine: free that port")
        raise ModelFailed("the container has ended: its command must start an HTTP server, and keep it running")

    def _note_movement(self, activity: int) -> None:
        now_s = time.monotonic()
        has_moved = abs(activity - self._window_bytes) >= QUIET_BYTES
        if has_moved:
            self._moved_s = now_s
            self._busy_checks += 1
        if has_moved or now_s - self._window_s > QUIET_S:
            self._window_s, self._window_bytes = now_s, activity

    async def _probe(self, address: Address, answers: dict[int, Answer]) -> None:
        port = address[1]
        while answers.get(port) not in (Answer.READY, Answer.METRICS):
            answers[port] = await self._ask(address, "GET") or await self._ask(address, "OPTIONS") or Answer.OTHER
            await asyncio.sleep(2 * POLL_S)

    async def _ask(self, address: Address, method: str) -> Answer | None:
        with suppress(OSError):
            async with self._way.connect(address) as streams:
                response = await exchange(streams, WarmRequest(method, self._health, {}), reads_all=False)
            if response.status in (502, 503):
                return Answer.LOADING
            return Answer.METRICS if response.start.startswith((b"# HELP ", b"# TYPE ")) else Answer.READY
        return None
