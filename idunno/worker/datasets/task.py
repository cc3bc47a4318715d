"""A worker's task of a dataset job: its planning, a split, or its commit."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, RowsInteract
from idunno.coordinator.state_machine.schema.dataset_commands import CommitDataset, CompleteSplit, PlanDataset
from idunno.coordinator.state_machine.schema.records import Receipt
from idunno.ipc.control import RowCount, Sample, Sampled, TaskResult
from idunno.jobs.datasets.pieces import INTERACTING, Scoring
from idunno.models import plans
from idunno.models.signature import Signature
from idunno.scheduler.core.common.messages import DATASET_TASK_DONE, DatasetTaskDone, Held, Lease
from idunno.worker.datasets.commit import commit_run
from idunno.worker.datasets.plan import plan_run
from idunno.worker.datasets.run import Run, Runs, wanting
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.runner import ModelDied, Runner
from idunno.worker.tasks.leased_task import CALLS_S, PLAN, LeasedTask, Report, TaskContext
from idunno.worker.tasks.poison_rows import no_rows

CRASHES_MAX: Final = 2
"""After which a sample is tried on other rows."""
SLOWDOWN_MAX: Final = 10
"""A split may take this many times as long as the sample predicts, beyond any task's timeout."""


class DatasetTask(LeasedTask):
    def __init__(self, lease: Lease, context: TaskContext, runs: Runs) -> None:
        super().__init__(lease, context, cost_us=0)
        self._runs = runs
        self._is_split = True
        self.times.queries = 0

    @property
    def computed(self) -> bool:
        """Planning and committing hold no slot."""
        return super().computed or not self._is_split

    @property
    def held_with_times(self) -> Held:
        """Without times, the scheduler starts no second planning or commit beside a long one."""
        return super().held_with_times if self._is_split else self.held

    async def _attempt(self) -> Report:
        lease, runs = self.lease, self._runs
        signature, others = self._readers()
        # The lease may be newer than this node's state machine.
        record = wanting(runs.coordinator.machine, lease) or await runs.confirm(lease)
        run = Run(runs, record, lease, self._context, others)
        command: PlanDataset | CompleteSplit | CommitDataset
        if lease.task in (PLAN, run.record.queries - 1):
            self._is_split = False
            self._step("fetched")
            self._step("slot")
            self._context.on_computed()
            command = await (
                plan_run(run, signature, self._sample) if lease.task == PLAN else commit_run(run, signature)
            )
            self._step("computed")
        else:
            command = await self._split(run, signature)
        self._step("stored")
        return DATASET_TASK_DONE, DatasetTaskDone(command), b""

    def _readers(self) -> tuple[Signature | None, Sequence[Signature]]:
        """The signature of the first model that reads the input, and those of the others."""
        return self._held_host().signature, ()

    async def _sample(self, request: Sample) -> Sampled:
        return await self._sample_with(self._held_host(), request)

    async def _sample_with(self, host: ModelHost, request: Sample) -> Sampled:
        limit_s = self._timeout_s(host, is_one_call=request.spec.per_file, has_steps=host.is_stepwise)
        async with self._slot(host), self._process(host, no_rows, limit_s) as (_, processes):
            while True:
                try:
                    return await (await processes.living()).sample(request, timeout_s=limit_s)
                except ModelDied as death:
                    if death.killed or request.crashes == CRASHES_MAX:
                        raise
                    request = replace(request, crashes=request.crashes + 1)

    async def _split(self, run: Run, signature: Signature | None) -> CompleteSplit:
        lease, plan = self.lease, await self._runs.plan(self.lease.job, run.dataset.plan)
        split = plan.split(lease.task)
        if split.error:
            raise InvalidArgument(split.error)
        source = run.source(plan.folder, plan.kind, signature)
        scoring = Scoring(
            source.piece(split.inputs, split.partition, split.span), run.spec, plan.types, lease.model_version
        )
        async with run.scratch.file() as path:
            await source.copy(split.inputs, scoring.piece, path)
            self._step("fetched")
            try:
                ran = await self._score(run, self._context.disk.local_path(path), scoring, plan.row_s)
            except RowsInteract as error:
                raise RowsInteract(INTERACTING) from error
            self._step("computed")
            self._context.on_computed()
        if not ran.size:  # JSON Lines without a row
            await run.scratch.clear(self._out_path)
        version = await run.output.write_part(split.part, self._out_path, split.replaces)
        receipt = Receipt(version, ran.done + ran.errors, ran.errors)
        return CompleteSplit(lease.job, run.node, lease.task, receipt, split.files, split.rows, ran.timing)

    async def _score(self, run: Run, path: str, scoring: Scoring, row_s: float) -> TaskResult:
        host = self._held_host()
        out, kind, counted = self._context.disk.local_path(self._out_path), scoring.piece.kind, RowCount(0)

        async def run_rows(runner: Runner, first: int, last: int, bad: dict[int, str], timeout_s: float) -> TaskResult:
            return await runner.run(
                path,
                kind,
                first,
                last,
                out,
                timeout_s=timeout_s,
                rules=counted.rules,
                bad=bad,
                options=run.options,
                plan=counted.plan,
                split=scoring,
            )

        limit_s = self._timeout_s(host, is_one_call=run.spec.per_file, has_steps=host.is_stepwise)
        async with self._slot(host), self._process(host, run_rows, limit_s) as (runner, processes):
            self._step("slot")
            self._computing_from_s = asyncio.get_running_loop().time()
            counted = await runner.count(path, kind, timeout_s=limit_s, split=scoring)
            self.times.queries = counted.queries
            processes.extend(min(CALLS_S, SLOWDOWN_MAX * row_s * counted.queries))
            return await self._run_rows(host, processes, range(counted.queries), plans.decode(counted.plan))
