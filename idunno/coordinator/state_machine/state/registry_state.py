# What the registry holds of each model, whether a version serves, and how a snapshot stores it.
from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.base.latency import Timing, TimingTotal
from idunno.coordinator.state_machine.schema.deploy_history import History, with_rejection
from idunno.coordinator.state_machine.schema.records import (
    NEVER_SERVED,
    ModelRecord,
    Record,
    Replica,
    ports_of,
)
from idunno.coordinator.state_machine.schema.snapshot_rows import Row

FAILURES_ALLOWED: Final = 3
"""A model fails after this many failed setups, because one or two workers may be faulty."""
type NameOf = Callable[[NodeId], str]
type IsNeeded = Callable[[str, int], bool]
"""Whether an unfinished job or an application needs that version of the model."""


class DeployRequest(Record, frozen=True):
    request: str  # the request id of a deploy or rollback
    version: int


class Rollout(Record, frozen=True):
    version: int
    percent: int  # its share of the requests; 0: it is a shadow
    # These are written from state machine version 6 on. Only features/canary/ decodes the bytes.
    rule: bytes = b""
    evidence: bytes = b""
    revision: int = 0

    def revised(self, **changes: object) -> Rollout:
        new = msgspec.structs.replace(self, **changes)
        return (
            msgspec.structs.replace(new, revision=self.revision + 1) if new != self and (self.rule or new.rule) else new
        )


class Decision(Record, frozen=True):
    """What a rule has done with a rollout, or that kept files have ended it."""

    version: int
    promoted: bool
    at_ms: int
    report: bytes  # scheduler/api/canary.py
    writer: int = 0  # the version that has written those files; it has no report then. From version 12 on


class ModelState(Record, frozen=True):
    """A deployed model (`record`), or what is remembered of a model that was undeployed."""

    model: str
    last: int  # the highest version number assigned so far
    # The serving version, or the one that is loading if none has served yet.
    record: ModelRecord | None = None
    deploys: tuple[DeployRequest, ...] = ()  # the latest ones, so that a retry finds its version
    queries_done: int = 0  # rows processed
    timing: Timing = Timing()
    # These are written from state machine version 5 on.
    others: tuple[ModelRecord, ...] = ()  # the other versions, in ascending order
    coming: int = 0  # the pending version, which takes over once it is deployed; 0: none
    trial: Rollout | None = None  # the canary or shadow
    decision: Decision | None = None  # the latest; written from state machine version 6 on
    history: History = ()  # written from state machine version 7 on
    replicas: tuple[Replica, ...] = ()  # of all its versions; written from state machine version 10 on
    last_replica: int = 0  # the highest number that one has had: a worker may still run it
    first: int = 0  # no earlier deployment of the name has had this version or a later one; from version 11 on


class RegistryState(Record, frozen=True):
    models: tuple[ModelState, ...] = ()  # in the order of their first deploy, or last undeploy
    # The highest version number of any evicted model: a new model may reuse its name.
    forgotten: int = 0


class Model:
    __slots__ = (
        "decision",
        "deploys",
        "first",
        "history",
        "last",
        "last_replica",
        "others",
        "pending",
        "record",
        "replicas",
        "rollout",
        "rows_done",
        "timing",
    )

    def __init__(self, state: ModelState) -> None:
        self.last, self.record, self.deploys = state.last, state.record, state.deploys
        self.rows_done, self.timing = state.queries_done, TimingTotal(state.timing)
        self.others = {record.version: record for record in state.others}
        self.pending, self.rollout, self.decision = state.coming, state.trial, state.decision
        self.history, self.replicas, self.last_replica = state.history, state.replicas, state.last_replica
        self.first = state.first

    def state(self, name: str) -> ModelState:
        timing, others = self.timing.record(), tuple(self.others.values())
        coming = self.pending, self.rollout, self.decision
        later = self.history, self.replicas, self.last_replica
        state = ModelState(name, self.last, self.record, self.deploys, self.rows_done, timing, others, *coming, *later)
        return msgspec.structs.replace(state, first=self.first)

    def versions(self) -> list[ModelRecord]:
        return [self.record, *self.others.values()] if self.record is not None else []

    def put(self, record: ModelRecord) -> None:
        """Store a version's record. The pending version takes over if it is deployed."""
        if self.record is None or self.record.version == record.version:
            first = record.before == NEVER_SERVED and record.state == "deployed"
            self.record = msgspec.structs.replace(record, before=0) if first else record
            return
        self.others[record.version] = record
        if record.version == self.pending and record.state == "deployed":
            old = self.record
            previous = old.version if record.before == NEVER_SERVED else record.before
            del self.others[record.version]
            self.record, self.pending = msgspec.structs.replace(record, before=previous), 0
            self.others = dict(sorted((*self.others.items(), (old.version, old))))

    def reject(self, version: int, rejected: str) -> None:
        """`rejected`: as in PastDeploy."""
        self.history = with_rejection(self.history, version, rejected)

    def abandon(self, is_needed: IsNeeded) -> None:
        """Cancel the pending version or the rollout."""
        pending = self.others.get(self.rollout.version if self.rollout is not None else self.pending)
        self.pending, self.rollout = 0, None
        if pending is not None and pending.before == NEVER_SERVED and not is_needed(pending.model, pending.version):
            del self.others[pending.version]


