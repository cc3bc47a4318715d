# Which versions may have their secrets and ports, and the handlers for secrets. The rules of
# machine.py apply.
#
# Rule 1: A version has the secrets and ports of its deployer, who has stored every file of it.
#         When it takes over, they become settings of its name (config_changes.py).
# Rule 2: A version whose deployer lacks one of them is *denied*: it has failed, and has no workers.
#         It serves again when the right returns, but never after a revocation, because another
#         user may get the name.
# Rule 3: It also has the secrets and ports of its name's settings. These depend on its owner, and
#         so do its own after a hand-over (hand_over.py). They outlast the owner's revocation, so
#         that a transfer revives the version, until the user's name is released.
from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Exhausted, NotFound, PermissionDenied
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState
from idunno.coordinator.state_machine.ownership import owner_of
from idunno.coordinator.state_machine.permissions import present_actor
from idunno.coordinator.state_machine.reading import owns
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.commands import Deploy
from idunno.coordinator.state_machine.schema.names import model_directory
from idunno.coordinator.state_machine.schema.records import ModelRecord, deployer_of
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.schema.secret_commands import RemoveSecret, SetOutbox, SetSecret, SetTarget
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.coordinator.state_machine.state.secrets import CLUSTER, SecretRecord, holder_of, name_holder
from idunno.models.hosted.access import Access, port_list
from idunno.models.hosted.config import NO_CONFIG
from idunno.wire.calls import Actor, Role

SECRETS_MAX: Final = 200
"""Of one user."""
TARGETS_MAX: Final = 10
REVOKED: Final = "its secrets and ports ended when its deployer was revoked: deploy it again"
INDIRECT: Final = (
    "it is from a limited key, a watched folder, an upload over HTTP, a training, `sdfs:` or a followed alias: "
    "run `idunno deploy` with files on your own machine"
)


def is_user(machine: MachineState, name: str) -> bool:
    return present_actor(machine.roster, name).role in (Role.USER, Role.ADMIN)


def check_user(machine: MachineState, name: str) -> None:
    if not is_user(machine, name):
        raise PermissionDenied("only users and admins have secrets and ports, and limited keys do not: log in as one")


def lacking(machine: MachineState, deployer: str, access: Access) -> str:
    """Why this user's code may not have `access`; "" if it may."""
    for name in access.secrets:
        if machine.secrets.find(deployer, name) is None:
            return f"{deployer} has no secret {name}: as that user, run `idunno secret set {name}`"
    return lacking_ports(machine, deployer, access.ports)


def ungranted(machine: MachineState, name: str, ports: Iterable[int]) -> list[int]:
    """Those of the ports that this user may not use."""
    if present_actor(machine.roster, name).role is Role.ADMIN:
        return []
    user = machine.roster.user(name)
    return [port for port in ports if user is None or port not in user.ports]


def lacking_ports(machine: MachineState, user: str, ports: Iterable[int]) -> str:
    if missing := port_list(ungranted(machine, user, ports)):
        return f"{user} may not use port {missing}: ask an admin to run `idunno network grant {user} {missing}`"
    return ""


def is_indirect(machine: MachineState, command: Deploy, deployer: str) -> bool:
    """Whether the deploy comes in one of the ways that get no secrets or ports."""
    return command.is_indirect or not is_user(machine, deployer) or bool(_foreign_file(machine, command, deployer))


def marked_if_admins(machine: MachineState, command: Deploy, actor: Actor) -> Deploy:
    """The command, which says whether it has an image that only an admin has chosen."""
    is_admins_image = bool(command.needs.container) and actor.may(Role.ADMIN)
    return replace(command, by_admin=is_admins_image and not is_indirect(machine, command, actor.name))


def why_no_access(record: ModelRecord) -> str:
    """Why the version may not have its name's secrets and ports; "" if it may."""
    return INDIRECT if record.is_indirect or record.source.startswith("sdfs:") else ""


