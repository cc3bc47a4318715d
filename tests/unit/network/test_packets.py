# Trials on loopback, against a server that ignores packets above a size, as a link would lose them.
import asyncio
import socket
from contextlib import asynccontextmanager
from ipaddress import ip_address

import pytest

from idunno.membership.core.config import SwimConfig
from idunno.network import packets
from idunno.network.addresses import interfaces, is_foreign
from idunno.network.narrow import SMALL_PACKET_BYTES, open_socket
from idunno.network.trials import ROUND_TRIP_MAX_MS, sizes_between

pytestmark = pytest.mark.real_time
HOST = "127.0.0.1"


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(packets, "RESEND_S", 0.1)


@asynccontextmanager
async def listening(reacts):
    """`reacts` gets the size that a connection's packets have, with their headers."""
    open_ones = []

    class Node(asyncio.Protocol):
        def connection_made(self, transport):
            self.transport = transport
            open_ones.append(transport)

        def data_received(self, data):
            info = self.transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)
            timestamp_bytes = 12 if info[5] & 1 else 0
            if reacts(len(data) + 40 + timestamp_bytes):
                self.transport.close()

    async with await asyncio.get_running_loop().create_server(Node, HOST, 0) as server:
        try:
            yield server.sockets[0].getsockname()[1]
        finally:
            for transport in open_ones:
                transport.close()


async def test_a_good_link_takes_one_packet():
    sizes = []
    async with listening(lambda size: not sizes.append(size)) as port:
        trial = await packets.measure_link(HOST, port)
    assert (trial.loses_large, trial.is_far, trial.interface, len(sizes)) == (False, False, "lo", 1)
    assert sizes[0] > 9000


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("mtu", [1000, 1420])
async def test_the_mtu_is_found_to_the_byte(mtu):
    async with listening(lambda size: size <= mtu) as port:
        trial = await packets.measure_link(HOST, port)
    assert (trial.loses_large, trial.mtu) == (True, mtu)


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("losses", [1, 2, 3])
async def test_large_packets_that_are_lost_by_chance_are_no_fault(losses):
    lost = iter([True] * losses)
    async with listening(lambda size: size < 9000 or not next(lost, False)) as port:
        assert not (await packets.measure_link(HOST, port)).loses_large


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
async def test_a_hung_node_is_no_fault_of_its_link(monkeypatch):
    monkeypatch.setattr(packets, "STEP_S", 1.0)
    async with listening(lambda size: False) as port:
        assert not (await packets.try_link(HOST, port)).loses_large


async def test_a_closed_port_gives_no_result():
    with socket.socket() as closed:
        closed.bind((HOST, 0))
        assert await packets.try_link(*closed.getsockname()) is None
        assert await packets.find_mtu(*closed.getsockname()) == 0


async def test_a_narrow_connection_limits_the_packets_of_its_peer_too():
    with (
        socket.create_server((HOST, 0)) as server,
        await open_socket(*server.getsockname(), SMALL_PACKET_BYTES),
        server.accept()[0] as peer,
    ):
        assert peer.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= SMALL_PACKET_BYTES - 40


def test_the_search_tries_only_sizes_between_its_bounds():
    assert sizes_between(1420, 1421) == []
    assert sizes_between(1420, 1424) == [1421, 1422, 1423]


def test_the_longest_round_trip_is_that_of_the_failure_detector():
    assert SwimConfig().probe_ms == ROUND_TRIP_MAX_MS


def test_addresses_of_this_machine_are_told_from_others():
    assert interfaces()[ip_address(HOST)] == "lo"
    assert [is_foreign(host) for host in (HOST, "0.0.0.0", "a..b", "203.0.113.7")] == [False, False, False, True]
