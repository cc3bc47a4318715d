"""An app in a container, as the runner's WebApp."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from idunno.ipc.spawn import ending
from idunno.models.hosted.stopping import STOP_TIMEOUT_MAX_S
from idunno.models.hosted.web import WebRequest
from idunno.models.kinds.interface import Setup
from idunno.models.kinds.run_files import RunFiles
from idunno.models.timeouts import app_timeout_s
from idunno.runner.interface import timeouts
from idunno.runner.interface.container import AppContainer
from idunno.runner.interface.web import HasLeft, Receive, Send, never_leaves
from idunno.runner.stop.ending import ENDING
from idunno.runtimes.web.common.running import RunningApp
from idunno.runtimes.web.container.connection import Address, Broken
from idunno.runtimes.web.container.exchange import EXCHANGES, Server
from idunno.runtimes.web.container.gpu_watch import watch_gpus
from idunno.runtimes.web.container.headers import is_for_debugger
from idunno.runtimes.web.container.pool import Pool

REQUESTS_AT_ONCE: Final = 900
"""The system may allow a runner only 1,024 open files, and jobs need some."""
GATEWAY_TIMEOUT_S: Final = 30.0
OVERDUE_SHARE: Final = 0.9
"""Of the gateway's timeout, which began before the request reached this process."""
CPU_LAG_S: Final = 0.4
"""Twice the interval at which a container's CPU time is measured."""
SIGNALED: Final = 128
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP)
_NO_DEBUGGER: Final = b"idunno does not serve the console of a debugger"


class ContainerApp(RunningApp):
    """A container whose server answers at `address`. This process ends when the container does."""

    is_in_process = False

    def __init__(
        self, container: AppContainer, address: Address, setup: Setup, loop: asyncio.AbstractEventLoop
    ) -> None:
        files = RunFiles.in_folder(setup.folder)
        super().__init__(loop, setup.folder, min(files.toml.threads or REQUESTS_AT_ONCE, REQUESTS_AT_ONCE))
        self._container, self.threads_variable = container, container.threads_variable
        own_timeout_s = timeouts.settings.call_s or files.toml.timeout_s
        overdue_s = OVERDUE_SHARE * (GATEWAY_TIMEOUT_S + app_timeout_s(own_timeout_s, setup.variables))
        self._server = Server(Pool(address, self._on_port_closed), address[1], files.launch.route, overdue_s)
        self._room = asyncio.Semaphore(self.threads)
        self._cpu = SmoothCpu(container.cpu_s(), time.monotonic())
        threading.Thread(target=self._end_with_container, name="container", daemon=True).start()

    async def serve(self, request: WebRequest, receive: Receive, send: Send, has_left: HasLeft = never_leaves) -> None:
        if is_for_debugger(request):
            await send({"type": "http.response.start", "status": 403, "headers": [(b"content-type", b"text/plain")]})
            await send({"type": "http.response.body", "body": _NO_DEBUGGER})
            return
        exchange = EXCHANGES[request.tunnel](self._server, request, receive, send, has_left)
        async with self._room:
            await exchange.run()

    async def await_survival(self) -> None:
        """After a broken connection: return if the server lives, or once it listens again."""
        with suppress(Broken):  # the caller reports its own error
            await self._server.pool.has_survived()

    def watch_gpus(self, report: Callable[[bool], None]) -> None:
        watch_gpus(self._container, report)

    def cpu_s(self) -> float:
        return time.process_time() + self._cpu.read(self._container.cpu_s(), time.monotonic())

    def error_since(self, time_s: float) -> str:
        return ""

    def close(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        self._container.stop(STOP_TIMEOUT_MAX_S)  # the agent keeps the deadline
        status = self._container.wait() or 0
        if status and status - SIGNALED not in _STOP_SIGNALS:
            sys.stderr.write(f"idunno: the container has stopped with {exit_text(status)}\n")
            ENDING.status = 1

    def _end_with_container(self) -> None:
        status = self._container.wait() or 0
        if not self.is_closed:
            end_process(f"the container has ended with {exit_text(status)}", status)

    def _on_port_closed(self) -> None:
        if not self.is_closed:
            end_process(f"the container no longer listens on port {self._server.port}", 1)


class SmoothCpu:
    """Spreads the steps of a measured CPU time, since a report of load counts at most one core."""

    def __init__(self, measured_s: float, now_s: float) -> None:
        self._counted_s, self._read_s = measured_s, now_s

    def read(self, measured_s: float, now_s: float) -> float:
        at_one_core_s = min(measured_s, self._counted_s + now_s - self._read_s)
        self._counted_s = max(self._counted_s, at_one_core_s, measured_s - CPU_LAG_S)
        self._read_s = now_s
        return self._counted_s


def exit_text(status: int) -> str:
    """How a container has ended, in words for users."""
    return ending(SIGNALED - status if status - SIGNALED in signal.valid_signals() else status)


def end_process(reason: str, status: int) -> None:
    """End as the container did: after a kill, the worker does not blame the rows of a job."""
    sys.stderr.write(f"idunno: {reason}\n")
    sys.stderr.flush()
    if status == SIGNALED + signal.SIGKILL:
        os.kill(os.getpid(), signal.SIGKILL)
    os._exit(status)
