# Handlers for calls about jobs.
#
# Rule 1: A job belongs to its client, and to the co-owners of all that the client owns. Other users
#         do not see it. Admins see all jobs, and readers their states.
# Rule 2: An id prefix is enough to read a job. A call that changes a job needs the full id, so that
#         a retry refers to the same job.
# Rule 3: Only the leader knows which tasks are running and what a job waits for, so such calls are
#         forwarded to it. Outputs are read on any node.
from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from heapq import merge
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, NotReady, PermissionDenied
from idunno.base.ids import application_named, begun_by
from idunno.coordinator.state_machine import job_targets
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.reading import sees_all
from idunno.coordinator.state_machine.schema.commands import CancelJob, ForgetJob, SubmitJob, SubmitRequest
from idunno.coordinator.state_machine.schema.names import output_name
from idunno.coordinator.state_machine.schema.records import JobRecord, TaskRecord
from idunno.coordinator.state_machine.schema.team_commands import JOB
from idunno.coordinator.state_machine.state.ledger import FINISHED
from idunno.formats.members import SHARD
from idunno.jobs.datasets.spec import STRICT_SINCE, drop_option
from idunno.models import options
from idunno.scheduler.api.applications import GET_PIPELINE, FoundPipeline, GetPipeline
from idunno.scheduler.api.calls import (
    CANCEL,
    FORGET,
    GET_JOB,
    JOB_ID_CHARS,
    JOBS,
    OUTPUTS,
    SUBMIT,
    SUBMIT_WITH_OPTIONS,
    GetJob,
    JobInfo,
    JobRequest,
    Jobs,
    ListJobs,
    OutputInfo,
    Outputs,
    Submit,
    TaskCounts,
)
from idunno.scheduler.api.durable import SUBMIT_REQUEST, SUBMIT_REQUEST_WITH_OPTIONS, DurableRequest
from idunno.scheduler.handlers.base import Handlers
from idunno.scheduler.handlers.conversions import ResultConverter
from idunno.scheduler.handlers.models import check_batch_size
from idunno.scheduler.state.views import Work, job_info
from idunno.wire.calls import HEADER_BYTES_MAX, Actor, Call, Empty, Registrar, Role, left_s

JOBS_SHOWN: Final = 1_000
"""The most jobs in one response. They take less than 0.5 MiB, and their reasons as much again."""
REASON_BYTES_MAX: Final = 400
"""The limit of a job's reason in a list. A single job has its full reason, with each worker's
status."""
JOBS_NAMED: Final = 10_000
"""How many jobs are searched for the beginning of an id: 2 ms. Older jobs are found only by their
whole ids."""
JOBS_SLICE: Final = 100
"""Jobs listed in one turn of the loop: 1 to 2 ms."""
OUTPUTS_BYTES_MAX: Final = HEADER_BYTES_MAX - 64 * 1024
"""The limit for the rows of one response: about 7,000 tasks. The caller asks for later ones with
`first`."""
OUTPUT_ROW_BYTES: Final = 80
"""A row without its strings: seven keys and five numbers in MessagePack."""
OUTPUT_ERROR_MAX: Final = 300
INPUT_BLOCKS_MAX: Final = 2_000
"""The most blocks in a job's input: each lease lists them all, which takes 200 KiB for 16 GiB."""
COALESCE_S: Final = 0.1
"""A long poll for a running job returns no sooner than this after the first change, so that a
thousand completions a second do not cause a thousand responses."""


def _truncated(row: JobInfo) -> JobInfo:
    reason = row.reason.encode()
    if len(reason) <= REASON_BYTES_MAX:
        return row
    return msgspec.structs.replace(row, reason=reason[:REASON_BYTES_MAX].decode(errors="ignore") + " ...")


