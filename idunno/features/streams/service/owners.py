# Whose code sees the messages of a stream. Any user may take the name of a removed model, so a
# stream runs only while these are the users that its admin has seen.
from __future__ import annotations

from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.applications import variants


def owners_of(machine: ClusterStateMachine, name: str) -> set[str]:
    """The owner of the model, or those of the application and its models. Raises NotFound."""
    application = machine.applications.find(name)
    if application is None:
        return {machine.registry.get(name).owner}
    models = (machine.registry.find(variant.model) for variant in variants(application))
    return {application.owner, *(model.owner for model in models if model is not None)}
