# What a process with granted ports can reach, among servers that the test starts.
from __future__ import annotations

import ctypes
import errno
import os
import select
import shutil
import socket
import struct
import subprocess
import sys
import threading
from ipaddress import ip_network
from pathlib import Path
from unittest.mock import Mock

import pytest
import uvloop

from idunno.base.sockets import link_local
from idunno.models.hosted.access import Access
from idunno.sandbox.child import confine
from idunno.sandbox.child.name_relay import CONNECTION_S
from idunno.sandbox.host import connect_calls
from idunno.sandbox.host.connect_calls import RELAYS_MAX
from idunno.scheduler.core.common.messages import Assignment
from idunno.worker.environments.granted_network import GrantedNetwork
from tests.integration.sandbox import servers
from tests.integration.sandbox.support import node as node
from tests.integration.sandbox.support import tried

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(confine.why_any_port()), reason=confine.why_any_port())]

BESIDE_WAITING_LOOK_UPS = f"""
began_s = time.monotonic()
waiting = [socket.socket() for _ in range({RELAYS_MAX} + 1)]
errors = [one.connect_ex(("127.0.0.1", 53)) for one in waiting]
socket.create_connection(("127.0.0.1", 443)).close()
assert time.monotonic() - began_s < {CONNECTION_S} and errors.count(0) <= {RELAYS_MAX}
for one in waiting:
    one.close()
"""
CHANGED_MEANWHILE = """
import ctypes
address, stop = ctypes.create_string_buffer(b"\\2\\0" + ({port}).to_bytes(2) + bytes([127, 0, 0, 1]), 16), []
def change():
    while not stop:
        address[5] = 77
        address[5] = 0
        time.sleep(0)
        address[5] = 77
        time.sleep(0)
        address[5] = 0
threading.Thread(target=change).start()
for _ in range(100):
    with socket.socket() as one:
        ctypes.CDLL(None).connect(one.fileno(), address, 16)
stop.append(True)
"""
BESIDE_A_FULL_BACKLOG = """
import struct
first = socket.create_connection({full})
waiting = socket.socket()
threading.Thread(target=waiting.connect, args=({full},), daemon=True).start()
impatient = socket.socket()
impatient.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, struct.pack("qq", 0, 50_000))
assert impatient.connect_ex({full}) == 115  # EINPROGRESS
socket.create_connection({free})
"""


async def check(folder, port, allowed, refused):
    assignment = Assignment("m", 1, "python", [], access=Access(ports=(port,)))
    with GrantedNetwork("granted", "", {}).opened(assignment, assignment.access.ports, is_admin=False) as network:
        outcomes = await tried(
            folder, allowed + refused, network=True, ports=network.ports, read=network.read, variables=network.variables
        )
    assert outcomes == dict.fromkeys(allowed, "done") | dict.fromkeys(refused, "refused")


async def test_only_plain_tcp_connections_to_a_granted_port_are_added(tmp_path, node):
    with socket.create_server(("127.0.0.1", 0)) as granted, socket.create_server(("127.0.0.1", 0)) as other:
        here, there = granted.getsockname(), other.getsockname()
        allowed = [
            f"socket.create_connection({here}).sendmsg([b'x'])",
            "socket.socket().setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)",
            "socket.socketpair()",
        ]
        refused = [
            *node.values(),
            f"socket.socket(socket.AF_INET6).connect(('::ffff:127.0.0.1', {there[1]}))",
            "socket.socket(type=socket.SOCK_DGRAM)",
            "socket.socket(proto=262)",  # IPPROTO_MPTCP, which conda's Python lacks
            "socket.socket(proto=socket.IPPROTO_SCTP)",
            f"socket.socket().sendto(b'x', socket.MSG_FASTOPEN, {there})",
            f"socket.socket().sendmsg([b'x'], [], socket.MSG_FASTOPEN, {there})",
            "socket.socket().setsockopt(socket.IPPROTO_TCP, 30, 1)",
            "socket.socket().bind(('127.0.0.1', 0))",
            "socket.socket().listen()",
            f"os.chdir({str(tmp_path / 'node')!r}); a, b = socket.socketpair(); b.close(); a.connect('node.sock')",
        ]
        await check(tmp_path, here[1], allowed, refused)


