# The parts of the state machine, and what the handlers of its commands share.
from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol

import msgspec

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.applications import Applications
from idunno.coordinator.state_machine.schema.configs import ConfigRecord, ConfigTable
from idunno.coordinator.state_machine.schema.domains import DomainTable
from idunno.coordinator.state_machine.schema.names import (
    description_name,
    is_of_volume,
    job_of,
    model_directory,
    model_of,
)
from idunno.coordinator.state_machine.schema.records import NEVER_SERVED, Block, ModelRecord, VersionRecord, counts_of
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.schema.retention_commands import checked_retention
from idunno.coordinator.state_machine.schema.team_commands import MODEL, USER
from idunno.coordinator.state_machine.schema.volumes import VolumeRecord, VolumeTable
from idunno.coordinator.state_machine.state.audit_log import AuditLog
from idunno.coordinator.state_machine.state.block_references import EVERYBODY, Audience, References
from idunno.coordinator.state_machine.state.leaps import VOID_MS, Leaps, time_before, with_leap
from idunno.coordinator.state_machine.state.ledger import Ledger
from idunno.coordinator.state_machine.state.namespace import Namespace
from idunno.coordinator.state_machine.state.recent_requests import RecentRequests
from idunno.coordinator.state_machine.state.registry import Registry
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.coordinator.state_machine.state.secrets import SecretTable
from idunno.coordinator.state_machine.state.shares import PREFIXES_SINCE, Shares
from idunno.models.hosted.config import NO_CONFIG, uses_volume
from idunno.models.hosted.replication import SINGLE, WorkerCounts, is_one_process
from idunno.models.hosted.volumes import KEEPS_SINCE
from idunno.models.hosted.web import WEB
from idunno.models.signature import SIGNATURES
from idunno.wire.calls import Actor


class Caller(msgspec.Struct, frozen=True, gc=False):
    """The actor that sent a command, and its request id."""

    actor: Actor
    request: str


class _Result(Protocol):
    @property
    def changed(self) -> bool: ...


