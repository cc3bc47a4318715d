"""The state of one model version on a worker. The parts of its host (host.py) share this record,
which refers to none of them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal

from idunno.base.errors import NotReady
from idunno.models.signature import Signature
from idunno.scheduler.core.common.messages import Assignment
from idunno.worker.core.cores import Cores
from idunno.worker.core.recent_cost import RecentCost
from idunno.worker.processes.life_cycle import ProcessTable
from idunno.worker.processes.threads import ProcessThreads
from idunno.worker.storage.model_files import ModelFiles
from idunno.worker.storage.signatures import StoredSignature

type State = Literal[
    "fetching", "loading", "ready", "asleep", "waking", "waiting for memory", "restarting", "failed", "closed"
]
type Event = Literal[
    "signature read", "fetched", "loaded", "evicted", "needed", "no memory", "retry", "died", "failed", "closed"
]

TRANSITIONS: Final[dict[State, dict[Event, State]]] = {
    "fetching": {"signature read": "asleep", "fetched": "loading", "failed": "failed", "closed": "closed"},
    "loading": {"loaded": "ready", "failed": "failed", "closed": "closed"},
    "ready": {"evicted": "asleep", "died": "restarting", "closed": "closed"},
    "asleep": {"needed": "waking", "closed": "closed"},
    "waking": {"loaded": "ready", "no memory": "waiting for memory", "died": "restarting", "closed": "closed"},
    "waiting for memory": {"retry": "asleep", "closed": "closed"},
    "restarting": {"loaded": "ready", "failed": "failed", "closed": "closed"},
    "failed": {"closed": "closed"},
    "closed": {"closed": "closed"},
}
SERVING_STATES: Final = ("ready", "asleep", "waking")
"""The states in which the worker accepts tasks: an unloaded model is loaded on demand."""


class HeldVersion:
    """`on_step` is called with the earlier state after each `step`."""

    def __init__(
        self,
        assignment: Assignment,
        processes: ProcessTable,
        files: ModelFiles,
        cores: Cores,
        on_step: Callable[[State], None],
    ) -> None:
        self.key, self.processes, self.files, self._on_step = processes.key, processes, files, on_step
        self.threads = ProcessThreads(processes, cores)
        self.state: State = "fetching"
        self.assignment = self.latest = assignment  # of the latest, only the fields that may change are read
        self.is_assigned = True  # False: the version only finishes its tasks
        self.signature: Signature | None = None  # None: the model's runtime has no signatures
        self.signature_file: StoredSignature  # set at the installation, which comes before all loads
        self.shares_cores = False  # its engine does that itself, in one process
        self.cost = RecentCost()
        self.used_ms = 0  # when a task last ended, or the version was last woken
        self.crashes = 0  # consecutive ones, with no completed task or request in between

    def step(self, event: Event) -> None:
        if event not in TRANSITIONS[old := self.state]:
            raise AssertionError(f"model {self.key[0]}: no {event!r} in {old!r}")
        self.state = TRANSITIONS[old][event]
        self._on_step(old)

    def not_ready(self) -> NotReady:
        return NotReady(f"model {self.key[0]} is {self.state} here")

    @property
    def is_serving(self) -> bool:
        return self.state in SERVING_STATES

    @property
    def is_asleep(self) -> bool:
        """Whether the version has no process, and starts none."""
        return self.state == "asleep" and not self.processes.records

    @property
    def sleep_after_s(self) -> int:
        """0: only the need for memory, or the budget of idle models, unloads the version."""
        return self.latest.sleep_after_s

    @property
    def is_stepwise(self) -> bool:
        return self.signature is not None and self.signature.stepwise

    @property
    def is_single(self) -> bool:
        """Whether its process is the only one in the cluster, and so may have state."""
        return self.latest.has_one_process

    @property
    def has_one_process(self) -> bool:
        """Whether this worker runs at most one process of the version."""
        return self.shares_cores or self.is_single
