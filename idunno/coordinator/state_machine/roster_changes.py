# Command handlers for nodes, users, keys and time. The rules of machine.py apply.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.errors import Conflict
from idunno.base.ids import Index
from idunno.coordinator.state_machine import hand_over, trust
from idunno.coordinator.state_machine.domain_changes import mark_keys_exposed
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState
from idunno.coordinator.state_machine.ownership import claim, first_owners, owner_of
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema import key_commands
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.schema.team_commands import MODEL, USER
from idunno.coordinator.state_machine.state.leaps import VOID_MS, with_leap
from idunno.coordinator.state_machine.state.roster import TOKEN_KEPT_MS, TOKENS_MAX
from idunno.coordinator.state_machine.volume_changes import check_removal
from idunno.coordinator.state_machine.volume_secondaries import drop_removed
from idunno.models.hosted.config import NO_CONFIG


def _genesis(machine: MachineState, command: c.Genesis, caller: Caller) -> Done:
    return machine.emit_if(machine.roster.begin(command, machine.now_ms), e.RosterChanged())


def _add_node(machine: MachineState, command: c.AddNode, caller: Caller) -> msgspec.Struct:
    return machine.emit_if(machine.roster.add_node(command.node, command.token, machine.now_ms), e.RosterChanged())


def _update_node(machine: MachineState, command: c.UpdateNode, caller: Caller) -> Done:
    return machine.emit_if(machine.roster.update_node(command, machine.now_ms), e.RosterChanged())


def _set_presence(machine: MachineState, command: c.SetPresence, caller: Caller) -> Done:
    done = machine.roster.set_presence(command.node, command.presence, command.boot, command.reason, machine.now_ms)
    return machine.emit_if(done, e.RosterChanged())


def _remove_node(machine: MachineState, command: c.RemoveNode, caller: Caller) -> Done:
    def remove() -> Done:
        check_removal(machine, command.node)
        machine.roster.remove_node(command.node)
        drop_removed(machine, command.node)
        mark_keys_exposed(machine)
        machine.emit(e.RosterChanged())
        for model in machine.registry.remove_node(command.node, machine.roster.name):
            machine.emit(e.ModelChanged(model))
        return Done()

    return machine.once(command, command.node, caller, remove)


def _pause_node(machine: MachineState, command: c.PauseNode, caller: Caller) -> Done:
    def pause() -> Done:
        return machine.emit_if(machine.roster.pause(command, caller.actor.name, machine.now_ms), e.RosterChanged())

    return machine.once(command, command.node, caller, pause)


def _renew_cluster_key(machine: MachineState, command: c.RenewClusterKey, caller: Caller) -> Done:
    return machine.emit_if(machine.roster.renew_key(command.cluster_key), e.RosterChanged())


def _raise_version(machine: MachineState, command: c.RaiseVersion, caller: Caller) -> Done:
    return machine.emit_if(machine.roster.raise_version(command.version), e.RosterChanged())


