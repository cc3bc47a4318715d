# Turns directories into the first nodes of a new cluster. The
# cluster begins with a state machine that already exists.
#
# Rule 1: the switch is prepared in all directories before it is decided in the first one. It is
#         decided in all of them before the first one is switched.
# Rule 2: every secret is new, except a CA and users that come from a backup. All first nodes begin
#         with the same snapshot, byte for byte. It holds the state machine one entry further, in a
#         term that no node has seen.
# Rule 3: a switch that was decided in any directory is finished, not begun again. `unfinished`
#         looks for one first.
from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.errors import Conflict, InvalidArgument
from idunno.base.ids import Index, NodeId, Term
from idunno.base.times import iso_time
from idunno.base.version import VERSION
from idunno.consensus.storage import snapshot_file
from idunno.consensus.storage.log import Log
from idunno.coordinator.api import Succession
from idunno.coordinator.backup_file import Keys
from idunno.coordinator.leader.voter_policy import voters_of
from idunno.coordinator.owners import reserved_owners, revoked_users
from idunno.coordinator.refounding import Founding, refound
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import NodeRecord, TokenRecord
from idunno.coordinator.views import member_address
from idunno.node.admin import identity_switch
from idunno.node.directory.config import CONFIG_FILE, NodeConfig, save_config
from idunno.node.directory.identity import (
    DECIDED,
    IDENTITY_FILE,
    PEERS_FILE,
    Identity,
    KnownPeers,
    Secrets,
    load_identity,
    write_identity,
    write_keys_and_peers,
)
from idunno.node.members.recovered_cluster import RECOVERED_FILE, encode_succession
from idunno.node.system.disk import RealDisk, ThreadOffload, replace_file
from idunno.wire.calls import Role
from idunno.wire.certificates import fingerprint, make_ca, make_key_and_csr, sign
from idunno.wire.tokens import make_token

TOKEN_S: Final = 7 * 86_400


@dataclass(frozen=True, slots=True)
class Founder:
    """A directory that becomes one of the first nodes."""

    directory: Path
    record: NodeRecord  # name, address, boot, ...; fingerprint and voter are decided here
    before: str = ""  # the cluster that it belonged to
    config: NodeConfig | None = None  # only for a node that is made here


@dataclass(slots=True)
class NewCluster:
    """The new cluster while it is being made."""

    what: str
    cluster: str
    recovery: str
    at_ms: int
    token: str
    authority: Keys
    cluster_key: bytes
    nodes: list[NodeRecord]
    keys: dict[NodeId, tuple[bytes, bytes]]  # certificate, private key
    jobs_cancelled: int = 0
    past: tuple[Succession, ...] = ()


def now_ms() -> int:
    return int(time.time() * 1000)


def create_identity(
    what: str,
    founders: Sequence[Founder],
    machine: ClusterStateMachine,
    authority: Keys | None,
    *,
    keep_jobs: bool,
) -> NewCluster:
    """Make the identity of the new cluster. This changes `machine` into its first state. Without
    `authority`, revoked names stay revoked, and those of owners are reserved."""
    chosen = authority or Keys(*make_ca(), users=[*revoked_users(machine), *reserved_owners(machine)], tokens=[])
    text, token_id, secret_hash = make_token(fingerprint(chosen.ca_pem))
    at_ms = now_ms()
    new = NewCluster(
        what, secrets.token_hex(16), secrets.token_hex(8), at_ms, text, chosen, secrets.token_bytes(32), [], {}
    )
    # Former voters come first, so that the CA's key goes to as few new nodes as possible.
    ranked = sorted(founders, key=lambda founder: not founder.record.voter)
    voters = {founder.record.node for founder in ranked[: voters_of(len(ranked))]}
    for founder in founders:
        node = founder.record.node
        key_pem, csr_pem = make_key_and_csr(node)
        certificate = sign(chosen.ca_pem, chosen.ca_key_pem, csr_pem, common_name=node, role=Role.NODE)
        new.keys[node] = certificate, key_pem
        record = msgspec.structs.replace(
            founder.record,
            fingerprint=fingerprint(certificate),
            voter=node in voters,
            presence="present",
            software=VERSION,
            since_ms=max(machine.now_ms, 0),
            reason="",
            key=b"",
            certificate=b"",
        )
        new.nodes.append(record)
    token = TokenRecord(token_id, "node", secret_hash, max(at_ms, machine.now_ms) + TOKEN_S * 1000, what)
    founding = Founding(new.cluster, new.cluster_key, tuple(new.nodes), (*chosen.tokens, token), tuple(chosen.users))
    new.jobs_cancelled = refound(machine, founding, at_ms, jobs_go_on=keep_jobs)
    return new


