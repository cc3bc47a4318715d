# `cluster.check`: all live nodes test their machines and their links to each other.
#
# Rule 1: it needs no scheduler and no quorum, because it is used when those are missing.
# Rule 2: each direction is tested alone. The source opens a new TCP connection, without a
#         handshake, and sends datagrams that the target reports as received.
# Rule 3: a node tests only addresses in its own member list.
# Rule 4: a gateway counts as reached once it has shown its certificate, as for a link.
# Rule 5: its own calls use new connections with small packets. On a link that loses large ones,
#         the usual connection hangs, and its node would look hung.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import AsyncExitStack
from ssl import SSLContext
from typing import Final

import msgspec

from idunno.base.compat import is_release_replaced
from idunno.base.errors import WHEN_MOVED, Conflict, IdunnoError, Unauthenticated
from idunno.base.ids import NodeId
from idunno.base.os_errors import reason
from idunno.base.tasks import for_each
from idunno.base.version import REPLACED
from idunno.features.doctor.api import CHECK, Check, Finding, Findings
from idunno.features.doctor.core.findings import Clock, Facts, Link, of_clocks, of_links, of_machines, of_zones
from idunno.features.doctor.core.gateways import GatewayLink, of_gateway_links
from idunno.features.doctor.core.packets import Way, of_packets, of_round_trips, to_measure
from idunno.gateway.channels.dial import dial_gateway
from idunno.gateway.control.messages import Invitation
from idunno.membership.core.messages import MemberView
from idunno.membership.detector import split_address
from idunno.network.narrow import connect_narrow
from idunno.network.packets import find_mtu, try_link
from idunno.network.trials import TRIAL_S, Trial
from idunno.node.system.bind_host import is_loopback
from idunno.node.system.context import NodeContext
from idunno.wire.calls import A, Call, Caller, Method, Q, Role
from idunno.wire.fan_out import ask_all
from idunno.wire.peers import Endpoint
from idunno.wire.rpc import Connection

NONCE_BYTES: Final = 16
CHECKS_MAX: Final = 4
"""The number of concurrent checks for which a node records datagrams."""
LINKS_AT_ONCE: Final = 50
SEARCHES_AT_ONCE: Final = 10
"""A search for an MTU has 13 connections open."""
CONNECT_S: Final = 2.5
"""A lost SYN is sent again after 1 s."""
DATAGRAMS: Final = 3
DATAGRAM_PAUSE_S: Final = 0.05
LISTEN_S: Final = 3.0
REACH_S: Final = 5.0
"""For a new connection to a node, with its handshake."""
REACH_FAILED_S: Final = 1.5
"""The same for a node that counts as failed."""
STEP_S: Final = 10.0


class Step(msgspec.Struct, frozen=True):
    nonce: bytes
    targets: list[NodeId] = []


class Listening(msgspec.Struct, frozen=True):
    now_ms: int


class Tried(msgspec.Struct, frozen=True):
    tcp: dict[NodeId, tuple[str, str]]  # the address, and why it fails


class Examined(msgspec.Struct, frozen=True):
    facts: Facts
    heard: list[NodeId]
    gateway: Invitation = Invitation()  # empty if it does not respond, and before 0.7.0


class TryGateways(msgspec.Struct, frozen=True):
    invitations: dict[NodeId, Invitation]


class TriedGateways(msgspec.Struct, frozen=True):
    errors: dict[NodeId, str]  # "" for a gateway that was reached


class Targets(msgspec.Struct, frozen=True):
    nodes: list[NodeId]


class Trials(msgspec.Struct, frozen=True):
    trials: dict[NodeId, Trial]  # without the nodes that accept no connection


class Mtus(msgspec.Struct, frozen=True):
    mtus: dict[NodeId, int]


LISTEN: Final = Method("check.listen", Step, Listening, Role.NODE)
TRY_LINKS: Final = Method("check.links", Step, Tried, Role.NODE)
EXAMINE: Final = Method("check.machine", Step, Examined, Role.NODE)
TRY_GATEWAYS: Final = Method("check.gateways", TryGateways, TriedGateways, Role.NODE)
TRY_PACKETS: Final = Method("check.packets", Targets, Trials, Role.NODE)
FIND_MTUS: Final = Method("check.mtus", Targets, Mtus, Role.NODE)