@dataclass
class JobCalls(Handlers):
    """The handlers for jobs."""

    _machine_ms: Callable[[], int]
    _converter: ResultConverter | None

    def register(self, registrar: Registrar) -> None:
        registrar.register(SUBMIT, self.submit)
        registrar.register(SUBMIT_WITH_OPTIONS, self.submit)
        registrar.register(SUBMIT_REQUEST, self.submit_request)
        registrar.register(SUBMIT_REQUEST_WITH_OPTIONS, self.submit_request)
        registrar.register(GET_PIPELINE, self.pipeline)
        self._register_at_leader(registrar, GET_JOB, self.get)
        registrar.register(JOBS, self.jobs)
        registrar.register(CANCEL, self.cancel)
        registrar.register(FORGET, self.forget)
        registrar.register(OUTPUTS, self.outputs)

    async def pipeline(self, call: Call[GetPipeline]) -> FoundPipeline:
        machine, name = await self._cluster.read(left_s(call)), call.request.name
        if not application_named(name, machine.registry, machine.applications):
            return FoundPipeline(None)
        return FoundPipeline(job_targets.resolve_name(machine, name)[1])

    async def submit(self, call: Call[Submit]) -> JobInfo:
        request = call.request
        check_batch_size(request.batch_size)
        machine = await self._cluster.read(left_s(call))
        if machine.ledger.find(request.job) is None:
            stored = machine.namespace.version(request.input_name, request.input_version)
            if len(stored.blocks) > INPUT_BLOCKS_MAX:
                raise InvalidArgument(
                    f"input {request.input_name} has {stored.size} bytes in {len(stored.blocks)} "
                    f"blocks, but a job can have at most {INPUT_BLOCKS_MAX}: split it into several"
                )
        _check_options(machine, request.options)
        command = SubmitJob(
            job=request.job,
            model=request.model,
            application=request.application,
            input_name=request.input_name,
            input_version=request.input_version,
            input_kind=SHARD if request.input_kind == "tar" else request.input_kind,
            batch_size=request.batch_size,
            options=request.options,
            kept_ms=request.kept_ms,
            # The error file of an OpenAI batch is made from its input.
            drops_input=options.decode(request.options).batch is None,
            max_errors=request.max_errors if machine.roster.machine_version >= STRICT_SINCE else "",
        )
        await self._cluster.propose(command, actor=call.actor, request=request.job, timeout_s=left_s(call))
        return await self._read(call, request.job)

    async def submit_request(self, call: Call[DurableRequest]) -> JobInfo:
        request = call.request
        if request.is_awaited:
            _check_not_awaiting_start(self._cluster.machine, request)
        _check_options(self._cluster.machine, request.options)
        command = SubmitRequest(
            request.job,
            request.name,
            request.input_version,
            request.input_kind,
            request.digest,
            options=request.options,
        )
        await self._cluster.propose(command, actor=call.actor, request=request.job, timeout_s=left_s(call))
        return await self._read(call, request.job)

    async def get(self, call: Call[GetJob], timeout_s: float) -> JobInfo:
        request, actor = call.request, call.actor
        loop = asyncio.get_running_loop()
        end_s = loop.time() + min(request.wait_s, self._config.poll_max_s, timeout_s)
        machine = await self._cluster.read(timeout_s)
        if request.end_only and (awaited := visible(machine, request.job, actor)).state not in FINISHED:
            await self._waiters.wait(f"end of {awaited.job}", end_s - loop.time())
        while True:
            leading = self._require_leader()
            record = visible(machine, request.job, actor)
            info = job_info(machine, record, Work(machine, leading.dispatch), self._machine_ms())
            if request.end_only or request.seen is None or _stable(info) != _stable(request.seen):
                return info
            if not await self._waiters.wait(f"job {record.job}", end_s - loop.time()):
                return info
            now = machine.ledger.find(record.job)
            if now is not None and now.state not in FINISHED:
                await self._waiters.wait(f"end of {record.job}", min(COALESCE_S, end_s - loop.time()))

    async def jobs(self, call: Call[ListJobs]) -> Jobs:
        request, actor = call.request, call.actor

        async def here(call: Call[ListJobs], timeout_s: float) -> Jobs:
            machine = await self._cluster.read(timeout_s)
            clients = _clients(machine, actor) if request.all else [actor.name]
            if request.all and clients == [actor.name]:
                raise PermissionDenied(f"{actor.name} may see only the jobs of {actor.name}; ask an admin for all")
            lists = (machine.ledger.listed(JOBS_SHOWN + 1, client) for client in clients)
            newest = list(merge(*lists, key=lambda job: machine.ledger.job(job).submitted_ms))
            shown, rows = newest[-JOBS_SHOWN:], list[JobInfo]()
            for first in range(0, len(shown), JOBS_SLICE):
                if first:
                    await asyncio.sleep(0)
                found = [machine.ledger.find(job) for job in shown[first : first + JOBS_SLICE]]
                work, now_ms = Work(machine, self._require_leader().dispatch), self._machine_ms()
                # Since the earlier rows were made, a job may have been forgotten, and its id may
                # belong to another client.
                theirs = [r for r in found if r is not None and (None in clients or r.client in clients)]
                rows += [_truncated(job_info(machine, record, work, now_ms)) for record in theirs]
            return Jobs(rows, more=len(newest) > JOBS_SHOWN)

        return await self._at_leader(JOBS, here, call)

    async def cancel(self, call: Call[JobRequest]) -> JobInfo:
        request = call.request
        await self._cluster.propose(
            CancelJob(request.job), actor=call.actor, request=request.request, timeout_s=left_s(call)
        )
        return await self._read(call, request.job)

    async def forget(self, call: Call[JobRequest]) -> Empty:
        request = call.request
        await self._cluster.propose(
            ForgetJob(request.job), actor=call.actor, request=request.request, timeout_s=left_s(call)
        )
        return Empty()

    async def outputs(self, call: Call[JobRequest]) -> Outputs:
        request = call.request
        machine = await self._cluster.read(left_s(call))
        record = owned(machine, request.job, call.actor)
        if record.dataset is not None:
            raise InvalidArgument(f"job {record.job} writes its results to {record.dataset.output}: read them there")
        ended = machine.ledger.ended(record.job, machine.ledger.task_at(record.job, max(0, request.first)))
        found: list[OutputInfo] = []
        left_bytes, more = OUTPUTS_BYTES_MAX - len(msgspec.msgpack.encode(record.application)), False
        for row in ended:
            if more := left_bytes <= 0:
                break
            output = _output(machine, record.job, row)
            left_bytes -= OUTPUT_ROW_BYTES + len(output.name) + len(output.error.encode())
            found.append(output)
        version, pipeline = _kept_version(machine, record, record.model, record.model_version), record.application
        if pipeline is not None:
            version = 0
            steps = (replace(step, version=_kept_version(machine, record, *step.key)) for step in pipeline.steps)
            pipeline = replace(pipeline, steps=tuple(steps))
        chosen = options.decode(record.options)
        readable = options.encode(replace(chosen, drop=chosen.keep))  # A client of 0.8.0 refuses the field `drop`.
        response = Outputs(self._info(machine, record), found, more, readable, version)
        response = replace(response, application=pipeline)
        if request.columnar or self._converter is None or not chosen.columnar:
            return response
        converted = await self._converter.convert(record.job, found, left_s(call))
        return msgspec.structs.replace(response, outputs=converted, more=more or len(converted) < len(found))

    async def _read(self, call: Call[Any], job: str) -> JobInfo:
        machine = await self._cluster.read(left_s(call))
        return self._info(machine, machine.ledger.job(job))

    def _info(self, machine: ClusterStateMachine, record: JobRecord) -> JobInfo:
        leading = self._leading()
        work = Work(machine, leading.dispatch) if leading is not None else None
        return job_info(machine, record, work, self._machine_ms())


