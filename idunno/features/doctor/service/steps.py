# A node's part in a check: it tests its machine, and its links to the others.
#
# Rule 1: each direction is tested alone. The source opens a new TCP connection, without a
#         handshake, and sends datagrams that the target reports as received.
# Rule 2: a node tests only addresses in its own member list.
# Rule 3: a gateway counts as reached once it has shown its certificate, as for a link.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from typing import Final

import msgspec

from idunno.base.errors import Conflict
from idunno.base.ids import NodeId
from idunno.base.os_errors import reason
from idunno.base.tasks import abandon, for_each
from idunno.features.doctor.core.findings import Facts
from idunno.features.doctor.service.messages import (
    EXAMINE,
    FIND_MTUS,
    LISTEN,
    NONCE_BYTES,
    TRY_GATEWAYS,
    TRY_LINKS,
    TRY_PACKETS,
    Examined,
    Listening,
    Mtus,
    Step,
    Targets,
    Trials,
    Tried,
    TriedGateways,
    TryGateways,
)
from idunno.gateway.channels.dial import dial_gateway
from idunno.gateway.control.messages import Invitation
from idunno.membership.core.messages import MemberView
from idunno.membership.detector import split_address
from idunno.network.packets import find_mtu, try_link
from idunno.node.system.bind_host import is_loopback
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call
from idunno.wire.fan_out import ask_all

CHECKS_MAX: Final = 4
"""The number of concurrent checks for which a node records datagrams."""
LINKS_AT_ONCE: Final = 50
SEARCHES_AT_ONCE: Final = 10
"""A search for an MTU has 13 connections open."""
CONNECT_S: Final = 6.0
ATTEMPTS: Final = 6
"""Within that time. Beside a transfer that fills a slow link, a new connection may lose packets
for seconds, since TCP waits longer after each loss."""
DATAGRAMS: Final = 8
DATAGRAM_PAUSE_S: Final = 0.08
"""A full queue drops packets in bursts."""


async def why_no_tcp(address: str) -> str:
    """Why no connection to `address` can be opened; "" if one can."""
    return await _why_not(lambda: _dial(address))


async def _dial(address: str) -> asyncio.Transport:
    transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, *split_address(address))
    return transport


async def _why_not(connect: Callable[[], Awaitable[asyncio.Transport]]) -> str:
    """The first attempt that ends decides. While none has, more are begun beside it."""

    async def attempt() -> str:
        try:
            (await connect()).close()
        except OSError as error:
            return reason(error)
        return ""

    attempts: list[asyncio.Task[str]] = []
    try:
        for _ in range(ATTEMPTS):
            attempts.append(asyncio.create_task(attempt(), name="test of a connection"))
            done, _ = await asyncio.wait(attempts, timeout=CONNECT_S / ATTEMPTS, return_when=asyncio.FIRST_COMPLETED)
            if done:
                return done.pop().result()
        return f"no response within {CONNECT_S:g} s"
    finally:
        await abandon(*attempts)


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


class CheckSteps:
    """Runs this node's tests. Pass `on_datagram` the datagrams at the node's port that
    are not the failure detector's. `probe_http` returns the error of each HTTP address of this
    node, or "". `invite` returns how its gateway is reached."""

    def __init__(
        self,
        node: NodeContext,
        *,
        examine: Callable[[], Awaitable[Facts]],
        probe_http: Callable[[], Awaitable[dict[str, str]]] | None = None,
        invite: Callable[[], Awaitable[Invitation]] | None = None,
    ) -> None:
        self._probe_http, self._invite = probe_http, invite
        self._node, self._examine = node, examine
        self._received: dict[bytes, dict[NodeId, bool]] = {}  # by nonce
        self._examining = asyncio.Lock()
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
            errors[target.node] = invitation.error or await _why_not(
                lambda: dial_gateway(invitation, asyncio.Protocol())
            )

        await for_each(targets, connect, LINKS_AT_ONCE)
        return TriedGateways(errors)
