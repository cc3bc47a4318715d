"""Has the workers keep what an app has just written, before a command decides on its volume."""

from __future__ import annotations

from typing import Final

from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.features.discarded.service.survey import Inventory, Survey
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.scheduler.state.unconfined import runs_code
from idunno.wire.calls import Method, Role

KEEP_S: Final = 45.0
"""A container may take 30 s to list its changes."""

OWN_SETTLE: Final = Method("discarded.own-settle", ByModel, Inventory, Role.NODE, provisional=True)


def may_have_data(machine: MachineState, model: str) -> bool:
    """Whether the name may have files that matter. An earlier version may have left a set."""
    has_code = any(runs_code(one.runtime) for one in machine.registry.versions(model))
    return has_code and not machine.configs.of(model).ephemeral


async def settle(node: NodeContext, model: str, timeout_s: float) -> Survey:
    """What the nodes have once their workers have checked it. Only a node that has just named a
    process or a set gets the time for that, so a silent one costs little. Raises as a read does."""
    if not may_have_data(node.machine, model):
        return Survey(node.machine, model, {})
    survey = await Survey.of(node, model)
    involved = {one for one, _ in (*survey.running, *survey.ending, *survey.sets)}
    if not involved:
        return survey
    settled, _ = await node.call_all(involved, OWN_SETTLE, ByModel(model), timeout_s=min(KEEP_S, timeout_s))
    return Survey(await node.cluster.read(timeout_s), model, survey.inventories | settled)
