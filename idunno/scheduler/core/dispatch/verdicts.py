# Feeds the outcome of each attempt to health.py, and records the consequences for `explain`.
from __future__ import annotations

from collections.abc import Callable

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.state.attempts import ATTEMPTS_ALLOWED
from idunno.scheduler.core.common.decisions import Decisions
from idunno.scheduler.core.dispatch.health import Exclusion, Health
from idunno.scheduler.core.dispatch.poison_rows import PoisonRows
from idunno.scheduler.core.dispatch.queues import PATIENCE_MS, PLAN, Ready


class Verdicts:
    """`holders`: for each model the workers that have it ready; the dispatcher updates it."""

    def __init__(
        self,
        health: Health,
        poison: PoisonRows,
        ready: Ready,
        holders: dict[str, set[NodeId]],
        name: Callable[[NodeId], str],
        is_paused: Callable[[NodeId], bool],
        decisions: Decisions,
    ) -> None:
        self._health, self._poison, self._ready, self._holders = health, poison, ready, holders
        self._name, self._is_paused, self._decisions = name, is_paused, decisions
        self._reported: dict[tuple[NodeId, str], Exclusion] = {}

    def record_attempt(self, model: str, job: str, task: int, done_by: NodeId | None, error: str, now_ms: int) -> None:
        """An attempt at the task ended, as applied. If `done_by` is None, it failed with
        `error`."""
        failed_on = self._ready.failed_on(job, task)
        changed = False
        if done_by is not None and self._poison.of(job, task):
            # Its poison rows failed there too, so the task is to blame, not the workers before.
            changed = self._health.record_attempt(model, (job, task), failed_on | {done_by}, None, error, now_ms)
            failed_on = frozenset()
        changed |= self._health.record_attempt(model, (job, task), failed_on, done_by, error, now_ms)
        if done_by is None:
            what = "planning" if task == PLAN else f"task {task}"
            names = ", ".join(sorted(self._name(node) for node in failed_on))
            self._decisions.record(
                f"{what} of job {job} failed on {names}; {self._describe_retry(job, task)}",
                job,
                *sorted(failed_on),
                error=error,
            )
        if not changed:
            return
        before, self._reported = self._reported, {(one.node, one.model): one for one in self.excluded()}
        for node, about in sorted(self._reported.keys() - before.keys()):
            one = self._reported[node, about]
            self._decisions.record(f"{self._name(node)} {one.why(now_ms)}", node, about or model, error=one.error)
        for node, about in sorted(before.keys() - self._reported.keys()):
            if not self._is_paused(node):
                self._decisions.record(
                    f"{self._name(node)} gets tasks of {about or 'all models'} again", node, about or model
                )

    def _describe_retry(self, job: str, task: int) -> str:
        attempts = self._ready.attempts(job, task)
        if attempts < 0:
            return "it is not tried again"
        if attempts >= ATTEMPTS_ALLOWED - 1:
            return "its last attempt is for another worker, if one has the model"
        return f"another worker may take it, or the same one if no other does within {PATIENCE_MS // 1000} s"

    def excluded(self, model: str | None = None) -> list[Exclusion]:
        """The workers that are excluded for the model (None: for any model)."""
        if model is None:
            return self._health.excluded(self._holders)
        return self._health.excluded({model: self._holders.get(model, set())})
