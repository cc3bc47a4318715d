# The replicated state machine. It applies log entries to
# roster, namespace, registry, applications and ledger.
#
# Rule 1: The same entries make the same state machine on every node, byte for byte. So it uses no
#         clock, no random numbers, no floats, no iteration over sets, and no hash(). State machine
#         time is the largest stamp seen. It goes back only by a command that says so.
# Rule 2: A command that cannot be done is refused with a typed error, and changes only state
#         machine time. An entry that this version does not know raises an error. Then the caller
#         must stop applying, because all later entries would change an incomplete state machine.
# Rule 3: A command that touches two parts is composed by its handler (*_changes.py), with the
#         checks of both before the first change. The parts do not access each other.
from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import lru_cache
from itertools import chain
from typing import Any, Final

import msgspec
from blake3 import blake3

from idunno.base.errors import Conflict, DecodeError, IdunnoError, Incompatible
from idunno.base.ids import Index
from idunno.consensus.core.voters import decode_voters, names_voters
from idunno.coordinator.state_machine import (
    audit_rules,
    config_changes,
    domain_changes,
    file_changes,
    hand_over,
    job_changes,
    model_changes,
    ownership,
    permissions,
    reservations,
    roster_changes,
    trust,
    volume_changes,
    volume_replacements,
    volume_secondaries,
)
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState, audience_of, stored_blocks
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.applications import Applications
from idunno.coordinator.state_machine.schema.configs import ConfigTable
from idunno.coordinator.state_machine.schema.domains import DomainTable
from idunno.coordinator.state_machine.schema.length_limits import check_lengths
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION, check_not_too_old, held_input
from idunno.coordinator.state_machine.schema.team_commands import USER
from idunno.coordinator.state_machine.schema.volumes import VolumeTable
from idunno.coordinator.state_machine.state import snapshot as snapshots
from idunno.coordinator.state_machine.state.audit_log import AuditLog
from idunno.coordinator.state_machine.state.block_references import References
from idunno.coordinator.state_machine.state.ledger import Ledger
from idunno.coordinator.state_machine.state.namespace import Namespace
from idunno.coordinator.state_machine.state.recent_requests import RecentRequests
from idunno.coordinator.state_machine.state.registry import Registry
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.coordinator.state_machine.state.secrets import SecretTable
from idunno.coordinator.state_machine.state.shares import Shares
from idunno.wire.calls import Actor, Role


class Applied(msgspec.Struct, frozen=True):
    """The effect of an entry: the result of its command, or the error for its caller, and the
    effects for the subscribers."""

    result: msgspec.Struct | None = None
    error: IdunnoError | None = None
    effects: tuple[e.Effect, ...] = ()


@lru_cache(maxsize=1_024)
def _actor(name: str, role: str, key: str) -> Actor:
    """Raises ValueError for a role that this version lacks."""
    return Actor(name, Role(role), key)


