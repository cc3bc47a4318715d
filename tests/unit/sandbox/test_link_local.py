# Nothing here connects to a link-local address: the rule is pure, and loopback stands in for them.
import asyncio
import socket
import struct
from ipaddress import ip_address, ip_network
from unittest.mock import Mock

import pytest

from idunno.base.sockets import link_local
from idunno.features.refusals.runner.reporter import Reporter
from idunno.ipc import refusals
from idunno.ipc.masking import Mask
from idunno.models.findings import Remedy
from idunno.models.hosted.link_advice import Caller
from idunno.runner.interface.network_errors import network_advice
from idunno.sandbox.child import name_relay, restrictions
from idunno.sandbox.containers.network import GATEWAY
from idunno.sandbox.containers.refusals import Refusals
from idunno.sandbox.containers.relay import Relay
from idunno.sandbox.host.connect_calls import _check_address
from idunno.worker.core.reports import reported_in

CLOSED = """169.254.169.254 169.254.170.2 169.254.0.0 fe80::1 febf::1 ::ffff:169.254.169.254 ::169.254.169.254
64:ff9b::a9fe:a9fe fd00:ec2::254 fd00:ec2::23 fd20:ce::254 168.63.129.16 100.100.100.200 ::ffff:100.100.100.200"""
OPEN = "127.0.0.1 ::1 :: 10.0.0.1 169.253.255.255 169.255.0.0 100.100.100.100 fd00::1 fec0::1 ::ffff:10.0.0.1"


def test_link_local_and_metadata_addresses_are_closed_in_every_form():
    for host in (*CLOSED.split(), *OPEN.split()):
        is_closed = host in CLOSED.split()
        assert link_local.is_closed(host) == link_local.is_closed(ip_address(host).packed) == is_closed, host
    assert link_local.is_closed("fe80::1%eth0")
    assert link_local.is_closed("Metadata.Google.Internal.")
    assert not any(map(link_local.is_closed, ["", "metadata", "example.com", b"\xa9\xfe"]))


def test_a_link_local_name_server_is_open_only_for_look_ups(monkeypatch):
    def checked(host, port):
        address = struct.pack("=H", socket.AF_INET) + port.to_bytes(2) + socket.inet_aton(host) + bytes(8)
        return _check_address(address, (53, 80))

    monkeypatch.setattr(name_relay, "name_servers", lambda: ["169.254.169.254"])
    assert checked("169.254.169.254", 53) == "169.254.169.254"
    assert checked("10.0.0.1", 80) == ""
    for refused in [("169.254.169.254", 80), ("169.254.169.253", 53), ("10.0.0.1", 81)]:
        with pytest.raises(PermissionError):
            checked(*refused)


def assert_advises_only_a_secret(folder):
    (finding,), _ = reported_in(refusals.read(str(folder)), Mask())
    assert finding.remedy == Remedy()
    assert "--secret" in finding.text
    assert "--network" not in finding.text


@pytest.mark.parametrize("ports", [(), (80,)])
@pytest.mark.parametrize("host", ["169.254.169.254", "metadata.google.internal"])
def test_the_sandbox_advises_no_port_for_them(tmp_path, monkeypatch, host, ports):
    monkeypatch.setattr(restrictions, "last_host", "")
    reporter = Reporter(restrictions.Restrictions(str(tmp_path), bool(ports), ports), str(tmp_path), [])
    reporter.on_look_up(host)
    reporter.on_connection(host, 80)
    assert_advises_only_a_secret(tmp_path)
    advice = network_advice([PermissionError(13, "")])
    assert "--secret" in advice.text
    assert not advice.ports
    of_libpq = Exception("connection to server at port 5432 failed: Permission denied")
    assert 5432 in network_advice([of_libpq]).ports


@pytest.mark.parametrize("ports", [[], [80]])
def test_a_container_is_advised_no_port_for_them(tmp_path, ports):
    def syn(address, port):
        return b"\x45" + bytes(15) + socket.inet_aton(address) + bytes(2) + port.to_bytes(2)

    packets = Mock(recv=Mock(side_effect=[syn("169.254.169.254", 80), *(syn(GATEWAY, port) for port in ports)]))
    with pytest.raises(StopIteration):
        Refusals(str(tmp_path), ports, {}, Caller()).watch_connections(packets, [])
    assert_advises_only_a_secret(tmp_path)


@pytest.mark.real_time
@pytest.mark.slow
async def test_the_relay_dials_no_closed_address(monkeypatch):
    monkeypatch.setattr(link_local, "CLOSED", (ip_network("127.77.0.0/16"),))
    with socket.create_server(("127.77.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as app:
        await asyncio.wait_for(Relay([])._connect(listener.accept()[0]), 10)
        with pytest.raises(ConnectionResetError):
            app.recv(1)
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):  # the relay would have dialled this same address
            listener.accept()
