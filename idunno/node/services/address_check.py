# Checks whether the cluster can reach a new node at the
# address that it is going to advertise.
#
# Rule 1: during the check the new node listens on that port, over TCP and UDP. It echoes one
#         nonce and nothing else.
# Rule 2: a node connects to an address only for a caller with a valid token for a node, and sends
#         only the nonce there. Test packets follow only if the nonce has come back.
# Rule 3: the error names the direction and the protocol that fail, because those are what the user
#         can fix.
# Rule 4: each side tests the full-size packets that it sends.
from __future__ import annotations

import asyncio
import hmac
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from typing import Final, cast

from idunno.base.errors import InvalidArgument, Unauthenticated, Unavailable
from idunno.base.os_errors import reason
from idunno.coordinator.messages import CHECK_ADDRESS, CheckAddress, CheckAddressResponse
from idunno.coordinator.state_machine.schema.records import TokenRecord
from idunno.network.packets import measure_link
from idunno.network.trials import PROBING_IS_SLOW, TRIAL_S, WHEN_FAR, Trial, remedies, too_far
from idunno.node.directory.config import parse_address
from idunno.node.system.bind_host import bind_host
from idunno.wire.calls import Call, Caller, Registrar, Role
from idunno.wire.listening.sockets import open_udp, serve_tcp

NONCE_BYTES: Final = 16
TRY_S: Final = 3.0
"""The limit for each protocol: three round trips to the far side of the world, with a lost
packet."""
UDP_AGAIN_S: Final = 0.5


class Unreachable(Unavailable):
    """The cluster cannot connect to a new node at its address."""


class _Echo(asyncio.Protocol):
    """The new node's end over TCP."""

    def __init__(self, nonce: bytes, connections: set[asyncio.Transport]) -> None:
        self._nonce, self._got = nonce, b""
        self._connections = connections

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transports do not have asyncio's classes
        self._connections.add(self._transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._connections.discard(self._transport)

    def data_received(self, data: bytes) -> None:
        self._got = (self._got + data)[: NONCE_BYTES + 1]
        if len(self._got) >= NONCE_BYTES:
            if hmac.compare_digest(self._got, self._nonce):
                self._transport.write(self._nonce)
            self._transport.close()


class _EchoDatagram(asyncio.DatagramProtocol):
    """The new node's end over UDP."""

    def __init__(self, nonce: bytes) -> None:
        self._nonce = nonce

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.DatagramTransport, transport)

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        if hmac.compare_digest(data, self._nonce):
            self._transport.sendto(data, addr)


class _Probe(asyncio.Protocol, asyncio.DatagramProtocol):
    """The end of the node that checks, over TCP or UDP."""

    def __init__(self, nonce: bytes) -> None:
        self._nonce, self._got = nonce, b""
        self.answered: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

    def data_received(self, data: bytes) -> None:
        self._got = (self._got + data)[: NONCE_BYTES + 1]
        if len(self._got) >= NONCE_BYTES:
            self._done(hmac.compare_digest(self._got, self._nonce))

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        if hmac.compare_digest(data, self._nonce):
            self._done(True)

    def connection_lost(self, exc: Exception | None) -> None:
        self._done(False)

    def _done(self, right: bool) -> None:
        if not self.answered.done():
            self.answered.set_result(right)


@asynccontextmanager
async def echoing(host: str, port: int, nonce: bytes) -> AsyncIterator[None]:
    """Echo `nonce` over TCP and UDP on host:port while the context is open.

    Raises Unavailable when the port cannot be used.
    """
    connections: set[asyncio.Transport] = set()
    try:
        server = await serve_tcp(lambda: _Echo(nonce, connections), host, port)
    except OSError as error:
        raise Unavailable(f"cannot listen on {host}:{port}: {reason(error)}; choose another --listen") from None
    try:
        try:
            endpoint, _ = await open_udp(lambda: _EchoDatagram(nonce), host, port)
        except OSError as error:
            text = f"cannot listen on UDP {host}:{port}: {reason(error)}; choose another --listen"
            raise Unavailable(text) from None
        with closing(endpoint):
            yield
    finally:
        server.close()
        for connection in list(connections):
            connection.abort()  # `wait_closed` waits for them too
        await server.wait_closed()


