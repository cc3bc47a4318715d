# Excludes workers that fail tasks which others can do, and decides when they may try again.
#
# Rule 1: Workers are judged by comparison. A task that failed on one worker only is a strike
#         against it. If the task fails on a second worker too, the task is to blame, and the strike
#         is taken back. If another worker then does the task, the workers that failed at it get
#         their strikes back.
# Rule 2: A worker that has failed STRIKES tasks of a model since its last success with it is
#         excluded for that model. With FAILING_MODELS such models, and none that works, it is
#         excluded for all. After an exponential backoff it gets one probe task. One success
#         readmits it.
# Rule 3: If all workers that hold a model would be excluded, none of them is. There is no other
#         worker to compare them with, and a cluster of bad workers should do what it can.
# Rule 4: All this follows from the ended attempts of tasks, which the ledger keeps. So a new
#         scheduler can rebuild it.
from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Set
from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import Attempt

STRIKES: Final = 3
"""The failures that exclude a worker: one may be chance, and two may be two bad tasks."""
FAILING_MODELS: Final = 2
"""The number of models that must fail on a worker before the worker itself is blamed."""
STRIKES_KEPT: Final = 16
"""The strikes kept per worker and model. The backoff has long reached its cap by then."""
PAUSE_FIRST_MS: Final = 5_000
"""A process that lacked memory for a moment has recovered after this time."""
PAUSE_MAX_MS: Final = 300_000
"""One task in five minutes is a small price for noticing that a worker was repaired."""

type TaskKey = tuple[str, int]  # job, task


def failed_at(attempts: Iterable[Attempt]) -> frozenset[NodeId]:
    """The workers that have failed at the task."""
    return frozenset(attempt.node for attempt in attempts if not attempt.was_lost)


class Exclusion(msgspec.Struct, frozen=True):
    """A worker that gets only probe tasks, one at a time."""

    node: NodeId
    model: str  # "": all models
    tasks: int  # tasks that failed on it since its last success, and on no other worker
    error: str  # the error of the last of these tasks
    again_ms: int  # when it is tried again
    since_ms: int  # when the first of these tasks failed

    def why(self, now_ms: int) -> str:
        """The reason without the error, which may hold another user's data."""
        left_s = max(0, self.again_ms - now_ms) // 1000
        again = f"in {left_s} s" if left_s else "with the next task"
        return (
            f"gets no tasks of {self.model or 'any model'}: {self.tasks} in a row failed on it, and "
            f"on no other worker; it is tried again {again}; "
            f"it has failed for {max(0, now_ms - self.since_ms) // 1000} s"
        )


class _Strikes(msgspec.Struct):
    """The tasks that a worker failed at since its last success with a model."""

    tasks: dict[TaskKey, bool] = msgspec.field(default_factory=dict)  # False: the task is to blame
    first_ms: int = 0
    last_ms: int = 0
    error: str = ""

    @property
    def count(self) -> int:
        return sum(self.tasks.values())


class _Worker(msgspec.Struct):
    boot: int | None = None
    strikes: dict[str, _Strikes] = msgspec.field(default_factory=dict)  # by model
    # Models of which it has done a task, without a strike since.
    good_models: set[str] = msgspec.field(default_factory=set)