def prepare(
    founders: Sequence[Founder], new: NewCluster, machine: ClusterStateMachine, term: int, step: identity_switch.Step
) -> list[identity_switch.Plan]:
    """Make `recovered.new/` in every directory."""

    def fill(record: NodeRecord, config: NodeConfig | None, place: Path) -> None:
        certificate, key_pem = new.keys[record.node]
        ca_key_pem = new.authority.ca_key_pem if record.voter else None
        held = Secrets(new.authority.ca_pem, certificate, key_pem, new.cluster_key, ca_key_pem)
        write_keys_and_peers(place, held, KnownPeers([member_address(node) for node in new.nodes]))
        write_identity(place, Identity(1, new.cluster, record.node))
        if new.past:
            replace_file(str(place / RECOVERED_FILE), encode_succession(new.past))
        if config is not None:
            save_config(place, config)
        voters = tuple(sorted(node.node for node in new.nodes if node.voter))
        head = snapshot_file.Head(Index(machine.index), Term(term), voters, Index(machine.index))
        asyncio.run(write_log(place, head, machine.capture()))

    plans = []
    parties = [identity_switch.Party(founder.record.node, founder.record.name) for founder in founders]
    at = iso_time(new.at_ms)
    for founder, record in zip(founders, new.nodes, strict=True):
        names = [IDENTITY_FILE, "log", "ca.pem", "node.pem", "node.key", "cluster.key", PEERS_FILE]
        names += ["ca.key"] if record.voter else []
        names += [RECOVERED_FILE] if new.past else []
        names += [CONFIG_FILE] if founder.config is not None else []
        plan = identity_switch.Plan.of(new.what, new.recovery, new.cluster, founder.before, parties, names, at)
        identity_switch.prepare(founder.directory, plan, partial(fill, record, founder.config), step)
        plans.append(plan)
    return plans


async def write_log(place: Path, head: snapshot_file.Head, content: Iterator[bytes]) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        for piece in content:
            yield piece

    with closing(ThreadOffload(1, "log")) as offload:
        disk = RealDisk(str(place), offload)
        await Log.create(disk, None)
        await snapshot_file.write(disk, snapshot_file.NEW_PATH, head, pieces())
        await snapshot_file.replace(disk, snapshot_file.NEW_PATH)


def carry_out(directories: Sequence[Path], step: identity_switch.Step) -> None:
    """Decide, and then finish, the switch that is prepared in all of these directories."""
    for directory in directories:
        if identity_switch.decided(directory) is None:
            identity_switch.decide(directory, step)
    for directory in directories:
        identity_switch.finish(directory, step)


@dataclass(frozen=True, slots=True)
class Unfinished:
    """A switch that was decided in at least one directory."""

    plan: identity_switch.Plan
    directories: list[Path]  # those in which it has to be finished
    elsewhere: list[str]  # nodes whose directories were not given, where it may have to be finished too


def unfinished(directories: Sequence[Path], *, again: bool) -> Unfinished | None:
    """The switch that has to be finished before a new one may begin, if there is one.

    Raises Conflict if a switch is only prepared here, but may have been decided elsewhere.
    """
    decided = {directory: plan for directory in directories if (plan := identity_switch.decided(directory)) is not None}
    waiting = {
        directory: plan for directory in directories if (plan := identity_switch.prepared(directory)) is not None
    }
    about = {directory: _identity(directory) for directory in directories}
    given = {found.node for found in about.values() if found is not None}
    given |= {found.node for at in waiting if (found := _identity(at / identity_switch.PREPARED)) is not None}
    given |= {found.node for at in decided if (found := _identity(at / DECIDED)) is not None}
    clusters = {found.cluster for found in about.values() if found is not None}
    begun = next(iter(decided.values()), None)
    if begun is None:  # if one directory is switched completely, all were prepared, so finish the others
        begun = next((plan for plan in waiting.values() if plan.cluster in clusters), None)
    if begun is not None:
        todo = [at for at, plan in {**waiting, **decided}.items() if plan.recovery == begun.recovery]
        return Unfinished(begun, todo, [party.name for party in begun.parties if party.node not in given])
    for directory, plan in waiting.items():
        others = [party.name for party in plan.parties if party.node not in given]
        if others and not again:
            raise Conflict(
                f"{directory} is prepared for a {plan.what} together with {', '.join(others)}, "
                f"which began at {plan.at} and may be finished there: specify their directories too, "
                "or `--again` to make another cluster of these alone"
            )
    return None


def _identity(directory: Path) -> Identity | None:
    try:
        return load_identity(directory)
    except InvalidArgument:  # it does not belong to a node yet
        return None
