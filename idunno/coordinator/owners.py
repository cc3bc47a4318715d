"""What user names own, how it is transferred, and which names a new cluster must reserve."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from itertools import batched
from typing import Any, Final

from idunno.base.times import iso_time
from idunno.coordinator.api import Owned
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import CI_ROLE, KEY_ROLE, UserRecord, reserved_user
from idunno.coordinator.state_machine.schema.team_commands import FILE, OBJECTS_MAX, Transfer
from idunno.wire.calls import Actor, Role

STEP_S: Final = 15.0
FILES_PER_TURN: Final = 5_000
"""Files counted in one turn of the loop: a few ms."""
_NOT_A_LOGIN: Final = re.compile(r"|[0-9a-f]{16}|.*@.*")
"""Nobody, a node, a limited key, or the user of a node's own socket."""


async def files_of(machine: ClusterStateMachine, user: str, prefix: str = "") -> AsyncIterator[list[str]]:
    """The names of the user's files, in pages."""
    after, more = "", True
    while more:
        names, more = machine.namespace.names(prefix, after, FILES_PER_TURN)
        yield [name for name in names if machine.namespace.latest(name).owner == user]
        after = names[-1] if more else ""
        await asyncio.sleep(0)


async def transfer(cluster: Log, actor: Actor, objects: Sequence[tuple[str, str]], owner: str, to: str) -> None:
    for part in batched(objects, OBJECTS_MAX, strict=False):
        await cluster.propose(Transfer(part, owner, to), actor=actor, timeout_s=STEP_S)


async def transfer_files(
    cluster: Log, actor: Actor, prefix: str, owner: str, to: str, is_wanted: Callable[[str], bool] = bool
) -> int:
    """Returns how many there were."""
    count = 0
    async for page in files_of(cluster.machine, owner, prefix):
        names = list(filter(is_wanted, page))
        await transfer(cluster, actor, [(FILE, name) for name in names], owner, to)
        count += len(names)
    return count


def model_owners(machine: ClusterStateMachine) -> dict[str, str]:
    """The owner of each name that has a version or settings."""
    return {record.model: record.owner for record in machine.registry.models()} | machine.configs.claims()


async def owned_by(machine: ClusterStateMachine, user: str) -> Owned:
    files = sum([len(names) async for names in files_of(machine, user)])
    return Owned(
        sorted(model for model, owner in model_owners(machine).items() if owner == user),
        [record.name for record in machine.applications.each() if record.owner == user],
        files,
        sum(job.client == user for job in machine.ledger.jobs()),
    )


def revoked_users(machine: ClusterStateMachine) -> list[UserRecord]:
    return [user for user in machine.roster.users() if not user.fingerprint]


def reserved_owners(machine: ClusterStateMachine) -> list[UserRecord]:
    """A reservation for each name that owns something, and is not revoked. A backup from before
    release 0.4.0 has no roles."""
    reserved = []
    for name in sorted(set(_owners(machine))):
        user = machine.roster.user(name)
        if user is None and not _NOT_A_LOGIN.fullmatch(name):
            reserved.append(reserved_user(name, Role.USER.value, machine.now_ms))
        elif user is not None and user.fingerprint:
            reserved.append(reserved_user(name, user.role, user.since_ms, is_ci=user.is_ci))
    return reserved


def left_out_access(machine: ClusterStateMachine) -> dict[str, list[Any]]:
    """The logins and HTTP keys that a new cluster with a new CA lacks, as in JSON. An owner that
    the roster does not list counts as a login."""
    roster = machine.roster
    keys = [
        {"user": key.user, "role": user.role, "requests_per_s": key.requests_per_s}
        | ({"allow": list(key.allow)} if key.allow else {})
        | ({"models": list(key.named)} if key.named else {})
        | ({"by_user": True} if roster.is_bound_to_user(key) else {})
        | ({"expires": iso_time(key.expires_ms)} if key.expires_ms else {})
        for key in roster.tokens()
        if key.role == KEY_ROLE and not key.revoked and (user := roster.user(key.user)) is not None
    ]
    with_key = {key["user"] for key in keys}
    users = {user.name: user for user in reserved_owners(machine) if user.name not in with_key and not user.is_ci}
    users |= {user.name: user for user in roster.users() if user.key}
    return {
        "logins_missing": [{"name": name, "role": user.role} for name, user in sorted(users.items())],
        "keys_missing": keys,
        "ci_missing": sorted({key.user for key in roster.tokens() if key.role == CI_ROLE and not key.revoked}),
    }


def _owners(machine: ClusterStateMachine) -> Iterator[str]:
    """Each name that gives its holder a right, with repeats."""
    yield from (record.owner for _, record in machine.namespace.each())
    yield from (entry.owner for entry in machine.namespace.trash.entries.values())
    yield from (rule.owner for rule in machine.namespace.retention.rules())
    yield from (record.owner for record in machine.registry.all_versions())
    yield from machine.configs.claims().values()
    yield from (user for record in machine.configs.records() for user in record.awaited.values())
    yield from (secret.owner for secret in machine.secrets.records())
    yield from (user.name for user in machine.roster.users() if user.is_ci)
    yield from (job.client for job in machine.ledger.jobs())
    yield from (record.deployer for record in machine.registry.all_versions())
    yield from (user for share in machine.shares.records() for user in (*share.users, *share.owners))
    actors = {record.actor for record in machine.audit.records() if record.action != "user.login"}
    yield from filter(machine.roster.user, actors)  # they read their entries
    for application in machine.applications.each():
        yield from (application.owner, *(owner for _, owner in application.awaited))
