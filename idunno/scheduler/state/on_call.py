# The models that workers keep loaded however long they are idle, as long as there is memory.
from __future__ import annotations

from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import counts_of, has_one_process


class ModelsOnCall:
    """Those with a minimum of workers, and those for which a load costs more than its time: an
    application may return its default instead, a canary is judged by its latency, and an app with
    one process loses its state. One that may sleep is never on call."""

    def __init__(self, machine: ClusterStateMachine) -> None:
        self._machine = machine

    def __contains__(self, model: object) -> bool:
        registry, name = self._machine.registry, str(model)
        record = registry.find(name)
        if record is None or record.configured.sleep_after:
            return False
        return bool(
            counts_of(record).minimum
            or has_one_process(record)
            or registry.rollout(name)
            or self._machine.applications.is_called(name)
        )
