"""The part of a task that computes. An application's scorer is in stages.py."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from typing import Final, Protocol

from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.base.text import NOTE_CHARACTERS_MAX, join_notes, one_line
from idunno.ipc.control import RowCount, Sample, Sampled, Survey, TaskResult, Upcoming
from idunno.jobs.cost import CALL_QUERIES, Cost, CostProbe
from idunno.models import options, plans
from idunno.models.openai import GENERATING
from idunno.models.signature import RULES, Signature
from idunno.scheduler.core.common.messages import PlanDone
from idunno.worker.core.task_groups import grouped_with
from idunno.worker.tasks.first_outputs import note_on_outputs
from idunno.worker.tasks.session import InputFile, ModelSession, open_session
from idunno.worker.tasks.state import TaskState, is_engine

INLINE_BYTES_MAX: Final = 96 * 1024
"""An output up to this size is returned through the pipe, which saves a millisecond; from 250 KB a
file is faster. The outputs of a full group of tasks fit into one frame."""

type Ranges = Sequence[tuple[int, int]] | None
"""Ranges of an input's bytes. None: all."""
type FetchRows = Callable[[RowCount, range], Awaitable[None]]
"""Adds rows to the local file of an input that is being planned."""


class Scorer(Protocol):
    """Turns the rows of a local file into a task's output. Its *readers* are the models that read
    the job's input. All methods raise NotReady if a model is not held here."""

    def reader_signatures(self) -> Sequence[Signature | None]: ...

    def reader_counts(self) -> Sequence[RowCount]:
        """How each reader reads a stored input, by the lease."""

    async def survey(self, file: InputFile) -> Ranges:
        """The bytes that `plan` needs, of a file of which only the ends are there."""

    async def plan(self, file: InputFile, fetch: FetchRows) -> PlanDone:
        """Count the rows of a stored input, and probe their cost."""

    async def sample(self, request: Sample) -> Sampled:
        """Find the types of a dataset, and probe the cost of its rows."""

    async def score(self, file: InputFile) -> TaskResult:
        """Compute the lease's rows of a stored input, or all rows of a split."""


def plan_report(state: TaskState, count: RowCount, cost: Cost, row_bytes: int) -> PlanDone:
    me, job = state.context.me, state.lease.job
    return PlanDone(me, job, count.queries, count.rules, count.note, *cost, count.plan, count.whole_rows, row_bytes)