async def connect_to_peer(endpoint: Endpoint, tls: SSLContext | None, timeout_s: float) -> Connection:
    """A new connection with small packets. Raises IdunnoError."""
    connection = await connect_narrow(endpoint.host, endpoint.port, tls, timeout_s=timeout_s)
    if tls is not None and connection.fingerprint != endpoint.fingerprint:
        await connection.close()
        raise Unauthenticated(f"{endpoint.host}:{endpoint.port} shows the certificate of another node")
    return connection


async def _call_all(
    callers: Mapping[NodeId, Caller],
    nodes: Iterable[NodeId],
    method: Method[Q, A],
    request: Q,
    timeout_s: float = STEP_S,
) -> tuple[dict[NodeId, A], dict[NodeId, IdunnoError]]:
    return await ask_all(nodes, lambda node: callers[node].call(method, request, timeout_s=timeout_s))


async def why_no_tcp(address: str) -> str:
    """Why no connection to `address` can be opened; "" if one can."""
    return await _why_not(_dial(address))


async def _dial(address: str) -> asyncio.Transport:
    transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, *split_address(address))
    return transport


async def _why_not(connecting: Awaitable[asyncio.Transport]) -> str:
    try:
        async with asyncio.timeout(CONNECT_S):
            transport = await connecting
    except TimeoutError:
        return f"no response within {CONNECT_S:g} s"
    except OSError as error:
        return reason(error)
    transport.close()
    return ""


async def _send_datagrams(address: str, datagram: bytes) -> None:
    try:
        async with asyncio.timeout(CONNECT_S):
            transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(
                asyncio.DatagramProtocol, remote_addr=split_address(address)
            )
    except OSError:  # also the timeout: the target receives nothing, and that is the finding
        return
    try:
        for _ in range(DATAGRAMS):
            transport.sendto(datagram)
            await asyncio.sleep(DATAGRAM_PAUSE_S)
    finally:
        transport.close()