def _foreign_file(machine: MachineState, command: Deploy, deployer: str) -> str:
    """The name of a file that the deployer has not uploaded for this model; "" if there is none."""
    for file in command.files:
        owner = machine.namespace.version(file.name, file.version).owner
        # Files elsewhere may have come by a transfer.
        if owner != deployer or not file.name.startswith(model_directory(command.model)):
            return file.name
    return ""


def check_deploy(machine: MachineState, command: Deploy, deployer: str) -> None:
    """For a version with secrets or ports. Raises PermissionDenied."""
    check_user(machine, deployer)
    if why := lacking(machine, deployer, command.access):
        raise PermissionDenied(why)
    if name := _foreign_file(machine, command, deployer):
        raise PermissionDenied(
            f"{name} would get the secrets or ports of {deployer}, who has not uploaded it for this model: "
            "deploy the model from files on your own machine"
        )


def versions_of(machine: MachineState, deployer: str) -> list[ModelRecord]:
    """The kept versions that have this user's own secrets or ports."""
    records = (record for record in machine.registry.all_versions() if record.access and record.denied != REVOKED)
    return [record for record in records if deployer_of(record) == deployer and not record.custody]


def followers(machine: MachineState, user: str, name: str) -> dict[str, SecretRecord]:
    """By model, the copies of a user's secret that `deploy --secret` has made, while the user may
    change them."""
    actor = present_actor(machine.roster, user)
    copies = {one.model: machine.secrets.find(name_holder(one.model), name) for one in machine.configs.records()}
    return {
        model: copy
        for model, copy in copies.items()
        if copy is not None and copy.follows and copy.sealed_for == user and owns(machine, actor, model)
    }


def enforce(machine: MachineState, user: str) -> None:
    """Call this when the user's rights have changed."""
    if not is_user(machine, user):
        for secret in machine.secrets.records():
            if secret.owner == user:
                machine.secrets.remove(user, secret.name)
        if machine.roster.user(user) is None:
            _forget_secrets_of_names(machine, user)
            machine.configs.expect_nothing_from(user)
    enforce_on(machine, [record for record in machine.registry.all_versions() if _depends_on(record, user)])


def enforce_on(machine: MachineState, records: list[ModelRecord]) -> None:
    """Deny those of the versions that lack a right, and let the others serve."""
    for record in records:
        if record.denied != REVOKED and (why := _denial(machine, record)) != record.denied:
            machine.registry.start_over(record, machine.roster.name, denied=why)
            machine.emit(e.ModelChanged(record.model))


def _depends_on(record: ModelRecord, user: str) -> bool:
    if record.access and deployer_of(record) == user:
        return True
    return record.owner == user and (bool(record.custody) or record.configured.has_settings)


def _forget_secrets_of_names(machine: MachineState, user: str) -> None:
    """Whoever takes a released user name gets its models, and must not get their secrets."""
    for version in list(machine.registry.all_versions()):
        if version.custody and version.owner == user:
            machine.secrets.forget_version(version)
            machine.registry.start_over(version, machine.roster.name, denied=REVOKED)
            machine.emit(e.ModelChanged(version.model))
    for record in machine.configs.records():
        if record.claimed_by == user:
            machine.forget_name(record.model)
        elif owner_of(machine, MODEL, record.model) == user:
            machine.secrets.forget_name(record.model, record.config)
            enforce_on(machine, machine.registry.versions(record.model))


def _denial(machine: MachineState, record: ModelRecord) -> str:
    """Why the version may not run; "" if it may."""
    if why := _own_denial(machine, record):
        return why
    if user := record.configured.overruled_by:
        return f"{user} has changed its variables or ports since {deployer_of(record)} deployed it: deploy it again"
    if machine.configs.of(record.model).has_access and (why := why_no_access(record)):
        return f"it cannot have its name's secrets or ports, since {why}"
    return lacking_settings(machine, record.model, record.owner, (record.settings or NO_CONFIG).secrets)


def _own_denial(machine: MachineState, record: ModelRecord) -> str:
    """As `_denial`, for the secrets and ports with which it was deployed."""
    if not record.access:
        return ""
    if record.custody:
        return _lacking_copies(machine, record.model, record.owner, holder_of(record), record.access)
    deployer = deployer_of(record)
    return lacking(machine, deployer, record.access) if is_user(machine, deployer) else REVOKED