class Health:
    """Times are in ms of one steady clock. `holders`: the workers that have the model ready."""

    def __init__(self) -> None:
        self._workers: defaultdict[NodeId, _Worker] = defaultdict(_Worker)
        self._versions: dict[str, int] = {}
        # These sets follow from the strikes. With them a poll costs the number of failing workers,
        # not of models or tasks.
        # By model: workers with a strike.
        self._struck: defaultdict[str, set[NodeId]] = defaultdict(set)
        # By model: workers with STRIKES.
        self._failing: defaultdict[str, set[NodeId]] = defaultdict(set)
        self._failing_all: set[NodeId] = set()

    # -- inputs ------------------------------------------------------------------------------------

    def record_attempt(
        self, model: str, task: TaskKey, failed_on: Set[NodeId], done_by: NodeId | None, error: str, now_ms: int
    ) -> bool:
        """An attempt at the task ended.

        `failed_on`: the workers on which the task has failed so far.
        `done_by`: the worker that did the task; None: the attempt failed.
        Returns whether `excluded` may have changed.
        """
        changed = False
        if done_by is not None:
            worker = self._workers[done_by]
            worker.good_models.add(model)
            if worker.strikes.pop(model, None) is not None or done_by in self._failing_all:
                changed |= self._update(done_by, model)
        strike = done_by is not None or len(failed_on) == 1
        for node in sorted(failed_on - {done_by}):
            worker = self._workers[node]
            if done_by is not None and (model not in worker.strikes or task not in worker.strikes[model].tasks):
                continue  # it has done other tasks since
            strikes = worker.strikes.setdefault(model, _Strikes(first_ms=now_ms))
            if strike and not strikes.tasks.get(task):
                strikes.last_ms, strikes.error = now_ms, error or strikes.error
                worker.good_models.discard(model)
            strikes.tasks[task] = strike
            if len(strikes.tasks) > STRIKES_KEPT:
                del strikes.tasks[next(iter(strikes.tasks))]
            changed |= self._update(node, model)
        return changed

    def model_changed(self, model: str, version: int | None) -> None:
        """Another version counts as another model. None: the model is gone."""
        old = self._versions.pop(model, version)
        if version is not None:
            self._versions[model] = version
        if old != version:
            for node, worker in self._workers.items():
                worker.good_models.discard(model)
                if worker.strikes.pop(model, None) is not None:
                    self._update(node, model)
        if version is None:
            self._struck.pop(model, None)
            self._failing.pop(model, None)

    def on_poll(self, node: NodeId, boot: int) -> None:
        """A process that was restarted begins without strikes."""
        worker = self._workers[node]
        if worker.boot is not None and worker.boot != boot:
            self.left(node)
        self._workers[node].boot = boot

    def left(self, node: NodeId) -> None:
        """The node is not a member any more."""
        worker = self._workers.pop(node, None)
        for model in worker.strikes if worker is not None else ():
            self._struck[model].discard(node)
            self._failing[model].discard(node)
        self._failing_all.discard(node)

    def _update(self, node: NodeId, model: str) -> bool:
        """Update whether the worker counts as failing. Returns whether that changed."""
        worker = self._workers[node]
        count = worker.strikes[model].count if model in worker.strikes else 0
        _set_member(self._struck[model], node, count > 0)
        changed = _set_member(self._failing[model], node, count >= STRIKES)
        several = sum(strikes.count >= STRIKES for strikes in worker.strikes.values()) >= FAILING_MODELS
        return _set_member(self._failing_all, node, several and not worker.good_models) or changed

    # -- decisions ---------------------------------------------------------------------------------

    def may_take(self, node: NodeId, model: str, holders: Set[NodeId], busy_with: Set[str], now_ms: int) -> bool:
        """Whether `node` gets a task of the model now. `busy_with`: the models of the tasks that it
        has."""
        if node not in self._excluded(model, holders):
            return True
        busy = bool(busy_with) if node in self._failing_all else model in busy_with
        return not busy and now_ms >= self._probe_ms(node, model)

    def may_retry(self, node: NodeId, model: str, failed_on: Set[NodeId], holders: Set[NodeId]) -> bool:
        """Whether `node` may take a task that failed on `failed_on`. False if it is meant for a
        better one of `holders`.

        The best worker is one without strikes, then one that is not excluded, and only then one
        that has failed at this very task.
        """
        for worse in (failed_on | self._struck.get(model, set()), failed_on | self._excluded(model, holders)):
            if len(holders) > len(worse & holders):
                return node not in worse
        return True

    def excluded(self, holders: Mapping[str, Set[NodeId]]) -> list[Exclusion]:
        """The workers that are excluded now. `holders`: the holders of each model."""
        found: dict[tuple[NodeId, str], Exclusion] = {}
        for model in holders if self._failing_all else holders.keys() & self._failing.keys():
            for node in self._excluded(model, holders[model]):
                about, strikes = "" if node in self._failing_all else model, self._strikes_of(node, model)
                last = max(strikes, key=lambda one: one.last_ms)
                tasks = sum(one.count for one in strikes)
                since_ms = min(one.first_ms for one in strikes)
                found[node, about] = Exclusion(node, about, tasks, last.error, self._probe_ms(node, model), since_ms)
        return [found[key] for key in sorted(found)]

    def _excluded(self, model: str, holders: Set[NodeId]) -> Set[NodeId]:
        """The holders that are excluded. If all of them would be, none is."""
        if not self._failing_all and not self._failing.get(model):
            return set()
        excluded = (self._failing_all | self._failing.get(model, set())) & holders
        return excluded if len(excluded) < len(holders) else set()

    def _strikes_of(self, node: NodeId, model: str) -> list[_Strikes]:
        """The strikes for which `node` is excluded."""
        strikes = self._workers[node].strikes
        return list(strikes.values()) if node in self._failing_all else [strikes[model]]

    def _probe_ms(self, node: NodeId, model: str) -> int:
        strikes = self._strikes_of(node, model)
        enough = STRIKES * (FAILING_MODELS if node in self._failing_all else 1)
        doublings = min(16, sum(one.count for one in strikes) - enough)
        return max(one.last_ms for one in strikes) + min(PAUSE_MAX_MS, PAUSE_FIRST_MS << doublings)


def _set_member(nodes: set[NodeId], node: NodeId, is_member: bool) -> bool:
    changed = is_member != (node in nodes)
    if changed:
        nodes.symmetric_difference_update({node})
    return changed
