# `cluster.check`: lets all nodes run their tests, and turns the results into findings.
#
# Rule 1: it needs no scheduler and no quorum, because it is used when those are missing.
# Rule 2: its calls use new connections with small packets. On a link that loses large ones, the
#         usual connection hangs, and its node would look hung.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AsyncExitStack
from ssl import SSLContext
from typing import Final

import msgspec

from idunno.base.causes.cause import Why
from idunno.base.errors import WHEN_MOVED, IdunnoError, Unauthenticated
from idunno.base.ids import NodeId
from idunno.base.version import REPLACED
from idunno.features.doctor.api import CHECK, Check, Finding, Findings
from idunno.features.doctor.core.findings import Clock, Link, of_clocks, of_links, of_machines, of_zones
from idunno.features.doctor.core.gateways import GatewayLink, of_gateway_links
from idunno.features.doctor.core.packets import Way, of_packets, of_round_trips, to_measure, transfers_hang
from idunno.features.doctor.service.messages import (
    EXAMINE,
    FIND_MTUS,
    LISTEN,
    NONCE_BYTES,
    TRY_GATEWAYS,
    TRY_LINKS,
    TRY_PACKETS,
    Examined,
    Mtus,
    Step,
    Targets,
    Tried,
    TryGateways,
)
from idunno.gateway.control.messages import Invitation
from idunno.membership.core.messages import MemberView
from idunno.network.narrow import connect_narrow
from idunno.network.trials import TRIAL_S, Trial
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Caller, Method
from idunno.wire.fan_out import ask_all
from idunno.wire.peers import Endpoint
from idunno.wire.rpc import Connection

LISTEN_S: Final = 3.0
REACH_S: Final = 5.0
"""For a new connection to a node, with its handshake."""
REACH_FAILED_S: Final = 1.5
"""The same for a node that counts as failed."""
EXAMINE_S: Final = 10.0


async def connect_to_peer(endpoint: Endpoint, tls: SSLContext | None, timeout_s: float) -> Connection:
    """A new connection with small packets. Raises IdunnoError."""
    connection = await connect_narrow(endpoint.host, endpoint.port, tls, timeout_s=timeout_s)
    if tls is not None and connection.fingerprint != endpoint.fingerprint:
        await connection.close()
        raise Unauthenticated(f"{endpoint.host}:{endpoint.port} shows the certificate of another node")
    return connection


async def _call_all[Q: msgspec.Struct, A: msgspec.Struct](
    callers: Mapping[NodeId, Caller],
    nodes: Iterable[NodeId],
    method: Method[Q, A],
    request: Q,
    timeout_s: float,
) -> tuple[dict[NodeId, A], dict[NodeId, IdunnoError]]:
    return await ask_all(nodes, lambda node: callers[node].call(method, request, timeout_s=timeout_s))


class ClusterCheck:
    """`connect` opens a connection with small packets to a node, within a timeout."""

    def __init__(
        self, node: NodeContext, *, connect: Callable[[NodeId, float], Awaitable[Connection]], has_gateway: bool
    ) -> None:
        self._node, self._connect, self._has_gateway = node, connect, has_gateway
        node.server.register(CHECK, self._check)

    async def _check_gateways(
        self,
        callers: Mapping[NodeId, Caller],
        examined: dict[NodeId, Examined],
        names: dict[NodeId, str],
        faulty: set[Way],
    ) -> list[Finding]:
        """`faulty`: the links that have a finding of their own."""
        if not self._has_gateway or len(examined) < 2:
            return []
        invitations = {node: one.gateway for node, one in examined.items() if one.gateway != Invitation()}
        tried, _ = await _call_all(callers, invitations, TRY_GATEWAYS, TryGateways(invitations), TRIAL_S)
        links = [
            GatewayLink(names[source], names[target], invitations[target].is_node_port, error)
            for source, response in tried.items()
            for target, error in response.errors.items()
            if (names[source], names[target]) not in faulty
        ]
        return of_gateway_links(links, untested=[names[node] for node in examined if node not in tried])

    async def _check(self, call: Call[Check]) -> Findings:
        members = {
            one.node: one for one in sorted(self._node.members(), key=lambda one: one.name) if one.state != "left"
        }
        # Members that count as failed are called too: a blocked link may be the reason.
        step = Step(self._node.random_bytes(NONCE_BYTES), list(members))
        callers: dict[NodeId, Caller] = {}
        async with AsyncExitStack() as connections:

            async def begin(node: NodeId) -> Clock:
                callers[node] = await self._reach(members[node], connections)
                return await self._clock(callers[node], step)

            clocks, not_listening = await ask_all(members, begin)
            responding = {node: callers[node] for node in clocks}
            return await self._findings(list(members.values()), responding, step, clocks, not_listening)

    async def _reach(self, member: MemberView, connections: AsyncExitStack) -> Caller:
        usual = self._node.peers.to(member.node)
        if member.node == self._node.id:
            return usual
        try:
            connection = await self._connect(member.node, REACH_S if member.is_alive else REACH_FAILED_S)
        except IdunnoError:  # a new firewall rule spares open connections; otherwise that call has the error
            return usual
        return await connections.enter_async_context(connection)

    async def _findings(
        self,
        members: list[MemberView],
        callers: Mapping[NodeId, Caller],
        step: Step,
        clocks: dict[NodeId, Clock],
        not_listening: dict[NodeId, IdunnoError],
    ) -> Findings:
        names = {member.node: member.name for member in members}
        (tried, examined, errors), trials = await asyncio.gather(_survey(callers, step), _trials(callers, names))
        silent = not_listening | errors
        links = [
            Link(names[source], names[target], address, why, source in examined[target].heard)
            for source, response in tried.items()
            for target, (address, why) in response.tcp.items()
            if target in examined
        ]
        # A handshake needs both directions.
        bad = {way for (a, b), one in trials.items() if one.loses_large or one.is_far for way in ((a, b), (b, a))}
        blocked = {(link.source, link.target) for link in links if link.tcp}
        of_gateways, mtus = await asyncio.gather(
            self._check_gateways(callers, examined, names, bad | blocked), _mtus(callers, names, to_measure(trials))
        )
        absent = [
            _silent(one, silent[one.node], tried, names, has_bad_link=(self._node.name, one.name) in bad)
            for one in members
            if one.node in silent
        ]
        of_sizes = of_packets(trials, mtus)
        version = 0 if silent else self._node.machine.roster.machine_version  # an upgrade needs all nodes
        return Findings(
            [
                *(absent or [Finding("nodes", "ok", f"{len(members)} of {len(members)} respond")]),
                *(one for one in of_links(links) if one.level != "ok" or not transfers_hang(of_sizes)),
                *of_sizes,
                *of_round_trips(trials),
                *of_gateways,
                *of_zones(self._node.machine.roster.nodes()),
                *of_clocks({names[node]: clock for node, clock in clocks.items()}),
                *of_machines([one.facts for one in examined.values()], machine_version=version),
            ],
            has_releases=True,
        )

    async def _clock(self, caller: Caller, step: Step) -> Clock:
        before_ms = self._node.wall_ms()
        response = await caller.call(LISTEN, step, timeout_s=LISTEN_S)
        half_ms = (self._node.wall_ms() - before_ms) / 2
        return Clock(response.now_ms - before_ms - half_ms, half_ms)


