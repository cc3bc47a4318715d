"""What is tracked: a model under its name, or an application as `app:NAME`.

The rest of this feature calls both `model`. An application's predictions have the version 0.
"""

from __future__ import annotations

from idunno.base.ids import APPLICATION_PREFIX, application_named
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord
from idunno.coordinator.state_machine.schema.records import ModelRecord
from idunno.formats.ensembles import CLASS_PARTS, MODES


def subject_of(machine: ClusterStateMachine, name: str) -> str:
    """For a name that a user has given: the model, or else the application. Raises NotFound."""
    if application := application_named(name, machine.registry, machine.applications):
        return APPLICATION_PREFIX + machine.applications.get(application).name
    return machine.registry.get(name).model


def find_application(machine: ClusterStateMachine, subject: str) -> ApplicationRecord | None:
    bare = subject.removeprefix(APPLICATION_PREFIX)
    return machine.applications.find(bare) if bare != subject else None


def find_record(machine: ClusterStateMachine, subject: str) -> ModelRecord | ApplicationRecord | None:
    return machine.registry.find(subject) or find_application(machine, subject)


def deciders_of(machine: ClusterStateMachine, subject: str) -> list[tuple[str, int]]:
    """The models and versions whose classes an application returns."""
    application = find_application(machine, subject)
    if application is None or not application.stages:
        return []
    last = application.stages[-1]
    if last.output not in CLASS_PARTS:
        return []
    return [
        (variant.model, variant.version or serving.version)
        for variant in (last.variants[:1] if last.mode in MODES else last.variants)
        if not variant.shadow and (serving := machine.registry.find(variant.model)) is not None
    ]
