# The queues of ready tasks, in dispatch order.
#
# Rule 1: The order is: models by virtual time, clients of a model by virtual time, jobs of a client
#         by submission, tasks of a job by number.
# Rule 2: Planning (PLAN) goes before all other work of its model, because a job's size is unknown
#         until it is planned. Each client has one planning in flight at a time, so that a flood of
#         jobs delays no other client.
# Rule 3: The cost of a choice grows with the number of active models and clients, never of tasks.
# Rule 4: A task is queued if it is ready in the ledger and no worker has it. So a job of a million
#         tasks takes little memory here: a cursor, and the set of taken tasks.
# Rule 5: Failed tasks are listed by the workers on which they failed, so finding one for a worker
#         costs one check per list. A worker that is refused such tasks gets one when no other
#         worker has taken any for PATIENCE_MS. A task's last attempt always waits for another
#         worker.
# Rule 6: A job belongs to one version of its model, and only workers with that version get its
#         tasks. All versions of a model have one fair share.
from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Collection, Iterable
from functools import cache
from typing import Final, NamedTuple, Protocol

import msgspec

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import Cut
from idunno.coordinator.state_machine.state.attempts import ATTEMPTS_ALLOWED
from idunno.scheduler.core.dispatch.fairness import WEIGHT_ONE, FairClock

PLAN: Final = -1
"""The task number that stands for counting the rows of a job's input."""
PATIENCE_MS: Final = 30_000
"""How long a task waits for a worker on which it has not failed yet."""

type FailedOn = frozenset[NodeId]
type Versions = tuple[tuple[str, int], ...]
NO_NODES: Final[FailedOn] = frozenset()


class History(NamedTuple):
    """The failures of a queued task so far."""

    failed_on: FailedOn
    is_last: bool  # one more failure may end the task
    version: int  # of the model, as in JobHead
    needs: Versions = ()

    @property
    def is_new(self) -> bool:
        return not self.failed_on and not self.is_last


class JobHead(msgspec.Struct, frozen=True):
    """What the queues need of a job. `order` rises with submission; `task_queries`: rows a task."""

    job: str
    model: str
    client: str
    order: int
    task_queries: int
    version: int = 0  # of the model, to which the job belongs
    planned: bool = True  # False: the job has no tasks yet, and only its planning can be handed out
    cuts: tuple[Cut, ...] = ()
    is_dataset: bool = False  # then `task_queries` is an estimate, and planning may take minutes
    needs: Versions = ()  # all models of an application, which a worker must have ready

    def history(self, failed_on: FailedOn = NO_NODES, *, is_last: bool = False) -> History:
        return History(failed_on, is_last, self.version, self.needs)

    def queries(self, task: int) -> int:
        """The rows that the task counts as in fair queueing."""
        if task == PLAN:
            return 1
        return next((cut.task_queries for cut in reversed(self.cuts) if cut.task <= task), self.task_queries)


class Pick(msgspec.Struct, frozen=True):
    head: JobHead
    task: int
    attempt: int  # how many attempts of the task have ended before
    queries: int  # the charge for the task


class Ready(Protocol):
    """A view of the ledger. Whoever applies a change must call `take`, `put` or `drop_job` at
    once."""

    def attempts(self, job: str, task: int) -> int:
        """How many attempts of the task, or of PLAN, have ended; -1: it is not ready."""
        ...

    def failed_on(self, job: str, task: int) -> FailedOn:
        """The workers that have failed at the task. A worker that was lost has not failed."""
        ...

    def next(self, job: str, after: int) -> int:
        """The lowest ready task above `after`; -1: there is none."""
        ...

    def count(self, job: str) -> int:
        """How many tasks are ready. Planning does not count."""
        ...

    def version(self, model: str, version: int) -> int:
        """The model version that runs the jobs of `version`: normally `version` itself."""
        ...

    def file_bytes(self, model: str, version: int) -> int:
        """The size of the files of that version; 0 if it is gone."""
        ...


class _Job(msgspec.Struct):
    head: JobHead
    withheld: bool
    taken: set[int] = msgspec.field(default_factory=set)  # ready, but not queued
    cursor: int = 0  # every queued task below this number is in `requeued`
    deferred: int = 0  # rows of leased splits that count as not charged yet
    # Queued tasks that were taken before.
    requeued: dict[int, tuple[History, int]] = msgspec.field(default_factory=dict)
    # The tasks of `requeued`, sorted by ended attempts: a task that failed more often waits longer.
    # No list is empty.
    lists: dict[History, list[tuple[int, int]]] = msgspec.field(default_factory=dict)
    # How many tasks are queued, as the model's queue has counted them.
    listed: dict[History, int] = msgspec.field(default_factory=dict)

    def requeue(self, task: int, history: History, attempts: int) -> None:
        self.requeued[task] = history, attempts
        insort(self.lists.setdefault(history, []), (attempts, task))

    def unlist(self, task: int) -> History:
        """Remove the task from `requeued`, if it is there. Returns where it failed, as far as is
        known."""
        history, attempts = self.requeued.pop(task, (self.head.history(), -1))
        if attempts >= 0:
            tasks = self.lists[history]
            del tasks[bisect_left(tasks, (attempts, task))]
            if not tasks:
                del self.lists[history]
        return history


