# `trace.get`: gathers the spans of a job, a request or a caller's trace from all nodes.
#
# Rule 1: tracing records nothing beyond what workers and gateways already keep in memory. Spans are
#         built on request.
# Rule 2: a user sees only their own jobs and requests, and the requests to their models. The error
#         and the path of a request may quote its data, so only admins and its caller see them.
# Rule 3: a trace lists what it lacks: unreachable nodes, and tasks that were evicted.
from __future__ import annotations

import asyncio
import contextlib
import heapq
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError, InvalidArgument, NotFound, PermissionDenied
from idunno.base.ids import BEGINNING_MIN
from idunno.coordinator.state_machine.permissions import owned_since
from idunno.coordinator.state_machine.reading import sees_all
from idunno.coordinator.state_machine.schema.records import JobRecord, target_of
from idunno.features.tracing.api import JOIN_TRACE, TRACE, GetTrace, JoinTrace, Span, Trace
from idunno.features.tracing.core.propagation import checked, is_sampled, long_id, parse_traceparent
from idunno.features.tracing.core.spans import context_of, span_id, with_stages
from idunno.gateway.inference.core.history import KEPT_MAX, PastRequest
from idunno.node.system.context import NodeContext
from idunno.scheduler.handlers.jobs import owned
from idunno.wire.calls import Actor, Call, Empty, Method, Role, left_s
from idunno.worker.core.task_times import TaskTimes

TIMEOUT_S: Final = 3.0
READ_S: Final = 1.0
SHOWN_MAX: Final = 200
"""Tasks of a job, or requests, in one trace: the failed ones and the longest."""
JOBS_MAX: Final = 3
"""Of one caller's trace. With SHOWN_MAX, the response then fits into a frame."""
JOINED_MAX: Final = 1_000
WHAT_CHARACTERS_MAX: Final = 128


class Find(msgspec.Struct, frozen=True):
    what: str
    job: str  # the whole id, if `what` names a job


class Found(msgspec.Struct, frozen=True):
    requests: list[PastRequest]
    joined: dict[str, str]  # the `traceparent` of jobs


class AskTasks(msgspec.Struct, frozen=True):
    job: str
    limit: int


class Tasks(msgspec.Struct, frozen=True):
    """The attempts of one worker at the tasks of a job."""

    shown: list[list[Span]]  # each attempt with its stages
    attempts: int
    answered: int  # those that succeeded, without the counting of the input
    stages: dict[str, float]  # of all attempts


FIND: Final = Method("trace.find", Find, Found, Role.NODE)
TASKS: Final = Method("trace.tasks", AskTasks, Tasks, Role.NODE)


def task_spans(times: TaskTimes, node: str, to_wall_s: float, now_s: float) -> list[Span]:
    """`to_wall_s` is added to the times of the loop, of which `now_s` is one."""
    ends = [*times.stages, *([("running", now_s)] if times.running else [])]
    starts = [times.began_s, *(end_s for _, end_s in ends)]
    name = "count input" if times.task < 0 else f"task {times.task}"
    own = span_id(times.job, times.task, times.attempt, node, times.began_s)
    whole = Span(own, span_id(times.job), name, node, starts[0] + to_wall_s, starts[-1] - starts[0], times.error)
    return with_stages(whole, ((stage, node, end - start) for (stage, end), start in zip(ends, starts, strict=False)))


def request_spans(past: PastRequest, *, with_error: bool) -> list[Span]:
    error = "" if past.status < 400 else f"{past.status}: {past.error}" if with_error else str(past.status)
    parent = context_of(past.request, past.traceparent).parent
    whole = Span(span_id(past.request), parent, f"request to {past.model}", past.node, past.at, past.seconds, error)
    whole = msgspec.structs.replace(whole, caller=past.client)
    if with_error:
        whole = msgspec.structs.replace(whole, method=past.method, path=past.path)
    stages = past.stages
    return with_stages(
        whole,
        (
            ("reading", past.node, stages.read),
            ("queued", past.node, stages.wait),
            ("on the way", past.node, stages.way),
            ("computing", past.worker or past.node, stages.compute),
            ("answering", past.node, stages.answer),
        ),
    )


def _may_see_data(actor: Actor, past: PastRequest) -> bool:
    return actor.may(Role.ADMIN) or (actor.role is Role.USER and past.client == actor.name)


