"""The handler of transfers, and what outlasts a transfer or a revocation (decisions 63 and 85).

The rules of machine.py apply."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict
from idunno.coordinator.state_machine import trust
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState, stored_blocks
from idunno.coordinator.state_machine.ownership import can_transfer, check_recipient, owner_of
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.names import job_directory
from idunno.coordinator.state_machine.schema.records import (
    KEPT,
    MOVED,
    NEVER_SERVED,
    Block,
    ModelRecord,
    deployer_of,
    held_input,
)
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.schema.team_commands import (
    ACCESS,
    APPLICATION,
    FILE,
    JOB,
    MODEL,
    SCHEDULE,
    USER,
    Transfer,
)
from idunno.coordinator.state_machine.state.secrets import holder_of
from idunno.models.hosted.config import CONFIG_SINCE
from idunno.wire.calls import Actor, Role


def moves_access(machine: MachineState, actor: Actor) -> bool:
    """Whether this actor's transfer moves the secrets and ports of versions, and addresses."""
    return actor.may(Role.ADMIN) and machine.roster.machine_version >= CONFIG_SINCE


def public_owners(machine: MachineState, model: str) -> tuple[str, ...]:
    """The users whose `public=USER` addresses serve this model. Anyone can deploy a free name and
    give it to such a user, so after an owner's transfer that user must deploy a version first."""
    record, share = machine.registry.find(model), machine.shares.of(MODEL, model)
    owner = owner_of(machine, MODEL, model)
    has_moved = share.addresses[-1:] == (owner,)
    is_accepted = record is None or record.version >= share.accepted_version
    if has_moved and is_accepted:
        return share.addresses
    is_own = not share.owners or (record is not None and deployer_of(record) == owner)
    return (owner,) if owner and is_own else ()


def keep_addresses(machine: MachineState, serving: ModelRecord) -> None:
    """Call this at a deploy. Once the recipient's own version has served, co-owners' may follow."""
    share = machine.shares.of(MODEL, serving.model)
    is_accepted = deployer_of(serving) == serving.owner and serving.before != NEVER_SERVED
    if share.owners[-1:] == (serving.owner,) and is_accepted and not share.addresses:
        machine.shares.set_addresses(serving.model, [serving.owner], serving.version)


def ports_to_move(machine: MachineState, models: Iterable[str], owner: str, actor: Actor) -> list[int]:
    """The ports for which the recipient of these models needs a grant."""
    ports = set[int]()
    for model in models:
        ports.update(machine.configs.of(model).network)
        for record in _moving_versions(machine, model, owner):
            if record.custody or (moves_access(machine, actor) and _has_access_of(record, owner)):
                ports.update(record.access.ports)
    if trust.is_user(machine, owner):  # a revoked user has no grant to compare with
        ports.difference_update(trust.ungranted(machine, owner, ports))
    return sorted(ports)


def outlasting_versions(machine: MachineState, user: str) -> list[ModelRecord]:
    """The versions that keep this deployer's secrets at a revocation: those that others own and
    use."""
    if machine.roster.machine_version < CONFIG_SINCE:
        return []
    return [
        record
        for record in trust.versions_of(machine, user)
        if record.owner != user and not record.denied and record in machine.versions_in_use(record.model)
    ]


def lent_versions(machine: MachineState, user: str) -> list[ModelRecord]:
    """The kept versions of others that have this user's secrets or ports."""
    others = (record for record in machine.registry.all_versions() if record.owner != user)
    return [record for record in others if _has_access_of(record, user) and record.custody != MOVED]


def access_to_move(machine: MachineState, command: Transfer, actor: Actor) -> list[ModelRecord]:
    """The versions that the command's ACCESS objects name."""
    models = {name for kind, name in command.objects if kind == ACCESS}
    if not models or not moves_access(machine, actor):
        return []
    return [one for one in lent_versions(machine, command.owner) if one.model in models and one.owner == command.to]


def on_revoked(machine: MachineState, user: str) -> None:
    """Call this before the user's secrets are deleted."""
    for record in outlasting_versions(machine, user):
        _take_custody(machine, record, KEPT)


def _has_access_of(record: ModelRecord, user: str) -> bool:
    return bool(record.access) and deployer_of(record) == user and record.denied != trust.REVOKED


def _take_custody(machine: MachineState, record: ModelRecord, custody: str) -> None:
    """Give the version its own copies of its deployer's secrets."""
    new, secrets = replace(record, custody=custody), machine.secrets.of_version(record)
    machine.secrets.forget_version(record)
    for secret in secrets:
        machine.secrets.put(replace(secret, owner=holder_of(new), sealed_for=secret.sealed_for or secret.owner))
    machine.registry.update(new)