async def check_reachable(cluster: Caller, *, token: str, listen: str, address: str, nonce: bytes) -> Trial | None:
    """Let the cluster connect to `address`, while this machine listens on `listen`. Returns its
    trial of that way, if it has made one.

    Raises Unavailable, which says what fails.
    """
    host, port = parse_address(listen)
    async with echoing(await asyncio.to_thread(bind_host, host), port, nonce):
        request = CheckAddress(token, address, nonce, tries_packets=True)
        found = await cluster.call(CHECK_ADDRESS, request, timeout_s=2 * TRY_S + TRIAL_S)
    if found.tcp and found.udp:
        raise Unreachable(
            f"the cluster cannot reach this machine at {address}, neither over TCP ({found.tcp}) nor over UDP ({found.udp}): "
            "open the port in the firewall, or specify the address that others see with --advertise"
        )
    for failed, why, works in (("TCP", found.tcp, "UDP"), ("UDP", found.udp, "TCP")):
        if why:
            raise Unreachable(
                f"the cluster reaches this machine at {address} over {works}, but not over {failed} ({why}): "
                f"open the port for {failed} in the firewall, or map it for both"
            )
    return found.trial


def judge_link(member: str, there: Trial | None, back: Trial | None) -> list[str]:
    """Warnings about the link to `member`. Raises Unavailable if transfers would hang."""
    ways = {way: trial for way, trial in (("to", there), ("from", back)) if trial is not None}
    warnings = []
    if lossy := {way: trial for way, trial in ways.items() if trial.loses_large}:
        mtu, interface = min(trial.mtu for trial in lossy.values()), there.interface if there else ""
        text = f"the MTU is {mtu}: larger packets {' and '.join(lossy)} {member} are lost"
        if any(trial.hangs_at(trial.mtu) for trial in lossy.values()):
            raise Unavailable(f"{text}, so transfers would hang: {remedies(mtu, interface)}; then join again")
        warnings.append(f"{text}; {PROBING_IS_SLOW}: {remedies(mtu, interface, has_probing=True)}")
    if ways and (shortest := min(ways.values(), key=lambda trial: trial.round_trip_ms)).is_far:
        warnings.append(f"a round trip to {member} {too_far(shortest.round_trip_ms)}: {WHEN_FAR}")
    return warnings


class AddressCheck:
    """The handler on every node. `check_token` returns the token's record, or raises if the token
    is not valid."""

    def __init__(self, registrar: Registrar, check_token: Callable[[str, float], Awaitable[TokenRecord]]) -> None:
        self._check_token = check_token
        registrar.register(CHECK_ADDRESS, self._check)

    async def _check(self, call: Call[CheckAddress]) -> CheckAddressResponse:
        request = call.request
        token = await self._check_token(request.token, call.remaining_s())
        if token.role != Role.NODE.value:
            raise Unauthenticated(f"this token is for a {token.role}: use it with `idunno login`, not `idunno join`")
        host, port = parse_address(request.address)
        if len(request.nonce) != NONCE_BYTES:
            raise InvalidArgument(f"a nonce has {NONCE_BYTES} bytes, not {len(request.nonce)}")
        tcp, udp = await asyncio.gather(
            _why_not(_try_tcp(host, port, request.nonce)), _why_not(_try_udp(host, port, request.nonce))
        )
        if tcp or udp or not request.tries_packets:
            return CheckAddressResponse(tcp, udp)
        return CheckAddressResponse(tcp, udp, await measure_link(host, port))


async def _why_not(attempt: Awaitable[bool]) -> str:
    try:
        async with asyncio.timeout(TRY_S):
            return "" if await attempt else "another program listens there"
    except TimeoutError:
        return f"no response within {TRY_S:.0f} s"
    except UnicodeError:  # a part of the name is empty or too long
        return "this is not a valid host name"
    except OSError as error:
        return reason(error)


async def _try_tcp(host: str, port: int, nonce: bytes) -> bool:
    transport, asking = await asyncio.get_running_loop().create_connection(lambda: _Probe(nonce), host, port)
    try:
        transport.write(nonce)
        return await asking.answered
    finally:
        transport.abort()


async def _try_udp(host: str, port: int, nonce: bytes) -> bool:
    """The socket is not connected: one that listens at all addresses may reply from another."""
    loop = asyncio.get_running_loop()
    family, _, _, _, address = (await loop.getaddrinfo(host, port, type=socket.SOCK_DGRAM))[0]
    transport, asking = await open_udp(lambda: _Probe(nonce), "::" if family == socket.AF_INET6 else "0.0.0.0", 0)
    with closing(transport):
        while True:
            transport.sendto(nonce, address)
            done, _ = await asyncio.wait([asking.answered], timeout=UDP_AGAIN_S)
            if done:
                return asking.answered.result()
