# Runs durable requests on the scheduler's node, and stores their responses
# (docs/reference/request-options.md).
#
# Rule 1: it calls models as any client does, with the same applications, rollouts and batching.
# Rule 2: the ledger holds all state. A new leader repeats the requests that have no response there,
#         and the ledger accepts only the first response.
# Rule 3: an unavailable model delays only its own requests.
# Rule 4: a stop fails no request. Its time to wait begins again at the start, and under a new
#         leader, which does not know when that was.
from __future__ import annotations

import asyncio
import logging
from typing import Final

import msgspec

from idunno.base.errors import DeadlineExceeded, IdunnoError, NotFound, TooLarge
from idunno.base.ids import Index
from idunno.base.latency import Timing
from idunno.base.tasks import Tasks
from idunno.base.times import slow_link_s
from idunno.coordinator.state_machine.job_targets import awaits_start, models_called
from idunno.coordinator.state_machine.schema import applications
from idunno.coordinator.state_machine.schema.commands import CompleteTask
from idunno.coordinator.state_machine.schema.effects import ApplicationChanged, Effect, JobChanged, ModelChanged
from idunno.coordinator.state_machine.schema.names import output_name
from idunno.coordinator.state_machine.schema.records import SMALL_BYTES_MAX, Block, JobRecord
from idunno.gateway.inference.core.request import DEADLINE_S
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import PREDICT, PredictFile
from idunno.scheduler.api.durable import StoredResponse
from idunno.sdfs.client.file_client import appending_to, source_of
from idunno.wire.calls import Actor, Caller, Role, send_all

log = logging.getLogger("idunno.gateway")

PER_MODEL_MAX: Final = 16
"""Concurrent requests per model or application."""
IN_FLIGHT_MAX: Final = 256
IN_FLIGHT_BYTES_MAX: Final = 128 * 1024 * 1024
"""The limit on the total input size of the requests in flight."""
RESPONSE_BYTES_MAX: Final = 32 * 1024 * 1024
WAIT_MAX_MS: Final = 3_600_000
"""How long to wait for an unavailable model. Machines restart within that time."""
RETRY_S: Final = 0.5
PERMANENT_CODES: Final = frozenset({"invalid-argument", "malformed", "too-large", "model-failed", "internal"})
"""The codes of errors that would be the same the next time."""


