# idunno/coordinator/machine/machine.py: the replicated state machine. It applies log entries to
# roster, namespace, registry, applications and ledger.
#
# Rule 1: The same entries make the same machine on every node, byte for byte. So it uses no clock,
#         no random numbers, no floats, no iteration over sets, and no hash(). Machine time is the
#         largest stamp seen. It goes back only by a command that says so.
# Rule 2: A command that cannot be done is answered with a typed error, and changes only machine
#         time. An entry that this version does not know raises an error. Then the caller must stop
#         applying, because all later entries would change an incomplete machine.
# Rule 3: A command that touches two parts is put together here, with the checks of both before the
#         first change. The parts know nothing of each other's insides.
from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from itertools import chain
from typing import Any, Final, Protocol, TypeVar

import msgspec
from blake3 import blake3

from idunno.base.errors import Conflict, DecodeError, IdunnoError, Incompatible, InvalidArgument, NotFound
from idunno.base.ids import Index
from idunno.consensus.core.voters import decode_voters, names_voters
from idunno.coordinator.machine import commands as c
from idunno.coordinator.machine import effects as e
from idunno.coordinator.machine import permissions
from idunno.coordinator.machine import snapshot as snapshots
from idunno.coordinator.machine.applications import ApplicationRecord, Applications, check_application, variants
from idunno.coordinator.machine.block_checks import check_blocks, small_block
from idunno.coordinator.machine.block_references import References, model_blocks
from idunno.coordinator.machine.latency import check_timing
from idunno.coordinator.machine.leaps import VOID_MS, Leaps, time_before, with_leap
from idunno.coordinator.machine.ledger import FINISHED, KEPT_MS, Ledger
from idunno.coordinator.machine.length_limits import check_lengths
from idunno.coordinator.machine.names import (
    description_name,
    input_name,
    job_directory,
    job_of,
    model_directory,
    model_of,
    output_name,
)
from idunno.coordinator.machine.namespace import Namespace
from idunno.coordinator.machine.recent_requests import Recent
from idunno.coordinator.machine.records import (
    MACHINE_VERSION,
    NEVER_SERVED,
    Block,
    JobRecord,
    ModelRecord,
    Output,
    VersionRecord,
    check_not_too_old,
)
from idunno.coordinator.machine.registry import Registry
from idunno.coordinator.machine.results import Done, FileGone, JobResult, Purged, PutDone, Restored
from idunno.coordinator.machine.roster import TOKEN_KEPT_MS, Roster
from idunno.coordinator.machine.trash import RetentionRule
from idunno.wire.calls import Actor, Role


class Applied(msgspec.Struct, frozen=True):
    """The effect of an entry: the result of its command, or the error for its caller, and the
    effects for the followers."""

    result: msgspec.Struct | None = None
    error: IdunnoError | None = None
    effects: tuple[e.Effect, ...] = ()


class _Asked(msgspec.Struct, frozen=True, gc=False):
    """The actor that asked, and the id of its request."""

    actor: Actor
    request: str


@lru_cache(maxsize=1_024)
def _actor(name: str, role: str) -> Actor:
    """Raises ValueError for a role that this version lacks."""
    return Actor(name, Role(role))


class _Answer(Protocol):
    @property
    def changed(self) -> bool: ...


D = TypeVar("D", bound=_Answer)