def _kept_version(machine: ClusterStateMachine, job: JobRecord, model: str, version: int) -> int:
    """0 if it is gone. A later model may have the same name and version."""
    record = machine.registry.version(model, version)
    return version if record is not None and record.created_ms <= job.submitted_ms else 0


def _check_options(machine: ClusterStateMachine, encoded: bytes) -> None:
    """Raises InvalidArgument, and Conflict if a node of 0.8.0 would misread them."""
    chosen = options.decode(encoded)
    if set(chosen.drop) != set(chosen.keep):
        machine.roster.require_version(STRICT_SINCE, drop_option(chosen.keep))


def _check_not_awaiting_start(machine: ClusterStateMachine, request: DurableRequest) -> None:
    """The retry of a finished request still gets its response. Raises NotReady."""
    name, earlier = request.name, machine.ledger.find(request.job)
    if not job_targets.awaits_start(machine, name) or (earlier is not None and earlier.state in FINISHED):
        return
    if name in machine.applications:  # a limited key must not see the names of its models
        raise NotReady(f"application {name} calls a model that is stopped: see `idunno app show {name}`")
    raise NotReady(f"model {name} is stopped: run `idunno start {name}`")


def visible(machine: ClusterStateMachine, job: str, actor: Actor) -> JobRecord:
    """The job with that id, or the job visible to `actor` whose id begins with `job`.

    Raises NotFound, PermissionDenied for another user's job, InvalidArgument when several ids begin
    with `job`.
    """
    record = machine.ledger.find(job)
    if record is None:
        begun = begun_by(job, job_ids(machine, actor), "job") if len(job) < JOB_ID_CHARS else None
        return machine.ledger.job(begun or job)
    if actor.role is Role.USER and not machine.shares.allows(actor, JOB, job, record.client):
        raise PermissionDenied(f"job {job} belongs to {record.client}; to see your own jobs: `idunno jobs`")
    return record