class DurableRequests:
    """`local` calls this node's own handlers."""

    def __init__(self, node: NodeContext, local: Caller) -> None:
        self._node, self._local = node, local
        self._tasks, self._is_leader, self._is_stopped = Tasks(), False, False
        self._in_flight: dict[str, int] = {}  # jobs, and the bytes of their inputs
        self._leads_since_ms = 0
        self._stopped_models: set[str] = set()
        self._started_ms: dict[str, int] = {}  # by model, under this leader
        node.applier.subscribe(lambda index, effect: self._start_pending(), JobChanged)
        node.applier.subscribe(lambda index, effect: self._start_pending(), ApplicationChanged)
        node.applier.subscribe(self._follow_stops, ModelChanged)

    def role_changed(self, is_leader: bool) -> None:
        self._is_leader = is_leader and not self._is_stopped
        if not is_leader:
            self._tasks.cancel()
        self._leads_since_ms, self._started_ms = self._now_ms(), {}
        self._stopped_models = {one.model for one in self._node.machine.registry.each() if one.configured.is_stopped}
        self._start_pending()

    async def stop(self) -> None:
        self._is_leader, self._is_stopped = False, True
        await self._tasks.end()

    def _now_ms(self) -> int:
        return max(self._node.machine.now_ms, self._node.now_ms())

    def _follow_stops(self, index: Index, effect: Effect) -> None:
        if not (self._is_leader and isinstance(effect, ModelChanged)):
            return
        if self._node.machine.registry.is_stopped(effect.model):
            self._stopped_models.add(effect.model)
        elif effect.model in self._stopped_models:
            self._stopped_models.remove(effect.model)
            self._started_ms[effect.model] = self._now_ms()
            self._start_pending()

    def _awaits_start(self, job: JobRecord) -> bool:
        return bool(self._stopped_models) and awaits_start(self._node.machine, job.model)

    def _has_waited_too_long(self, job: JobRecord) -> bool:
        models = models_called(self._node.machine, job.model)
        if models & self._stopped_models:
            return False
        began_ms = max(job.submitted_ms, self._leads_since_ms, *(self._started_ms.get(one, 0) for one in models))
        return began_ms < self._node.machine.since(WAIT_MAX_MS, self._now_ms())

    def _start_pending(self) -> None:
        for job in self._node.machine.ledger.open_requests(PER_MODEL_MAX) if self._is_leader else ():
            if len(self._in_flight) >= IN_FLIGHT_MAX:
                return
            if job.job in self._in_flight or self._awaits_start(job):
                continue
            if sum(self._in_flight.values()) + job.input_size <= IN_FLIGHT_BYTES_MAX:
                self._in_flight[job.job] = job.input_size
                self._tasks.begin(self._complete(job), job.job).add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        # After a bug the job keeps its slot, or it would be restarted in a tight loop.
        if task.cancelled() or task.exception() is None:
            del self._in_flight[task.get_name()]
            self._start_pending()

    async def _complete(self, job: JobRecord) -> None:
        response: StoredResponse | None = None
        while self._node.machine.ledger.find(job.job) is job:  # a response or a cancellation replaces the record
            if response is None and self._awaits_start(job):
                return  # its slot is free meanwhile
            try:
                if response is None:
                    before = self._stages(job)
                    response = await self._get_response(job)
                    if response.error or response.note or response.default:
                        response = msgspec.structs.replace(response, stages=sorted(before | self._stages(job)))
                else:
                    await self._store(job, response)
            except IdunnoError as error:
                log.debug("durable request waits", extra={"job": job.job, "code": error.code})
                await asyncio.sleep(RETRY_S)

    def _stages(self, job: JobRecord) -> set[str]:
        return {variant.model for variant in applications.variants(self._node.machine.applications.find(job.model))}

    async def _get_response(self, job: JobRecord) -> StoredResponse:
        """Raises errors that may be transient."""
        try:
            return await self._predict(job)
        except IdunnoError as error:
            machine = self._node.machine
            if machine.applications.find(job.model) is None and machine.registry.find(job.model) is None:
                return StoredResponse.of_error(NotFound(f"{job.model} was removed before it responded"))
            if error.code in PERMANENT_CODES:
                return StoredResponse.of_error(error)
            if self._has_waited_too_long(job):
                return StoredResponse.of_error(DeadlineExceeded(f"{job.model} has not responded for an hour: {error}"))
            raise

    async def _predict(self, job: JobRecord, needs_s: float = 0.0) -> StoredResponse:
        content, lines = bytearray(), bytearray()
        fetch_s = DEADLINE_S + slow_link_s(job.input_size)  # it does not count against the model's time
        await self._node.files.get(job.input_name, appending_to(content), version=job.input_version, timeout_s=fetch_s)
        request = PredictFile(job.model, 0, job.input_kind, may_wait=not needs_s, options=job.options)
        async with self._local.open(PREDICT, request, timeout_s=needs_s or DEADLINE_S) as stream:
            await send_all(stream.send, content)
            await stream.end()
            while (item := await stream.receive()) is not None:
                lines += item.body
                if len(lines) > RESPONSE_BYTES_MAX:
                    raise TooLarge(f"the response has more than {RESPONSE_BYTES_MAX} bytes: use `idunno infer`")
            done = await stream.response()
        if done.needs_s:
            return await self._predict(job, done.needs_s)
        variants = done.variants or ([] if done.default else [f"{done.model}@{done.version}"])
        rows = [msgspec.Raw(line) for line in bytes(lines).splitlines()]
        return StoredResponse(0, rows, done.version, variants, done.note, done.default, job.number)

    async def _store(self, job: JobRecord, response: StoredResponse) -> None:
        content = msgspec.json.encode(response) + b"\n"
        put, size, blocks = "", len(content), tuple[Block, ...]()
        if size > SMALL_BYTES_MAX:
            name = output_name(job.job, 0)
            timeout_s = DEADLINE_S + slow_link_s(size)
            uploaded = await self._node.files.upload(source_of(content), name, size=size, timeout_s=timeout_s)
            put, blocks, content = uploaded.put, tuple(uploaded.blocks), b""
        errors = int(response.output is None)
        command = CompleteTask(job.job, 0, self._node.id, put, size, blocks, content, 1 - errors, errors, Timing())
        await self._node.cluster.propose(command, actor=Actor(self._node.id, Role.NODE), timeout_s=DEADLINE_S)
