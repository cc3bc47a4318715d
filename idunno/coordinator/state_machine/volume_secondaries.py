"""The handlers for the secondary of a volume (decision 126). The rules of machine.py apply.

Rule 1: A pairing has at most one secondary, and ends once: by a drop or by the promotion. So a
        holder that has seen the next pairing knows that its secondary can never take over.
Rule 2: Only the recorded secondary promotes itself, since only it knows that it has all files, and
        when the holder's lease ends. The holder's presence decides nothing here.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState
from idunno.coordinator.state_machine.reservations import may_be_worker
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.state.registry import ERROR_MAX
from idunno.coordinator.state_machine.volume_changes import (
    check_no_replacement,
    current,
    held,
    next_epoch,
    start_again,
    store,
)


def _add(machine: MachineState, command: v.AddSecondary, caller: Caller) -> Done:
    volume, node = held(machine, command, caller), machine.roster.node(command.node)
    if command.pairing != volume.pairing or volume.secondary not in (None, node.node):
        raise Conflict(f"{node.name} was dropped as the secondary of {volume.model} meanwhile: fill it again")
    if node.node == volume.holder or not volume.is_open:
        raise Conflict(f"{node.name} cannot be the secondary of {volume.model}: that needs an open volume elsewhere")
    check_no_replacement(volume)
    volume = replace(volume, no_secondary="", is_obstructed=False, filling=None, unpaired_ms=0)
    if 0 < len(command.directory) <= v.DIRECTORY_CHARACTERS_MAX and command.directory not in volume.directories:
        volume = replace(volume, directories=(*volume.directories, command.directory)[-v.DIRECTORIES_KEPT :])
    return store(machine, replace(volume, secondary=node.node, secondary_name=node.name))


def _drop(machine: MachineState, command: v.DropSecondary, caller: Caller) -> Done:
    volume = current(machine, command)
    if command.pairing != volume.pairing:
        return Done(changed=False)
    if caller.actor.name != volume.secondary:
        held(machine, command, caller)
    return store(machine, volume.in_next_pairing(command.why[:ERROR_MAX], machine.now_ms))


def drop_removed(machine: MachineState, node: NodeId) -> None:
    """The node is no member any more."""
    for volume in machine.volumes.mirrored_by(node):
        store(machine, volume.in_next_pairing(f"{volume.secondary_name} has left the cluster", machine.now_ms))


def _yield(machine: MachineState, command: v.YieldVolume, caller: Caller) -> Done:
    volume = held(machine, command, caller)
    if command.pairing != volume.pairing:
        return Done(changed=False)
    if volume.secondary is None:  # a delayed AddSecondary must fail
        return store(machine, volume.in_next_pairing(volume.no_secondary, machine.now_ms))
    return store(machine, replace(volume, is_yielded=True))


def _report(machine: MachineState, command: v.ReportSecondary, caller: Caller) -> Done:
    volume = held(machine, command, caller)
    if command.pairing != volume.pairing or volume.secondary is not None:
        return Done(changed=False)
    filling = machine.roster.node(command.filling).node if command.filling is not None else None
    why = command.why[:ERROR_MAX]
    return store(machine, replace(volume, no_secondary=why, is_obstructed=command.is_obstructed, filling=filling))


def _promote(machine: MachineState, command: v.PromoteSecondary, caller: Caller) -> Done:
    old = current(machine, command)
    if old.secondary is None or (old.secondary, old.pairing) != (caller.actor.name, command.pairing):
        raise Conflict(f"this node is not the secondary of {old.model} any more: see `idunno volume show {old.model}`")
    new = replace(
        next_epoch(machine, old, old.secondary, old.source),
        is_open=True,
        promoted_epochs=(*old.promoted_epochs, old.epoch)[-v.PROMOTIONS_KEPT :],
        promoted_pairing=old.pairing,
        unpaired_ms=machine.now_ms,
        no_secondary=f"{old.secondary_name} has just taken over from {old.holder_name}",
    )
    machine.volumes.put(new)
    start_again(machine, new.model)
    _assign(machine, new.model, old.secondary)
    return Done()


def _assign(machine: MachineState, model: str, holder: NodeId) -> None:
    """The scheduler would do the same, but a round later. It alone reserves GPUs."""
    for record in machine.volume_versions(model):
        is_wanted = record.configured.has_volume and record.state != "failed" and not record.unloaded_by
        if is_wanted and may_be_worker(machine, model, record.version, holder):
            machine.registry.assign(model, record.version, holder, machine.roster.name, machine.now_ms)


HANDLERS: Final[Handlers] = {
    v.AddSecondary: _add,
    v.DropSecondary: _drop,
    v.YieldVolume: _yield,
    v.PromoteSecondary: _promote,
    v.ReportSecondary: _report,
}