def _set_time_back(machine: MachineState, command: c.SetTimeBack, caller: Caller) -> Done:
    to_ms = command.to_ms
    if not 0 < to_ms < machine.now_ms:
        raise Conflict(f"machine time is {machine.now_ms} ms: it can only be set back, so not to {to_ms}")
    undone = tuple(leap for leap in machine.leaps if leap[0] > to_ms)
    machine.leaps = machine.leaps[: len(machine.leaps) - len(undone)]
    # The wrong clocks may not explain all of these leaps: the cluster may also have been off.
    # That part stays a leap.
    if undone:
        began_ms = undone[0][0] - undone[0][1]
        off_ms = sum(length_ms for _, length_ms in undone) - (machine.now_ms - to_ms)
        machine.leaps = with_leap(machine.leaps, began_ms, began_ms + off_ms)
    machine.roster.set_time_back(machine.now_ms, to_ms, undone)
    for part in (machine.namespace, machine.registry, machine.ledger, machine.audit):
        part.set_time_back(to_ms)
    # Entries that the leader stamped before this one was applied are still in flight, and their
    # stamps are ignored. The next stamp of an idle cluster may be later than all of these, and then
    # it counts.
    machine.void_from_ms = max((machine.now_ms + to_ms) // 2, machine.now_ms - VOID_MS // 2)
    machine.now_ms = to_ms
    return Done()


def _take_digest(machine: MachineState, command: c.TakeDigest, caller: Caller) -> Done:
    machine.emit(e.DigestDue())
    return Done()


def _confirm_digest(machine: MachineState, command: c.ConfirmDigest, caller: Caller) -> Done:
    machine.emit(e.DigestTold(Index(command.index), command.digest))
    return Done()


def _add_user(machine: MachineState, command: c.AddUser, caller: Caller) -> msgspec.Struct:
    added = machine.roster.add_user(command.user, command.token, machine.now_ms)
    trust.enforce(machine, command.user.name)  # a user who becomes an admin needs no grant
    return machine.emit_if(added, e.RosterChanged())


def _revoke_user(machine: MachineState, command: c.RevokeUser, caller: Caller) -> Done:
    def revoke() -> Done:
        done = machine.roster.revoke_user(command.name, machine.now_ms, keep_name=command.keep_name)
        machine.emit_if(done, e.RosterChanged())
        machine.shares.remove_user(command.name)
        hand_over.on_revoked(machine, command.name)
        trust.enforce(machine, command.name)
        if machine.roster.user(command.name) is None:
            machine.shares.forget(USER, command.name)
            machine.emit_if(machine.namespace.retention.free(command.name), e.RetentionChanged())
        return done

    return machine.once(command, command.name, caller, revoke)


def _grant_ports(machine: MachineState, command: c.GrantPorts, caller: Caller) -> Done:
    done = machine.roster.grant_ports(command.user, command.ports, remove=command.remove)
    trust.enforce(machine, command.user)
    return machine.emit_if(done, e.RosterChanged())


def _add_token(machine: MachineState, command: c.AddToken, caller: Caller) -> Done:
    return machine.roster.add_token(command.token, caller.actor.name, _forgotten_before_ms(machine))


def _revoke_token(machine: MachineState, command: c.RevokeToken, caller: Caller) -> Done:
    done, token = machine.roster.revoke_token(command.token, machine.now_ms), machine.roster.token(command.token)
    return machine.emit_if(done, e.RosterChanged()) if token is not None and token.user else done


def _add_key(machine: MachineState, command: c.AddKey, caller: Caller) -> Done:
    user, shared = command.user.name, command.key.models if command.user.is_ci else ()
    for model in shared:
        machine.shares.check_room(MODEL, model, user)
    before_ms = _forgotten_before_ms(machine)
    done = machine.roster.add_key(command.key, command.user, caller.actor.name, machine.now_ms, before_ms)
    for model in shared if done.changed else ():
        if not owner_of(machine, MODEL, model):
            claim(machine, model, *first_owners(machine, SetConfig(model, NO_CONFIG), caller.actor))
        if owner_of(machine, MODEL, model) != user:
            machine.shares.share(MODEL, model, user)
    return machine.emit_if(done, e.RosterChanged())


def _forgotten_before_ms(machine: MachineState) -> int:
    """Tokens and keys that have ended stay listed for a while, unless their room is needed."""
    is_full = machine.roster.machine_version >= 7 and len(machine.roster.tokens()) >= TOKENS_MAX
    return machine.now_ms if is_full else machine.since(TOKEN_KEPT_MS, machine.now_ms)


def _note_key_use(machine: MachineState, command: key_commands.NoteKeyUse, caller: Caller) -> Done:
    for key, used_ms in command.used:
        machine.roster.note_use(key, min(used_ms, machine.now_ms))
    return Done()


HANDLERS: Final[Handlers] = {
    c.Genesis: _genesis,
    c.AddNode: _add_node,
    c.UpdateNode: _update_node,
    c.SetPresence: _set_presence,
    c.RemoveNode: _remove_node,
    c.PauseNode: _pause_node,
    c.RenewClusterKey: _renew_cluster_key,
    c.RaiseVersion: _raise_version,
    c.SetTimeBack: _set_time_back,
    c.TakeDigest: _take_digest,
    c.ConfirmDigest: _confirm_digest,
    c.AddUser: _add_user,
    c.RevokeUser: _revoke_user,
    c.GrantPorts: _grant_ports,
    c.AddToken: _add_token,
    c.RevokeToken: _revoke_token,
    c.AddKey: _add_key,
    key_commands.NoteKeyUse: _note_key_use,
}