def lacking_settings(machine: MachineState, model: str, owner: str, replaced: Container[str] = ()) -> str:
    """Why a version of this owner may not have the name's secrets and ports; "" if it may.
    `replaced`: the secrets that its deploy sets."""
    config = machine.configs.of(model)
    if not config.has_access:
        return ""
    secrets = tuple(name for name in config.secrets if name not in replaced)
    return _lacking_copies(machine, model, owner, name_holder(model), Access(secrets, config.network))


def _lacking_copies(machine: MachineState, model: str, owner: str, holder: str, access: Access) -> str:
    if not is_user(machine, owner):
        return f"its owner {owner} is revoked: ask an admin to run `idunno owner transfer {model} --to USER`"
    for name in access.secrets:
        if machine.secrets.find(holder, name) is None:
            return f"its secret {name} was deleted: run `idunno config {model} --secret {name}`"
    return lacking_ports(machine, owner, access.ports)


def _set_secret(machine: MachineState, command: SetSecret, caller: Caller) -> Done:
    user = caller.actor.name

    def set_secret() -> Done:
        check_user(machine, user)
        names = {one.name for one in machine.secrets.records() if one.owner == user and not one.is_env_file}
        if len(names | {command.name}) > SECRETS_MAX:
            raise Exhausted(f"{user} has {SECRETS_MAX} secrets, which is the limit: `idunno secret rm` makes room")
        machine.secrets.put(SecretRecord(user, command.name, command.sealed, machine.now_ms))
        machine.emit(e.SecretSet())
        enforce(machine, user)
        for record in versions_of(machine, user):
            if command.name in record.access.secrets and not record.denied:
                if record.state == "failed":  # perhaps of the old value
                    machine.registry.start_over(record, machine.roster.name)
                machine.emit(e.ModelChanged(record.model))
        for model, copy in followers(machine, user, command.name).items():
            machine.secrets.put(replace(copy, sealed=command.sealed, at_ms=machine.now_ms))
            machine.retry_failed(model)
            machine.emit(e.ModelChanged(model))
        return Done()

    return machine.once(command, command.name, caller, set_secret)


def _remove_secret(machine: MachineState, command: RemoveSecret, caller: Caller) -> Done:
    def remove() -> Done:
        if machine.secrets.find(caller.actor.name, command.name) is None:
            raise NotFound(f"{caller.actor.name} has no secret {command.name}; see `idunno secret ls`")
        machine.secrets.remove(caller.actor.name, command.name)
        for model in followers(machine, caller.actor.name, command.name):
            machine.secrets.remove(name_holder(model), command.name)
            enforce_on(machine, machine.registry.versions(model))
        enforce(machine, caller.actor.name)
        return Done()

    return machine.once(command, command.name, caller, remove)


def _set_target(machine: MachineState, command: SetTarget, caller: Caller) -> Done:
    if (command.name in machine.secrets.targets()) == bool(command.sealed):
        return Done(changed=False)
    if not command.sealed:
        machine.secrets.remove(CLUSTER, command.name)
    elif len(machine.secrets.targets()) < TARGETS_MAX:
        machine.secrets.put(SecretRecord(CLUSTER, command.name, command.sealed, machine.now_ms))
    else:
        raise Exhausted(f"there are {TARGETS_MAX} targets, which is the limit: `idunno notify rm` makes room")
    return machine.emit_if(Done(), e.SecretSet())


def _set_outbox(machine: MachineState, command: SetOutbox, caller: Caller) -> Done:
    if (old := machine.secrets.find(CLUSTER, command.name)) is None or old.serial != command.serial:
        return Done(changed=False)
    machine.secrets.put(SecretRecord(CLUSTER, old.name, old.sealed, old.at_ms, command.outbox, old.serial + 1))
    return Done()


HANDLERS: Final[Handlers] = {
    SetSecret: _set_secret,
    RemoveSecret: _remove_secret,
    SetTarget: _set_target,
    SetOutbox: _set_outbox,
}
