"""Lets an idle worker run a sample's check across files, while the planner runs the rest.

The planner takes only a pass from it. After anything else, it runs the whole sample itself.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import AsyncExitStack
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks, abandon
from idunno.ipc.control import Sample, Sampled
from idunno.jobs.datasets.delta import DataFile, DeltaInput
from idunno.jobs.datasets.inputs import Inputs
from idunno.jobs.datasets.pieces import Piece
from idunno.jobs.store import Entry
from idunno.models.plans import Verdict
from idunno.scheduler.core.common.messages import Lease
from idunno.wire.calls import Call, Method, Peers, Registrar, Role
from idunno.worker.datasets.run import Run, Runs
from idunno.worker.datasets.sample import RunSample
from idunno.worker.datasets.workers import workers_of
from idunno.worker.tasks.scorers import OneModel
from idunno.worker.tasks.state import TaskContext, TaskState

log = logging.getLogger("idunno.worker")

REQUEST_S: Final = 300.0
PATIENCE: Final = 2
"""The planner waits for the check this many times as long as its own part took."""


class CheckAcross(msgspec.Struct, frozen=True):
    """The files of a sample, and the lease of its planner."""

    lease: Lease
    folder: str
    pieces: list[tuple[Entry, Piece]]
    delta_files: dict[str, DataFile]


class Checked(msgspec.Struct):
    verdict: Verdict | None = None  # None: the check has failed


CHECK_ACROSS: Final = Method("dataset.check-across", CheckAcross, Checked, Role.NODE)


class SecondSampler:
    """Asks other workers for the check, and runs it for them in `tasks`."""

    def __init__(self, runs: Runs, context: TaskContext, tasks: Tasks, peers: Peers, registrar: Registrar) -> None:
        self._runs, self._context, self._tasks, self._peers = runs, context, tasks, peers
        registrar.register(CHECK_ACROSS, self._on_request)

    async def sample(self, run: Run, inputs: Inputs, request: Sample, run_sample: RunSample) -> Sampled:
        """The result of `run_sample`, sooner if the model is slow."""
        node = _idle_worker(run) if len(request.copies) > 1 and self._may_divide(run) else None
        if node is None:
            return await run_sample(request)
        clock = asyncio.get_running_loop().time
        began_s = clock()
        check = asyncio.create_task(self._ask(node, run, inputs, request))
        try:
            sampled = await run_sample(replace(request, across="if quick"))
            if not sampled.lacks_across:
                return sampled
            await asyncio.wait([check], timeout=PATIENCE * (clock() - began_s))
            if check.done() and check.result() == sampled.types.verdict:
                return sampled
        finally:
            await abandon(check)
        return await run_sample(request)

    def _may_divide(self, run: Run) -> bool:
        """Whether the sample has the check, and its rows may run once more."""
        host = self._context.host((run.lease.model, run.lease.model_version))
        if host is None or host.restarts.settings.has_effects or host.restarts.settings.volumes:
            return False
        if self._runs.coordinator.machine.configs.of(run.lease.model).sleep_after:  # it would wake the other worker
            return False
        if run.spec.dry_run or run.spec.per_file or run.has_media_column or run.lease.pipeline is not None:
            return False
        return run.can_copy and run.signature is not None and run.signature.batching.whole

    async def _ask(self, node: NodeId, run: Run, inputs: Inputs, request: Sample) -> Verdict | None:
        by_name = await self._runs.offload(lambda: {file.name: file for file in inputs.files})
        pieces = [(by_name[piece.files[0][0]], replace(piece, deletion_vector=b"")) for _, piece in request.copies]
        delta_files = {file.name: inputs.delta.files[file.name] for file, _ in pieces} if inputs.delta else {}
        asked = CheckAcross(run.lease, inputs.folder, pieces, delta_files)
        try:
            return (await self._peers.to(node).call(CHECK_ACROSS, asked, timeout_s=REQUEST_S)).verdict
        except IdunnoError as error:
            log.info("no other worker has checked the sample", extra={"job": run.lease.job, "code": error.code})
            return None

    async def _on_request(self, call: Call[CheckAcross]) -> Checked:
        """The check outlives a cancelled call, since stopping it may cost a process."""
        checked = Checked()

        async def check() -> None:
            try:
                checked.verdict = await self._check(call.request)
            except IdunnoError as error:  # the planner repeats the check, and reports it
                log.info("sample not checked", extra={"job": call.request.lease.job, "code": error.code})

        await asyncio.wait([self._tasks.begin(check(), "check across files")])
        return checked

    async def _check(self, request: CheckAcross) -> Verdict | None:
        context, first = self._context, request.pieces[0][1]
        scorer = OneModel(TaskState(request.lease, context, 0))
        run = await self._runs.open(request.lease, context.me, context.scratch, scorer.reader_signatures())
        table = DeltaInput(first.delta_schema, request.delta_files) if first.delta_schema else None
        source = run.source(request.folder, first.kind, table)
        async with AsyncExitStack() as stack:
            copies = [
                await stack.enter_async_context(source.local_copy([file], piece)) for file, piece in request.pieces
            ]
            return (await scorer.sample(Sample(copies, run.spec, across="only"))).types.verdict


def _idle_worker(run: Run) -> NodeId | None:
    """Another worker of the model, unless other jobs may occupy its processes."""
    jobs = run.runs.coordinator.machine.ledger.unfinished()
    if any(job.model == run.record.model and job.job != run.record.job for job in jobs):
        return None
    others = (worker.node for worker in workers_of(run) if worker.node != run.node and worker.presence == "present")
    return min(others, default=None)
