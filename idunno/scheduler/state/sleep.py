"""Whether a version sleeps, as reported to users."""

from __future__ import annotations

import msgspec

from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import ModelRecord
from idunno.scheduler.api.calls import ModelInfo
from idunno.scheduler.core.dispatch.sleepers import Sleepers


class SleepState(msgspec.Struct, frozen=True):
    """As in ModelInfo."""

    asleep: bool = False
    wake_s: float = 0.0
    why_awake: str = ""


def sleep_state(machine: ClusterStateMachine, record: ModelRecord, sleepers: Sleepers) -> SleepState:
    key, present = (record.model, record.version), machine.roster.present_nodes()
    nodes = [worker.node for worker in record.workers if worker.state == "ready" and worker.node in present]
    reports = [sleepers.report(node, key) for node in nodes]
    obstacles = {report.obstacle for report in reports if report is not None and report.obstacle}
    return SleepState(
        asleep=bool(nodes) and all(sleepers.is_asleep(node, key) for node in nodes),
        wake_s=sleepers.wake_ms(key) / 1000,
        why_awake="; ".join(sorted(obstacles)),
    )


def sleep_states(machine: ClusterStateMachine, sleepers: Sleepers) -> dict[str, SleepState]:
    """By model, of the serving versions that may sleep."""
    records = (record for record in machine.registry.each() if record.configured.sleep_after)
    return {record.model: sleep_state(machine, record, sleepers) for record in records}


def with_sleep(info: ModelInfo, machine: ClusterStateMachine, record: ModelRecord, sleepers: Sleepers) -> ModelInfo:
    """`info` with what the workers have told the scheduler."""
    if not info.sleep_after_s:
        return info
    key, state = (record.model, record.version), sleep_state(machine, record, sleepers)
    asleep_on = {machine.roster.name(one.node) for one in record.workers if sleepers.is_asleep(one.node, key)}
    workers = [msgspec.structs.replace(one, asleep=one.node in asleep_on) for one in info.workers]
    return msgspec.structs.replace(
        info, workers=workers, asleep=state.asleep, wake_s=state.wake_s, why_awake=state.why_awake
    )
