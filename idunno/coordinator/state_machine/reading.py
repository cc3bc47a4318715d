"""Who may read a file or a block, and see the details of a model. All else is denied."""

from __future__ import annotations

from typing import Final

from idunno.base.errors import PermissionDenied
from idunno.base.ids import APPLICATION_PREFIX, BlockId, application_named
from idunno.coordinator.state_machine.machine_state import MachineState, model_of_signature
from idunno.coordinator.state_machine.ownership import owner_of
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.applications import variants
from idunno.coordinator.state_machine.schema.names import (
    ACCURACY,
    PRIVATE_SINCE,
    SCHEDULES,
    SYSTEM,
    is_private,
    job_of,
    model_of,
)
from idunno.coordinator.state_machine.schema.records import ModelRecord, versions_of
from idunno.coordinator.state_machine.schema.team_commands import APPLICATION, FILE, JOB, MODEL, USER
from idunno.coordinator.state_machine.state.block_references import EVERYBODY, Audience
from idunno.coordinator.state_machine.state.ledger import FINISHED
from idunno.models.signature import SIGNATURES
from idunno.wire.calls import Actor, Role

FILES_CHECKED: Final = 1_000
HIDDEN: Final = "a setup of {} has failed: only its owners and admins can see why"


def owns(machine: MachineState, actor: Actor, name: str) -> bool:
    """Whether `actor` has the owner's rights to the model of this name, or else the application.
    `app:NAME` is always the application."""
    application = application_named(name, machine.registry, machine.applications)
    kind, name = (APPLICATION, application) if application else (MODEL, name)
    owner = owner_of(machine, kind, name)
    return machine.shares.allows(actor, kind, name, owner) if owner else actor.may(Role.ADMIN)


def sees_all(actor: Actor, machine: MachineState) -> bool:
    """Whether nothing is hidden from this actor. On a cluster of admins alone, the only reader is
    the one who needs no key, on a node's own machine."""
    return actor.may(Role.ADMIN) or (actor.role is Role.READER and not machine.roster.has_non_admins())


def sees(machine: MachineState, actor: Actor, model: str) -> bool:
    """Whether `actor` may see the settings, sources and errors of this model or application."""
    return owns(machine, actor, model) or sees_all(actor, machine)


def has_private_errors(machine: MachineState, actor: Actor, name: str) -> bool:
    """Whether the reasons of this model or application may quote an error of another's code."""
    application = machine.applications.find(name.removeprefix(APPLICATION_PREFIX))
    models = {name, *(variant.model for variant in variants(application))}
    return any(_hides_errors(machine, actor, one) for model in models for one in machine.registry.versions(model))


def waits_on_private_error(machine: MachineState, actor: Actor, job: str) -> bool:
    """Whether the job's reason may quote such an error. A finished job's is about its rows."""
    record = machine.ledger.find(job)
    if record is None or record.state in FINISHED:
        return False
    versions = (machine.registry.version(*key) or machine.registry.find(key[0]) for key in versions_of(record))
    return any(_hides_errors(machine, actor, one) for one in versions if one is not None)


def _hides_errors(machine: MachineState, actor: Actor, version: ModelRecord) -> bool:
    errors = [one.error for one in version.workers] + [one.error for one in machine.registry.replicas(version.model)]
    has_errors = bool(version.failures) or version.state == "failed" or any(errors)
    return has_errors and not sees(machine, actor, version.model)


def may_read(name: str, actor: Actor, machine: MachineState) -> bool:
    """A file that does not exist may be read, so that its reader is told so."""
    if sees_all(actor, machine):
        return was_readable(name, actor, machine)
    current = machine.namespace.find(name)
    if (job := machine.ledger.find(job_of(name) or "")) is not None:
        # The plan of a dataset lists a location, which its client may have lost since.
        return job.dataset is None and machine.shares.allows(actor, JOB, job.job, job.client)
    if current is None or current.owner == actor.name:
        return True
    if (model := model_of(name)) is not None:
        return name == machine.description(model) or _is_in_own_model(name, actor, machine)
    if name.startswith(SIGNATURES):
        return owns(machine, actor, model_of_signature(name))
    return not name.startswith(SYSTEM) and machine.shares.allows(actor, FILE, name, current.owner)