def with_derived_state(record: ModelRecord, name_of: NameOf, lost: str = "") -> ModelRecord:
    """Derive `state` and `reason` from the workers. `lost`: why a worker was just lost, if any.

    deployed: a worker is ready, and either none is still loading or the model was already deployed.
    failed: no worker is ready, and FAILURES_ALLOWED setups have failed since the model last served,
    or one has failed in a way that other workers would repeat, or it is denied.
    undeployed: the model is loading, has no worker, or was unloaded by a user. A failed worker is
    not waited for; the scheduler replaces it.
    """
    if record.denied:
        return msgspec.structs.replace(record, state="failed", reason=record.denied, workers=(), failures=())
    ready = any(w.state == "ready" for w in record.workers)
    pending = [name_of(w.node) for w in record.workers if w.state == "assigned"]
    if ready and record.unloaded_by:
        return msgspec.structs.replace(record, state="undeployed", reason=_unloaded_reason(record), failures=())
    if ready and (not pending or record.state == "deployed"):
        return msgspec.structs.replace(record, state="deployed", reason="", failures=())
    failed = len(record.failures)
    # The nodes that lack its key, or refuse its ports, fail first.
    may_succeed = bool(pending) and (record.is_upstream or bool(ports_of(record)))
    if not ready and not may_succeed and failed >= (1 if record.failure_is_final else FAILURES_ALLOWED):
        reason = f"{failed} workers could not set it up: {'; '.join(record.failures)}"
        return msgspec.structs.replace(record, state="failed", reason=reason)
    if record.unloaded_by:
        reason = _unloaded_reason(record)
    elif pending:
        reason = f"waiting for {', '.join(pending)} to set it up"
    elif failed:
        reason = f"could not be set up ({record.failures[-1]}), another worker is being looked for"
    elif lost:
        reason = f"its last worker is gone ({lost}), another is being looked for"
    else:
        reason = record.reason or "no worker is assigned yet"
    return msgspec.structs.replace(record, state="undeployed", reason=reason)


def reason_of(record: ModelRecord) -> str:
    """Why the model does not serve, for display. `record.reason` counts a worker's retries as
    separate workers, and cannot be fixed: nodes of all releases must store the same text."""
    if record.state != "failed" or not record.failures:
        return record.reason
    return f"no worker could set it up: {'; '.join(dict.fromkeys(record.failures))}"


def stopped_reason(record: ModelRecord) -> str:
    return f"{record.unloaded_by} has stopped it: run `idunno start {record.model}`"


def _unloaded_reason(record: ModelRecord) -> str:
    if record.configured.is_stopped:
        return stopped_reason(record)
    return f"{record.unloaded_by} has unloaded it: load it over HTTP, or deploy it again"


def snapshot_rows(state: RegistryState) -> Iterator[Row]:
    yield "registry", RegistryState(forgotten=state.forgotten), 1
    for model in state.models:
        yield "model", msgspec.structs.replace(model, others=()), _snapshot_weight(model.record)
        for record in model.others:  # each in a row of its own, because a version may be large
            yield "model", ModelState(model.model, model.last, others=(record,)), _snapshot_weight(record)


def _snapshot_weight(record: ModelRecord | None) -> int:
    if record is None:
        return 10
    return 10 + len(record.reference) // 100 + sum(1 + len(file.blocks) for file in record.files)
