"""Whether a deployment sleeps, as reported to users."""

from __future__ import annotations

import msgspec

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import ModelRecord
from idunno.scheduler.api.calls import ModelInfo
from idunno.scheduler.core.common.messages import Sleeper
from idunno.scheduler.core.dispatch.sleepers import Sleepers


class SleepState(msgspec.Struct, frozen=True):
    """As in ModelInfo."""

    asleep: bool = False
    wake_s: float = 0.0
    why_awake: str = ""


def sleep_state(machine: ClusterStateMachine, record: ModelRecord, sleepers: Sleepers) -> SleepState:
    """The state of the whole name; `record` is its serving version. A worker that is away, silent
    or still setting up has no report, and may have a process."""
    reports = [report for _, report in _reports(machine, record.model, sleepers)]
    obstacles = {report.obstacle for report in reports if report is not None and report.obstacle}
    return SleepState(
        asleep=bool(reports) and all(report is not None and report.is_asleep for report in reports),
        wake_s=sleepers.wake_ms((record.model, record.version)) / 1000,
        why_awake="; ".join(sorted(obstacles)),
    )


def _reports(machine: ClusterStateMachine, model: str, sleepers: Sleepers) -> list[tuple[NodeId, Sleeper | None]]:
    """One for each worker of each version in use."""
    return [
        (worker.node, sleepers.report(worker.node, (model, record.version)))
        for record in machine.versions_in_use(model)
        for worker in record.workers
        if worker.state != "failed"
    ]


def sleep_states(machine: ClusterStateMachine, sleepers: Sleepers) -> dict[str, SleepState]:
    """By model, of the serving versions that may sleep."""
    records = (record for record in machine.registry.each() if record.configured.sleep_after)
    return {record.model: sleep_state(machine, record, sleepers) for record in records}


def with_sleep(info: ModelInfo, machine: ClusterStateMachine, record: ModelRecord, sleepers: Sleepers) -> ModelInfo:
    """`info` with what the workers have told the scheduler."""
    if not info.sleep_after_s:
        return info
    state, reports = sleep_state(machine, record, sleepers), _reports(machine, record.model, sleepers)
    maybe_awake = {node for node, report in reports if report is None or not report.is_asleep}
    asleep_on = {machine.roster.name(node) for node, _ in reports if node not in maybe_awake}
    workers = [msgspec.structs.replace(one, asleep=one.node in asleep_on) for one in info.workers]
    return msgspec.structs.replace(
        info, workers=workers, asleep=state.asleep, wake_s=state.wake_s, why_awake=state.why_awake
    )