class ClusterStateMachine(MachineState):
    """`supports`: the newest state machine version that it can apply; lower only in tests."""

    def __init__(self, supports: int = STATE_MACHINE_VERSION) -> None:
        super().__init__()
        self.supports = supports
        self.index = Index(0)

    def apply(self, index: Index, payload: bytes | memoryview) -> Applied:
        """Apply the log's entry `index`. A refused command is an Applied with its error.

        Raises DecodeError or Incompatible for an entry that this version does not know. Then the
        caller must apply nothing more.
        """
        assert index > self.index, f"entry {index} after {self.index}: the log is applied once and in order"
        if not payload:  # a leader's no-op
            self.index = index
            return Applied()
        if names_voters(payload):
            done = self.roster.set_voters(decode_voters(payload))
            self.index = index
            return Applied(done, None, (e.RosterChanged(),))
        entry = c.decode_entry(payload)
        command = entry.command
        try:
            caller = Caller(_actor(entry.actor, entry.role, entry.key), entry.request)
        except ValueError:
            raise DecodeError(
                f"log entry {index} was asked for by role {entry.role[:40]!r}, which this version lacks"
            ) from None
        kind = type(command)
        since = c.SINCE.get(kind, 0)
        if since or kind is c.Genesis or kind is c.RaiseVersion:
            self._check_supported(index, command, since)
        self.advance_time(entry.stamp_ms)
        self.effects = []
        try:
            check_lengths(command, caller.request)
            permissions.check(command, caller.actor, self)
            self._check_cluster_version(since)
            changes = audit_rules.changes_of(self, command, caller.actor)
            result = _APPLY[kind](self, command, caller)
            config_changes.settle_deploys(self)
            if changes:
                audit_rules.record(self, command, caller.actor, changes, result)
            if freed := self.references.freed():
                self.emit(e.BlocksFreed(freed))
            applied = Applied(result, None, tuple(self.effects))
        except Incompatible:
            raise
        except IdunnoError as error:
            assert not self.effects, f"{kind.__name__} was refused half done"
            applied = Applied(error=error)
        self.index = index
        return applied

    def _check_supported(self, index: Index, command: c.Command, since: int) -> None:
        """Raises Incompatible for a command that this release does not know. Then nothing more may
        be applied."""
        needed = since
        if isinstance(command, c.Genesis):
            needed = command.machine_version
            check_not_too_old(needed, "the log")
        elif isinstance(command, c.RaiseVersion):
            needed = command.version
        if needed > self.supports:
            raise Incompatible(
                f"log entry {index} needs state machine version {needed}, but this idunno knows only up "
                f"to {self.supports}: upgrade idunno on this node, and start it again"
            )

    def _check_cluster_version(self, needed: int) -> None:
        """Until the cluster's version is raised, every node refuses the commands of the next
        version."""
        present = self.roster.machine_version
        if needed > present:
            raise Conflict(
                f"the state machine version is {present}, but this needs {needed}: `idunno upgrade` raises it"
            )

    # -- snapshots ---------------------------------------------------------------------------------

    def capture(self, seen: Callable[[str, Any], None] | None = None) -> Iterator[bytes]:
        """The current state as a snapshot in pieces. Entries that are applied meanwhile do not
        change the pieces.

        `seen` is called with the kind and the record of every row.
        """
        head = snapshots.Head(
            snapshots.FORMAT, self.roster.machine_version, self.index, self.now_ms, self.leaps, self.void_from_ms
        )
        parts = (self.roster, self.namespace, self.registry, self.applications, self.ledger, self.recent)
        tables = (self.shares, self.audit, self.secrets, self.configs, self.volumes, self.domain)
        rows = [part.capture() for part in (*parts, *tables)]
        return snapshots.encode(head, chain.from_iterable(rows), seen)

    @classmethod
    def restored(cls, reader: snapshots.Reader, supports: int = STATE_MACHINE_VERSION) -> ClusterStateMachine:
        """Restore a snapshot that was read to its end. Raises Corrupt, DecodeError,
        Incompatible."""
        reader.finish()
        if reader.head.machine_version > supports:
            raise Incompatible(
                f"the snapshot has state machine version {reader.head.machine_version}, but this idunno "
                f"knows only up to {supports}: upgrade it"
            )
        machine = cls(supports)
        machine.index, machine.now_ms = Index(reader.head.index), reader.head.now_ms
        machine.leaps, machine.void_from_ms = reader.head.leaps, reader.head.void_from_ms
        machine.roster = Roster(reader.roster())
        machine.namespace = Namespace(reader.namespace())
        machine.applications = Applications(reader.rows["application"])
        machine.registry = Registry(reader.registry(), machine.applications)
        machine.ledger = Ledger(reader.ledger())
        machine.recent = RecentRequests(reader.recent())
        machine.shares = Shares(reader.rows["share"])
        machine.audit = AuditLog(reader.rows["audit"])
        machine.secrets = SecretTable(reader.rows["secret"])
        machine.configs = ConfigTable(reader.rows["config"], reader.rows["former-host"])
        last_volume = max(reader.rows["volume-id"], default=0)
        machine.volumes = VolumeTable(reader.rows["volume"], last_volume, reader.rows["deleted-volume"])
        machine.domain = DomainTable(reader.rows["domain"], reader.rows["orders"], reader.rows["certificate"])
        machine.references = machine.recount()
        return machine

    def become(self, other: ClusterStateMachine) -> ClusterStateMachine:
        """Take over the state of `other` in place, so that all references to this object see it.
        Returns the old state."""
        was = ClusterStateMachine.__new__(ClusterStateMachine)
        vars(was).update(vars(self))
        vars(self).update(vars(other))
        return was

    def free(self) -> None:
        """Free the memory in steps, when this state machine is no longer used."""
        self.namespace.free()
        self.references.free()

    def recount(self) -> References:
        """The references, counted again from the parts. They must equal `references`."""
        counted = References()
        for name, record in self.namespace.each():
            counted.add(stored_blocks(record), audience_of(name, record.owner))
        for entry in self.namespace.trash.entries.values():
            for record in entry.versions:
                counted.add(stored_blocks(record), audience_of(entry.name, record.owner))
        for model in self.registry.all_versions():
            counted.add_version(model)
        for job in self.ledger.jobs():
            counted.add(() if job.input_small else held_input(job), (USER, job.client))
        return counted

    def digest(self) -> bytes:
        """32 bytes that are equal on all nodes at the same index. This costs as much as a
        snapshot."""
        hasher = blake3()
        for piece in self.capture():
            hasher.update(piece)
        return hasher.digest()


_APPLY: Final[Handlers] = {
    **roster_changes.HANDLERS,
    **file_changes.HANDLERS,
    **model_changes.HANDLERS,
    **job_changes.HANDLERS,
    **reservations.HANDLERS,
    **ownership.HANDLERS,
    **hand_over.HANDLERS,
    **config_changes.HANDLERS,
    **volume_changes.HANDLERS,
    **volume_replacements.HANDLERS,
    **volume_secondaries.HANDLERS,
    **domain_changes.HANDLERS,
    **trust.HANDLERS,
    **audit_rules.HANDLERS,
}