class OneModel:
    """The Scorer of a model's job."""

    def __init__(self, state: TaskState) -> None:
        self._state, self._lease = state, state.lease
        self._host = state.host(state.lease.model, state.lease.model_version)
        self._api = options.decode(state.lease.options).api
        self._out_path = state.context.disk.local_path(state.out_path)

    def reader_signatures(self) -> Sequence[Signature | None]:
        return [self._host.signature]

    def reader_counts(self) -> Sequence[RowCount]:
        return [RowCount(0, self._lease.rules, plan=self._lease.plan)]

    async def survey(self, file: InputFile) -> Ranges:
        async with self._state.slot(self._host), open_session(self._state, self._host) as session:
            return await session.survey(Survey(file.path, file.kind, self._lease.rules, file.options))

    async def plan(self, file: InputFile, fetch: FetchRows) -> PlanDone:
        host, probe = self._host, CostProbe()
        async with self._state.slot(host), open_session(self._state, host) as session:
            count = await session.count(file, self._lease.rules)
            rows_max = min(count.queries, CALL_QUERIES)
            has_fixed_size = count.whole_rows or self._api in GENERATING or host.version.is_stepwise
            has_volume = host.restarts.volumes.is_needed(host.key)
            may_probe = not has_fixed_size and not has_volume  # each row may write
            if may_probe and host.cost.needs_probe(count.queries):
                with suppress(ModelFailed):  # the tasks report it
                    for rows in probe.sizes(rows_max):
                        await fetch(count, range(rows))
                        result = await session.time(file.request(count, range(rows), self._out_path))
                        probe.record(rows, result.timing.sum_us, result.size)
                    host.cost.probed_rows = rows_max
                host.cost.start_from(probe)
            # With network access, each further request may have an effect, or a price.
            has_effects = has_volume or host.restarts.settings.has_effects
            if host.signature is not None and host.signature.route and not has_effects:
                count = await self._with_note_on_outputs(session, file, count, fetch)
        return plan_report(self._state, count, host.cost.estimate, host.cost.row_bytes)

    async def _with_note_on_outputs(
        self, session: ModelSession, file: InputFile, count: RowCount, fetch: FetchRows
    ) -> RowCount:
        async def run(rows: range) -> TaskResult:
            await fetch(count, rows)
            return await session.time(replace(file.request(count, rows, self._out_path), with_notes=True))

        note = await note_on_outputs(run, count.queries, self._host.cost.task_us)
        return replace(count, note=one_line(join_notes(count.note, note), characters_max=NOTE_CHARACTERS_MAX))

    async def sample(self, request: Sample) -> Sampled:
        async with self._state.slot(self._host), self._session(request.spec.per_file) as session:
            return await session.sample(request)

    async def score(self, file: InputFile) -> TaskResult:
        if file.split is None:
            return await self._score_in_group(file)
        async with self._state.slot(self._host), self._session(file.split.spec.per_file) as session:
            count = await session.count(file, RULES)
            self._state.times.queries = count.queries
            return await session.run(file.request(count, range(count.queries), self._out_path), file.row_s)

    async def _score_in_group(self, file: InputFile) -> TaskResult:
        """Compute the lease's rows, and those of short tasks that wait for a slot."""
        state, lease = self._state, self._lease
        if not lease.poison:
            state.group = (lease.job, self._host.key, file.path)  # a large input has a file for each stretch
        if is_engine(self._host):
            self._announce_next()
        async with state.slot(self._host):
            if state.group_result is not None:
                self._host.cost.record(state.group_result.timing)
                return state.group_result
            async with self._session(plans.decode(lease.plan).one_call) as session:
                others = self._companions() if state.group else []
                more = [(other.lease.first, other.lease.last) for other in others]
                request = file.request(self.reader_counts()[0], range(lease.first, lease.last), self._out_path)
                request = replace(request, inline=INLINE_BYTES_MAX, more=more, has_neighbours=state.has_neighbours)
                with self._hearing_of_next(session):
                    result = await session.run(replace(request, name=state.out_path), file.row_s)
                for other, own in zip(others, result.more, strict=False):
                    is_complete = own.done + own.errors == other.lease.last - other.lease.first
                    if is_complete and own.signature is None and not own.short:
                        other.group_result = own
                return result

    @contextmanager
    def _hearing_of_next(self, session: ModelSession) -> Iterator[None]:
        """An engine's process begins the next task's rows beside this one's last."""
        if is_engine(self._host) and self._host.version.is_stepwise and self._state.group and not self._api:
            self._state.announce = session.announce
            self._announce_next()
        try:
            yield
        finally:
            self._state.announce = None

    def _announce_next(self) -> None:
        """Pair the group's oldest waiting task with its oldest running one."""
        tasks = [one for one in self._state.context.all_tasks() if one.group == self._state.group]
        running = next((one for one in tasks if one.announce is not None), None)
        waiting = next((one for one in tasks if one.phase == "queued" and not one.is_announced), None)
        if running is not None and running.announce is not None and waiting is not None:
            running.announce(Upcoming(running.out_path, waiting.lease.first, waiting.lease.last))
            running.announce, waiting.is_announced = None, True

    def _companions(self) -> list[TaskState]:
        """The waiting tasks that run in this one's request."""
        state = self._state
        waiting = [
            other
            for other in state.context.all_tasks()
            if other.phase == "queued" and other.group == state.group and other.group_result is None
        ]
        return grouped_with(state, waiting, state.context.slot_count)

    def _session(self, is_one_call: bool) -> AbstractAsyncContextManager[ModelSession]:
        has_steps = bool(self._api) or self._host.version.is_stepwise
        return open_session(self._state, self._host, is_one_call=is_one_call, has_steps=has_steps)