def _notable(attempts: Iterable[list[Span]], limit: int) -> list[list[Span]]:
    kept = heapq.nlargest(limit, attempts, key=lambda spans: (bool(spans[0].error), spans[0].seconds))
    return sorted(kept, key=lambda spans: spans[0].start)


class TraceService:
    """Builds the traces of jobs and requests. `requests`: those of this node's gateway."""

    def __init__(
        self,
        node: NodeContext,
        *,
        tasks: Callable[[], list[TaskTimes]],
        requests: Callable[..., Awaitable[list[PastRequest]]] | None,
    ) -> None:
        self._node, self._task_times, self._requests = node, tasks, requests
        self._joined: dict[str, str] = {}
        self._taken_jobs: set[str] = set()
        self._taken_request = 0
        node.server.register(TRACE, self._trace)
        node.server.register(JOIN_TRACE, self._join)
        node.server.register(FIND, self._find)
        node.server.register(TASKS, self._tasks)

    # -- on each node ------------------------------------------------------------------------------

    async def _join(self, call: Call[JoinTrace]) -> Empty:
        if not (traceparent := checked(call.request.traceparent)):
            raise InvalidArgument("a traceparent has the form 00-TRACE-SPAN-01, with 32 and 16 hexadecimal digits")
        machine = await self._node.cluster.read(left_s(call))
        self._joined[owned(machine, call.request.job, call.actor).job] = traceparent
        if len(self._joined) > JOINED_MAX:
            del self._joined[next(iter(self._joined))]
        return Empty()

    async def _find(self, call: Call[Find]) -> Found:
        what, job = call.request.what, call.request.job
        trace = long_id(what)
        past = [] if self._requests is None or job else await self._requests(limit=3 * KEPT_MAX)
        requests = [
            one for one in past if one.request == what or context_of(one.request, one.traceparent).trace == trace
        ]
        return Found(
            requests[:SHOWN_MAX],
            {
                one: parent
                for one, parent in self._joined.items()
                if one == job or context_of(one, parent).trace == trace
            },
        )

    async def _tasks(self, call: Call[AskTasks]) -> Tasks:
        now_s = asyncio.get_running_loop().time()
        attempts = [times for times in self._task_times() if times.job == call.request.job]
        stages = defaultdict[str, float](float)
        for times in attempts:
            start_s = times.began_s
            for stage, end_s in times.stages:
                stages[stage] += end_s - start_s
                start_s = end_s
        shown = heapq.nlargest(
            call.request.limit, attempts, key=lambda one: (bool(one.error), one.running, one.ended_s - one.began_s)
        )
        return Tasks(
            [task_spans(times, self._node.name, self._node.wall_ms() / 1000 - now_s, now_s) for times in shown],
            len(attempts),
            sum(times.task >= 0 and not times.error for times in attempts),
            stages,
        )

    async def take_sampled(self) -> list[Trace]:
        """The requests and jobs of this node's callers that have ended since the last call, if the
        callers record their traces."""
        past = [] if self._requests is None else await self._requests(after=self._taken_request, only_traced=True)
        self._taken_request = max((one.number for one in past), default=self._taken_request)
        traces = [
            Trace(context_of(one.request, one.traceparent).trace, request_spans(one, with_error=False), {})
            for one in past
            if is_sampled(one.traceparent)
        ]
        self._taken_jobs &= self._joined.keys()
        for job, traceparent in list(self._joined.items()):
            record = self._node.machine.ledger.find(job)
            if record is not None and record.finished_ms and is_sampled(traceparent) and job not in self._taken_jobs:
                self._taken_jobs.add(job)
                traces.append(Trace(context_of(job, traceparent).trace, [], defaultdict(float), []))
                await self._add_job(traces[-1], record, traceparent, {})
        return traces

    # -- on the receiving node ---------------------------------------------------------------------

    async def _trace(self, call: Call[GetTrace]) -> Trace:
        what, actor = call.request.what.strip(), call.actor
        if not 0 < len(what) <= WHAT_CHARACTERS_MAX:
            raise InvalidArgument("specify the id of a job, of a request (its header X-Request-Id), or of a trace")
        if (given := parse_traceparent(what)) is not None:
            what = given.trace
        with contextlib.suppress(IdunnoError):  # without a scheduler, what this node has applied will do
            await self._node.cluster.read(READ_S)
        try:
            named = owned(self._node.machine, what, actor).job
        except NotFound:
            named = ""
        silent: dict[str, str] = {}
        found = await self._ask_all(FIND, Find(what, named), silent)
        joined = ({named: ""} if named else {}) | {job: parent for one in found for job, parent in one.joined.items()}
        jobs = self._visible(joined, actor)
        requests = [past for one in found for past in one.requests]
        if not sees_all(actor, self._node.machine):
            since = owned_since(self._node.machine, actor)
            requests = [one for one in requests if one.client == actor.name or one.at >= since.get(one.model, math.inf)]
        if not jobs and not requests:
            if len(what) < BEGINNING_MIN:
                raise NotFound(f"{what!r} is too short: write at least {BEGINNING_MIN} characters of a job's id")
            others = f", and {', '.join(sorted(silent)[:8])} did not respond" if silent else ""
            raise NotFound(
                f"no job, request or trace of yours has the id {what}; a node keeps its last {KEPT_MAX:,} requests{others}"
            )
        contexts = [context_of(job.job, joined[job.job]) for job in jobs]
        contexts += [context_of(past.request, past.traceparent) for past in requests]
        trace = Trace(contexts[0].trace, [], defaultdict(float), [])
        made = [request_spans(past, with_error=_may_see_data(actor, past)) for past in requests]
        for stage in (stage for spans in made for stage in spans[1:]):
            trace.stages[stage.name] += stage.seconds
        trace.spans.extend(span for spans in _notable(made, SHOWN_MAX) for span in spans)
        for job in jobs[:JOBS_MAX]:
            await self._add_job(trace, job, joined[job.job], silent)
        if len(jobs) > JOBS_MAX or len(requests) >= SHOWN_MAX:
            trace.notes.append(f"a trace shows at most {JOBS_MAX} jobs and {SHOWN_MAX} requests")
        trace.notes.extend(f"no response from {name}: {why}" for name, why in sorted(silent.items()))
        return trace

    def _visible(self, jobs: Iterable[str], actor: Actor) -> list[JobRecord]:
        found = []
        for job in jobs:
            try:
                found.append(owned(self._node.machine, job, actor))
            except NotFound, PermissionDenied:  # it is forgotten, or another user's in the same trace
                continue
        return found

    async def _add_job(self, trace: Trace, job: JobRecord, traceparent: str, silent: dict[str, str]) -> None:
        done = self._node.machine.ledger.counts(job.job).success if self._node.machine.ledger.find(job.job) else 0
        workers = await self._ask_all(TASKS, AskTasks(job.job, SHOWN_MAX), silent)
        shown = _notable((spans for worker in workers for spans in worker.shown), SHOWN_MAX)
        seconds = max(0, (job.finished_ms or self._node.wall_ms()) - job.submitted_ms) / 1000
        error = job.state if job.state in ("failed", "cancelled") else ""
        parent = context_of(job.job, traceparent).parent
        trace.spans.append(
            Span(span_id(job.job), parent, f"job of {target_of(job)}", "", job.submitted_ms / 1000, seconds, error)
        )
        trace.spans.extend(span for spans in shown for span in spans)
        for worker in workers:
            for stage, stage_s in worker.stages.items():
                trace.stages[stage] += stage_s
        if not job.finished_ms:
            trace.notes.append(f"the job is still {job.state}; `idunno explain {job.job[:8]}` shows what it waits for")
        if (attempts := sum(worker.attempts for worker in workers)) > len(shown):
            trace.notes.append(f"of {attempts:,} attempts, the {len(shown)} failed or longest ones are shown")
        if (lost := done - sum(worker.answered for worker in workers)) > 0:
            trace.notes.append(
                f"{lost:,} of {done:,} tasks are no longer known: workers keep only recent ones, until they restart"
            )

    async def _ask_all[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, silent: dict[str, str]
    ) -> Sequence[A]:
        members = [member for member in self._node.members() if member.state != "left" and member.name not in silent]
        silent |= {member.name: member.state for member in members if not member.is_alive}
        names = {member.node: member.name for member in members if member.is_alive}
        responses, errors = await self._node.call_all(names, method, request, timeout_s=TIMEOUT_S)
        silent |= {names[node]: str(error)[:200] for node, error in errors.items()}
        return list(responses.values())