class MachineState:
    """Only the handlers of commands change it (machine.py)."""

    def __init__(self) -> None:
        self.now_ms = 0
        self.leaps: Leaps = ()
        # If not 0: ignore stamps from here on for VOID_MS. They predate setting the time back.
        self.void_from_ms = 0
        self.roster = Roster()
        self.namespace = Namespace()
        self.applications = Applications()
        self.registry = Registry(applications=self.applications)
        self.ledger = Ledger()
        self.shares = Shares()
        self.secrets = SecretTable()
        self.configs = ConfigTable()
        self.volumes = VolumeTable()
        self.domain = DomainTable()
        self.audit = AuditLog()
        self.references = References()
        self.recent = RecentRequests()
        self.effects: list[e.Effect] = []

    def advance_time(self, stamp_ms: int) -> None:
        """Advance state machine time to `stamp_ms`, unless it is later already."""
        if stamp_ms <= self.now_ms:
            return
        if self.roster.machine_version >= 5:
            if 0 < self.void_from_ms <= stamp_ms < self.void_from_ms + VOID_MS:
                return
            self.void_from_ms = 0
            self.leaps = with_leap(self.leaps, self.now_ms, stamp_ms)
        self.now_ms = stamp_ms

    def since(self, age_ms: int, now_ms: int) -> int:
        """The state machine time that lies `age_ms` of cluster uptime before `now_ms`."""
        return time_before(with_leap(self.leaps, self.now_ms, now_ms), now_ms, age_ms)

    def is_orphan(self, name: str) -> bool:
        """Whether the file was put for a job or a model that does not hold it. This happens when a
        client ends before it submits or deploys.

        Other jobs and models may have been given the file too. They refer to its blocks themselves,
        as they do when the file's own job is forgotten.
        """
        job, model = job_of(name), model_of(name)
        if job is not None:
            return self.ledger.find(job) is None
        if model is not None and name == self.description(model):
            return self.registry.find(model) is None
        if (volume := self.volumes.find(model or "")) is not None and volume.needs_file(name):
            return False
        return model is not None and all(
            file.name != name for record in self.registry.versions(model) for file in record.files
        )

    def description(self, model: str) -> str | None:
        """The name of the model's description, if it has one."""
        name = description_name(model)
        return name if self.roster.machine_version >= 5 and self.namespace.find(name) is not None else None

    def pinned_versions(self, model: str) -> list[int]:
        """The versions that must stay loaded beside the serving one, in ascending order: those that
        applications pin, and the canary or shadow."""
        rollout = self.registry.rollout(model)
        return sorted({*self.applications.versions(model), *([rollout.version] if rollout is not None else [])})

    def requested_versions(self, model: str) -> list[ModelRecord]:
        """The versions that requests go to. Raises NotFound."""
        numbers = self.registry.get(model).version, *self.pinned_versions(model)
        return [one for one in self.registry.versions(model) if one.version in numbers and not one.unloaded_by]

    def versions_in_use(self, model: str) -> list[ModelRecord]:
        """The versions that serve, are about to, or run a job. A failed deploy is none of them."""
        serving, pending = self.registry.find(model), self.registry.pending(model)
        if serving is None:
            return []
        numbers = {serving.version, *self.pinned_versions(model)}
        if pending is not None and pending.state != "failed":
            numbers.add(pending.version)
        used = (
            one
            for one in self.registry.versions(model)
            if one.version in numbers or self.ledger.needs(model, one.version)
        )
        return [one for one in used if one.state != "failed" or one.before != NEVER_SERVED]

    def volume_versions(self, model: str) -> list[ModelRecord]:
        """The versions that may use the name's volume: one that is about to serve goes first."""
        serving, pending = self.registry.find(model), self.registry.pending(model)
        if serving is None:
            return []
        return [serving] if pending is None or pending.state == "failed" else [pending, serving]

    def is_needed(self, model: str, version: int) -> bool:
        """Whether an unfinished job or an application needs that version."""
        return self.ledger.needs(model, version) or self.applications.pins(model, version)

    def has_volume(self, model: str) -> bool:
        """Whether the name's processes use a volume, for declared paths or kept files."""
        config, volume = self.configs.of(model), self.volumes.find(model)
        return uses_volume(config, keeps=volume is not None and volume.keeps)

    def has_only_kept_files(self, model: str) -> bool:
        """Whether the name has a volume without any declared path."""
        return self.has_volume(model) and not self.configs.of(model).volumes

    def may_keep(self, record: ModelRecord) -> bool:
        """Whether the files that the version writes are kept. Only its worker can tell an engine,
        and a `model.py` that asks for several processes, which keep none either."""
        if self.roster.machine_version < KEEPS_SINCE or self.configs.of(record.model).ephemeral:
            return False
        # A declared path gives one process to a version of any replication.
        replication = SINGLE if record.configured.has_volume else record.replication
        return is_stateful(record.runtime, replication, counts_of(record))

    def holder_of(self, model: str) -> NodeId | None:
        """The only node that may run the model, because of its volume; None: any may."""
        volume = self.volumes.find(model)
        return volume.holder if volume is not None and self.has_volume(model) else None

    def stored_size(self, name: str) -> int:
        """0 if the file is gone."""
        current = self.namespace.find(name)
        return 0 if current is None else current.size

    def is_lost(self, volume: VolumeRecord) -> bool:
        """Whether its holder is no member any more."""
        return volume.holder is not None and self.roster.find(volume.holder) is None

    # -- for the handlers --------------------------------------------------------------------------

    def emit(self, effect: e.Effect) -> None:
        self.effects.append(effect)

    def emit_if[D: _Result](self, done: D, effect: e.Effect) -> D:
        """Emit the effect if `done` changed something. Returns `done`."""
        if done.changed:
            self.emit(effect)
        return done

    def once(self, command: c.Command, what: str, caller: Caller, do: Callable[[], Done]) -> Done:
        """Call `do()`, unless this request is a retry. A retry changes nothing."""
        kind = c.REPEATED_AS[type(command)]
        if self.recent.has(kind, what, caller.actor.name, caller.request):
            return Done(changed=False)
        done = do()
        self.recent.add(kind, what, caller.actor.name, caller.request)
        return done

    def kept_ms_of(self, asked_ms: int) -> int:
        """The retention of a new job. Raises InvalidArgument."""
        return checked_retention(asked_ms or self.ledger.kept_ms) if self.roster.machine_version >= 5 else 0

    def retry_failed(self, model: str) -> None:
        """Set failed versions up again: the cause may have been earlier settings, or a volume."""
        for record in self.versions_in_use(model):
            if record.state == "failed" and not record.denied:
                self.registry.start_over(record, self.roster.name)

    def forget_name(self, model: str) -> None:
        """Delete the settings and shares of a name that has no version, and its signatures, whose
        examples the name's next owner could read."""
        if self.roster.machine_version >= PREFIXES_SINCE:
            self.remove_files(self.namespace.below(f"{SIGNATURES}{model}/"))
        self.secrets.forget_name(model, self.configs.of(model))
        self.configs.put(ConfigRecord(model, NO_CONFIG))
        self.shares.forget(MODEL, model)
        self.emit(e.ModelChanged(model))

    def update_references(self, model: str, old: list[ModelRecord]) -> None:
        """Reference the blocks of versions that are not in `old`. Release those of dropped
        versions, and remove the files that were uploaded only for them."""
        now = self.registry.versions(model)
        for record in now:
            if all(one.version != record.version for one in old):
                self.references.add_version(record)
        gone = [record for record in old if all(one.version != record.version for one in now)]
        for record in gone:
            self.references.remove_version(record)
            self.secrets.forget_version(record)
        kept = {file.name for record in now for file in record.files}
        for file in (file for record in gone for file in record.files):
            if file.name.startswith(model_directory(model)) and file.name not in kept:
                self.remove_files([file.name])
                kept.add(file.name)

    def remove_files(self, names: list[str]) -> None:
        for name, versions in self.namespace.remove(names):
            self.emit(e.FileDeleted(name, versions))
            self.release_blocks(versions, name)

    def release_blocks(self, versions: Iterable[VersionRecord], name: str = "") -> None:
        """Release the blocks of these purged versions. `name`: their file's name, which matters
        only for system files. Those never enter the trash."""
        for record in versions:
            self.references.remove(stored_blocks(record), audience_of(name, record.owner))


MODEL_PY: Final = "python"

type Handlers = dict[type[Any], Callable[[MachineState, Any, Caller], msgspec.Struct]]
"""Command handlers by command type."""


def is_stateful(runtime: str, replication: str, counts: WorkerCounts) -> bool:
    """Whether such a version is a web app or a `model.py` that is not declared stateless."""
    if runtime == WEB:
        return is_one_process(replication, counts)
    return runtime == MODEL_PY and not counts.ask_for_several


def audience_of(name: str, owner: str) -> Audience:
    """Who may read the blocks of this file."""
    model = model_of(name) or ""
    if is_of_volume(name):
        return MODEL, model
    if name.startswith(SIGNATURES):
        return MODEL, model_of_signature(name)
    return EVERYBODY if name == description_name(model) else (USER, owner)


def model_of_signature(name: str) -> str:
    """The model whose signature the file `name` is."""
    return name.removeprefix(SIGNATURES).partition("/")[0]


def stored_blocks(record: VersionRecord) -> tuple[Block, ...]:
    """The blocks of a version that are in block stores. Small contents are not stored there."""
    return () if record.small else record.blocks
