# Which versions may have their secrets and ports, and the handlers for secrets. The rules of
# machine.py apply.
#
# Rule 1: A version has the secrets and ports of its deployer, who has stored every file of it.
#         Owners and co-owners do not matter, and no version inherits from another.
# Rule 2: A version whose deployer lacks one of them is *denied*: it has failed, and has no workers.
#         It serves again when the right returns, but never after a revocation, because another
#         user may get the name.
from __future__ import annotations

from typing import Final

from idunno.base.errors import Exhausted, NotFound, PermissionDenied
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState
from idunno.coordinator.state_machine.permissions import present_actor
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.commands import Deploy
from idunno.coordinator.state_machine.schema.names import model_directory
from idunno.coordinator.state_machine.schema.records import ModelRecord, deployer_of
from idunno.coordinator.state_machine.schema.results import Done
from idunno.coordinator.state_machine.schema.secret_commands import RemoveSecret, SetOutbox, SetSecret, SetTarget
from idunno.coordinator.state_machine.state.secrets import CLUSTER, SecretRecord
from idunno.models.hosted.access import Access, port_list
from idunno.wire.calls import Role

SECRETS_MAX: Final = 200
"""Of one user."""
TARGETS_MAX: Final = 10
REVOKED: Final = "its secrets and ports ended when its deployer was revoked: deploy it again"


def _is_user(machine: MachineState, name: str) -> bool:
    return present_actor(machine.roster, name).role in (Role.USER, Role.ADMIN)


def check_user(machine: MachineState, name: str) -> None:
    if not _is_user(machine, name):
        raise PermissionDenied("only users and admins have secrets and ports, and limited keys do not: log in as one")


def lacking(machine: MachineState, deployer: str, access: Access) -> str:
    """Why this user's code may not have `access`; "" if it may."""
    for name in access.secrets:
        if machine.secrets.find(deployer, name) is None:
            return f"{deployer} has no secret {name}: as that user, run `idunno secret set {name}`"
    user = machine.roster.user(deployer)
    missing = port_list(port for port in access.ports if user is None or port not in user.ports)
    if missing and present_actor(machine.roster, deployer).role is not Role.ADMIN:
        return f"{deployer} may not use port {missing}: ask an admin to run `idunno network grant {deployer} {missing}`"
    return ""


def check_deploy(machine: MachineState, command: Deploy, deployer: str) -> None:
    """For a version with secrets or ports. Raises PermissionDenied."""
    check_user(machine, deployer)
    if why := lacking(machine, deployer, command.access):
        raise PermissionDenied(why)
    for file in command.files:
        owner = machine.namespace.version(file.name, file.version).owner
        # Files elsewhere may have come by a transfer.
        if owner != deployer or not file.name.startswith(model_directory(command.model)):
            raise PermissionDenied(
                f"{file.name} would get the secrets or ports of {deployer}, who has not uploaded it for this model: "
                "deploy the model from files on your own machine"
            )


def versions_of(machine: MachineState, deployer: str) -> list[ModelRecord]:
    """The user's kept versions that have secrets or ports."""
    records = (record for record in machine.registry.all_versions() if record.access and record.denied != REVOKED)
    return [record for record in records if deployer_of(record) == deployer]


def enforce(machine: MachineState, user: str) -> None:
    """Call this when the user's rights have changed."""
    is_user = _is_user(machine, user)
    for secret in () if is_user else machine.secrets.records():
        if secret.owner == user:
            machine.secrets.remove(user, secret.name)
    for record in versions_of(machine, user):
        if (why := lacking(machine, user, record.access) if is_user else REVOKED) != record.denied:
            machine.registry.start_over(record, machine.roster.name, denied=why)
            machine.emit(e.ModelChanged(record.model))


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
        return Done()

    return machine.once(command, command.name, caller, set_secret)


def _remove_secret(machine: MachineState, command: RemoveSecret, caller: Caller) -> Done:
    def remove() -> Done:
        if machine.secrets.find(caller.actor.name, command.name) is None:
            raise NotFound(f"{caller.actor.name} has no secret {command.name}; see `idunno secret ls`")
        machine.secrets.remove(caller.actor.name, command.name)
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