class DoctorService:
    """Runs the checks of `idunno doctor`. Pass `on_datagram` the datagrams at the node's port that
    are not the failure detector's. `probe_http` returns the error of each HTTP address of this
    node, or "". `invite` returns how its gateway is reached. `connect` opens a connection with
    small packets to a node, within a timeout."""

    def __init__(
        self,
        node: NodeContext,
        *,
        connect: Callable[[NodeId, float], Awaitable[Connection]],
        examine: Callable[[], Awaitable[Facts]],
        probe_http: Callable[[], Awaitable[dict[str, str]]] | None = None,
        invite: Callable[[], Awaitable[Invitation]] | None = None,
    ) -> None:
        self._probe_http, self._invite = probe_http, invite
        self._node, self._connect, self._examine = node, connect, examine
        self._received: dict[bytes, dict[NodeId, bool]] = {}  # by nonce
        self._examining = asyncio.Lock()
        node.server.register(CHECK, self._check)
        node.server.register(LISTEN, self._listen)
        node.server.register(TRY_LINKS, self._try_links)
        node.server.register(EXAMINE, self._examined)
        node.server.register(TRY_GATEWAYS, self._try_gateways)
        node.server.register(TRY_PACKETS, self._try_packets)
        node.server.register(FIND_MTUS, self._find_mtus)

    def on_datagram(self, datagram: bytes) -> None:
        heard = self._received.get(datagram[:NONCE_BYTES], {})
        if (source := NodeId(datagram[NONCE_BYTES:].decode(errors="replace"))) in heard:
            heard[source] = True

    async def _listen(self, call: Call[Step]) -> Listening:
        if len(self._received) >= CHECKS_MAX:
            del self._received[next(iter(self._received))]
        self._received[call.request.nonce] = dict.fromkeys(call.request.targets, False)
        return Listening(self._node.wall_ms())

    async def _try_links(self, call: Call[Step]) -> Tried:
        slots, datagram = asyncio.Semaphore(LINKS_AT_ONCE), call.request.nonce + self._node.id.encode()

        async def one(target: MemberView) -> tuple[NodeId, tuple[str, str]]:
            async with slots:
                why, _ = await asyncio.gather(why_no_tcp(target.address), _send_datagrams(target.address, datagram))
            return target.node, (target.address, why)

        wanted = set(call.request.targets) - {self._node.id}
        return Tried(
            dict(await asyncio.gather(*(one(member) for member in self._node.members() if member.node in wanted)))
        )

    def _remote_addresses(self, nodes: Collection[NodeId]) -> dict[NodeId, tuple[str, int]]:
        """Loopback loses no packets, and a hundred local nodes would take long to show it."""
        wanted = set(nodes) - {self._node.id}
        addresses = {one.node: split_address(one.address) for one in self._node.members() if one.node in wanted}
        return {node: (host, port) for node, (host, port) in addresses.items() if not is_loopback(host)}

    async def _try_packets(self, call: Call[Targets]) -> Trials:
        addresses = self._remote_addresses(call.request.nodes)
        trials, _ = await ask_all(addresses, lambda node: try_link(*addresses[node]), at_once=LINKS_AT_ONCE)
        return Trials({node: trial for node, trial in trials.items() if trial is not None})

    async def _find_mtus(self, call: Call[Targets]) -> Mtus:
        addresses = self._remote_addresses(call.request.nodes)
        mtus, _ = await ask_all(addresses, lambda node: find_mtu(*addresses[node]), at_once=SEARCHES_AT_ONCE)
        return Mtus(mtus)

    async def _examined(self, call: Call[Step]) -> Examined:
        async def machine() -> Facts:
            async with self._examining:  # two tests of the disk would slow each other
                return await self._examine()

        async def http() -> dict[str, str]:
            return {} if self._probe_http is None else await self._probe_http()

        async def gateway() -> Invitation:
            return Invitation() if self._invite is None else await self._invite()

        facts, probed, invitation = await asyncio.gather(machine(), http(), gateway())
        heard = self._received.pop(call.request.nonce, None)
        if heard is None:
            raise Conflict("it has restarted, or several checks run at once")
        senders = [node for node, is_heard in heard.items() if is_heard]
        return Examined(msgspec.structs.replace(facts, http=probed), senders, invitation)

    async def _try_gateways(self, call: Call[TryGateways]) -> TriedGateways:
        invitations = call.request.invitations
        targets = [one for one in self._node.members() if one.node in invitations and one.node != self._node.id]
        errors: dict[NodeId, str] = {}

        async def connect(target: MemberView) -> None:
            invitation = invitations[target.node].at(target.address)
            errors[target.node] = invitation.error or await _why_not(dial_gateway(invitation, asyncio.Protocol()))

        await for_each(targets, connect, LINKS_AT_ONCE)
        return TriedGateways(errors)

    async def _check_gateways(
        self,
        callers: Mapping[NodeId, Caller],
        examined: dict[NodeId, Examined],
        names: dict[NodeId, str],
        faulty: set[Way],
    ) -> list[Finding]:
        """`faulty`: the links that have a finding of their own."""
        if self._invite is None or len(examined) < 2:
            return []
        invitations = {node: one.gateway for node, one in examined.items() if one.gateway != Invitation()}
        tried, _ = await _call_all(callers, invitations, TRY_GATEWAYS, TryGateways(invitations))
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
        version = 0 if silent else self._node.machine.roster.machine_version  # an upgrade needs all nodes
        return Findings(
            [
                *(absent or [Finding("nodes", "ok", f"{len(members)} of {len(members)} respond")]),
                *of_links(links),
                *of_packets(trials, mtus),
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
    tried, not_tried = await _call_all(callers, callers, TRY_LINKS, step)
    examined, not_examined = await _call_all(callers, tried, EXAMINE, step)
    return tried, examined, not_tried | not_examined


async def _trials(callers: Mapping[NodeId, Caller], names: dict[NodeId, str]) -> dict[Way, Trial]:
    """Nodes up to 0.7.0 test nothing, but the ways to them are tested."""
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
    if is_release_replaced(error):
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