def _is_in_own_model(name: str, actor: Actor, machine: MachineState) -> bool:
    """Until a version has the file, it is only its uploader's: another user may take the name."""
    return _owns_model(model_of(name) or "", actor, machine) and not machine.is_orphan(name)


def _owns_model(model: str, actor: Actor, machine: MachineState) -> bool:
    record = machine.registry.find(model)
    return record is not None and machine.shares.allows(actor, MODEL, model, record.owner)


def was_readable(name: str, actor: Actor, machine: MachineState) -> bool:
    """The rule of state machine versions before 12, by which their logs are still applied."""
    version, current = machine.roster.machine_version, machine.namespace.find(name)
    if actor.may(Role.ADMIN):
        return True
    if is_private(name) and version >= PRIVATE_SINCE:
        return current is None or current.owner == actor.name or _is_in_own_model(name, actor, machine)
    if (name.startswith(ACCURACY) and version >= 6) or (name.startswith(SCHEDULES) and version >= 7):
        return False
    if (job := machine.ledger.find(job_of(name) or "")) is not None and job.dataset is not None:
        return False
    if actor.role is not Role.USER or job_of(name) is None:
        return True
    if current is None and job is not None and job.input_dropped:
        return job.client == actor.name
    return current is None or current.owner == actor.name


def check_read(name: str, actor: Actor, machine: MachineState) -> None:
    """Raises PermissionDenied unless `may_read`."""
    if not may_read(name, actor, machine):
        raise unreadable(name, actor, machine)


def check_some_readable(path: str, actor: Actor, machine: MachineState) -> None:
    """Refuse a file, or a folder of only others' files, before a run has to fail on it."""
    names, has_more = machine.namespace.names(f"{path}/", "", FILES_CHECKED)
    if not has_more and not any(may_read(name, actor, machine) for name in names):
        check_read(names[0] if names else path, actor, machine)


def unreadable(name: str, actor: Actor, machine: MachineState) -> PermissionDenied:
    if model := model_of(name):
        return private_model(model, actor, machine)
    if name.startswith(SYSTEM):
        return PermissionDenied(f"{name[:200]} belongs to the system, or to another user's job: see `idunno jobs`")
    owner, (folder, slash, _) = owner_of(machine, FILE, name), name.rpartition("/")
    return _ask_to_share(name, owner, folder + slash or name, actor)


def private_model(model: str, actor: Actor, machine: MachineState) -> PermissionDenied:
    return _ask_to_share(f"model {model}", owner_of(machine, MODEL, model) or "another user", model, actor)


def _ask_to_share(what: str, owner: str, shared: str, actor: Actor) -> PermissionDenied:
    command = f"`idunno owner share {shared[:200]} --with {actor.name}`"
    return PermissionDenied(f"{what[:200]} belongs to {owner}, and is private: its owner may run {command}")


def files_read(command: c.Command, machine: MachineState) -> list[str]:
    """The files whose content the command gives its sender. What a node has made for this name, by
    a training or a conversion, is not yet anybody's."""
    if isinstance(command, c.SubmitJob):
        return [command.input_name]
    if not isinstance(command, c.Deploy):
        return []
    return [one.name for one in command.files if not _is_made_for(command.model, one.name, machine)]


def _is_made_for(model: str, name: str, machine: MachineState) -> bool:
    uploader = owner_of(machine, FILE, name)
    is_by_user = uploader.endswith("@local") or machine.roster.user(uploader) is not None
    return model_of(name) == model and not is_private(name) and not is_by_user


def may_read_block(block: BlockId, actor: Actor, machine: MachineState) -> bool:
    """A block does not know its files. So a share of one prefix admits all blocks of that owner,
    whose hashes only `may_read` gives away."""
    return any(_is_in(audience, actor, machine) for audience in machine.references.audiences(block))


def _is_in(audience: Audience, actor: Actor, machine: MachineState) -> bool:
    kind, name = audience
    if kind == MODEL:
        return _owns_model(name, actor, machine) or sees_all(actor, machine)
    return (
        audience == EVERYBODY
        or machine.shares.allows(actor, USER, name, name)
        or any(actor.name in share.users for share in machine.shares.prefixes_of(name))
        or sees_all(actor, machine)
    )
