"""Whether a link leads to its target at present."""

from __future__ import annotations

from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.models.hosted.links import links_in


def why_closed(machine: MachineState, caller: str, target: str) -> str:
    """Why the deployment `caller` may not call `target`; "" if it may."""
    settings, serving = machine.configs.record(caller), machine.registry.find(target)
    link = next((one for one in links_in(settings.config.links) if one.target == target), None)
    if link is None:
        return f"{caller} has no link to {target}: see `idunno config {caller}`"
    if serving is None:
        return f"{caller} has a link to {target}, which is not deployed: see `idunno models`"
    if target in settings.awaited:
        return (
            f"the link from {caller} to {target} is closed, because another user has taken that name: "
            f"`idunno config {caller} --link {link}` accepts the deployment of {serving.owner}"
        )
    return ""


def linked_from(machine: MachineState, target: str) -> list[str]:
    """The names whose links lead to `target`, sorted."""
    callers = (one.model for one in machine.configs.calling(target))
    return sorted(caller for caller in callers if not why_closed(machine, caller, target))
