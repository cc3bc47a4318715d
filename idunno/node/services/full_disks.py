"""Lets the entry of a full disk explain the problems of the models on its node."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from idunno.base.text import some_of
from idunno.coordinator.api import Attention
from idunno.coordinator.state_machine.machine_state import MachineState

_EXPLAINED: Final = ("model-failing", "model-setup", "model-unready", "model-crashes", "model-settings", "volume-copy")


def models_by_node(machine: MachineState, nodes: Container[str]) -> dict[str, set[str]]:
    """The models that have a worker on each of these nodes."""
    found: dict[str, set[str]] = {}
    for record in machine.registry.all_versions() if nodes else ():
        for worker in record.workers:
            if (name := machine.roster.name(worker.node)) in nodes:
                found.setdefault(name, set()).add(record.model)
    return found


def with_causes(entries: Sequence[Attention], models: Mapping[str, set[str]]) -> list[Attention]:
    """The entries, with the disk as the next step of those that it may have caused. `models`: by
    node. Their texts stay, because other nodes take them from the leader's list."""
    result = list(entries)
    for position, disk in enumerate(entries):
        if disk.kind != "disk-full":
            continue
        caused = {at: one for at, one in enumerate(entries) if _may_be_caused(one, disk.node, models)}
        for at, one in caused.items():
            result[at] = replace(one, command=disk.command)
        if caused:
            names = some_of(sorted({one.model for one in caused.values()}))
            why = f"{disk.why} Do that first: it may cause the problems of {names}, and a restart cannot help."
            result[position] = replace(disk, why=why)
    return result


def _may_be_caused(entry: Attention, node: str, models: Mapping[str, set[str]]) -> bool:
    is_on_node = entry.node == node if entry.node else entry.model in models.get(node, ())
    return entry.kind in _EXPLAINED and is_on_node
