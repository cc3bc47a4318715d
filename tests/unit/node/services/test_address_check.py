# The call-back at a join, on loopback: what a firewall that lets only half through looks like.
from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import Any

import pytest

from idunno.base.errors import Unauthenticated, Unavailable
from idunno.coordinator.state_machine.schema.records import TokenRecord
from idunno.network.trials import Trial
from idunno.node.services import address_check
from idunno.node.services.address_check import NONCE_BYTES, AddressCheck, check_reachable, echoing, judge_link
from idunno.wire.calls import Actor, Peer, Role
from idunno.wire.loopback import LocalCaller
from idunno.wire.server import Server
from tests.cluster.harness import free_ports

pytestmark = pytest.mark.real_time

NONCE = bytes(range(NONCE_BYTES))


async def check(listen: str, address: str, token: str = "node") -> None:
    server = Server(lambda fingerprint: None, name="n1")

    async def check_token(text: str, timeout_s: float) -> TokenRecord:
        if text not in ("node", "reader"):
            raise Unauthenticated("this token is not known here")
        return TokenRecord("t1", text, b"", 0, "init")

    AddressCheck(server, check_token)
    caller = LocalCaller(server, Peer(Actor("", Role.ANYONE)))
    try:
        await check_reachable(caller, token=token, listen=listen, address=address, nonce=NONCE)
    finally:
        await caller.close()
        await server.close(0.0)


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only where both protocols must fail: on a busy machine, one that works may take longer."""
    monkeypatch.setattr(address_check, "TRY_S", 0.3)
    monkeypatch.setattr(address_check, "UDP_AGAIN_S", 0.1)


def test_an_address_that_is_reached_both_ways_is_accepted_and_the_port_is_free_again() -> None:
    address = f"127.0.0.1:{free_ports(1)}"
    for _ in range(2):
        asyncio.run(check(address, address))


@pytest.mark.usefixtures("impatient")
@pytest.mark.slow
def test_an_address_where_nobody_listens_is_refused() -> None:
    with pytest.raises(Unavailable, match=r"neither over TCP .* nor over UDP .*--advertise"):
        asyncio.run(check(f"127.0.0.1:{free_ports(1)}", f"127.0.0.1:{free_ports(1)}"))


@pytest.mark.slow
async def test_the_direction_that_fails_is_named() -> None:
    port = free_ports(1)
    # Somebody else's UDP socket is where the newcomer's should be seen: TCP passes, UDP does not.
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", free_ports(1)))
        seen = int(other.getsockname()[1])
        loop = asyncio.get_running_loop()
        tcp_only = await loop.create_server(lambda: address_check._Echo(NONCE, set()), "127.0.0.1", seen)
        with pytest.raises(Unavailable, match=r"over TCP, but not over UDP \(no response"):
            await check(f"127.0.0.1:{port}", f"127.0.0.1:{seen}")
        tcp_only.close()


def test_only_who_holds_a_token_has_a_node_call_anywhere() -> None:
    address = f"127.0.0.1:{free_ports(1)}"
    with pytest.raises(Unauthenticated):
        asyncio.run(check(address, address, token="bad"))
    with pytest.raises(Unauthenticated, match="this token is for a reader"):
        asyncio.run(check(address, address, token="reader"))


def test_a_name_that_no_host_can_have_is_a_reason_and_not_a_bug() -> None:
    with pytest.raises(Unavailable, match="host name"):
        asyncio.run(check(f"127.0.0.1:{free_ports(1)}", "a..b:7400"))


async def test_whoever_connects_and_says_nothing_is_cut_at_the_end_and_holds_up_nobody(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    port = free_ports(1)
    accepted = asyncio.Event()
    made = address_check._Echo.connection_made

    def connection_made(echo: address_check._Echo, transport: asyncio.BaseTransport) -> None:
        made(echo, transport)
        accepted.set()

    monkeypatch.setattr(address_check._Echo, "connection_made", connection_made)
    async with echoing("127.0.0.1", port, NONCE):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        async with asyncio.timeout(2):
            await accepted.wait()
    async with asyncio.timeout(2):
        with contextlib.suppress(ConnectionResetError):
            assert await reader.read() == b""
    writer.close()


async def test_a_port_that_is_taken_is_told() -> None:
    port = free_ports(1)
    loop = asyncio.get_running_loop()
    taken: Any = await loop.create_server(asyncio.Protocol, "127.0.0.1", port)
    with pytest.raises(Unavailable, match="cannot listen on"):
        async with echoing("127.0.0.1", port, NONCE):
            pass
    taken.close()


async def test_garbage_gets_no_answer() -> None:
    port = free_ports(1)
    async with echoing("127.0.0.1", port, NONCE):
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"x" * NONCE_BYTES)
        assert await reader.read() == b""
        writer.close()


def test_a_link_that_loses_large_packets_in_either_direction_is_refused() -> None:
    good, lossy = Trial(interface="wg0"), Trial(loses_large=True, mtu=1380, interface="eth9")
    with pytest.raises(Unavailable, match=r"MTU is 1380: larger packets from a:1 .*ip link set wg0 mtu 1380"):
        judge_link("a:1", good, lossy)
    with pytest.raises(Unavailable, match="larger packets to a:1"):
        judge_link("a:1", lossy, None)  # the member is of 0.7.0


def test_probing_and_a_long_round_trip_are_only_warnings() -> None:
    assert judge_link("a:1", Trial(340), None) == judge_link("a:1", None, None) == []
    slow = Trial(600, loses_large=True, mtu=1380, has_probing=True)
    probing, far = judge_link("a:1", slow, slow)
    assert "MTU is 1380" in probing
    assert "600 ms" in far
