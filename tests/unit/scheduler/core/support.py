# A dispatcher with a scripted ledger, and filters for its decisions.
from __future__ import annotations

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.commands import FailAttempt
from idunno.scheduler.core.common.decisions import Decisions
from idunno.scheduler.core.common.messages import Held, Poll
from idunno.scheduler.core.dispatch.dispatch import Dispatch
from idunno.scheduler.core.dispatch.leases import Lease, Output, PollResult
from idunno.scheduler.core.dispatch.queues import PLAN, JobHead
from tests.unit.scheduler.ready import Readies


class World:
    """A dispatcher and the ledger's count of ended attempts."""

    def __init__(self, *awaited: str) -> None:
        self.ready = Readies()
        self.now_ms = 0
        self.orders = 0
        self.dispatch = Dispatch(0, [NodeId(n) for n in awaited], Decisions(), self.ready)

    def job(
        self,
        job: str,
        tasks: int | list[int],
        *,
        client: str = "ann",
        model: str = "m",
        old: bool = False,
        wake: bool = False,
    ) -> list[Output]:
        self.orders += 1
        self.ready.set(job, range(tasks) if isinstance(tasks, int) else tasks)
        self.dispatch.open(JobHead(job, model, client, self.orders, 10, planned=tasks != [PLAN]), old=old)
        return self.dispatch.wake(self.now_ms) if wake else []

    def poll(
        self, node: str, *held: Lease | Held, free: int = 1, boot: int = 1, slots: int = 1, models: str = "m"
    ) -> list[Output]:
        items = tuple(h.held if isinstance(h, Lease) else h for h in held)
        ready = tuple((m, 1) for m in models.split())
        return self.dispatch.poll(
            Poll(NodeId(node), boot, free, list(ready), list(items), 0, 0), node, slots, self.now_ms
        )

    def got(
        self, node: str, *held: Lease | Held, free: int = 1, boot: int = 1, slots: int = 1, models: str = "m"
    ) -> list[Lease]:
        return leases(self.poll(node, *held, free=free, boot=boot, slots=slots, models=models), node)

    def completed(self, job: str, task: int, now_ms: int = 0) -> list[Output]:
        """The log has a result of the task."""
        self.ready.over(job, task)
        return self.dispatch.completed(job, task, now_ms)

    def recovering(self) -> bool:
        return self.dispatch.recovering

    def fail(self, end: FailAttempt, *, again: bool = True) -> list[Output]:
        """What the log does with the end of an attempt."""
        self.ready.over(end.job, end.task)
        if again:
            self.ready.again(end.job, end.task, end.attempt + 1)
            key = (end.job, end.task)
            self.ready.failed[key] = self.ready.failed_on(*key) | {end.node}
        found = self.dispatch.ended(end.job, end.task, end.attempt + 1, again=again)
        return found + self.dispatch.wake(self.now_ms)


def leases(outputs: list[Output], node: str) -> list[Lease]:
    return [lease for o in outputs if isinstance(o, PollResult) and o.node == node for lease, _ in o.leases]


def drops(outputs: list[Output], node: str) -> list[Held]:
    return [held for o in outputs if isinstance(o, PollResult) and o.node == node for held in o.drop]


def ends(outputs: list[Output]) -> list[FailAttempt]:
    return [o for o in outputs if isinstance(o, FailAttempt)]