class Machine:
    """`supports`: the newest machine version that this machine knows. That is this release's
    version, or an older one in a test."""

    def __init__(self, supports: int = MACHINE_VERSION) -> None:
        self.supports = supports
        self.index = Index(0)
        self.now_ms = 0
        self.leaps: Leaps = ()
        # If not 0: ignore stamps from here on, up to VOID_MS later. They were given before the time
        # was set back.
        self._void_from_ms = 0
        self.roster = Roster()
        self.namespace = Namespace()
        self.registry = Registry()
        self.applications = Applications()
        self.ledger = Ledger()
        self.references = References()
        self._recent = Recent()
        self._effects: list[e.Effect] = []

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
            asked = _Asked(_actor(entry.actor, entry.role), entry.request)
        except ValueError:
            raise DecodeError(
                f"log entry {index} was asked for by role {entry.role[:40]!r}, which this version lacks"
            ) from None
        kind = type(command)
        since = c.SINCE.get(kind, 0)
        if since or kind is c.Genesis or kind is c.RaiseVersion:
            self._check_known(index, command, since)
        self.pass_to(entry.stamp_ms)
        self._effects = []
        try:
            check_lengths(command, asked.request)
            permissions.check(command, asked.actor, self)
            self._check_raised(since)
            result = _APPLY[kind](self, command, asked)
            if freed := self.references.freed():
                self._tell(e.BlocksFreed(freed))
            applied = Applied(result, None, tuple(self._effects))
        except Incompatible:
            raise
        except IdunnoError as error:
            assert not self._effects, f"{kind.__name__} was refused half done"
            applied = Applied(error=error)
        self.index = index
        return applied

    def pass_to(self, stamp_ms: int) -> None:
        """Machine time is at least `stamp_ms` from now on."""
        if stamp_ms <= self.now_ms:
            return
        if self.roster.machine_version >= 5:
            if 0 < self._void_from_ms <= stamp_ms < self._void_from_ms + VOID_MS:
                return
            self._void_from_ms = 0
            self.leaps = with_leap(self.leaps, self.now_ms, stamp_ms)
        self.now_ms = stamp_ms

    def since(self, age_ms: int, now_ms: int) -> int:
        """The machine time from which the cluster has run for `age_ms`, when it is `now_ms` now."""
        return time_before(with_leap(self.leaps, self.now_ms, now_ms), now_ms, age_ms)

    def _check_known(self, index: Index, command: c.Command, since: int) -> None:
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
                f"log entry {index} needs machine version {needed}, but this idunno knows only up "
                f"to {self.supports}: upgrade idunno on this node, and start it again"
            )

    def _check_raised(self, needed: int) -> None:
        """Until the cluster's version is raised, every node refuses the commands of the next
        version."""
        present = self.roster.machine_version
        if needed > present:
            raise Conflict(
                f"the cluster's machine version is {present}, but this needs {needed}: `idunno upgrade` raises it"
            )

    # -- snapshots ---------------------------------------------------------------------------------

    def capture(self, seen: Callable[[str, Any], None] | None = None) -> Iterator[bytes]:
        """The present machine as a snapshot in pieces. Entries that are applied meanwhile do not
        change the pieces.

        `seen` is called with the kind and the record of every row.
        """
        head = snapshots.Head(
            snapshots.FORMAT,
            self.roster.machine_version,
            self.index,
            self.now_ms,
            self.leaps,
            self._void_from_ms,
        )
        parts = (self.roster, self.namespace, self.registry, self.applications, self.ledger, self._recent)
        rows = [part.capture() for part in parts]
        return snapshots.encode(head, chain.from_iterable(rows), seen)

    def snapshot(self) -> bytes:
        return b"".join(self.capture())

    @classmethod
    def restore(cls, data: bytes | memoryview) -> Machine:
        """The machine of a snapshot. Raises Corrupt, Incompatible, DecodeError."""
        reader = snapshots.Reader()
        reader.feed(data)
        return cls.restored(reader)

    @classmethod
    def restored(cls, reader: snapshots.Reader, supports: int = MACHINE_VERSION) -> Machine:
        """The machine of a snapshot that was read to its end. Raises Corrupt, DecodeError,
        Incompatible."""
        reader.finish()
        if reader.head.machine_version > supports:
            raise Incompatible(
                f"the snapshot has machine version {reader.head.machine_version}, but this idunno "
                f"knows only up to {supports}: upgrade it"
            )
        machine = cls(supports)
        machine.index, machine.now_ms = Index(reader.head.index), reader.head.now_ms
        machine.leaps, machine._void_from_ms = reader.head.leaps, reader.head.void_from_ms
        machine.roster = Roster(reader.roster())
        machine.namespace = Namespace(reader.namespace())
        machine.registry = Registry(reader.registry())
        machine.applications = Applications(reader.rows["application"])
        machine.ledger = Ledger(reader.ledger())
        machine._recent = Recent(reader.recent())
        machine.references = machine.recount()
        return machine

    def become(self, other: Machine) -> Machine:
        """All parts that hold this machine see the other one's state from now on. Returns the old
        state as a machine."""
        was = Machine.__new__(Machine)
        vars(was).update(vars(self))
        vars(self).update(vars(other))
        return was

    def free(self) -> None:
        """Free the memory in steps, when nothing uses this machine any more."""
        self.namespace.free()
        self.references.free()

    def recount(self) -> References:
        """The references, counted anew from the parts. They must equal `references`."""
        counted = References()
        for name, record in self.namespace.each():
            counted.add(_blocks(record), _client(name, record.owner))
        for entry in self.namespace.trash.entries.values():
            for record in entry.versions:
                counted.add(_blocks(record))
        for model in self.registry.all_versions():
            counted.add(model_blocks(model))
        for job in self.ledger.jobs():
            counted.add(() if job.input_small else job.input_blocks, job.client)
        return counted

    def digest(self) -> bytes:
        """32 bytes that are equal on all nodes at the same index. This costs as much as a
        snapshot."""
        hasher = blake3()
        for piece in self.capture():
            hasher.update(piece)
        return hasher.digest()

    # -- roster ------------------------------------------------------------------------------------

    def _genesis(self, command: c.Genesis, asked: _Asked) -> Done:
        return self._told(self.roster.begin(command, self.now_ms), e.RosterChanged())

    def _add_node(self, command: c.AddNode, asked: _Asked) -> msgspec.Struct:
        return self._told(self.roster.add_node(command.node, command.token, self.now_ms), e.RosterChanged())

    def _update_node(self, command: c.UpdateNode, asked: _Asked) -> Done:
        return self._told(self.roster.update_node(command, self.now_ms), e.RosterChanged())

    def _set_presence(self, command: c.SetPresence, asked: _Asked) -> Done:
        done = self.roster.set_presence(command.node, command.presence, command.boot, command.reason, self.now_ms)
        return self._told(done, e.RosterChanged())

    def _remove_node(self, command: c.RemoveNode, asked: _Asked) -> Done:
        def remove() -> Done:
            self.roster.remove_node(command.node)
            self._tell(e.RosterChanged())
            for model in self.registry.remove_node(command.node, self.roster.name):
                self._tell(e.ModelChanged(model))
            return Done()

        return self._once(command, command.node, asked, remove)

    def _pause_node(self, command: c.PauseNode, asked: _Asked) -> Done:
        def pause() -> Done:
            return self._told(self.roster.pause(command, asked.actor.name, self.now_ms), e.RosterChanged())

        return self._once(command, command.node, asked, pause)

    def _renew_cluster_key(self, command: c.RenewClusterKey, asked: _Asked) -> Done:
        return self._told(self.roster.renew_key(command.cluster_key), e.RosterChanged())

    def _raise_version(self, command: c.RaiseVersion, asked: _Asked) -> Done:
        return self._told(self.roster.raise_version(command.version), e.RosterChanged())

    def _set_time_back(self, command: c.SetTimeBack, asked: _Asked) -> Done:
        to_ms = command.to_ms
        if not 0 < to_ms < self.now_ms:
            raise Conflict(f"machine time is {self.now_ms} ms: it can only be set back, so not to {to_ms}")
        undone = tuple(leap for leap in self.leaps if leap[0] > to_ms)
        self.leaps = self.leaps[: len(self.leaps) - len(undone)]
        # The wrong clocks may not explain all of these leaps: the cluster may also have been off.
        # That part stays a leap.
        if undone:
            began_ms = undone[0][0] - undone[0][1]
            off_ms = sum(length_ms for _, length_ms in undone) - (self.now_ms - to_ms)
            self.leaps = with_leap(self.leaps, began_ms, began_ms + off_ms)
        self.roster.set_time_back(self.now_ms, to_ms, undone)
        for part in (self.namespace, self.registry, self.ledger):
            part.set_time_back(to_ms)
        # Entries that the leader stamped before this one was applied are still on their way, and
        # their stamps are ignored. The next stamp of an idle cluster may be later than all of
        # these, and then it counts.
        self._void_from_ms = max((self.now_ms + to_ms) // 2, self.now_ms - VOID_MS // 2)
        self.now_ms = to_ms
        return Done()

    def _take_digest(self, command: c.TakeDigest, asked: _Asked) -> Done:
        self._tell(e.DigestDue())
        return Done()

    def _confirm_digest(self, command: c.ConfirmDigest, asked: _Asked) -> Done:
        self._tell(e.DigestTold(Index(command.index), command.digest))
        return Done()

    def _add_user(self, command: c.AddUser, asked: _Asked) -> msgspec.Struct:
        return self._told(self.roster.add_user(command.user, command.token, self.now_ms), e.RosterChanged())

    def _revoke_user(self, command: c.RevokeUser, asked: _Asked) -> Done:
        def revoke() -> Done:
            done = self._told(self.roster.revoke_user(command.name, self.now_ms), e.RosterChanged())
            if self.roster.user(command.name) is None:
                self._told(self.namespace.retention.free(command.name), e.RetentionChanged())
            return done

        return self._once(command, command.name, asked, revoke)

    def _add_token(self, command: c.AddToken, asked: _Asked) -> Done:
        return self.roster.add_token(command.token, asked.actor.name, self.since(TOKEN_KEPT_MS, self.now_ms))

    def _revoke_token(self, command: c.RevokeToken, asked: _Asked) -> Done:
        done, token = self.roster.revoke_token(command.token, self.now_ms), self.roster.token(command.token)
        return self._told(done, e.RosterChanged()) if token is not None and token.user else done

    def _add_key(self, command: c.AddKey, asked: _Asked) -> Done:
        before_ms = self.since(TOKEN_KEPT_MS, self.now_ms)
        done = self.roster.add_key(command.key, command.user, asked.actor.name, self.now_ms, before_ms)
        return self._told(done, e.RosterChanged())

    # -- namespace ---------------------------------------------------------------------------------

    def _begin_put(self, command: c.BeginPut, asked: _Asked) -> msgspec.Struct:
        return self.namespace.begin(command, asked.actor.name, self.now_ms)

    def _commit_put(self, command: c.CommitPut, asked: _Asked) -> PutDone:
        put = self.namespace.open_put(command.put)
        done = self.namespace.commit(command, asked.actor.name, self.now_ms)
        if put is not None:
            self.references.add(command.blocks, _client(put.name, put.owner))
            self._tell(e.VersionMade(command.name, done.version, command.blocks))
        return done

    def _abort_put(self, command: c.AbortPut, asked: _Asked) -> Done:
        return self.namespace.abort(command.put)

    def _put_small(self, command: c.PutSmall, asked: _Asked) -> PutDone:
        retry = self.namespace.made(command.put) is not None
        done = self.namespace.put_small(command, asked.actor.name, self.now_ms)
        if not retry:
            block = Block(command.block, len(command.content))  # `put_small` has checked the block
            made = e.VersionMade(command.name, done.version, (block,))
            self._effects += (e.KeepSmall(block.block, command.content), made)
        return done

    def _delete_file(self, command: c.DeleteFile, asked: _Asked) -> FileGone:
        before = self.namespace.deleted_by(command.name, asked.request)
        if before is not None:
            return before
        kind = c.REPEATED_AS[c.DeleteFile]
        if self._recent.answered(kind, command.name, "", asked.request):
            # The file was put and deleted again since, so the number of versions is unknown.
            return FileGone(command.name, 0)
        earlier = self.namespace.last_deletion(command.name)
        done, versions, gone = self.namespace.delete(command.name, asked.request, asked.actor.name, self.now_ms)
        self._recent.keep(kind, command.name, "", earlier)
        self._tell(e.FileDeleted(command.name, versions))
        self._unrefer(gone, command.name)
        return done

    def _set_retention(self, command: c.SetRetention, asked: _Asked) -> Done:
        owner = "" if asked.actor.may(Role.ADMIN) else asked.actor.name
        rule = RetentionRule(command.prefix, owner, command.versions, command.age_ms)
        # If a retry set the rule a second time, it would undo what somebody else set in between.
        return self._once(
            command,
            command.prefix,
            asked,
            lambda: self._told(self.namespace.retention.set(rule), e.RetentionChanged()),
        )

    def _expire(self, command: c.Expire, asked: _Asked) -> Done:
        done, gone = self.namespace.expire(command.name, command.versions, asked.actor.name, self.now_ms)
        self._unrefer(gone)
        return done

    def _restore_trash(self, command: c.RestoreTrash, asked: _Asked) -> Restored:
        kind = c.REPEATED_AS[c.RestoreTrash]
        if self._recent.answered(kind, command.name, asked.actor.name, asked.request):
            return Restored(command.name, 0, changed=False)
        count = self.namespace.restore(command.name, None if asked.actor.may(Role.ADMIN) else asked.actor.name)
        self._recent.keep(kind, command.name, asked.actor.name, asked.request)
        return Restored(command.name, count)

    def _purge(self, command: c.Purge, asked: _Asked) -> Purged:
        gone = self.namespace.purge(command.entries, self.now_ms)
        self._unrefer(gone)
        return Purged(len(gone), sum(record.size for record in gone), changed=bool(gone))

    def is_orphan(self, name: str) -> bool:
        """Whether the file was put for a job or a model that does not hold it. This happens when a
        client ends before it submits or deploys.

        Other jobs and models may have been given the file too. They refer to its blocks themselves,
        as they do when the file's own job is forgotten.
        """
        job, model = job_of(name), model_of(name)
        if job is not None:
            return self.ledger.find(job) is None
        if model is not None and name == self._description(model):
            return self.registry.find(model) is None
        return model is not None and all(
            file.name != name for record in self.registry.versions(model) for file in record.files
        )

    def _description(self, model: str) -> str | None:
        """The name of the model's description, if it has one."""
        name = description_name(model)
        return name if self.roster.machine_version >= 5 and self.namespace.find(name) is not None else None

    def _remove_orphan(self, command: c.RemoveOrphan, asked: _Asked) -> Done:
        current = self.namespace.find(command.name)
        if current is None or current.version != command.version or not self.is_orphan(command.name):
            # It was submitted or deployed at the last moment, or put again.
            return Done(changed=False)
        self._remove([command.name])
        return Done()

    # -- registry ----------------------------------------------------------------------------------

    def asked_versions(self, model: str) -> list[int]:
        """The versions that must answer at once, also while another one serves: those that
        applications name, and the one on trial. Rising."""
        trial = self.registry.trial(model)
        return sorted({*self.applications.versions(model), *([trial.version] if trial is not None else [])})

    def _needs(self, model: str, version: int) -> bool:
        return self.ledger.needs(model, version) or self.applications.names(model, version)

    def _deploy(self, command: c.Deploy, asked: _Asked) -> msgspec.Struct:
        for node in command.assign:
            self.roster.node(node)
        old = self.registry.versions(command.model)
        done = self.registry.deploy(
            command,
            asked.actor.name,
            asked.request,
            self.roster.name,
            self.namespace,
            self.now_ms,
            self.roster.machine_version,
            self._needs,
        )
        if done.changed:
            self._tell(e.ModelChanged(command.model))
            self._follow_versions(command.model, old)
        return done

    def _rollback(self, command: c.Rollback, asked: _Asked) -> msgspec.Struct:
        for node in command.assign:
            self.roster.node(node)
        old = self.registry.versions(command.model)
        done = self.registry.rollback(command, asked.request, self.roster.name, self.now_ms, self._needs)
        if done.changed:
            self._tell(e.ModelChanged(command.model))
            self._follow_versions(command.model, old)
        return done

    def _undeploy(self, command: c.Undeploy, asked: _Asked) -> Done:
        def undeploy() -> Done:
            self.registry.get(command.model)
            self.applications.check_unnamed(command.model)
            waiting = [job.job for job in self.ledger.unfinished() if job.model == command.model]
            if waiting:
                raise Conflict(
                    f"model {command.model} has {len(waiting)} unfinished jobs, the first is "
                    f"{waiting[0]}; wait for them, or cancel them: `idunno cancel {waiting[0]}`"
                )
            old = self.registry.versions(command.model)
            done = self.registry.undeploy(command.model)
            if (description := self._description(command.model)) is not None:
                self._remove([description])
            self._tell(e.ModelChanged(command.model))
            self._follow_versions(command.model, old)
            return done

        return self._once(command, command.model, asked, undeploy)

    def _set_loaded(self, command: c.SetLoaded, asked: _Asked) -> Done:
        def set_loaded() -> Done:
            for node in command.assign:
                self.roster.node(node)
            done = self.registry.set_loaded(command, asked.actor.name, self.roster.name, self.now_ms)
            return self._told(done, e.ModelChanged(command.model))

        return self._once(command, command.model, asked, set_loaded)

    def _follow_versions(self, model: str, old: list[ModelRecord]) -> None:
        """The model had the versions `old`. Count the blocks of the new ones, and remove the files
        that a client put only for those that are gone."""
        now = self.registry.versions(model)
        for record in now:
            if all(one.version != record.version for one in old):
                self.references.add(model_blocks(record))
        gone = [record for record in old if all(one.version != record.version for one in now)]
        for record in gone:
            self.references.remove(model_blocks(record))
        kept = {file.name for record in now for file in record.files}
        for file in (file for record in gone for file in record.files):
            if file.name.startswith(model_directory(model)) and file.name not in kept:
                self._remove([file.name])
                kept.add(file.name)

    def _assign(self, command: c.Assign, asked: _Asked) -> Done:
        self.roster.node(command.node)
        done = self.registry.assign(command.model, command.version, command.node, self.roster.name, self.now_ms)
        return self._told(done, e.ModelChanged(command.model))

    def _unassign(self, command: c.Unassign, asked: _Asked) -> Done:
        done = self.registry.unassign(command.model, command.version, command.node, command.reason, self.roster.name)
        return self._told(done, e.ModelChanged(command.model))

    def _report_worker(self, command: c.ReportWorker, asked: _Asked) -> msgspec.Struct:
        done = self.registry.report(
            command.model, command.version, command.node, command.error, self.roster.name, self.now_ms
        )
        return self._told(done, e.ModelChanged(command.model))

    def _count_queries(self, command: c.CountQueries, asked: _Asked) -> Done:
        for _, timing in command.timings:
            check_timing(timing)
        for model, timing in command.timings:
            self.registry.count_queries(model, timing.count, timing)
        return Done()

    def _set_batch_size(self, command: c.SetBatchSize, asked: _Asked) -> Done:
        model = command.model
        return self._once(
            command,
            model,
            asked,
            lambda: self._told(self.registry.set_batch_size(model, command.batch_size), e.ModelChanged(model)),
        )

    def _promote(self, command: c.Promote, asked: _Asked) -> Done:
        told = e.ModelChanged(command.model)
        return self._once(command, command.model, asked, lambda: self._told(self.registry.promote(command), told))

    def _configure(self, command: c.Configure, asked: _Asked) -> Done:
        told = e.ModelChanged(command.model)
        return self._once(command, command.model, asked, lambda: self._told(self.registry.configure(command), told))

    # -- applications ------------------------------------------------------------------------------

    def _set_application(self, command: c.SetApplication, asked: _Asked) -> Done:
        def set_application() -> Done:
            check_application(command.application)
            old = self.applications.find(command.application.name)
            if old is not None and command.only_new:
                raise Conflict(f"application {old.name} already exists")
            new = msgspec.structs.replace(command.application, owner=old.owner if old else asked.actor.name)
            for variant in variants(new):
                if variant.version:
                    self._check_may_be_named(variant.model, variant.version)
            if new == old:
                return Done(changed=False)
            self.applications.set(new)
            return self._application_changed(new.name, old, new)

        return self._once(command, command.application.name, asked, set_application)

    def _remove_application(self, command: c.RemoveApplication, asked: _Asked) -> Done:
        def remove() -> Done:
            old = self.applications.get(command.name)
            self.applications.remove(command.name)
            return self._application_changed(command.name, old)

        return self._once(command, command.name, asked, remove)

    def _check_may_be_named(self, model: str, version: int) -> None:
        serving, record = self.registry.get(model), self.registry.version(model, version)
        if record is None:
            kept = ", ".join(map(str, sorted(one.version for one in self.registry.versions(model))))
            raise NotFound(f"model {model} has no version {version}: it has {kept}")
        if record is serving and record.before == NEVER_SERVED:  # the next deploy would replace it
            raise Conflict(f"version {version} of model {model} is {record.state}: wait until it is deployed")

    def _application_changed(self, name: str, *records: ApplicationRecord | None) -> Done:
        for model in dict.fromkeys(one.model for record in records for one in variants(record) if one.version):
            self._tell(e.ModelChanged(model))
        self._tell(e.ApplicationChanged(name))
        return Done()

    # -- ledger ------------------------------------------------------------------------------------

    def _submit_job(self, command: c.SubmitJob, asked: _Asked) -> msgspec.Struct:
        before = self.ledger.submitted(command, asked.actor.name)
        if before is not None:
            return before
        kind, job = c.REPEATED_AS[c.SubmitJob], command.job
        if self._recent.answered(kind, job, asked.actor.name, job):
            # A late copy of the request: the job ran, and was forgotten since.
            return JobResult(job, "", changed=False)
        model = self.registry.serving(command.model)
        given = self.namespace.version(command.input_name, command.input_version)
        kept_ms = KEPT_MS if self.roster.machine_version >= 5 else 0
        done = self.ledger.submit(command, asked.actor.name, model, given, self.now_ms, kept_ms)
        self.references.add(_blocks(given), asked.actor.name)
        return self._told(done, e.JobChanged(command.job))

    def _submit_request(self, command: c.SubmitRequest, asked: _Asked) -> msgspec.Struct:
        before = self.ledger.requested(command, asked.actor.name)
        if before is not None:
            return before
        if self.applications.find(command.name) is None:
            self.registry.get(command.name)
        given = self.namespace.version(input_name(command.job), command.input_version)
        done = self.ledger.submit_request(command, asked.actor.name, given, self.now_ms)
        self.references.add(_blocks(given), asked.actor.name)
        return self._told(done, e.JobChanged(command.job))

    def _plan_job(self, command: c.PlanJob, asked: _Asked) -> msgspec.Struct:
        return self._told(self.ledger.plan(command, self.now_ms), e.JobChanged(command.job))

    def _complete_task(self, command: c.CompleteTask, asked: _Asked) -> msgspec.Struct:
        name = output_name(command.job, command.task)
        put = self.namespace.open_put(command.put)
        late = self.ledger.refused(command.job, command.task)
        if late is not None:
            if put is not None and put.name == name:
                # The blocks of an unwanted result need not stay pinned.
                self.namespace.abort(command.put)
            return late
        self.ledger.check_completion(command)
        check_timing(command.timing)
        if command.put:
            if put is None or put.name != name:
                raise Conflict(f"put {command.put[:128]} of {name} is not open: it was aborted, or never begun")
            check_blocks(command.blocks, command.size)
            blocks, small = command.blocks, False
        else:
            block = small_block(command.content)
            if block.size != command.size:
                raise InvalidArgument(f"output of {command.size} bytes comes with {block.size} bytes of content")
            blocks, small = (block,), True
            self._tell(e.KeepSmall(block.block, command.content))
        job = self.ledger.job(command.job)
        self.namespace.abort(command.put)
        made = self.namespace.add(name, command.size, blocks, job.client, command.put, self.now_ms, small=small)
        self.references.add(() if small else blocks, job.client)
        done = self.ledger.complete(command, Output(name, command.size, blocks, small), self.now_ms)
        self._tell(e.VersionMade(name, made.version, blocks))
        if not job.digest:  # a durable request counts as other requests do
            queries = command.done + command.errors
            self.registry.count_queries(job.model, queries, command.timing)
            self._tell(
                e.TaskCompleted(job.job, command.task, job.model, queries, self.now_ms, command.node, command.errors)
            )
        self._tell(e.JobChanged(command.job))
        return done

    def _fail_attempt(self, command: c.FailAttempt, asked: _Asked) -> msgspec.Struct:
        done = self.ledger.fail_attempt(command, self.now_ms)
        if done.counted:
            self._tell(e.JobChanged(command.job, command.task))
        return done

    def _cancel_job(self, command: c.CancelJob, asked: _Asked) -> msgspec.Struct:
        return self._told(self.ledger.cancel(command.job, asked.actor.name, self.now_ms), e.JobChanged(command.job))

    def _forget_job(self, command: c.ForgetJob, asked: _Asked) -> Done:
        def forget() -> Done:
            job = self._drop_job(command.job)
            self._recent.keep(c.REPEATED_AS[c.SubmitJob], command.job, job.client, command.job)
            self._remove(self.namespace.below(job_directory(command.job)))
            return Done()

        return self._once(command, command.job, asked, forget)

    def _expire_job(self, command: c.ExpireJob, asked: _Asked) -> Done:
        """No key is kept, unlike for `_forget_job`: a month later no copy of a request is still on
        its way, and thousands of keys would push out those that matter."""
        job = self.ledger.find(command.job)
        if job is not None:
            if job.state not in FINISHED or not job.kept_ms:
                return Done(changed=False)
            self._drop_job(command.job)
        names, _ = self.namespace.names(job_directory(command.job), "", command.files)
        old = [name for name in names if self.namespace.history(name)[-1].created_ms <= command.until_ms]
        self._remove(old)
        return Done(changed=job is not None or bool(old))

    def _drop_job(self, name: str) -> JobRecord:
        """Forget a finished job, but not its files."""
        job = self.ledger.forget(name)
        self.references.remove(() if job.input_small else job.input_blocks, job.client)
        self._tell(e.JobChanged(name))
        self.namespace.abort_below(job_directory(name))
        return job

    # -- helpers -----------------------------------------------------------------------------------

    def _tell(self, effect: e.Effect) -> None:
        self._effects.append(effect)

    def _told(self, done: D, effect: e.Effect) -> D:
        """Returns `done`, and tells the effect if something changed."""
        if done.changed:
            self._tell(effect)
        return done

    def _once(self, command: c.Command, what: str, asked: _Asked, do: Callable[[], Done]) -> Done:
        """Do `do()`, unless this very request did it before. Then only answer that nothing
        changed."""
        kind = c.REPEATED_AS[type(command)]
        if self._recent.answered(kind, what, asked.actor.name, asked.request):
            return Done(changed=False)
        done = do()
        self._recent.keep(kind, what, asked.actor.name, asked.request)
        return done

    def _remove(self, names: list[str]) -> None:
        for name, versions in self.namespace.remove(names):
            self._tell(e.FileDeleted(name, versions))
            self._unrefer(versions, name)

    def _unrefer(self, versions: Iterable[VersionRecord], name: str = "") -> None:
        """These versions are gone for good. `name`: the name of their file. It matters only for
        files of jobs, which never enter the trash."""
        for record in versions:
            self.references.remove(_blocks(record), _client(name, record.owner))


def _client(name: str, owner: str) -> str | None:
    """The only user that may read the file; None: everybody may."""
    return owner if job_of(name) is not None else None


def _blocks(record: VersionRecord) -> tuple[Block, ...]:
    """The blocks of a version that are in block stores. Small contents are not stored there."""
    return () if record.small else record.blocks


_APPLY: Final[dict[type[Any], Callable[[Machine, Any, _Asked], msgspec.Struct]]] = {
    c.Genesis: Machine._genesis,
    c.AddNode: Machine._add_node,
    c.UpdateNode: Machine._update_node,
    c.SetPresence: Machine._set_presence,
    c.RemoveNode: Machine._remove_node,
    c.PauseNode: Machine._pause_node,
    c.RenewClusterKey: Machine._renew_cluster_key,
    c.RaiseVersion: Machine._raise_version,
    c.SetTimeBack: Machine._set_time_back,
    c.TakeDigest: Machine._take_digest,
    c.ConfirmDigest: Machine._confirm_digest,
    c.AddUser: Machine._add_user,
    c.RevokeUser: Machine._revoke_user,
    c.AddToken: Machine._add_token,
    c.RevokeToken: Machine._revoke_token,
    c.AddKey: Machine._add_key,
    c.BeginPut: Machine._begin_put,
    c.CommitPut: Machine._commit_put,
    c.AbortPut: Machine._abort_put,
    c.PutSmall: Machine._put_small,
    c.DeleteFile: Machine._delete_file,
    c.Deploy: Machine._deploy,
    c.Undeploy: Machine._undeploy,
    c.Rollback: Machine._rollback,
    c.SetLoaded: Machine._set_loaded,
    c.Assign: Machine._assign,
    c.Unassign: Machine._unassign,
    c.ReportWorker: Machine._report_worker,
    c.CountQueries: Machine._count_queries,
    c.SetBatchSize: Machine._set_batch_size,
    c.Promote: Machine._promote,
    c.Configure: Machine._configure,
    c.SetApplication: Machine._set_application,
    c.RemoveApplication: Machine._remove_application,
    c.SubmitJob: Machine._submit_job,
    c.SubmitRequest: Machine._submit_request,
    c.PlanJob: Machine._plan_job,
    c.CompleteTask: Machine._complete_task,
    c.FailAttempt: Machine._fail_attempt,
    c.CancelJob: Machine._cancel_job,
    c.ForgetJob: Machine._forget_job,
    c.ExpireJob: Machine._expire_job,
    c.SetRetention: Machine._set_retention,
    c.Expire: Machine._expire,
    c.RestoreTrash: Machine._restore_trash,
    c.Purge: Machine._purge,
    c.RemoveOrphan: Machine._remove_orphan,
}
