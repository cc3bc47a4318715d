"""Waits until a container's server answers, and finds its port."""

from __future__ import annotations

import asyncio
import re
import sys
import time
from contextlib import suppress
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.models.hosted.web import WebRequest, path_and_query
from idunno.runner.interface import timeouts
from idunno.runner.interface.container import AppContainer
from idunno.runtimes.web.container.app import exit_text
from idunno.runtimes.web.container.connection import Address, Broken, Connection, connect
from idunno.runtimes.web.container.headers import request_head
from idunno.runtimes.web.container.ports import RANDOM_PORTS, UNLIKELY_S, Answer, PortChoice

STEP_S: Final = 0.05
ASK_AGAIN_MAX_S: Final = 1.0
PAGE_S: Final = 0.2
"""How long a probe waits for the body of its response."""
PORTS_MAX: Final = 64
NCCL_PORT: Final = 28028
"""That of its diagnostics. Its other ports are random."""
BUSY_CORES: Final = 0.2
"""An idle server's timers use less: Gradio's take 0.08 of a 2 GHz core."""
BUSY_WINDOW_S: Final = 1.0
_is_metrics: Final = re.compile(rb"# (HELP|TYPE) ").match
_EXIT_HINTS: Final = {
    0: "its command must start an HTTP server, and keep it in the foreground",
    126: "its command cannot be executed",
    127: "its command was not found",
}


class Probe:
    """Requests `path` at one address, until the server there is ready."""

    def __init__(self, address: Address, path: str) -> None:
        self.address, self._path = address, path
        self.answer = Answer.SILENT
        self.page = b""  # the start of its response, if that is HTML
        self.answered_s = 0.0  # the time of its last answer
        self.task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        pause_s = STEP_S
        while True:
            # Simple servers close the connection if a handler raises, as for an unknown path.
            self.answer = await self._ask("GET") or await self._ask("OPTIONS") or Answer.OTHER
            self.answered_s = time.monotonic()
            if self.answer in (Answer.READY, Answer.METRICS):
                return
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, ASK_AGAIN_MAX_S)

    async def _ask(self, method: str) -> Answer | None:
        request = WebRequest(method, *path_and_query(self._path), [(b"user-agent", b"idunno-health")])
        with suppress(OSError, Broken):
            connection = await connect(self.address)
            try:
                await connection.ask(request_head(request, 0, keeps_alive=False))
                return await self._judge(connection)
            finally:
                connection.close()
        return None

    async def _judge(self, connection: Connection) -> Answer:
        with suppress(Broken):
            await connection.gather(PAGE_S)
        body = connection.take()
        if connection.status in (502, 503):
            return Answer.LOADING
        if connection.status == 400 and b"HTTP request" in body and b"HTTPS" in body:  # from nginx, or Go
            return Answer.OTHER
        if connection.status == 200 and b"html" in dict(connection.headers).get(b"content-type", b""):
            self.page = body
        return Answer.METRICS if _is_metrics(body) else Answer.READY


class Quiet:
    """Measures how long a container has neither computed nor changed its answers. On the load's
    clock, one that gets only a sliver of a core still computes."""

    def __init__(self, now_s: float) -> None:
        self._since_s = self._window_s = now_s
        self._cpu_s = 0.0
        self._answers: dict[int, Answer] = {}

    def seconds(self, answers: dict[int, Answer], cpu_s: float, now_s: float) -> float:
        if answers != self._answers:
            self._answers, self._since_s = answers, now_s
        if now_s - self._window_s >= BUSY_WINDOW_S:
            if cpu_s - self._cpu_s > BUSY_CORES * (now_s - self._window_s):
                self._since_s = now_s
            self._window_s, self._cpu_s = now_s, cpu_s
        return max(0.0, now_s - self._since_s)  # the clock may have been set back


def check_running(container: AppContainer, wait_s: float = 0) -> None:
    """Raises ModelFailed if a container that is starting has failed, or ends within this time."""
    status = container.wait(wait_s)
    if container.failure:
        raise ModelFailed(container.failure)
    if status is not None:
        hint = f": {_EXIT_HINTS[status]}" if status in _EXIT_HINTS else ""
        raise ModelFailed(f"the container ended with {exit_text(status)} before it answered a request{hint}")


class Startup:
    """The wait for a container that has been started."""

    def __init__(self, container: AppContainer, choice: PortChoice, path: str) -> None:
        self._container, self._choice, self._path = container, choice, path
        self._probes: dict[int, Probe] = {}

    async def find_server(self, deadline_s: float, *, is_patient: bool) -> Probe:
        """`is_patient`: do not give up before the deadline. Raises ModelFailed."""
        try:
            port = await self._find_port(deadline_s, is_patient)
        finally:
            for probe in self._probes.values():
                probe.task.cancel()
        sys.stderr.write(f"info: the container answers on port {port}\n")
        return self._probes[port]

    async def _find_port(self, deadline_s: float, is_patient: bool) -> int:
        began_s = timeouts.load_clock_s()
        quiet = Quiet(began_s)
        while True:
            check_running(self._container)
            answers, now_s = self._answers(), timeouts.load_clock_s()
            quiet_s = quiet.seconds(answers, self._container.cpu_s(), now_s)
            is_late = now_s >= deadline_s  # some apps are never quiet
            if port := self._choice.choose(answers, max(quiet_s, UNLIKELY_S) if is_late else quiet_s):
                return port
            if is_late or (not is_patient and self._choice.is_hopeless(answers, quiet_s)):
                raise ModelFailed(self._choice.failure(answers, now_s - began_s, self._path))
            await self._pause()

    async def _pause(self) -> None:
        """A probe that finds its server ready ends the pause, since a request may be waiting."""
        if asking := [probe.task for probe in self._probes.values() if not probe.task.done()]:
            await asyncio.wait(asking, timeout=STEP_S, return_when=asyncio.FIRST_COMPLETED)
        else:
            await asyncio.sleep(STEP_S)

    def _answers(self) -> dict[int, Answer]:
        """Probe the ports that are open now, by IPv4 if they have both."""
        addresses: dict[int, Address] = {}
        for host, port in sorted(self._container.listening(), key=lambda one: (one[1], ":" in one[0])):
            may_be_nccl = self._container.has_gpus and (port in RANDOM_PORTS or port == NCCL_PORT)
            if may_be_nccl and port not in self._choice.expected:  # an HTTP request can hang or crash it
                continue
            if len(addresses) < PORTS_MAX or port == self._choice.given:
                addresses.setdefault(port, (host, port))
        for port, probe in list(self._probes.items()):
            if addresses.get(port) != probe.address:
                self._probes.pop(port).task.cancel()
        for port in addresses.keys() - self._probes.keys():
            self._probes[port] = Probe(addresses[port], self._path)
        return {port: probe.answer for port, probe in self._probes.items()}
