# Tests whether full-size TCP packets reach a node, and measures the round trip. It needs Linux.
#
# Rule 1: a test is one packet of junk on a new connection. A node closes the connection when that
#         arrives, so the test needs no handshake, and works with every release.
# Rule 2: a packet counts as lost only if a small one that was sent after it has arrived, and TCP
#         then had time to resend it. So a slow link, random loss and a hung node are no MTU fault.
# Rule 3: a test ends before `tcp_mtu_probing` acts. That setting is read instead.
from __future__ import annotations

import asyncio
import logging
import os
import socket
import struct
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from typing import Final

from msgspec.structs import replace

from idunno.base.tasks import abandon
from idunno.network.addresses import interface_of
from idunno.network.narrow import SMALL_PACKET_BYTES, header_bytes, open_socket
from idunno.network.trials import Trial, sizes_between
from idunno.wire.connection import mtu_probing_s

log = logging.getLogger("idunno.network")

FULL: Final = None
"""The size of a packet that is as large as the kernel makes it."""
STEP_S: Final = 3.5
"""The limit for connecting, and for a small packet. A lost SYN is sent again after 1 s and 3 s."""
RESEND_S: Final = 0.8
"""TCP sends a packet three times within this, on a short link."""
RESEND_MAX_S: Final = 1.5
ROUNDS: Final = 2
"""So often a full-size packet must be lost, and so often a long round trip is measured again."""
OPTION_BYTES_MAX: Final = 40
NOT_TLS: Final = bytes(16)
TCP_INFO_RTT_US: Final = struct.Struct("68xI")


async def try_link(host: str, port: int) -> Trial | None:
    """Test the way to a node. None: it accepts no connection."""
    try:
        async with _sockets(host, port, [FULL]) as (full,):
            trial = Trial(_round_trip_ms(full), interface=interface_of(full))
            with suppress(TimeoutError):  # the rounds below decide
                await asyncio.wait_for(_deliver(full), RESEND_S)
                if not trial.is_far:
                    return trial
        is_lost = True
        for _ in range(ROUNDS):
            async with _sockets(host, port, [FULL, SMALL_PACKET_BYTES]) as (full, small):
                # The shortest counts, because a resent handshake looks like a long round trip.
                trial = replace(trial, round_trip_ms=min(trial.round_trip_ms, _round_trip_ms(small)))
                is_lost = is_lost and await _arrivals([full], small) == [False]
    except (OSError, UnicodeError) as error:
        log.debug("link not tested", extra={"host": host, "error": repr(error)})
        return None
    return replace(trial, loses_large=is_lost, has_probing=is_lost and mtu_probing_s() > 0)


async def find_mtu(host: str, port: int) -> int:
    """The largest packet that reaches a node. 0: a full-size one does after all, or none."""
    passes = SMALL_PACKET_BYTES
    try:
        async with _sockets(host, port, [FULL]) as (full,):
            fails = _segment_bytes(full) + header_bytes(full.family) + OPTION_BYTES_MAX
        while sizes := sizes_between(passes, fails):
            async with _sockets(host, port, [FULL, *sizes, SMALL_PACKET_BYTES]) as (*large, small):
                arrivals = await _arrivals(large, small)
            if arrivals is None or arrivals[0]:
                return 0
            passes = max((size for size, arrived in zip(sizes, arrivals[1:], strict=True) if arrived), default=passes)
            fails = min((size for size in sizes if size > passes), default=fails)
    except (OSError, UnicodeError) as error:
        log.debug("MTU not measured", extra={"host": host, "error": repr(error)})
        return 0
    return passes


async def measure_link(host: str, port: int) -> Trial | None:
    """`try_link`, with the MTU if large packets are lost."""
    trial = await try_link(host, port)
    if trial is None or not trial.loses_large:
        return trial
    mtu = await find_mtu(host, port)
    return replace(trial, loses_large=mtu > 0, mtu=mtu)


@asynccontextmanager
async def _sockets(host: str, port: int, sizes: Sequence[int | None]) -> AsyncIterator[list[socket.socket]]:
    """A connection for each packet size. Raises OSError, which includes TimeoutError."""
    with ExitStack() as stack:

        async def connect(size: int | None) -> socket.socket:
            return stack.enter_context(await open_socket(host, port, size))

        connecting = [asyncio.ensure_future(connect(size)) for size in sizes]
        try:
            async with asyncio.timeout(STEP_S):
                opened = [await one for one in connecting]
        finally:
            await abandon(*connecting)
        yield opened


async def _arrivals(large: Sequence[socket.socket], small: socket.socket) -> list[bool] | None:
    """Whether each of the large packets arrives. None: not even the small one does."""
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    *deliveries, control = [asyncio.ensure_future(_deliver(one)) for one in (*large, small)]
    try:
        await asyncio.wait([control], timeout=STEP_S)
        if not control.done():
            return None
        control.result()
        await asyncio.wait(deliveries, timeout=min(RESEND_S + 2 * (loop.time() - began_s), RESEND_MAX_S))
        return [one.done() for one in deliveries]
    finally:
        await abandon(*deliveries, control)


async def _deliver(connection: socket.socket) -> None:
    """Send one packet of the connection's largest size, and wait for the peer's reaction."""
    loop = asyncio.get_running_loop()
    with suppress(ConnectionError):  # a reset is a reaction too
        # Random bytes, because a tunnel may compress.
        await loop.sock_sendall(connection, NOT_TLS + os.urandom(_segment_bytes(connection) - len(NOT_TLS)))
        await loop.sock_recv(connection, 1)


def _segment_bytes(connection: socket.socket) -> int:
    return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)


def _round_trip_ms(connection: socket.socket) -> float:
    """The kernel's figure, which leaves out how busy the two processes are."""
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO_RTT_US.size)
    return int(TCP_INFO_RTT_US.unpack(info)[0]) / 1000
