# The dispatcher's records of workers and their tasks, and its outputs.
from __future__ import annotations

from collections.abc import Iterable

import msgspec

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.commands import FailAttempt
from idunno.scheduler.core.common.messages import Held
from idunno.scheduler.core.dispatch.queues import PLAN, JobHead


class Lease(msgspec.Struct):
    head: JobHead
    task: int
    attempt: int
    node: NodeId
    since_ms: int
    queries: int
    reporting: bool = False  # the end of the attempt is being written into the log
    ended: bool = False  # the task was given back, but the end of the attempt is not applied yet
    computing_from_ms: int | None = None  # when the worker began to compute, by its own report
    queued_ms: int = 0  # as in the worker's last poll
    has_failed: bool = False  # another copy of this attempt has failed
    rows: int = 0  # of a split: how many were scored at `counted_ms`
    counted_ms: int = 0

    @property
    def held(self) -> Held:
        return Held(job=self.head.job, task=self.task, attempt=self.attempt)

    @property
    def label(self) -> str:
        return "planning" if self.task == PLAN else f"task {self.task}"

    def computing_ms(self, now_ms: int) -> int:
        return now_ms - self.computing_from_ms if self.computing_from_ms is not None else 0


class Worker(msgspec.Struct):
    node: NodeId
    name: str
    boot: int
    slots: int
    polled_ms: int
    loaded: dict[str, set[int]] = msgspec.field(default_factory=dict)  # model -> versions
    ready: dict[str, set[int]] = msgspec.field(default_factory=dict)  # `loaded`, or empty while paused
    free: int = 0  # this and the next two: as in messages.Poll
    has_spare: bool = False
    full_models: list[str] | None = None
    waiting: bool = False  # a poll of the worker is open
    leases: dict[tuple[str, int], Lease] = msgspec.field(default_factory=dict)
    query_us: dict[tuple[str, int], int] = msgspec.field(default_factory=dict)  # a row of each loaded version

    def has_ready(self, versions: Iterable[tuple[str, int]]) -> bool:
        return all(version in self.ready.get(model, ()) for model, version in versions)


class PollResult(msgspec.Struct, frozen=True):
    """The response to the open poll of `node`: new leases with model versions, and revoked ones."""

    node: NodeId
    leases: tuple[tuple[Lease, int], ...] = ()
    drop: tuple[Held, ...] = ()


type Output = PollResult | FailAttempt
"""Write a FailAttempt into the log, and call `ended` when it is applied."""