class _RetryGroup(msgspec.Struct):
    """A model's queued tasks that failed on the same workers."""

    queued: int = 0
    # Since when a worker has been refused these tasks while no other took one.
    refused_ms: int | None = None


# client -> (order, job) of its jobs, rising
type _Lists = dict[str, dict[History, list[tuple[int, str]]]]


class _Model(msgspec.Struct):
    weight: int = WEIGHT_ONE
    ready: int = 0  # tasks and plannings that are queued
    clients: FairClock[str] = msgspec.field(default_factory=FairClock)
    jobs: _Lists = msgspec.field(default_factory=dict)  # jobs with ready tasks
    plans: _Lists = msgspec.field(default_factory=dict)
    failed: dict[History, _RetryGroup] = msgspec.field(default_factory=dict)


class Queues:
    def __init__(self, ready: Ready) -> None:
        self._ready = ready
        self.clock: FairClock[str] = FairClock()
        self._jobs: dict[str, _Job] = {}
        self._models: dict[str, _Model] = {}

    # -- what there is -----------------------------------------------------------------------------

    def head(self, job: str) -> JobHead | None:
        known = self._jobs.get(job)
        return known.head if known is not None else None

    def ready_of_job(self, job: str) -> int:
        """How many tasks and plannings are queued or withheld. A job that was not added yet counts
        too."""
        known = self._jobs.get(job)
        if known is not None:
            return self._queued(known)
        return self._ready.count(job) + (self._ready.attempts(job, PLAN) >= 0)

    def ready_of_model(self, model: str) -> int:
        """How many tasks and plannings are queued. Withheld ones do not count."""
        known = self._models.get(model)
        return known.ready if known is not None else 0

    def failed_on(self, job: str) -> FailedOn:
        """The workers on which queued tasks of the job have failed."""
        known = self._jobs.get(job)
        return NO_NODES.union(*(history.failed_on for history in known.lists)) if known is not None else NO_NODES

    def job_before(self, job: str) -> str:
        """The job of the same model and client whose tasks are handed out before this one's; "" if
        there is none."""
        known = self._jobs.get(job)
        if known is None or not known.listed or not known.head.planned:
            return ""
        _, first = min(jobs[0] for jobs in self._models[known.head.model].jobs[known.head.client].values())
        return first if first != job else ""

    def last_taken(self, job: str) -> int:
        """The highest task of the job that a worker has; -1: there is none."""
        known = self._jobs.get(job)
        return max(known.taken, default=-1) if known is not None else -1

    def __bool__(self) -> bool:
        return len(self.clock) > 0

    # -- changes -----------------------------------------------------------------------------------

    def set_weight(self, model: str, weight: int) -> None:
        queue = self._models.setdefault(model, _Model())
        queue.weight = weight
        if queue.ready:
            self.clock.activate(model, weight)

    def drop_model(self, model: str) -> None:
        """Forget a model that is gone and has no jobs any more."""
        known = self._models.get(model)
        if known is not None and not known.ready:
            del self._models[model]

    def add_job(self, head: JobHead, *, withheld: bool = False) -> None:
        """Queue all ready tasks of the job. If the job is known already, replace its head, because
        the task size was unknown before planning."""
        known = self._jobs.get(head.job)
        if known is None:
            known = self._jobs[head.job] = _Job(head, withheld)
        else:
            self._set_listed(known, {})
            known.head = head
        if not head.planned and PLAN not in known.taken:
            self._requeue(known, PLAN)
        self._relist(known)

    def cut(self, job: str, cuts: tuple[Cut, ...]) -> list[int]:
        """The job was repartitioned. Returns which of its void tasks were taken."""
        known = self._jobs[job]
        known.head = msgspec.structs.replace(known.head, cuts=cuts)
        tasks = (*known.taken, *known.requeued)
        void = [task for task in tasks if any(cut.void_from <= task < cut.task for cut in cuts)]
        taken = sorted(known.taken.intersection(void))
        known.taken.difference_update(void)
        for task in void:
            known.unlist(task)
        self._relist(known)
        return taken

    def put(self, job: str, task: int) -> None:
        """Requeue a task that was taken. A task that is still queued keeps its position."""
        known = self._jobs.get(job)
        if known is None:
            return
        if task in known.taken or task in known.requeued:
            known.taken.discard(task)
            self._requeue(known, task)
        self._relist(known)

    def _requeue(self, job: _Job, task: int) -> None:
        """List the ready task by the workers on which it failed."""
        job.unlist(task)
        attempts = self._ready.attempts(job.head.job, task)
        if attempts >= 0:
            failed_on, is_last = self._ready.failed_on(job.head.job, task), attempts >= ATTEMPTS_ALLOWED - 1
            history = job.head.history(failed_on, is_last=is_last)
            job.requeue(task, history, attempts)

    def take(self, job: str, task: int) -> Pick | None:
        """Remove a ready task, queued or withheld, because a worker has it or because it is done.

        Returns None when the task is not here, or when the ledger says that it is not ready.
        """
        known = self._jobs.get(job)
        if known is None:
            return None
        attempt = self._ready.attempts(job, task)
        taken = attempt >= 0 and task not in known.taken
        history, model = known.unlist(task), self._models.get(known.head.model)
        if taken:
            known.taken.add(task)
            if model is not None and history in model.failed:
                model.failed[history].refused_ms = None
        elif attempt < 0:
            known.taken.discard(task)
        self._relist(known)
        return Pick(known.head, task, attempt, known.head.queries(task)) if taken else None

    def drop_job(self, job: str) -> set[int]:
        """Hand out no more tasks of the job. Returns which of its tasks were taken."""
        known = self._jobs.pop(job, None)
        if known is None:
            return set()
        self._set_listed(known, {})
        return known.taken

    def release(self) -> None:
        """Queue all withheld tasks."""
        for known in self._jobs.values():
            if known.withheld:
                known.withheld = False
                self._relist(known)

    def charge(self, pick: Pick) -> None:
        self.clock.charge(pick.head.model, pick.queries)
        self._models.setdefault(pick.head.model, _Model()).clients.charge(pick.head.client, pick.queries)

    def defer_charges(self, job: str) -> None:
        """Shift a dataset job's charges from leased rows to finished ones. Call it for each lease.

        Leased splits are a large part of a short job, and those of a costly model stay unfinished
        for longer. Charging only at their end would let one job take all slots at a time. So each
        change in the unfinished rows is spread over the remaining splits, and the commit pays the
        rest.
        """
        known = self._jobs[job]
        head = known.head
        change = len(known.taken) * head.task_queries - known.deferred
        clients = self._models[head.model].clients
        if any(model != head.model for model in self.clock) or any(client != head.client for client in clients):
            change //= self._queued(known) + 1
            self.refund(head, change)
        known.deferred += change

    def refund(self, head: JobHead, queries: int) -> None:
        self.clock.refund(head.model, queries)
        model = self._models.get(head.model)
        if model is not None:
            model.clients.refund(head.client, queries)

    def correct(self, job: str, charged: int, rows: int) -> None:
        """A task whose size was an estimate has had so many rows. The next estimates follow."""
        known = self._jobs[job]
        self.refund(known.head, charged)
        self.charge(Pick(known.head, 0, 0, rows))
        known.head = msgspec.structs.replace(known.head, task_queries=max(1, (3 * known.head.task_queries + rows) // 4))

    def weight(self, model: str) -> int:
        known = self._models.get(model)
        return known.weight if known is not None else WEIGHT_ONE

    # -- choosing ----------------------------------------------------------------------------------

    def order(self) -> list[str]:
        """The models with queued tasks. The model that is furthest behind comes first."""
        return self.clock.order()

    def peek(
        self,
        model: str,
        versions: Collection[int],
        planning: Collection[str],
        may_retry: Callable[[History], bool],
        node: NodeId,
        now_ms: int,
        *,
        only_failed: bool = False,
        has_ready: Callable[[Versions], bool] = lambda needs: not needs,
    ) -> tuple[str, int] | None:
        """The (job, task) that `model` would hand out next to `node`, or None.

        `versions`: those that `node` has ready.
        `planning`: clients that get no planning.
        `may_retry`: whether `node` may take such a task that failed.
        `only_failed`: only tasks that have failed before.
        """
        queue = self._models.get(model)
        if queue is None or (only_failed and not queue.failed):
            return None

        can_run = cache(
            lambda history: self._ready.version(model, history.version) in versions and has_ready(history.needs)
        )

        def is_refused(history: History) -> bool:
            if may_retry(history):
                return False
            if history.is_last:
                return True
            failed = queue.failed[history]
            failed.refused_ms = now_ms if failed.refused_ms is None else failed.refused_ms
            return now_ms - failed.refused_ms < PATIENCE_MS

        refused = {history for history in queue.failed if can_run(history) and is_refused(history)}
        while (found := self._next_job(queue, can_run, planning, refused, node, only_failed)) is not None:
            job, history = self._jobs[found[0]], found[1]
            if not job.head.planned:
                return job.head.job, PLAN
            if history in job.lists:
                return job.head.job, job.lists[history][0][1]
            task = self._lowest(job)
            if self._ready.attempts(job.head.job, task) <= 0:
                return job.head.job, task
            # The task failed under an older leader, and enters its list only now.
            self._requeue(job, task)
            self._relist(job)
            refused |= {history for history in job.lists if not history.is_new and is_refused(history)}
        return None

    def _next_job(
        self,
        queue: _Model,
        can_run: Callable[[History], bool],
        planning: Collection[str],
        refused: set[History],
        node: NodeId,
        only_failed: bool,
    ) -> tuple[str, History] | None:
        """The job that gives `node` its next task, and the list that holds the task."""

        def heads(listed: dict[History, list[tuple[int, str]]]) -> Iterable[tuple[tuple[int, str], int, History]]:
            """Tasks that failed on other workers go first: that soon shows whether the task or the
            worker is to blame."""
            for history, jobs in listed.items():
                if history not in refused and can_run(history) and not (only_failed and history.is_new):
                    yield jobs[0], 1 if history.is_new else 2 if node in history.failed_on else 0, history

        def best(found: Iterable[tuple[tuple[int, str], int, History]]) -> tuple[str, History] | None:
            first = min(found, key=lambda one: one[:2], default=None)
            return (first[0][1], first[2]) if first is not None else None

        plan = best(one for client, listed in queue.plans.items() if client not in planning for one in heads(listed))
        if plan is not None:
            return plan
        for client in queue.clients:
            if (job := best(heads(queue.jobs[client]))) is not None:
                return job
        return None

    def _lowest(self, job: _Job) -> int:
        """The lowest queued task that was never taken. The job must have one."""
        name = job.head.job
        # Taken tasks mostly lie just above `cursor`. It moves past them, so they are skipped once.
        task = self._ready.next(name, job.cursor - 1)
        while task in job.taken or task in job.requeued:
            task = self._ready.next(name, task)
        assert task >= 0, f"job {name} has {job.listed} tasks queued, and none is found"
        job.cursor = task
        return task

    # -- the lists ---------------------------------------------------------------------------------
    # A job is in its client's lists exactly while some of it is queued. To keep that rule in one
    # place, every change ends with `_relist`.

    def _queued(self, job: _Job) -> int:
        """How many tasks of the job are queued or withheld."""
        name = job.head.job
        ready = self._ready.count(name) if job.head.planned else int(self._ready.attempts(name, PLAN) >= 0)
        return ready - len(job.taken)

    def _relist(self, job: _Job) -> None:
        queued = 0 if job.withheld else self._queued(job)
        if not queued:
            self._set_listed(job, {})
            return
        listed = {history: len(tasks) for history, tasks in job.lists.items()}
        never_taken = queued - len(job.requeued)
        if never_taken:
            new = job.head.history()
            listed[new] = listed.get(new, 0) + never_taken
        self._set_listed(job, listed)

    def _set_listed(self, job: _Job, queued: dict[History, int]) -> None:
        if queued == job.listed:
            return
        head, model = job.head, self._models.setdefault(job.head.model, _Model())
        # Nearly always: the job stays in its lists.
        new = head.history()
        if queued.keys() == job.listed.keys() == {new}:
            model.ready += queued[new] - job.listed[new]
            job.listed = queued
            return
        lists, entry = model.jobs if head.planned else model.plans, (head.order, head.job)
        for history in queued.keys() | job.listed.keys():
            before, now = job.listed.get(history, 0), queued.get(history, 0)
            model.ready += now - before
            if not history.is_new:
                failed = model.failed.setdefault(history, _RetryGroup())
                failed.queued += now - before
                if not failed.queued:
                    del model.failed[history]
            if bool(now) == bool(before):
                continue
            listed = lists.setdefault(head.client, {})
            jobs = listed.setdefault(history, [])
            if now:
                insort(jobs, entry)
            else:
                del jobs[bisect_left(jobs, entry)]
            if not jobs:
                del listed[history]
            if not listed:
                del lists[head.client]
        job.listed = queued
        self._update_clocks(head, model)

    def _update_clocks(self, head: JobHead, model: _Model) -> None:
        """Activate the client and the model in their fair clocks while they have queued work."""
        if head.client in model.jobs:
            model.clients.activate(head.client)
        else:
            model.clients.deactivate(head.client)
        if model.ready:
            self.clock.activate(head.model, model.weight)
        else:
            self.clock.deactivate(head.model)
