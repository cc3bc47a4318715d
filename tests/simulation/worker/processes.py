"""Processes that load and stop slowly, grow, crash, and hold streams."""

from __future__ import annotations

import asyncio
import math

from idunno.base.errors import ModelFailed, NotReady
from idunno.base.latency import Timing
from idunno.base.tasks import is_set_within
from idunno.ipc.control import Loaded, TaskResult
from idunno.models.signature import Signature
from idunno.worker.processes.runner import ModelDied
from tests.simulation.worker.apps import MB, now_s

DRAIN_S = 60.0
CREEP_S = 200.0
SPIKE_BYTES = 80 * MB
ROW_S = 1.0
IDLE_CORES = 0.001
"""Even an idle server wakes up now and then."""


def signature_of(app):
    return Signature(app.runtime, (), (), batched=True)


class Process:
    """A Runner. Its `state` is spare, loading, standby, serving, stopping or gone. `watcher` has
    the trace and the apps, and judges each load and stop."""

    task_threads, cores_used, command_bytes, stored_bytes = 0, 1.0, 0, 0

    def __init__(self, pid, watcher):
        self.pid, self._watcher = pid, watcher
        self.on_exit = lambda had_requests: None
        self.app, self.key, self.revision, self.is_standby = None, None, 0, False
        self.state, self.changed_s = "spare", now_s()
        self.end = ""  # why it stopped serving: "crash", "failed load", or as the watcher has judged
        self.is_withdrawn = False  # the scheduler has taken its version away
        self.must_yield_volume = False  # to another version
        self.loaded_s = self.first_request_s = self.stopped_s = math.inf
        self.request_s = self.stream_ends_s = self.task_ends_s = self.spike_ends_s = self.computes_until_s = 0.0
        self.files, self.exit_reason, self.has_ended_cleanly = [], "", False
        self._computed_s, self._drain_ends_s = 0.0, math.inf
        self._stop = None
        self._hurried, self._interrupted, self._gone = asyncio.Event(), asyncio.Event(), asyncio.Event()

    def __str__(self):
        return f"process {self.pid}" + (f" of {self.key[0]} v{self.key[1]}" if self.key else "")

    # -- what its users do -------------------------------------------------------------------------

    def serve(self, *, stream_s=0.0, compute_s=0.0, writes=False):
        self.request_s, self.first_request_s = now_s(), min(self.first_request_s, now_s())
        if stream_s:
            self.stream_ends_s = max(self.stream_ends_s, now_s() + stream_s)
        if compute_s:
            self.computes_until_s = max(self.computes_until_s, now_s()) + compute_s
            self._computed_s += compute_s
        if writes and not self.app.has_volume:
            self.files = ["notes.db"]

    def crash(self):
        self.end = self.end or "crash"
        self._exit("signal 11 (segmentation fault)")

    # -- the truth ---------------------------------------------------------------------------------

    def steady_bytes(self, at_s):
        """Its memory without a spike. It counts from the end of the load."""
        if at_s < self.loaded_s:
            return 0
        lazy = self.app.lazy if at_s >= self.first_request_s else 0
        return self.app.size + lazy + int(self.app.creep * min(1, (at_s - self.loaded_s) / CREEP_S))

    @property
    def work_ends_s(self):
        return max(self.stream_ends_s, self.task_ends_s)

    # -- Runner ------------------------------------------------------------------------------------

    @property
    def alive(self):
        return self.state != "gone"

    @property
    def is_stopping(self):
        return self._stop is not None

    @property
    def memory_bytes(self):
        if not self.alive or self.app is None:
            return 0
        size = self.steady_bytes(now_s()) + (SPIKE_BYTES if now_s() < self.spike_ends_s else 0)
        self.app.seen_bytes = max(self.app.seen_bytes, size)
        return size

    @property
    def last_request_s(self):
        if self.app is None or self.app.has_silent_streams:
            return self.request_s
        return max(self.request_s, min(now_s(), self.stream_ends_s))

    @property
    def has_long_work(self):
        return self.alive and now_s() < self.stream_ends_s

    @property
    def cpu_s(self):
        return IDLE_CORES * now_s() + self._computed_s - max(0.0, self.computes_until_s - now_s())

    def on_measured(self, other_bytes: int) -> None:
        """It has no files."""

    async def unsaved_files(self):
        files = self.files
        await asyncio.sleep(0.5)  # a request may come meanwhile
        return files

    async def cpu_times(self):
        return {}

    async def prepare(self, runtime, threads):
        pass

    async def self_test(self, *, timeout_s):
        return True

    async def settle(self, signature, *, timeout_s):
        return Loaded("x -> y", signature)

    def symptoms(self):
        return []

    def note(self, line):
        pass

    def announce(self, upcoming):
        pass

    async def load(self, request, role, *, timeout_s):
        app = self.app = self._watcher.apps[role.model]
        self.key, self.is_standby = (role.model, role.version), role.is_standby
        self.revision = int(role.settings.variables.get("REVISION", 0))
        self._watcher.on_load(self)
        self._enter("loading")
        try:
            await self._work(app.load_s)
        except asyncio.CancelledError:
            self._exit("signal 9 (killed)")
            raise
        if role.version in app.broken or app.failing_loads:
            app.failing_loads, self.end = max(0, app.failing_loads - 1), "failed load"
            raise ModelFailed(f"model {app.name} cannot be loaded")
        self.loaded_s = now_s()
        self._enter("standby" if role.is_standby else "serving")
        return Loaded("x -> y", request.signature or signature_of(app), int(app.load_s * 1000))

    def activate(self, signature):
        self.is_standby = False
        self._enter("serving")

    async def run(self, request, *, timeout_s):
        rows = request.last - request.first
        self.first_request_s, self.task_ends_s = min(self.first_request_s, now_s()), now_s() + rows * ROW_S
        try:
            await self._work(rows * ROW_S)
        finally:
            self.task_ends_s = now_s()
        timing = Timing(rows, int(rows * ROW_S * 1e6), 0, ((int(ROW_S * 1e6), rows),))
        return TaskResult(rows, 0, 1, timing, content=b"\n")

    async def withdraw_if_idle(self, since_s):
        await asyncio.sleep(0.05)
        if self.state != "serving" or now_s() < self.work_ends_s or self.last_request_s > since_s:
            return False
        self._withdraw()
        return True

    async def close(self):
        if self.alive and not self._hurried.is_set():
            self._withdraw()
            self._drain_ends_s = now_s() + DRAIN_S
            self._hurried.set()
            if self.work_ends_s > self._drain_ends_s:
                self._watcher.on_cut(self)
        await self.close_when_done()

    async def close_when_done(self):
        if self.alive and self._stop is None:
            self._withdraw()
            self._stop = asyncio.create_task(self._drain_and_exit())
        await self._gone.wait()

    def kill_for(self, reason):
        if self.alive:
            self._withdraw()
            if now_s() < self.work_ends_s:
                self._watcher.on_cut(self)
            self._exit("signal 9 (killed)")

    # -- inside ------------------------------------------------------------------------------------

    def _enter(self, state, remark=""):
        if self.alive:
            self.state, self.changed_s = state, now_s()
            self._watcher.on_change(self, remark)

    async def _work(self, seconds):
        if not await is_set_within(self._interrupted, seconds):
            return
        if self.is_stopping:
            raise NotReady(f"{self} was stopped here")
        raise ModelDied(f"{self} died: {self.exit_reason}", self.exit_reason, killed=False)

    def _withdraw(self):
        if self.state == "serving":
            self.end = self._watcher.judge_stop(self)
        if self.state != "stopping":
            self.stopped_s = now_s()
            self._enter("stopping", self.end)

    async def _drain_and_exit(self):
        if now_s() < self.work_ends_s:
            await is_set_within(self._hurried, self.work_ends_s - now_s())
        await asyncio.sleep(max(0.0, min(self.work_ends_s, self._drain_ends_s) - now_s()) + 0.001)
        self.stream_ends_s = min(self.stream_ends_s, now_s())
        self._interrupted.set()
        if self.loaded_s < math.inf and not self.is_standby:
            await asyncio.sleep(self.app.shutdown_s)
        self.has_ended_cleanly = self.alive
        self._exit("exit status 0")

    def _exit(self, reason):
        if self.alive:
            self.exit_reason, self.stopped_s = reason, min(self.stopped_s, now_s())
            self._enter("gone", reason)
            self._interrupted.set()
            self._gone.set()
            asyncio.get_running_loop().call_soon(lambda: self.on_exit(self.request_s > 0))
