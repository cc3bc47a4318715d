# Assigns tasks to workers: leases, polls, and returned tasks.
#
# Rule 1: Leases are soft state of one leader in one term. Only the ledger determines what is done
#         and how many attempts have ended: `completed`, `ended` and `close` report applied changes.
# Rule 2: A worker gets tasks only of models that it reports ready, and no more than it requested,
#         except for one urgent task, and for splits that take turns with those of another model.
#         While such a task exists, every poll gets one. queues.py orders models, clients and jobs.
#         A worker does not get tasks that failed on it while another worker may take them. An
#         excluded worker gets an occasional probe task (health.py). A paused worker finishes its
#         tasks, and counts as having no model ready.
# Rule 3: A lost worker's leases end at once. But a task is leased again only when the end of its
#         attempt is applied, so that the log counts a poison task's attempts, whichever node leads.
# Rule 4: A new leader withholds ready tasks, because workers may already have them. It waits until
#         every awaited worker has reported its tasks, for GRACE_MS at most. Leasing a task twice is
#         harmless (a second completion changes nothing), but wasteful.
# Rule 5: A task that waits at a worker for SLOW_MS, behind a slow one or for memory, is reclaimed
#         if another worker is idle. That ends no attempt. A task that waits for a sleeping version
#         to wake goes only to a worker that has it loaded.
from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

from idunno.base.causes.cause import Cause, Why
from idunno.base.errors import Conflict
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.commands import FailAttempt
from idunno.coordinator.state_machine.schema.records import Cut
from idunno.scheduler.core.common.decisions import Decisions
from idunno.scheduler.core.common.messages import Held, Key, Poll, Share
from idunno.scheduler.core.dispatch.backup_tasks import SLOW_MS, BackupTasks
from idunno.scheduler.core.dispatch.fairness import WEIGHT_ONE
from idunno.scheduler.core.dispatch.health import Health
from idunno.scheduler.core.dispatch.leases import Lease, Output, PollResult, Worker
from idunno.scheduler.core.dispatch.model_turns import ModelSwitching
from idunno.scheduler.core.dispatch.poison_rows import PoisonRows
from idunno.scheduler.core.dispatch.queues import PLAN, History, JobHead, Pick, Queues, Ready
from idunno.scheduler.core.dispatch.sleepers import Sleepers, backlog_ms
from idunno.scheduler.core.dispatch.split_progress import SplitProgress
from idunno.scheduler.core.dispatch.verdicts import Verdicts
from idunno.scheduler.core.placement.gpu_budget import NO_GPUS, GpuBudget
from idunno.scheduler.core.placement.kept_models import KeptModels

GRACE_MS: Final = 3_000
"""How long a new leader waits for workers that have not reported what they hold. A worker polls
again within the time that a new connection takes."""
SILENT_MS: Final = 30_000
"""A worker that has not polled for this long is lost, whatever membership reports: three long polls
of 10 s."""
URGENT_MODELS_MAX: Final = 4
"""The number of models checked for an urgent task whenever a task ends."""
LEASES_MAX: Final = 64
"""The most leases per poll. This bounds the response, whatever the worker requests."""


