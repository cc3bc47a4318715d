"""What all tasks of a run need: its record, input and output, and their confirmations."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError, InvalidArgument, NotReady
from idunno.base.ids import NodeId
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.names import splits_file
from idunno.coordinator.state_machine.schema.records import JobRecord
from idunno.jobs import urls
from idunno.jobs.datasets.delta import DeltaInput
from idunno.jobs.datasets.manifest import Outcomes
from idunno.jobs.datasets.pieces import Kind, options_of
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.datasets.stored_plan import Split, StoredPlan
from idunno.jobs.store import Stores
from idunno.models import options
from idunno.models.signature import Signature, takes_media
from idunno.scheduler.core.common.messages import Lease
from idunno.scheduler.core.dispatch.queues import PLAN
from idunno.sdfs.client.file_client import FileClient
from idunno.sdfs.core.block_id import Offload
from idunno.worker.datasets.output import Output
from idunno.worker.datasets.source import Inspectors, Source
from idunno.worker.storage import stored_files
from idunno.worker.storage.scratch import Scratch

CONFIRM_S: Final = 60.0
"""Long enough for an election."""
PLANS_KEPT: Final = 16
TASKS_PER_TURN: Final = 2_000


class JobFailed(InvalidArgument):
    """No result of the task's job is valid."""


class WarmUp(msgspec.Struct, frozen=True):
    """A planner's notice to a worker that about so many splits of this job will follow."""

    job: str
    splits: int
    reads_footers: bool


class Runs(msgspec.Struct, kw_only=True):
    """What the runs on one node share."""

    coordinator: Coordinator
    stores: Stores
    files: FileClient
    inspectors: Inspectors
    offload: Offload
    rng: random.Random
    warm_up: Callable[[Sequence[NodeId], WarmUp], None]  # WarmUps.send
    _plans: dict[str, StoredPlan] = {}  # least recently used first
    _fetching: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)

    async def open(self, lease: Lease, node: NodeId, scratch: Scratch, readers: Sequence[Signature | None]) -> Run:
        """The run of a lease, which may be newer than this node's state machine."""
        record = wanting(self.coordinator.machine, lease) or await self.confirm(lease)
        return Run(self, record, lease, node, scratch, readers)

    async def confirm(self, lease: Lease) -> JobRecord:
        """The job, as of now. Raises NotReady unless it still wants the task."""
        try:
            machine = await self.coordinator.read(CONFIRM_S)
        except IdunnoError as error:
            raise NotReady(f"the task cannot be confirmed: {error}") from error
        if (record := wanting(machine, lease)) is None:
            raise NotReady("the task has ended elsewhere")
        return record

    async def plan(self, job: str, plan: str) -> StoredPlan:
        name = splits_file(job, plan)
        if name not in self._plans:  # else it must not wait for the plan of another job
            async with self._fetching:
                if name not in self._plans:
                    content, _ = await stored_files.read(self.files, name)
                    self._plans[name] = msgspec.msgpack.decode(content, type=StoredPlan)
        stored = self._plans[name] = self._plans.pop(name)
        if len(self._plans) > PLANS_KEPT:
            del self._plans[next(iter(self._plans))]
        return stored

    async def outcomes(self, record: JobRecord) -> Outcomes:
        """Of a job whose splits change no more. Raises NotFound if it is forgotten meanwhile."""
        outcomes = {}
        for number in range(record.queries - 1):
            task = self.coordinator.machine.ledger.task(record.job, number)
            if task.receipt is not None or task.state == "failed":
                outcomes[number] = task.receipt or task.attempts[-1].error
            if not number % TASKS_PER_TURN:
                await asyncio.sleep(0)
        return outcomes


def wanting(machine: ClusterStateMachine, lease: Lease) -> JobRecord | None:
    """The job, if the task has not ended."""
    record = machine.ledger.find(lease.job)
    if record is None or record.state != ("planning" if lease.task == PLAN else "running"):
        return None
    return record if lease.task == PLAN or machine.ledger.task(lease.job, lease.task).state == "ready" else None


class Run:
    """A run, as one of its tasks sees it. It has the rights of the job's owner."""

    def __init__(
        self,
        runs: Runs,
        record: JobRecord,
        lease: Lease,
        node: NodeId,
        scratch: Scratch,
        readers: Sequence[Signature | None],
    ) -> None:
        """`readers`: the signatures of the models that read the input. Raises JobFailed."""
        self.signature, *self._others = self.readers = list(readers)
        assert record.dataset is not None
        if record.dataset.cluster != runs.coordinator.machine.roster.cluster:
            raise JobFailed(
                "the cluster was restored or recovered, and the old one may still run this job: start it again"
            )
        self.runs = runs
        self.record, self.dataset = record, record.dataset
        self.lease = lease
        self.node = node
        self.spec = msgspec.json.decode(record.dataset.spec, type=DatasetSpec)
        # No call can have the rows of several files, and only the user knows whether they must.
        self.needs_one_file = not self.spec.per_file and any(one and one.batching.whole for one in readers)
        if self.needs_one_file:
            self.spec = msgspec.structs.replace(self.spec, per_file=True)
        self.selection = Selection(self.spec)
        self.options = options.encode(options_of(self.spec))
        self.has_media_column = bool(self.spec.column) and takes_media(self.signature)
        self.store = runs.stores.of(record.client)
        self.scratch = scratch
        self.output = Output(self.store, self.spec.output, self.scratch, lambda: runs.confirm(lease))

    async def split(self) -> tuple[StoredPlan, Split]:
        """The run's plan, and the task's split in it."""
        plan = await self.runs.plan(self.lease.job, self.dataset.plan)
        return plan, plan.split(self.lease.task)

    def source(self, folder: str, kind: Kind, delta: DeltaInput | None, padded: tuple[str, ...]) -> Source:
        return Source(
            self.store,
            folder,
            kind,
            self.signature,
            self.options,
            self.scratch,
            self.runs.inspectors,
            self._others,
            tuple(self.spec.schema),
            delta,
            self._check_reference if self.has_media_column else None,
            padded,
        )

    async def _check_reference(self, folder: str) -> None:
        """Files that a table names need the same rights as an input. Raises PermissionDenied."""
        spec = self.spec
        if not urls.contains(spec.input, folder):
            await self.runs.stores.check(self.record.client, folder, spec.output, share_results=spec.share_results)
