"""Who owns an object, and the handler of shares. The rules of machine.py apply."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from idunno.base.aliases import clipper_model, names_with
from idunno.base.errors import Conflict, Exhausted, InvalidArgument, NotFound
from idunno.base.ids import application_named, check_file_name
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.applications import variants
from idunno.coordinator.state_machine.schema.commands import Deploy, SetApplication
from idunno.coordinator.state_machine.schema.configs import ConfigRecord, SetConfig
from idunno.coordinator.state_machine.schema.names import SYSTEM, schedule_name
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.schema.team_commands import (
    APPLICATION,
    FILE,
    JOB,
    MODEL,
    SCHEDULE,
    USER,
    Share,
)
from idunno.coordinator.state_machine.state.ledger import FINISHED
from idunno.coordinator.state_machine.state.shares import PREFIXES_MAX, PREFIXES_SINCE, shared_as
from idunno.models.hosted.config import NO_CONFIG
from idunno.wire.calls import Actor, Role


def owner_of(machine: MachineState, kind: str, name: str) -> str:
    """Empty if there is no such object, or the state machine does not know its owner."""
    if kind == USER:
        return name
    if kind == JOB:
        job = machine.ledger.find(name)
        return job.client if job else ""
    if kind == FILE:
        version = machine.namespace.find(name)
        return version.owner if version else ""
    if kind == MODEL:
        record = machine.registry.find(name)
        return record.owner if record else machine.configs.record(name).claimed_by
    if kind == APPLICATION:
        application = machine.applications.find(name)
        return application.owner if application else ""
    return ""


def family(machine: MachineState, name: str) -> list[tuple[str, str]]:
    """The models and applications that get requests for this name, and so keep one owner."""
    pairs = [(kind, other) for other in names_with(name) for kind in (MODEL, APPLICATION)]
    pairs += [
        (APPLICATION, app.name) for app in machine.applications.each() if clipper_model(app.name, app.labels) == name
    ]
    return [pair for pair in dict.fromkeys(pairs) if owner_of(machine, *pair)]


def first_owners(machine: MachineState, command: Deploy | SetConfig | SetApplication, actor: Actor) -> tuple[str, ...]:
    """The owner of a new model or application, and then its co-owners. One that joins a family gets
    those of the family, or a co-owner would keep its requests after the share has ended."""
    if isinstance(command, Deploy | SetConfig):
        names = names_with(command.model)
    else:
        new = command.application
        names = [*names_with(new.name), clipper_model(new.name, new.labels)]
    for pair in ((kind, name) for name in names for kind in (MODEL, APPLICATION)):
        if (owner := owner_of(machine, *pair)) and actor.name in (owner, *machine.shares.co_owners(*pair, owner)):
            return owner, *machine.shares.of(*pair).users
    return (actor.name,)


def claim(machine: MachineState, model: str, owner: str, *co_owners: str) -> None:
    """Give a free name to these users, with no settings."""
    machine.configs.put(ConfigRecord(model, NO_CONFIG, owner))
    for user in co_owners:
        machine.shares.share(MODEL, model, user)


def is_shared_with_ci(machine: MachineState, model: str) -> bool:
    """Whether its claim lasts without settings."""
    return any(map(machine.roster.is_ci, machine.shares.of(MODEL, model).users))


def creator(machine: MachineState, command: Deploy | SetConfig | SetApplication, actor: Actor) -> Actor:
    """As whom the name of a new model or application is checked. A share of one of the family
    gives no right to the requests of the others."""
    name = command.model if isinstance(command, Deploy | SetConfig) else command.application.name
    owner = first_owners(machine, command, actor)[0]
    pairs = [(kind, other) for other in names_with(name) for kind in (MODEL, APPLICATION)]
    has_all = all(machine.shares.allows(actor, *pair, owner) for pair in pairs if owner_of(machine, *pair) == owner)
    return Actor(owner, actor.role) if has_all else actor


def code_owners(machine: MachineState, name: str, *, in_job: bool = False) -> list[str]:
    """What a schedule or stream stores when it accepts those who decide which code gets its rows:
    each owner, and FIRST>OWNER for what has come by transfers. Raises NotFound."""
    lineages = _code_lineages(machine, name, in_job)
    transfers = {f"{lineage[0]}>{lineage[-1]}" for lineage in lineages if len(lineage) > 1}
    return sorted({lineage[-1] for lineage in lineages} | transfers)


def unaccepted_owners(
    machine: MachineState, name: str, accepted: Collection[str], *, in_job: bool = False
) -> list[str]:
    """`accepted`: an earlier result of `code_owners`. Trust passes on to later owners, but not back
    to a stranger who gives a model to an accepted user. Raises NotFound."""
    return sorted(
        {
            first
            for first, *later in _code_lineages(machine, name, in_job)
            if first not in accepted and all(f"{first}>{owner}" not in accepted for owner in later)
        }
    )


def _code_lineages(machine: MachineState, name: str, in_job: bool) -> list[tuple[str, ...]]:
    """Of two with one name, a request calls the application, and a job runs the model."""
    if in_job:
        named = application_named(name, machine.registry, machine.applications)
        application = machine.applications.get(named) if named else None
    else:
        application = machine.applications.find(name)
    objects = [(APPLICATION, application.name) if application else (MODEL, machine.registry.get(name).model)]
    objects += [(MODEL, variant.model) for variant in variants(application)]
    return [machine.shares.lineage(*pair, owner) for pair in objects if (owner := owner_of(machine, *pair))]


def can_transfer(machine: MachineState, kind: str, name: str, owner: str) -> bool:
    """Whether the owner has some of this object, which a transfer would move."""
    if kind == MODEL and (claimed_by := machine.configs.record(name).claimed_by):
        return claimed_by == owner
    if kind == MODEL:
        return any(record.owner == owner for record in machine.registry.versions(name))
    if kind == SCHEDULE:
        return machine.namespace.find(schedule_name(name)) is not None
    if owner_of(machine, kind, name) != owner:
        return False
    if kind == JOB:
        job = machine.ledger.job(name)
        return job.state in FINISHED and not job.digest
    return kind == APPLICATION or (kind == FILE and not name.startswith(SYSTEM))


def check_recipient(machine: MachineState, name: str, giver: Actor, *, may_be_reader: bool = False) -> None:
    """Raises NotFound, InvalidArgument."""
    # The user of a node's own socket is in no roster.
    if name.endswith("@local") and (name == giver.name or machine.audit.has_actor(name)):
        return
    user = machine.roster.user(name)
    if user is None or not user.fingerprint:
        raise NotFound(f"there is no user {name[:80]!r} with access: a user must log in first; see `idunno users`")
    if user.role == Role.READER.value and not may_be_reader:
        raise InvalidArgument(f"{name} is a reader, and can change nothing: choose a user or an admin")


def _share(machine: MachineState, command: Share, caller: Caller) -> Done:
    shares, owner = machine.shares, command.owner
    records = [(kind, shared_as(kind, name, owner)) for kind, name in command.objects]
    for (kind, name), record in zip(command.objects, records, strict=True):
        if not _is_shareable(machine, kind, name, owner):
            raise Conflict(f"{owner} has no {kind} {name} to share: see `idunno owner ls`")
        if command.remove:
            continue
        check_recipient(machine, command.user, caller.actor, may_be_reader=kind == FILE)
        shares.check_room(*record, command.user)
        if kind == FILE and not shares.of(*record).users and len(shares.prefixes_of(owner)) >= PREFIXES_MAX:
            raise Exhausted(f"{owner} shares {PREFIXES_MAX:,} prefixes, which is the limit: share a folder above them")
    changes = [shares.share(*record, command.user, remove=command.remove) for record in records]
    return machine.emit_if(Done(changed=any(changes)), e.RosterChanged())  # gateways must know the co-owners


def _is_shareable(machine: MachineState, kind: str, name: str, owner: str) -> bool:
    if kind == FILE:
        return machine.roster.machine_version >= PREFIXES_SINCE and bool(check_file_name(name.removesuffix("/")))
    if kind == SCHEDULE:
        return machine.namespace.find(schedule_name(name)) is not None
    if kind == USER and machine.roster.user(name) is None and not name.endswith("@local"):
        return False
    return kind in (MODEL, APPLICATION, USER) and owner_of(machine, kind, name) == owner


HANDLERS: Final[Handlers] = {Share: _share}