@pytest.mark.parametrize("way", ["copy", "stand-in", "whole network"])
async def test_closed_addresses_are_never_dialled(tmp_path, node, monkeypatch, way):
    """A loopback range takes the place of the link-local ones."""
    monkeypatch.setattr(link_local, "CLOSED", (ip_network("127.77.0.0/16"),))
    if way == "stand-in":
        monkeypatch.setattr(connect_calls, "copy_descriptor", Mock(side_effect=OSError(errno.EPERM, "")))
    with (
        socket.create_server(("127.0.0.1", 0), backlog=512) as server,
        socket.create_server(("127.77.0.1", port := server.getsockname()[1])) as closed,
        socket.create_server(("127.0.0.2", port), backlog=0) as full,
    ):
        here, there = server.getsockname(), closed.getsockname()
        allowed = [
            f"s = socket.create_connection({here}); assert s.getpeername() == {here} and os.get_blocking(s.fileno())",
            f"s = socket.create_connection({here}, 5); s.connect_ex({here}); assert s.connect_ex({here}) == {errno.EISCONN}",
            f"import asyncio; asyncio.run(asyncio.open_connection(*{here}))",
            f"socket.socket(socket.AF_INET6).connect(('::ffff:127.0.0.1', {port}))",
            f"assert socket.socket().connect_ex(('127.0.0.3', {port})) == {errno.ECONNREFUSED}",
            "assert os.environ['AWS_EC2_METADATA_DISABLED'] == 'true'",
            CHANGED_MEANWHILE.format(port=port),
        ]
        if way != "stand-in":  # it lacks the options
            allowed.append(BESIDE_A_FULL_BACKLOG.format(full=full.getsockname(), free=here))
        refused = [
            f"socket.create_connection({there})",
            f"socket.create_connection({there}, 5)",
            f"socket.create_connection(('127.77.1', {port}))",
            f"socket.socket(socket.AF_INET6).connect(('::ffff:127.77.0.1', {port}))",
            f"socket.socket().sendto(b'x', socket.MSG_FASTOPEN, {there})",
            f"socket.socket(type=socket.SOCK_DGRAM).connect({there})",
            f"os.chdir({str(tmp_path / 'node')!r}); a, b = socket.socketpair(); b.close(); a.connect('node.sock')",
        ]
        outcomes = await tried(
            tmp_path, allowed + refused, network=True, ports=() if way == "whole network" else (port,)
        )
        assert outcomes == dict.fromkeys(allowed, "done") | dict.fromkeys(refused, "refused")
        assert not select.select([closed], [], [], 0)[0]


@pytest.mark.parametrize(
    ("resolver", "listener"), [*((one, "free") for one in servers.RESOLVERS), ("only TCP", "taken")]
)
def test_names_resolve_and_the_nodes_certificates_are_trusted(tmp_path, resolver, listener):
    isolated = ["unshare", "--map-root-user", "--net", "--mount"]
    has_tools = all(map(shutil.which, ("unshare", "ip", "openssl")))
    if not has_tools or subprocess.run([*isolated, "true"], check=False).returncode:
        pytest.skip("it needs user namespaces, ip and openssl")
    command = [*isolated, sys.executable, "-m", __name__, tmp_path, resolver, listener]
    subprocess.run(command, check=True, timeout=120, cwd=Path(__file__).parents[3])


def _take_the_listener():
    """As some container managers do. The filter allows every call."""
    code = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0x7FFF0000))
    program = struct.pack("HP", 1, ctypes.addressof(code))
    seccomp = confine._SECCOMP[os.uname().machine]
    confine._call("syscall", seccomp, confine._SET_MODE_FILTER, confine._NEW_LISTENER, program)


def _in_namespaces(folder, resolver, listener):
    os.environ["SSL_CERT_FILE"] = str(servers.start(folder, resolver))
    (folder / "node/weights").mkdir(parents=True)
    get = "import urllib.request; urllib.request.urlopen('https://{}')".format
    if listener == "taken":
        _take_the_listener()
        assert confine.why_any_port()
        uvloop.run(check(folder, 443, [], ["socket.create_connection(('127.0.0.1', 443))"]))
        return
    allowed = [
        get(servers.HOST),
        f"import ctypes; assert ctypes.CDLL(None).gethostbyname({servers.HOST.encode()})",
        f"import concurrent.futures as f; list(f.ThreadPoolExecutor(40).map(socket.gethostbyname, [{servers.HOST!r}] * 80))",
    ]
    if resolver == "only UDP":
        allowed.append(BESIDE_WAITING_LOOK_UPS)
    no_name_server = "socket.create_connection(('127.0.0.2', 53))"
    refused = [get("other.test"), get("127.0.0.1"), no_name_server, "socket.socket(type=socket.SOCK_DGRAM)"]
    uvloop.run(check(folder, 443, allowed, refused))
    for thread in threading.enumerate():
        if thread.name == "connects of a process":
            thread.join(10)
            assert not thread.is_alive()


if __name__ == "__main__":
    _in_namespaces(Path(sys.argv[1]), *sys.argv[2:])
