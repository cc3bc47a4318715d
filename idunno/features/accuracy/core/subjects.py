"""What is tracked: a model under its name, or an application as `app:NAME`.

The rest of this feature calls both `model`. An application's predictions have the version 0.
"""

from __future__ import annotations

from idunno.base.ids import APPLICATION_PREFIX
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord
from idunno.coordinator.state_machine.schema.records import ModelRecord


def subject_of(machine: ClusterStateMachine, name: str) -> str:
    """For a name that a user has given: the model, or else the application. Raises NotFound."""
    bare = name.removeprefix(APPLICATION_PREFIX)
    if bare != name or (machine.registry.find(name) is None and machine.applications.find(name) is not None):
        return APPLICATION_PREFIX + machine.applications.get(bare).name
    return machine.registry.get(name).model


def find_application(machine: ClusterStateMachine, subject: str) -> ApplicationRecord | None:
    bare = subject.removeprefix(APPLICATION_PREFIX)
    return machine.applications.find(bare) if bare != subject else None


def find_record(machine: ClusterStateMachine, subject: str) -> ModelRecord | ApplicationRecord | None:
    return machine.registry.find(subject) or find_application(machine, subject)