def owned(machine: ClusterStateMachine, job: str, actor: Actor) -> JobRecord:
    """As `visible`, for its results and errors, which readers do not get."""
    record = visible(machine, job, actor)
    if not (machine.shares.allows(actor, JOB, record.job, record.client) or sees_all(actor, machine)):
        raise PermissionDenied(f"the results of job {record.job} belong to {record.client}, and are private")
    return record


def job_ids(machine: ClusterStateMachine, actor: Actor) -> list[str]:
    """The ids of the newest jobs that `actor` may see, for matching an id prefix."""
    return [job for client in _clients(machine, actor) for job in machine.ledger.newest(JOBS_NAMED, client)]


def _clients(machine: ClusterStateMachine, actor: Actor) -> Sequence[str | None]:
    """Those whose jobs `actor` may see. None stands for all."""
    return [actor.name, *machine.shares.sharing_all_with(actor.name)] if actor.role is Role.USER else [None]


def _stable(info: JobInfo) -> JobInfo:
    """The job without the fields that change by themselves or that only the leader knows. A long
    poll waits until the rest changes."""
    tasks = TaskCounts(info.tasks.ready + info.tasks.waiting, 0, info.tasks.success, info.tasks.failed)
    return msgspec.structs.replace(info, tasks=tasks, seconds=0.0, reason="", stored_bytes=None)


def _output(machine: ClusterStateMachine, job: str, row: TaskRecord) -> OutputInfo:
    if row.state == "success":
        name = row.output.name if row.output is not None else output_name(job, row.task)
        stored = machine.namespace.find(name)
        return OutputInfo(row.task, row.first, row.last, name, stored.size if stored else 0, errors=row.errors)
    error = row.attempts[-1].error if row.attempts else "no reason was given"
    tried = f"failed {len(row.attempts)} times, the last time with: " if len(row.attempts) > 1 else ""
    return OutputInfo(row.task, row.first, row.last, error=f"{tried}{error}"[:OUTPUT_ERROR_MAX])