def _transfer(machine: MachineState, command: Transfer, caller: Caller) -> Done:
    check_recipient(machine, command.to, caller.actor)
    owner, to = command.owner, command.to
    objects = [pair for pair in dict.fromkeys(command.objects) if owner != to and can_transfer(machine, *pair, owner)]
    _grant_ports(machine, [name for kind, name in objects if kind == MODEL], command, caller.actor)
    for kind, name in objects:
        if kind == MODEL:
            _transfer_model(machine, name, command, caller.actor)
        elif kind == APPLICATION:
            machine.applications.set(replace(machine.applications.get(name), owner=to))
            machine.shares.transferred(kind, name, owner, to)
            machine.emit(e.ApplicationChanged(name))
        elif kind == SCHEDULE:  # the node then writes its settings
            machine.shares.transferred(kind, name, owner, to)
        elif kind == FILE:
            _transfer_file(machine, name, owner, to)
    if jobs := [name for kind, name in objects if kind == JOB]:
        _transfer_jobs(machine, jobs, owner, to)
    lent = access_to_move(machine, command, caller.actor)
    for record in lent:
        _take_custody(machine, record, MOVED)
    if lent:
        trust.enforce(machine, to)
    return Done(changed=bool(objects or lent))


def _grant_ports(machine: MachineState, models: list[str], command: Transfer, actor: Actor) -> None:
    """The last step of a transfer that may refuse it."""
    if not actor.may(Role.ADMIN):
        _check_none_revived(machine, models, command.owner)
    missing = trust.ungranted(machine, command.to, ports_to_move(machine, models, command.owner, actor))
    if missing and not actor.may(Role.ADMIN):
        why = trust.lacking_ports(machine, command.to, missing)
        raise Conflict(f"this would stop a model, because {why}, or to make the transfer")
    if missing:
        machine.roster.grant_ports(command.to, tuple(missing), remove=False)
        machine.emit(e.RosterChanged())
        trust.enforce(machine, command.to)


def _check_none_revived(machine: MachineState, models: list[str], owner: str) -> None:
    """A user who has lost a port must not get it back through the recipient's grant."""
    for model in models:
        ports = set(machine.configs.of(model).network)
        for record in _moving_versions(machine, model, owner):
            ports.update(record.access.ports if record.custody else ())
        if why := trust.lacking_ports(machine, owner, sorted(ports)):
            raise Conflict(f"{model} is not transferred, because {why}, or to make the transfer")


def _moving_versions(machine: MachineState, model: str, owner: str) -> list[ModelRecord]:
    """A whole model takes all its versions along, or a rollback would undo the transfer."""
    is_whole = owner_of(machine, MODEL, model) == owner
    return [record for record in machine.registry.versions(model) if is_whole or record.owner == owner]


def _transfer_model(machine: MachineState, model: str, command: Transfer, actor: Actor) -> None:
    owner, to = command.owner, command.to
    if moves_access(machine, actor):
        for record in _moving_versions(machine, model, owner):
            if record.custody or _has_access_of(record, owner):
                _take_custody(machine, record, MOVED)
    if owner_of(machine, MODEL, model) == owner:
        addresses = [*public_owners(machine, model), to] if moves_access(machine, actor) else []
        machine.shares.transferred(MODEL, model, owner, to)
        machine.shares.set_addresses(model, addresses)
    for record in _moving_versions(machine, model, owner):
        machine.registry.set_owner(record, to)
    if (claim := machine.configs.record(model)).claimed_by:
        machine.configs.put(replace(claim, claimed_by=to))
    if machine.roster.machine_version >= CONFIG_SINCE:
        trust.enforce_on(machine, machine.registry.versions(model))
    machine.emit(e.ModelChanged(model))


def _transfer_file(machine: MachineState, name: str, owner: str, to: str) -> None:
    for version in machine.namespace.transfer(name, owner, to):
        _transfer_blocks(machine, stored_blocks(version), owner, to)


def _transfer_blocks(machine: MachineState, blocks: Sequence[Block], owner: str, to: str) -> None:
    """Move the right to read them."""
    machine.references.add(blocks, (USER, to))
    machine.references.remove(blocks, (USER, owner))


def _transfer_jobs(machine: MachineState, jobs: list[str], owner: str, to: str) -> None:
    for job in map(machine.ledger.job, jobs):
        _transfer_blocks(machine, () if job.input_small else held_input(job), owner, to)
        for file in machine.namespace.below(job_directory(job.job)):
            _transfer_file(machine, file, owner, to)
        machine.emit(e.JobChanged(job.job))
    machine.ledger.transfer(jobs, to)


HANDLERS: Final[Handlers] = {Transfer: _transfer}
