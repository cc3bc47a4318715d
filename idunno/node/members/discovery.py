# Finds the current addresses of the members, by asking one at an
# address that the user gives (`node run --seed`).
#
# Rule 1: a node that shows a member's certificate at the seed's address is that member, and this is
#         its address now. What it knows about the others is an extra: it may have started a moment
#         ago itself, and gossip brings the rest.
# Rule 2: nodes may join while this one is stopped or cut off. The members that it knows tell it
#         about them (`meet_newcomers`).
# Rule 3: the seed is asked until it has responded once, because it may start after this node.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from ssl import SSLContext
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import until_beat_s
from idunno.coordinator.api import MEMBERS, MemberAddress, Members
from idunno.coordinator.messages import KNOWN_MEMBERS
from idunno.node.directory.config import parse_address
from idunno.node.members.known_members import MemberDirectory
from idunno.wire.calls import Empty, Peers
from idunno.wire.connection import mtu_probing_s
from idunno.wire.rpc import connect_tcp

log = logging.getLogger("idunno.node")

SEED_S: Final = 5.0
MEET_S: Final = 2.0
"""A node that starts has usually caught up within this time, and then asks no other node."""
MEET_CALLS: Final = 100
"""The calls of all nodes in one round. Each may need a TLS handshake, and thousands of those would
keep a cluster from electing a leader."""
AGAIN_S: Final = 1.0
"""The pause between two attempts. A process takes seconds to start."""


async def ask_until_answered(
    seed: str, client_tls: SSLContext | None, known: MemberDirectory, learned: Callable[[], None]
) -> None:
    """Repeat `ask_seed` until the seed is no longer needed, or responds; then call `learned`."""
    while not known.is_caught_up:
        await asyncio.sleep(AGAIN_S)
        if await ask_seed(seed, client_tls, known):
            learned()
            return


async def meet_newcomers(
    me: NodeId,
    peers: Peers,
    known: MemberDirectory,
    *,
    has_leader: Callable[[], bool],
    follows: Callable[[], Awaitable[bool]],
    learned: Callable[[], None],
    caught_up: Callable[[], None],
) -> None:
    """While this node has no leader, ask the known members for any members that it does not know.

    `follows` tells whether the leader is in this node's own roster, and all that came from it is
    applied. Then only the roster counts again.
    """
    alone = 0
    while True:
        await asyncio.sleep(until_beat_s(MEET_S))
        if has_leader():
            alone = 0
            if known.has_newcomers and await follows():
                caught_up()
            continue
        alone += 1
        if known.is_caught_up and alone == 1:
            continue  # an election takes a second
        for member in members_to_ask(known.members(), me, alone):
            if has_leader():
                continue
            try:
                response = await peers.to(member.node).call(KNOWN_MEMBERS, Empty(), timeout_s=MEET_S)
            except IdunnoError as error:
                log.debug("a node did not report its members", extra={"node_id": member.node, "error": str(error)})
                continue
            if known.meet_newcomers(response.members):
                log.info("met new members", extra={"told_by": member.name})
                learned()


def members_to_ask(members: list[MemberAddress], me: NodeId, round_: int) -> list[MemberAddress]:
    """This node's share of MEET_CALLS: all others in a small cluster, or else the next few."""
    others = [member for member in members if member.node != me]
    count = max(1, MEET_CALLS // (len(others) + 1))
    if count >= len(others):
        return others
    others.sort(key=lambda member: (member.node < me, member.node))
    return [others[(round_ * count + step) % len(others)] for step in range(count)]


async def ask_seed(seed: str, client_tls: SSLContext | None, known: MemberDirectory) -> bool:
    """Learn the addresses of the members from the seed.

    Returns False when the seed does not respond. That is logged, and the node starts anyway.
    """
    host, port = parse_address(seed)
    try:
        connection = await connect_tcp(host, port, client_tls, expect=None, timeout_s=SEED_S + mtu_probing_s())
    except IdunnoError as error:
        log.warning("seed did not respond", extra={"seed": seed, "error": str(error)})
        return False
    try:
        old = {member.node: member for member in known.members()}
        shown = [member for member in old.values() if member.fingerprint == connection.fingerprint]
        known.meet([msgspec.structs.replace(member, address=seed) for member in shown])
        response = await connection.call(MEMBERS, Members(states_only=True), timeout_s=SEED_S)
        known.meet(
            [
                MemberAddress(row.id, row.name, row.address, old[row.id].fingerprint, old[row.id].voter)
                for row in response.members
                if row.id in old and old[row.id] not in shown
            ]
        )
        return True
    except IdunnoError as error:
        log.warning("seed did not respond", extra={"seed": seed, "error": str(error)})
        return bool(shown)
    finally:
        await connection.close()
