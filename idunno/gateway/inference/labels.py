# The classes that name the columns of a response as a table.
from __future__ import annotations

from idunno.gateway.applications.core.runs import ApplicationResponse
from idunno.gateway.inference.core.request import Outputs
from idunno.gateway.inference.service import InferenceService


def labels_of(service: InferenceService, model: str, outputs: Outputs) -> tuple[str, ...]:
    """The classes of the model that responded. Of an application: if its models agree on them."""
    served = [(model, outputs.version)]
    if isinstance(outputs, ApplicationResponse):
        served = [(name, int(version)) for name, _, version in (one.rpartition("@") for one in outputs.variants)]
        plan = service.applications.plans.get(model)
        if plan is not None and plan.stages and plan.stages[-1].mode == "mean":  # it has the first member's order
            served = served[-len(plan.stages[-1].serving) :][:1]
    found = set[tuple[str, ...]]()
    for name, version in served:
        route = service.applications.route(name, version)
        found.add(route.signature.labels if route and route.signature else ())
    found.discard(())
    return found.pop() if len(found) == 1 else ()
