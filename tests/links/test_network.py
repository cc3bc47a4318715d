"""The links are what the other tests take them for."""

from __future__ import annotations

import socket
import time

import pytest

from tests.links.network import FAST, LOSES_LARGE_PACKETS, Machine, Network, narrow, plain_transfer_s
from tests.links.router import Link


def udp_socket(machine: Machine) -> socket.socket:
    with machine.entered():
        opened = socket.socket(type=socket.SOCK_DGRAM)
    opened.bind((machine.address, 0))
    opened.settimeout(30)
    return opened


def test_each_direction_has_its_own_rate():
    with Network("a", "b") as network:
        a, b = network.machines
        b.incoming.link = narrow(8)
        assert 2 < plain_transfer_s(a, b, 2_000_000) < 4
        assert plain_transfer_s(b, a, 2_000_000) < 2


@pytest.mark.parametrize(("link", "arrives"), [(FAST, 1393), (LOSES_LARGE_PACKETS, 1392)])
def test_a_packet_over_the_limit_is_lost(link, arrives):
    with Network("a", "b") as network, udp_socket(network["a"]) as sender, udp_socket(network["b"]) as receiver:
        network["b"].set_link(link)
        for size in (1393, 1392):  # the headers have 28 bytes
            sender.sendto(bytes(size), receiver.getsockname())
        assert len(receiver.recv(2000)) == arrives


def test_the_delays_of_both_machines_add_up():
    with Network("a", "b") as network, udp_socket(network["a"]) as sender, udp_socket(network["b"]) as receiver:
        for machine in network.machines:
            machine.set_link(Link(delay_s=0.1))
        began_s = time.monotonic()
        sender.sendto(b"x", receiver.getsockname())
        receiver.recv(1)
        assert time.monotonic() - began_s >= 0.2


def test_a_network_leaves_nothing_behind():
    with Network("a", "b") as network:
        network.form_cluster(*network.machines)
        watcher = network["b"].start("logs", "--follow")
    assert watcher.poll() is not None
    assert not network.folder.exists()
