"""Who may run a command in a container: whoever could have deployed that command in its place."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from idunno.base.errors import Conflict, InvalidArgument, PermissionDenied
from idunno.coordinator.state_machine import trust
from idunno.coordinator.state_machine.config_changes import is_anothers
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.permissions import present_actor
from idunno.coordinator.state_machine.reading import owns
from idunno.coordinator.state_machine.schema.records import ModelRecord, deployer_of, ports_of
from idunno.coordinator.state_machine.state.registry_state import stopped_reason
from idunno.models.hosted.web import WEB
from idunno.wire.calls import Actor, Role

PROGRAM_CHARACTERS_MAX: Final = 80


class Container(NamedTuple):
    """What a running container has. It keeps that until a change of settings has replaced it."""

    version: ModelRecord
    node_runs: str  # `containers` in its node.toml
    ports: Sequence[int] = ()
    cache_writers: Sequence[str] = ()  # as from `cache_writer`


def check_command(words: Sequence[str]) -> None:
    """Raises InvalidArgument."""
    if not words or not words[0]:
        raise InvalidArgument("the command is empty: name a program, as in `idunno exec api -- sh`")
    if any("\0" in word for word in words):
        raise InvalidArgument("a command cannot contain a NUL character: pass such data as standard input")


def program_of(words: Sequence[str]) -> str:
    """For logs. Users also put arguments, or a variable with its value, into the first word."""
    first = next(iter(words[0].split()), "")
    return first.partition("=")[0][:PROGRAM_CHARACTERS_MAX]


def version_for(machine: ClusterStateMachine, actor: Actor, model: str) -> ModelRecord:
    """The serving version, which may still be loading. Raises IdunnoError unless this caller may
    try a command in it."""
    version = machine.registry.get(model)
    _check_owner(machine, actor, model)
    if not version.needs.container:
        is_app = version.runtime == WEB
        remedy = f"deploy it as a container, with `idunno deploy {model} FOLDER --container`"
        raise Conflict(
            f"{model} runs in the sandbox, which takes no commands: "
            + (remedy if is_app else "only a web app can be a container, see `idunno docs containers`")
        )
    if version.configured.is_stopped:
        raise Conflict(f"{model} does not run, because {stopped_reason(version)}")
    if version.state == "failed" or version.unloaded_by:
        files = "; `idunno volume get` and `put` reach its files" if version.configured.has_volume else ""
        raise Conflict(f"{model} has no running container: see `idunno models {model}` for the reason{files}")
    return version


def check_caller(machine: ClusterStateMachine, caller: Actor, container: Container) -> None:
    """By the role that the caller has now. Raises PermissionDenied."""
    version, actor = container.version, present_actor(machine.roster, caller.name)
    if not actor.may(Role.USER):
        raise PermissionDenied(f"the login of {actor.name} was revoked")
    if actor.may(Role.ADMIN):
        return
    _check_owner(machine, actor, version.model)
    if why := _beyond_a_deploy(machine, actor, container):
        raise PermissionDenied(f"you may not run a command in version {version.version} of {version.model}: {why}")


def logins_of(machine: ClusterStateMachine, name: str, *, with_ci_values: bool) -> set[bytes]:
    """The fingerprints that are valid for this user, and for no later one of the same name. The
    revocation of a value for CI closes its connections, so only a detached command needs those."""
    if (user := machine.roster.user(name)) is None:
        return set()
    tokens = machine.roster.tokens() if user.is_ci and with_ci_values else []
    return {user.fingerprint, *(one.secret_hash for one in tokens if one.user == name and not one.revoked)}


def _check_owner(machine: ClusterStateMachine, actor: Actor, model: str) -> None:
    if actor.key or actor.role is Role.NODE:
        raise PermissionDenied("only a user's or an admin's login may run a command, and no HTTP key: log in")
    if not owns(machine, actor, model):
        raise PermissionDenied(f"only the owners of {model} and admins may run a command in it: ask one")


def _beyond_a_deploy(machine: ClusterStateMachine, actor: Actor, container: Container) -> str:
    """What the container has that this owner's own deploy would not get, with the remedy."""
    version, model = container.version, container.version.model
    remedy = "ask an admin, or deploy a version yourself first"
    if version.needs.gpu:
        return "it has a GPU: ask an admin"
    if any(one.is_upstream for one in machine.registry.versions(model)):
        return "another version names servers: ask an admin"
    if container.node_runs != "all" and not version.configured.allows_images:
        return f"its node runs only admins' images: ask an admin to run `idunno config {model} --allow-images`"
    if version.denied:
        return version.denied
    if is_anothers(version, actor):
        return f"it has secrets of {deployer_of(version)}: {remedy}"
    if any(writer != f"user-{actor.name}" for writer in container.cache_writers):
        return f"it has the cache directories of {deployer_of(version)}: {remedy}"
    return trust.lacking_ports(machine, actor.name, sorted({*container.ports, *ports_of(version)}))