async def _survey(
    callers: Mapping[NodeId, Caller], step: Step
) -> tuple[dict[NodeId, Tried], dict[NodeId, Examined], dict[NodeId, IdunnoError]]:
    """The nodes try their links, and then report their machines and the datagrams that came."""
    tried, not_tried = await _call_all(callers, callers, TRY_LINKS, step, TRIAL_S)
    examined, not_examined = await _call_all(callers, tried, EXAMINE, step, EXAMINE_S)
    return tried, examined, not_tried | not_examined


async def _trials(callers: Mapping[NodeId, Caller], names: dict[NodeId, str]) -> dict[Way, Trial]:
    responses, _ = await _call_all(callers, callers, TRY_PACKETS, Targets(list(names)), TRIAL_S)
    return {
        (names[source], names[target]): trial
        for source, response in responses.items()
        for target, trial in response.trials.items()
    }


async def _mtus(callers: Mapping[NodeId, Caller], names: dict[NodeId, str], ways: list[Way]) -> dict[Way, int]:
    nodes = {name: node for node, name in names.items()}

    async def ask(node: NodeId) -> Mtus:
        targets = Targets([nodes[target] for source, target in ways if source == names[node]])
        return await callers[node].call(FIND_MTUS, targets, timeout_s=TRIAL_S)

    responses, _ = await ask_all((nodes[source] for source, _ in ways), ask)
    return {
        (names[source], names[target]): mtu for source, one in responses.items() for target, mtu in one.mtus.items()
    }


def _silent(
    member: MemberView, error: IdunnoError, tried: dict[NodeId, Tried], names: dict[NodeId, str], *, has_bad_link: bool
) -> Finding:
    if error.cause.kind == Why.RELEASE_REPLACED:
        return Finding("versions", "warning", f"it was not checked: {REPLACED}", "restart this node", member.name)
    results = {names[source]: one.tcp[member.node][1] for source, one in tried.items() if member.node in one.tcp}
    reaching = [source for source, why in results.items() if not why]
    if not results:
        text, step = str(error), "run `idunno doctor` again, or on its machine"
    elif not reaching:
        text = f"no node reaches it at {member.address}: {next(iter(results.values()))}"
        step = (
            "start it, or run `idunno doctor --cluster DIR` on its machine; if it runs, open its port for TCP and UDP"
        )
        if len(results) == 1:  # this node reaches no other
            step += f"; {WHEN_MOVED}"
    elif len(reaching) < len(results):
        blocked = next(source for source, why in results.items() if why)
        text = f"{reaching[0]} reaches it at {member.address} over TCP, but {blocked} does not: {results[blocked]}"
        step = "allow TCP and UDP to that port from all nodes in every firewall"
    else:
        text = f"its port {member.address} is open, but it did not respond: {error}"
        step = "it may be hung: kill and restart it; or another program may be using its port"
        if has_bad_link:
            step = "correct its link first: see the findings about packets and round trips"
    return Finding("nodes", "problem", text, step, member.name)
