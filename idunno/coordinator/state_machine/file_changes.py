# Command handlers for files and the trash. The rules of machine.py apply.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.errors import NotFound
from idunno.base.ids import check_file_name
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState, audience_of
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.names import ACCURACY, SCHEDULES, SYSTEM, job_of, lines_name
from idunno.coordinator.state_machine.schema.records import Block
from idunno.coordinator.state_machine.schema.results import Done, FileGone, Purged, PutDone, Restored
from idunno.coordinator.state_machine.schema.team_commands import FILE, SCHEDULE
from idunno.coordinator.state_machine.state.trash import RetentionRule
from idunno.wire.calls import Role


def _owner(machine: MachineState, name: str, caller: Caller) -> str:
    """Converted results belong to their job's client, as the stored ones do. Only nodes may write
    them, and only a job of state machine version 6 has options."""
    job = machine.ledger.find(job_of(name) or "")
    return job.client if job is not None and job.options and name.startswith(lines_name(job.job)) else caller.actor.name


def _kept_owner(machine: MachineState, name: str, caller: Caller) -> str:
    """A co-owner's put leaves a file to its owner. Empty for any other put."""
    current = None if name.startswith(SYSTEM) else machine.namespace.find(name)
    return current.owner if current and caller.actor.name in machine.shares.co_owners(FILE, name, current.owner) else ""


def _drop_earlier(machine: MachineState, name: str) -> None:
    """Files about accuracy are rewritten all the time, and retention rules skip system files."""
    if name.startswith(ACCURACY):
        machine.release_blocks(machine.namespace.drop_earlier(name, machine.now_ms), name)


def _begin_put(machine: MachineState, command: c.BeginPut, caller: Caller) -> msgspec.Struct:
    return machine.namespace.begin(command, _owner(machine, command.name, caller), machine.now_ms)


def _commit_put(machine: MachineState, command: c.CommitPut, caller: Caller) -> PutDone:
    put = machine.namespace.open_put(command.put)
    kept = _kept_owner(machine, command.name, caller)
    done = machine.namespace.commit(command, _owner(machine, command.name, caller), machine.now_ms, kept)
    if put is not None:
        machine.references.add(
            command.blocks, audience_of(put.name, machine.namespace.version(put.name, done.version).owner)
        )
        machine.emit(e.VersionMade(command.name, done.version, command.blocks))
        _drop_earlier(machine, command.name)
    return done


def _abort_put(machine: MachineState, command: c.AbortPut, caller: Caller) -> Done:
    return machine.namespace.abort(command.put)


def _put_small(machine: MachineState, command: c.PutSmall, caller: Caller) -> PutDone:
    retry = machine.namespace.made(command.put) is not None
    kept = _kept_owner(machine, command.name, caller)
    done = machine.namespace.put_small(command, _owner(machine, command.name, caller), machine.now_ms, kept)
    if not retry:
        block = Block(command.block, len(command.content))  # `put_small` has checked the block
        made = e.VersionMade(command.name, done.version, (block,))
        machine.effects += (e.KeepSmall(block.block, command.content), made)
        _drop_earlier(machine, command.name)
    return done


def _link_file(machine: MachineState, command: c.LinkFile, caller: Caller) -> PutDone:
    name = check_file_name(command.name, system=True)
    if (current := machine.namespace.find(name)) is not None:
        return PutDone(name, current.version, current.size, current.created_ms)
    source = machine.namespace.find(command.source)
    if source is None or source.owner != caller.actor.name or source.small:
        raise NotFound(f"{caller.actor.name} has stored no blocks as {command.source[:200]}: put the content")
    done = machine.namespace.add(name, source.size, source.blocks, source.owner, "", machine.now_ms, small=False)
    machine.references.add(source.blocks, audience_of(name, source.owner))
    machine.emit(e.VersionMade(name, done.version, source.blocks))
    return done


def _delete_file(machine: MachineState, command: c.DeleteFile, caller: Caller) -> FileGone:
    if command.name.startswith(ACCURACY) and machine.namespace.find(command.name) is not None:
        machine.remove_files([command.name])  # a busy model would leave a tombstone each second
        return FileGone(command.name, 1)
    if (earlier := machine.namespace.deleted_by(command.name, caller.request)) is not None:
        return earlier
    kind = c.REPEATED_AS[c.DeleteFile]
    if machine.recent.has(kind, command.name, "", caller.request):
        # The file was put and deleted again since, so the number of versions is unknown.
        return FileGone(command.name, 0)
    last_request = machine.namespace.last_deletion(command.name)
    done, versions, gone = machine.namespace.delete(command.name, caller.request, caller.actor.name, machine.now_ms)
    machine.recent.add(kind, command.name, "", last_request)
    machine.emit(e.FileDeleted(command.name, versions))
    machine.release_blocks(gone, command.name)
    if command.name.startswith(SCHEDULES) and command.name.endswith(".json"):
        machine.shares.forget(SCHEDULE, command.name.removeprefix(SCHEDULES).removesuffix(".json"))
    return done


def _set_retention(machine: MachineState, command: c.SetRetention, caller: Caller) -> Done:
    owner = "" if caller.actor.may(Role.ADMIN) else caller.actor.name
    rule = RetentionRule(command.prefix, owner, command.versions, command.age_ms)
    # If a retry set the rule a second time, it would undo what another party set in between.
    return machine.once(
        command,
        command.prefix,
        caller,
        lambda: machine.emit_if(machine.namespace.retention.set(rule), e.RetentionChanged()),
    )


def _expire(machine: MachineState, command: c.Expire, caller: Caller) -> Done:
    done, gone = machine.namespace.expire(command.name, command.versions, caller.actor.name, machine.now_ms)
    machine.release_blocks(gone)
    return done


def _restore_trash(machine: MachineState, command: c.RestoreTrash, caller: Caller) -> Restored:
    kind = c.REPEATED_AS[c.RestoreTrash]
    if machine.recent.has(kind, command.name, caller.actor.name, caller.request):
        return Restored(command.name, 0, changed=False)
    owners = [entry.owner for entry in machine.namespace.trash.of(command.name)]
    has_all = all(machine.shares.allows(caller.actor, FILE, command.name, owner) for owner in owners)
    count = machine.namespace.restore(command.name, None if has_all else caller.actor.name)
    machine.recent.add(kind, command.name, caller.actor.name, caller.request)
    return Restored(command.name, count)


def _purge(machine: MachineState, command: c.Purge, caller: Caller) -> Purged:
    gone = machine.namespace.purge(command.entries, machine.now_ms)
    machine.release_blocks(gone)
    return Purged(len(gone), sum(record.size for record in gone), changed=bool(gone))


def _remove_orphan(machine: MachineState, command: c.RemoveOrphan, caller: Caller) -> Done:
    current = machine.namespace.find(command.name)
    if current is None or current.version != command.version or not machine.is_orphan(command.name):
        # It was submitted or deployed at the last moment, or put again.
        return Done(changed=False)
    machine.remove_files([command.name])
    return Done()


HANDLERS: Final[Handlers] = {
    c.BeginPut: _begin_put,
    c.CommitPut: _commit_put,
    c.AbortPut: _abort_put,
    c.PutSmall: _put_small,
    c.LinkFile: _link_file,
    c.DeleteFile: _delete_file,
    c.SetRetention: _set_retention,
    c.Expire: _expire,
    c.RestoreTrash: _restore_trash,
    c.Purge: _purge,
    c.RemoveOrphan: _remove_orphan,
}
