# A gateway that has missed something of its node's state fails, so that it is replaced.
from __future__ import annotations

import socket
from contextlib import closing
from unittest.mock import Mock

import pytest

from idunno.gateway.channels.node_link import NodeLink
from idunno.gateway.control.messages import GetStats, Listen, ValidKeys, encode
from idunno.ipc.packets import DESCRIPTORS_MAX, Packets, pair
from idunno.node.directory.config import HTTP_ADDRESSES_MAX


@pytest.fixture
def ends():
    here, there = pair()
    with closing(Packets(here)) as gateways, closing(Packets(there)) as nodes:
        link = NodeLink(gateways, lambda: 0.0)
        link.gateway = Mock()
        yield link, nodes


def test_the_sockets_of_all_addresses_arrive(ends) -> None:
    link, node = ends
    with socket.socket() as one:
        node.send(encode(Listen("n1", ["x" * 200_000])), (), [one.fileno()] * HTTP_ADDRESSES_MAX)  # with a file
    link.on_readable()
    _, sockets = link.gateway.listen.call_args.args
    assert len(sockets) == HTTP_ADDRESSES_MAX
    for one in sockets:
        one.close()


def test_a_packet_that_is_cut_off_ends_the_gateway(ends) -> None:
    link, node = ends
    socket.send_fds(node._socket, [bytes(16)], [node.fileno()] * (DESCRIPTORS_MAX + 8))
    link.on_readable()
    assert link.gateway.fail.called


@pytest.mark.parametrize(
    ("head", "fails"),
    [(b"junk", True), (encode(Listen("n1", [])), True), (encode(ValidKeys([])), True), (encode(GetStats(1)), False)],
)
def test_lost_state_ends_the_gateway_and_a_lost_batch_does_not(ends, head, fails) -> None:
    link, node = ends
    for method in (link.gateway.listen, link.gateway.handle):
        method.side_effect = OSError()
    node.send(head)
    link.on_readable()
    assert link.gateway.fail.called == fails