class Dispatch:
    """The deterministic dispatcher of one term. Times are in ms of one monotonic clock."""

    def __init__(
        self, now_ms: int, awaited: Iterable[NodeId], decisions: Decisions, ready: Ready, gpus: GpuBudget = NO_GPUS
    ) -> None:
        self.queues = Queues(ready)
        self.progress = SplitProgress(self.queues.weight)
        self.gpus = gpus
        self.switching = ModelSwitching(self.queues.clock, self.queues.ready_of_model, ready.file_bytes, gpus)
        self.kept = KeptModels(self.switching.need, self.switching.memory, gpus)
        self.sleepers = Sleepers()
        self._ready = ready
        self.workers: dict[NodeId, Worker] = {}
        self.leases: dict[tuple[str, int], Lease] = {}
        self.backups = BackupTasks(self.workers, self.leases)
        self.health = Health()
        self.poison = PoisonRows()
        self.paused: frozenset[NodeId] = frozenset()
        self._failed: frozenset[NodeId] = frozenset()
        self._holders: dict[str, set[NodeId]] = {}  # model -> workers that have it ready
        self.verdicts = Verdicts(
            self.health, self.poison, ready, self._holders, self._name, lambda node: node in self.paused, decisions
        )
        self.decisions = decisions
        self._planning = Counter[str]()  # client -> plannings in flight
        self.awaited = set(awaited)  # the workers that have not reported yet what they hold
        self._grace_until_ms = now_ms + GRACE_MS

    @property
    def recovering(self) -> bool:
        return bool(self.awaited)

    # -- jobs --------------------------------------------------------------------------------------

    def open(self, head: JobHead, *, old: bool) -> None:
        """Open a job that may have ready tasks. `old`: the job is older than this leader's term.
        Call `wake` afterwards."""
        self.queues.add_job(head, withheld=old and self.recovering)
        self.progress.open(head)

    def close(self, job: str) -> list[Output]:
        """The job is finished, cancelled or deleted. Dequeue its tasks, and revoke their leases."""
        if (head := self.queues.head(job)) is not None:
            self.progress.close(head)
        return self._revoke_tasks(job, sorted(self.queues.drop_job(job)))

    def cut(self, job: str, cuts: tuple[Cut, ...]) -> list[Output]:
        """The open job was repartitioned. Call `wake` afterwards."""
        void = self.queues.cut(job, cuts)
        for lease in (self.leases[job, task] for task in void):
            self.queues.refund(lease.head, lease.queries)
        return self._revoke_tasks(job, void)

    def completed(self, job: str, task: int, now_ms: int, rows: int | None = None) -> list[Output]:
        """The task has a result for so many rows, whichever worker made it."""
        self.queues.take(job, task)
        lease = self.leases.get((job, task))
        if lease is None:
            return []
        if lease.head.is_dataset and rows is not None:
            self.queues.correct(job, lease.queries, rows)
            self.progress.count(lease, rows, now_ms)
        copy = self._end_backup(job, task)
        node, revoked = lease.node, [] if lease.reporting else self._revoke(lease)
        self._end_lease(lease)
        self.switching.on_done(node, self._key(lease.head), lease.queries)
        worker = self.workers.get(node)
        # The worker's poll may be waiting because the worker had enough tasks. Now it has one less.
        return copy + (revoked or (self._fill_poll(worker, now_ms) if worker is not None else []))

    def ended(self, job: str, task: int, attempts: int, *, again: bool) -> list[Output]:
        """`attempts` attempts of the task have ended, as applied. `again`: the task is ready for
        another attempt. Call `wake` afterwards."""
        lease = self.leases.get((job, task))
        outputs: list[Output] = []
        if lease is not None:
            if lease.attempt >= attempts:
                return []  # the lease is for a later attempt
            # If the worker reported, it did work on the task, so a bad task still costs its client
            # the turn.
            if not lease.reporting:
                self.queues.refund(lease.head, lease.queries)
                outputs = self._revoke(lease)
            outputs += self._end_backup(job, task)
            self._end_lease(lease)
        if again:
            self.queues.put(job, task)
        else:
            self.queues.take(job, task)
        return outputs

    def reporting(self, job: str, task: int, node: NodeId) -> None:
        """`node` has reported the end of the task, and the report is on its way into the log. The
        task is not given back meanwhile."""
        lease = self.backups.lease_at(job, task, node)
        if lease is not None:
            lease.reporting = True

    def leave(self, job: str, task: int, node: NodeId) -> bool:
        """`node` has stopped the task without a result. Returns whether another worker still runs
        the same attempt."""
        lease = self.backups.lease_at(job, task, node)
        return lease is not None and self.backups.drop_copy(lease, has_failed=True)

    def reported(self, job: str, task: int, node: NodeId) -> list[Output]:
        """The proposal that `reporting` announced is over. If the lease is still here, the proposal
        failed, and the worker will report again."""
        lease = self.backups.lease_at(job, task, node)
        if lease is None or not lease.reporting:
            return []
        lease.reporting = False
        worker = self.workers.get(node)
        if (worker is not None and (job, task) in worker.leases) or self.backups.drop_copy(lease):
            return []
        return [self._end_attempt(lease, f"worker {node} was lost while it reported")]

    # -- workers -----------------------------------------------------------------------------------

    def poll(self, polled: Poll, name: str, slots: int, now_ms: int) -> list[Output]:
        """Record a worker's poll. The worker counts as waiting until a PollResult for it comes out,
        or until `close_poll`. Raises Conflict."""
        outputs: list[Output] = []
        self.close_poll(polled.node)
        worker = self.workers.get(polled.node)
        if worker is not None and polled.boot != worker.boot:
            if polled.boot < worker.boot:
                raise Conflict(
                    f"node {name} polled as process {polled.boot}, but its process "
                    f"{worker.boot} is working already: is its data directory in use twice?"
                )
            outputs += self.lost(polled.node, f"worker {name} was restarted")
            worker = None
        if worker is None:
            worker = self.workers[polled.node] = Worker(polled.node, name, polled.boot, slots, now_ms)
            self.kept.adopt(polled.node, polled.kept)
        worker.polled_ms, worker.slots, worker.name = now_ms, max(1, slots), name
        self.health.on_poll(polled.node, polled.boot)
        self.sleepers.on_poll(polled.node, polled.sleepers)
        ready: dict[str, set[int]] = {}
        for model, version in polled.ready:
            ready.setdefault(model, set()).add(version)
        self._set_models(worker, ready)
        worker.free, worker.has_spare = max(0, min(LEASES_MAX, polled.free)), polled.has_spare
        worker.full_models = polled.full_models
        drop, requeued = self._reconcile(worker, polled.held, now_ms)
        at_work = [self._key(lease.head) for lease in worker.leases.values()]
        worker.query_us = {(one.model, one.version): one.query_us for one in polled.loaded or () if not one.is_gone}
        self.switching.on_poll(worker.node, polled.loaded, at_work, now_ms, memory=polled.memory, room=polled.room)
        outputs += self.stop_awaiting(worker.node, now_ms)
        worker.waiting = True  # only now, because its response must carry `drop`
        outputs += self._fill_poll(worker, now_ms, drop)
        return outputs + self.wake(now_ms) if requeued else outputs

    def pause(self, nodes: frozenset[NodeId]) -> None:
        """Replace the set of paused nodes. Call `wake` afterwards."""
        changed, self.paused = self.paused ^ nodes, nodes
        self._update_ready(changed)

    def set_failed(self, nodes: frozenset[NodeId]) -> None:
        """Replace the nodes that count as failed. One with a bad disk or link still polls, but gets
        no tasks. Call `wake` afterwards."""
        changed, self._failed = self._failed ^ nodes, nodes
        self._update_ready(changed)

    def _update_ready(self, nodes: frozenset[NodeId]) -> None:
        for node in sorted(nodes):
            worker = self.workers.get(node)
            if worker is not None:
                self._set_models(worker, worker.loaded)

    def close_poll(self, node: NodeId) -> None:
        """The node's poll got its response in another way, timed out, or was cancelled."""
        worker = self.workers.get(node)
        if worker is not None:
            worker.waiting = False

    def lost(self, node: NodeId, why: str) -> list[Output]:
        """The worker is gone, or counts as gone. Give back all tasks that it held."""
        worker = self.workers.pop(node, None)
        outputs: list[Output] = []
        self.switching.lost(node)
        self.kept.lost(node)
        self.sleepers.lost(node)
        if worker is not None:
            self._set_models(worker, {})
            # If the worker is alive after all, its poll must not wait on, because this scheduler
            # has forgotten the worker.
            outputs = [PollResult(node)] if worker.waiting else []
            held = list(worker.leases.values())
            worker.leases.clear()
            ended = [lease for lease in held if not lease.reporting and not self.backups.drop_copy(lease)]
            outputs += [self._end_attempt(lease, why) for lease in ended]
            self.decisions.record(f"{why}: {len(held)} of its tasks were given back", node)
        return outputs

    def stop_awaiting(self, node: NodeId, now_ms: int) -> list[Output]:
        """The node has reported what it holds, or has failed, so a new leader need not wait."""
        if node not in self.awaited:
            return []
        self.awaited.remove(node)
        return [] if self.awaited else self._end_recovery(now_ms)

    def tick(self, now_ms: int) -> list[Output]:
        """End the grace period when it is over, and give back the tasks of silent workers. Call
        this about once a second."""
        outputs: list[Output] = []
        self.switching.tick(now_ms)
        self.progress.tick(now_ms)
        self.queues.clock.level({model for model in self.queues.clock if model not in self._holders})
        self.switching.starved.tick(lambda model: len(self._holders.get(model, ())), now_ms)
        if self.recovering and now_ms >= self._grace_until_ms:
            outputs += self._end_recovery(now_ms)
        silent = [w for w in self.workers.values() if now_ms - w.polled_ms > SILENT_MS]
        for worker in sorted(silent, key=lambda w: w.node):
            outputs += self.lost(worker.node, f"worker {worker.name} has not polled for {SILENT_MS // 1000} s")
        return outputs + self._start_backups(now_ms)

    def wake(self, now_ms: int) -> list[Output]:
        """Hand out tasks that have become ready: one to each waiting worker per round, the least
        busy worker first. Workers that have loaded the model come before all others."""
        self.switching.again_ms = None
        given: dict[NodeId, list[tuple[Lease, int]]] = {}
        for only_loaded in (True, False):
            if not self.queues:
                break
            todo = [w for w in self.workers.values() if w.waiting and len(given.get(w.node, ())) < w.free]
            todo.sort(key=lambda w: (len(w.leases), w.node))
            while todo:
                still = []
                for worker in todo:
                    granted = self._grant(worker, now_ms, only_loaded=only_loaded)
                    if granted is not None:
                        given.setdefault(worker.node, []).append(granted)
                        if len(given[worker.node]) < worker.free:
                            still.append(worker)
                todo = still
        for worker in self.workers.values() if self.progress.is_contested else ():
            if worker.waiting and worker.node not in given and (rivals := self._grant_rivals(worker, now_ms)):
                given[worker.node] = rivals
        if not given:
            given = self._grant_urgent(now_ms)
        for node in given:
            self.workers[node].waiting = False
        return [PollResult(node, tuple(leases)) for node, leases in given.items()]

    def shares(self, node: NodeId) -> dict[str, Share]:
        """As in PollResponse."""
        worker = self.workers.get(node)
        return {} if worker is None else self.progress.shares(worker, lambda model: len(self._holders.get(model, ())))

    def loaded_count(self, model: str) -> int:
        """How many workers have the model loaded, and so can start its tasks at once."""
        return sum(self.switching.has(node, model) for node in self._holders.get(model, ()))

    # -- inside ------------------------------------------------------------------------------------

    def _fill_poll(self, worker: Worker, now_ms: int, drop: tuple[Held, ...] = ()) -> list[Output]:
        if not worker.waiting:
            return []
        leases: list[tuple[Lease, int]] = []
        while len(leases) < worker.free and (granted := self._grant(worker, now_ms)) is not None:
            leases.append(granted)
        leases = leases or self._grant_rivals(worker, now_ms)
        if not leases and not drop:
            return []
        worker.waiting = False
        return [PollResult(worker.node, tuple(leases), drop)]

    def _grant_rivals(self, worker: Worker, now_ms: int) -> list[tuple[Lease, int]]:
        """Lease a split that takes turns with those of another model. That keeps the worker full,
        so it stops while any model waits for a load or has ordinary jobs."""
        if worker.full_models is None or not self.progress.is_contested:
            return []
        models = [model for model in self.queues.order() if model in worker.ready]
        if not all(
            self.progress.has_only_datasets(model) and self.switching.has(worker.node, model) for model in models
        ):
            return []
        busy_with = {lease.head.model for lease in worker.leases.values()}
        for model in models:
            is_due = model in self.switching.starved or not self.progress.is_far_ahead(model, worker)
            has_room = model not in worker.full_models and busy_with != {model}
            if is_due and has_room and (granted := self._grant(worker, now_ms, only=model)):
                return [granted]
        return []

    def _grant_urgent(self, now_ms: int) -> dict[NodeId, list[tuple[Lease, int]]]:
        """If the next model has no leased task, lease one to a busy worker that has it loaded.
        Otherwise a small job would wait for two polls: one to be planned, and one to be run."""
        for model in self.queues.clock.next_keys(URGENT_MODELS_MAX) if len(self.queues.clock) > 1 else ():
            if any(lease.head.model == model for lease in self.leases.values()):
                continue
            for node in sorted(self.switching.loaded_on(model)):
                worker = self.workers[node]
                if worker.waiting and worker.has_spare and (granted := self._grant(worker, now_ms, only=model)):
                    return {node: [granted]}
        return {}

    def _grant(
        self, worker: Worker, now_ms: int, *, only_loaded: bool = False, only: str = ""
    ) -> tuple[Lease, int] | None:
        """Lease the next task to `worker`, if any. Returns the lease and the model version to run.
        `only_loaded`: consider only loaded models. `only`: only this model, if it is loaded."""
        order = self.switching.starved.first(self.queues.order())
        busy_with = {lease.head.model for lease in worker.leases.values()}
        choices = self.switching.loaded if only_loaded or only else self.switching.choices
        for model, versions, only_retries in choices(worker.node, worker.ready, [only] if only else order, now_ms):
            holders = self._holders[model]
            if not self.health.may_take(worker.node, model, holders, busy_with, now_ms):
                continue
            if len(worker.leases) >= worker.slots and self._idle_can_take_all(model):
                # A busy worker must not prefetch tasks that another worker could start now.
                continue

            key = model, max(versions)
            only_failed = (
                only_retries
                or self.kept.defers_tasks(worker.node, key, holders)
                or self._stays_asleep(worker.node, key, now_ms)
            )

            def may_retry(history: History, model: str = model) -> bool:
                holders = self._holders_of(model, history)
                return self.health.may_retry(worker.node, model, history.failed_on, holders)

            pick: Pick | None = None
            while pick is None:
                found = self.queues.peek(
                    model,
                    versions,
                    self._planning,
                    may_retry,
                    worker.node,
                    now_ms,
                    only_failed=only_failed,
                    has_ready=worker.has_ready,
                )
                if found is None:
                    break
                pick = self.queues.take(*found)
            if pick is None:
                continue
            lease = self._lease(pick, worker, now_ms)
            weight = self.queues.weight(model) / WEIGHT_ONE
            self.switching.on_lease(worker.node, self._key(pick.head), pick.queries / weight, now_ms)
            if pick.task != PLAN:
                self.switching.starved.on_lease(*self._key(pick.head), pick.queries, now_ms)
            self.decisions.record(
                f"{lease.label} of job {pick.head.job}, attempt {pick.attempt + 1}, went to "
                f"{worker.name}: {model} comes first of {len(order)} models with work, "
                f"{self.queues.ready_of_model(model)} more of its tasks are ready, and it is "
                f"{self.queues.clock.lag(model):.0f} rows behind the model that was served most",
                model,
                pick.head.job,
                worker.node,
            )
            return lease, self._ready.version(model, pick.head.version)
        return None

    def _key(self, head: JobHead) -> tuple[str, int]:
        return head.model, self._ready.version(head.model, head.version)

    def _stays_asleep(self, node: NodeId, key: Key, now_ms: int) -> bool:
        """Whether the worker leaves the version's tasks to those that it has woken already."""
        model = key[0]
        if not self.sleepers.is_asleep(node, key) or self.switching.has(node, model):
            return False
        awake = [self.workers[one] for one in self.switching.loaded_on(model) if one not in self.paused]
        left_ms = backlog_ms(awake, model, self.queues.ready_of_model(model), self.switching.query_us(*key), now_ms)
        return left_ms is not None and left_ms <= self.sleepers.wake_ms(key)

    def _is_waking(self, node: NodeId, key: Key) -> bool:
        report = self.sleepers.report(node, key)
        return report is not None and not report.is_asleep and key not in self.workers[node].query_us

    def _idle_can_take_all(self, model: str) -> bool:
        """Whether other workers can start all ready tasks of the model now."""
        free = 0
        for node in self._holders[model]:
            worker = self.workers[node]
            free += worker.waiting and len(worker.leases) < worker.slots and self.switching.has(node, model)
        return self.queues.ready_of_model(model) <= free

    def _holders_of(self, model: str, history: History) -> set[NodeId]:
        """The workers that can do such a task."""
        needs = (model, self._ready.version(model, history.version)), *history.needs
        return {node for node in self._holders[model] if self.workers[node].has_ready(needs)}

    def _set_models(self, worker: Worker, loaded: dict[str, set[int]]) -> None:
        worker.loaded = loaded
        ready = {} if worker.node in self.paused or worker.node in self._failed else loaded
        for model in worker.ready.keys() - ready.keys():
            self._holders[model].discard(worker.node)
            if not self._holders[model]:
                del self._holders[model]
        for model in ready.keys() - worker.ready.keys():
            self._holders.setdefault(model, set()).add(worker.node)
        worker.ready = ready

    def _lease(self, pick: Pick, worker: Worker, now_ms: int) -> Lease:
        head = pick.head
        lease = Lease(head, pick.task, pick.attempt, worker.node, now_ms, pick.queries)
        self.leases[head.job, pick.task] = worker.leases[head.job, pick.task] = lease
        if head.is_dataset and pick.task != PLAN:
            self.queues.defer_charges(head.job)
        self.queues.charge(pick)
        if pick.task == PLAN and not head.is_dataset:
            self._planning[head.client] += 1
        return lease

    def _end_lease(self, lease: Lease) -> None:
        key = (lease.head.job, lease.task)
        del self.leases[key]
        self.backups.detach(key, lease)
        if lease.task == PLAN and not lease.head.is_dataset:
            self._planning -= Counter([lease.head.client])

    def _end_attempt(self, lease: Lease, why: str) -> FailAttempt:
        lease.ended = True
        return FailAttempt(lease.head.job, lease.task, lease.node, lease.attempt, why, cause=Cause(Why.WORKER_LOST))

    def _reconcile(self, worker: Worker, held: Iterable[Held], now_ms: int) -> tuple[tuple[Held, ...], bool]:
        """Compare the tasks that `worker` holds with its leases. Returns the tasks that it must
        drop, and whether some of its leases are ready for others again."""
        requeued = False
        drop: list[Held] = []
        kept: set[tuple[str, int]] = set()
        for item in held:
            key = (item.job, item.task)
            lease = self.backups.lease_at(*key, worker.node) or self.leases.get(key)
            if lease is not None and lease.node != worker.node and lease.attempt == item.attempt and item.computing_ms:
                # An older leader gave the task to two workers.
                lease = self.backups.add(lease, worker.node, now_ms) or lease
            if lease is not None:
                if lease.node == worker.node and lease.attempt == item.attempt and not lease.ended:
                    # Also after the worker counted as lost while its report was on the way.
                    worker.leases[key] = lease
                    lease.computing_from_ms = now_ms - item.computing_ms if item.computing_ms else None
                    lease.queued_ms = item.queued_ms
                    if lease.head.is_dataset and lease is self.leases[key]:
                        self.progress.on_report(lease, item.rows, now_ms)
                    if self._should_reclaim(lease):
                        worker.free, worker.full_models = 0, None  # or it would get the task again at once
                        drop.append(item)
                    else:
                        kept.add(key)
                else:
                    drop.append(item)
                continue
            pick = self.queues.take(*key) if self._ready.attempts(*key) == item.attempt else None
            if pick is None:
                drop.append(item)
                continue
            self._lease(pick, worker, now_ms).rows = item.rows
            kept.add(key)
            self.decisions.record(
                f"task {item.task} of job {item.job} stays with {worker.name}, which has worked "
                "on it since before this leader",
                pick.head.job,
                worker.node,
            )
        for key, lease in list(worker.leases.items()):
            if key not in kept and not lease.reporting:
                # It is taken back, or the response with this lease got lost. No worker has begun:
                # no attempt ended, and the task is as ready as before.
                if self.backups.drop_copy(lease):
                    continue
                self._end_lease(lease)
                self.queues.refund(lease.head, lease.queries)
                self.queues.put(*key)
                requeued = True
        return tuple(drop), requeued

    def _should_reclaim(self, lease: Lease) -> bool:
        """Whether the task has waited for longer than an idle worker would take to begin it."""
        if lease.queued_ms < SLOW_MS:
            return False
        model, version = self._key(lease.head)
        is_worth_a_load = lease.queued_ms >= SLOW_MS + (self.switching.load_ms(model, version) or SILENT_MS)
        is_worth_a_load &= not self._is_waking(lease.node, (model, version))
        now_ms = self.workers[lease.node].polled_ms
        able = (one for one in self.backups.idle_workers() if version in one.ready.get(model, ()))
        near = (one for one in able if is_worth_a_load or self.switching.has(one.node, model))
        if not any(self._may_take_over(one, lease, now_ms) for one in near):
            return False
        self.decisions.record(
            f"{lease.label} of job {lease.head.job} was taken back from {self._name(lease.node)}: it has waited there "
            f"for {lease.queued_ms // 1000} s, and another worker is idle",
            model,
            lease.head.job,
            lease.node,
        )
        return True

    def _may_take_over(self, worker: Worker, lease: Lease, now_ms: int) -> bool:
        """Whether the worker may run a task that is leased to another."""
        model = lease.head.model
        if worker.node in self._ready.failed_on(lease.head.job, lease.task) or not worker.has_ready(lease.head.needs):
            return False
        return self.health.may_take(worker.node, model, self._holders[model], set(), now_ms)

    def _start_backups(self, now_ms: int) -> list[Output]:
        outputs: list[Output] = []
        for copy, version in self.backups.create(lambda head: self._key(head)[1], self._may_take_over, now_ms):
            worker = self.workers[copy.node]
            worker.waiting = False
            outputs.append(PollResult(worker.node, ((copy, version),)))
            first = self.leases[copy.head.job, copy.task]
            self.decisions.record(
                f"task {copy.task} of job {copy.head.job} went to {worker.name}, too: {self._name(first.node)} has "
                f"computed it for {first.computing_ms(now_ms) // 1000} s, and such tasks take less",
                copy.head.model,
                copy.head.job,
                worker.node,
                first.node,
            )
        return outputs

    def _revoke_tasks(self, job: str, tasks: list[int]) -> list[Output]:
        """End the leases of these tasks, and notify their workers."""
        outputs: list[Output] = []
        for task in tasks:
            outputs += self._end_backup(job, task)
            lease = self.leases[job, task]
            self._end_lease(lease)
            outputs += self._revoke(lease)
        return outputs

    def _end_backup(self, job: str, task: int) -> list[Output]:
        copy = self.backups.end(job, task)
        return self._revoke(copy) if copy is not None and not copy.reporting else []

    def _end_recovery(self, now_ms: int) -> list[Output]:
        self.awaited.clear()
        self.queues.release()
        return self.wake(now_ms)

    def _revoke(self, lease: Lease) -> list[Output]:
        """Revoke the lease now if the worker's poll is open. Otherwise its next poll does that."""
        worker = self.workers.get(lease.node)
        if worker is None or not worker.waiting or lease.ended:
            return []
        worker.waiting = False
        return [PollResult(worker.node, (), (lease.held,))]

    def _name(self, node: NodeId) -> str:
        worker = self.workers.get(node)
        return worker.name if worker is not None else node
