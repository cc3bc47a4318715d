# An application as clients see it, and as the
# state machine stores it.
from __future__ import annotations

import math
from typing import TYPE_CHECKING

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.ids import APPLICATION_PREFIX
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, check_application
from idunno.coordinator.state_machine.schema.names import tracking_name
from idunno.scheduler.api.applications import Application, Stage

if TYPE_CHECKING:
    from idunno.coordinator.state_machine.machine import ClusterStateMachine


def record_of(application: Application) -> ApplicationRecord:
    """Raises InvalidArgument."""
    record = ApplicationRecord(
        name=application.name,
        stages=tuple(map(_stage_record, application.stages)),
        labels=tuple(sorted(application.labels.items())),
        input_type=application.input_type,
        latency_us=thousandths("the latency SLO", application.latency_ms),
        default="" if application.default is None else msgspec.json.encode(application.default).decode(),
        cache_s=application.cache_s,
        durable=application.durable,
    )
    check_application(record)
    return record


def _stage_record(stage: Stage) -> StageRecord:
    weights = [repr(float(weight)) for weight in stage.weights]
    return msgspec.convert(msgspec.to_builtins(stage) | {"weights": weights}, StageRecord)


def application_of(record: ApplicationRecord) -> Application:
    return Application(
        name=record.name,
        stages=msgspec.convert(msgspec.to_builtins(record.stages), list[Stage], strict=False),
        labels=dict(record.labels),
        input_type=record.input_type,
        latency_ms=record.latency_us / 1000,
        default=msgspec.json.decode(record.default or "null"),
        cache_s=record.cache_s,
        durable=record.durable,
        owner=record.owner,
        awaited=[model for model, _ in record.awaited],
    )


def with_tracking(machine: ClusterStateMachine, record: ApplicationRecord) -> Application:
    is_tracked = machine.namespace.find(tracking_name(APPLICATION_PREFIX + record.name)) is not None
    return msgspec.structs.replace(application_of(record), tracked=is_tracked)


def thousandths(what: str, value: float) -> int:
    if not (math.isfinite(value) and 0 <= value < 1e12):
        raise InvalidArgument(f"{what} cannot be {value:g}")
    return round(value * 1000)
