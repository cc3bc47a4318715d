"""WebSockets and large uploads: from a socket, through gateways and a runner, to a real server."""

import select
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from idunno.gateway.access.core.keys import Key, Keys
from idunno.gateway.channels import inbound, outbound
from idunno.gateway.channels import tunnels as channel_tunnels
from idunno.gateway.control.messages import AppHost
from idunno.gateway.http import config
from idunno.gateway.http.tls import own_context
from idunno.gateway.inference.core.request import ModelRoute
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.web.core.hosts import HostNames
from idunno.gateway.server import HttpServer
from idunno.ipc import tunnels
from idunno.ipc.inference import TunnelFrame
from idunno.ipc.packets import Packets, pair
from idunno.models.signature import Signature
from idunno.runner.web.server import WebServer
from idunno.wire.http_keys import hash_key
from tests.cluster.harness import until
from tests.integration.gateway.fake_sender import FakeSender
from tests.integration.gateway.nodes import Nodes
from tests.support.tunnels import server
from tests.support.tunnels.client import MIB, WebSocket, Wire, checksum, pieces, upload
from tests.unit.gateway.fake_replicas import has_replica, invite, world
from tests.unit.gateway.protocols.web.front import KEY

pytestmark = pytest.mark.slow
every_way = pytest.mark.parametrize("way", ["local", "link"])
SIGNATURE = Signature("web", (), (), port=80, route="/predict")
LARGE = {"Content-Length": str(2**40)}
LARGE_FRAME = b"\x82\x7f" + (2**40).to_bytes(8)
"""The head of a WebSocket frame. Without it, zeros would be millions of empty frames."""


class Served:
    """Clients call the gateway `here`, and the process is `there`. All run in the app's loop."""

    async def start(self, app, way, stack):
        self.app, self.keys, self.hosts = app, Keys(), HostNames()
        self.here = await stack.enter_async_context(world())
        self.there = self.here if way == "local" else await stack.enter_async_context(world())
        Nodes(stack, self.here, self.there)
        self.service = InferenceService(self.here.dispatcher, time.monotonic)
        self.channel, runners = map(stack.enter_context, pair())
        context = SimpleNamespace(signature=SIGNATURE, observer=None)
        self.runner = WebServer(app, Packets(runners), Mock(), context, Mock())
        stack.callback(app.loop.remove_reader, runners.fileno())
        self.route(SIGNATURE)
        self.open_channel()
        if way == "link":
            await invite(self.here, self.there)
        self.keys.change([Key("k", hash_key(KEY.encode()), "ben", "user")])
        self.hosts.assign({"m.example": AppHost("m")})
        self.server = HttpServer(self.here.dispatcher, service=self.service, keys=self.keys, host_names=self.hosts)
        listener = socket.create_server(("127.0.0.1", 0))
        self.port = listener.getsockname()[1]
        await self.server.listen(listener)
        stack.push_async_callback(self.server.close, 0)

    def route(self, signature):
        route = ModelRoute(model="m", version=1, state="deployed", signature=signature, holders=("n2",))
        for gateway in (self.here, self.there):
            gateway.dispatcher.change_routes([route], [])

    def open_channel(self, gate=None):
        self.there.dispatcher.open(7, ("m", 1), Packets(self.channel.dup()), gate)

    def call(self, function, *arguments):
        async def run():
            function(*arguments)

        self.app.wait(run())

    def get(self, path="/"):
        with Wire(self.port, f"GET /web/m{path}", {}) as wire:
            return wire.response()[1]

    def noted(self, note):
        until(lambda: note in self.get(), note)

    def greeted(self, path="/web/m/", **headers):
        opened = WebSocket(self.port, path, **headers)
        assert (opened.status, opened.text) == (101, "")
        assert opened.file.read(2) == b"hi"
        return opened

    def refusal(self, path="/web/m/", **headers):
        with WebSocket(self.port, path, **headers) as refused:
            return f"{refused.status} {refused.text}"


@pytest.fixture
def way():
    return "local"


@pytest.fixture
def site(load, way, monkeypatch):
    monkeypatch.setattr(config, "BODY_BYTES_MAX", MIB)
    monkeypatch.setattr(config, "CHUNKED_BYTES_MAX", MIB)
    monkeypatch.setattr(config, "SWEEP_S", 0.02)
    monkeypatch.setattr(channel_tunnels, "DRAIN_S", 0.02)
    app, served, stack = load(("-S", "-P", server.__file__), route="").web, Served(), AsyncExitStack()
    app.wait(served.start(app, way, stack))
    until(lambda: way != "link" or has_replica(served.here), "the link")
    yield served
    try:
        until(lambda: not any(served.runner._tunnels.counts.values()), "the end of all tunnels")
        until(lambda: not (served.server._site.memory.used or served.server._site.sockets), "free memory")
        assert not served.runner._tunnels.receivers | served.runner._tunnels.unclaimed
    finally:
        app.wait(stack.aclose())


def fill(wire):
    """Send until nothing more is taken, and return how much that was."""
    sent = 0
    while select.select([], [wire.socket], [], 0.3)[1]:
        sent += wire.socket.send(bytes(MIB))
        assert sent < 100 * MIB
    return sent


@every_way
def test_a_socket_carries_bytes_in_order_and_each_sides_end(site):
    data = LARGE_FRAME + b"".join(pieces(4))
    with site.greeted(Authorization=f"Bearer {KEY}") as one, ThreadPoolExecutor() as threads:
        assert "Authorization" not in one.headers["saw"]
        assert "set-cookie" not in one.headers
        threads.submit(one.socket.sendall, data)
        assert one.file.read(len(data)) == data
        for _ in range(100):
            one.socket.sendall(b"x")
            assert one.file.read(1) == b"x"
    site.noted("closed")
    with site.greeted("/web/m/bye") as one:
        assert one.has_ended()


@every_way
def test_a_slow_reader_stops_only_its_own_writer(site):
    with site.greeted() as slow, Wire(site.port, "POST /web/m/wait", LARGE) as waiting:
        slow.socket.sendall(LARGE_FRAME)
        sent = LARGE_FRAME + bytes(fill(slow))
        fill(waiting)
        assert upload(site.port, "/web/m/", 3) == (200, checksum(3))
        assert slow.file.read(len(sent)) == sent
        site.get("/open")
    site.noted("cut")


@every_way
def test_uploads_arrive_whole_or_get_an_early_response(site):
    for is_chunked in (False, True):
        found = upload(site.port, "/web/m/predict", 5, is_chunked=is_chunked, Expect="100-continue")
        assert found == (200, checksum(5))
        assert upload(site.port, "/web/m/refuse", 40, is_chunked=is_chunked) == (413, "too much")
    with (
        Wire(site.port, "POST /web/m/echo", {"Content-Length": str(30 * MIB)}) as wire,
        ThreadPoolExecutor() as threads,
    ):
        threads.submit(wire.socket.sendall, b"x" * 30 * MIB)
        assert wire.response() == (200, "x" * 30 * MIB)


def test_tls_carries_a_socket_and_an_early_response(site):
    listener, tls = socket.create_server(("127.0.0.1", 0)), ssl._create_unverified_context()
    site.port = listener.getsockname()[1]
    site.app.wait(site.server.listen(listener, own_context()[0]))
    with site.greeted(tls=tls) as one:
        one.socket.sendall(bytes(200_000))
        assert one.file.read(200_000) == bytes(200_000)
    assert upload(site.port, "/web/m/refuse", 60, tls=tls) == (413, "too much")


@pytest.mark.parametrize(("kind", "credit", "size"), [("data", 0, MIB), ("credit", MIB, 0), ("socket", 0, 0)])
def test_a_process_is_held_to_its_window(kind, credit, size):
    sent, received = [], []
    table = channel_tunnels.ProcessTunnels(lambda frame, data: sent.append(frame.kind))
    table.open(TunnelFrame(1, "socket"), lambda frame, data: received.append(frame.kind))
    table.deliver(TunnelFrame(1, kind, credit), bytes(size))
    assert (sent[-1], received, table.receivers) == ("abort", ["abort"], {})


def test_requests_around_an_upload_keep_their_order(site):
    post = b"POST /web/m/ HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%b" % (3 * MIB, b"".join(pieces(3)))
    with Wire(site.port, "GET /web/m/", {}) as wire:
        wire.socket.sendall(2 * post + b"GET /web/m/ HTTP/1.1\r\nHost: foreign\r\n\r\n")
        assert [wire.response()[0] for _ in range(4)] == [200, 200, 200, 403]


@pytest.mark.parametrize(
    ("rest", "status"),
    [(b"no size\r\n", 400), (b"", 408), (b"0\r\na: " + b"x" * 2 * MIB, 431)],
    ids=["invalid", "silent", "trailer"],
)
def test_a_broken_upload_never_looks_complete(site, monkeypatch, rest, status):
    monkeypatch.setattr(config, "PAUSE_S", 30 if rest else 0.3)
    with Wire(site.port, "POST /web/m/", {"Transfer-Encoding": "chunked"}) as wire:
        wire.socket.sendall(b"%x\r\n%b\r\n" % (2 * MIB, bytes(2 * MIB)))
        site.noted("begun")
        wire.socket.sendall(rest)
        assert wire.response()[0] == status
    site.noted("cut")


def test_timeouts_are_for_the_app_and_not_for_the_transfer(site):
    site.runner._tunnels.timeout_s = site.runner._timeout_s = site.service.endpoint("m").deadline_s = 1.0
    with site.greeted() as idle, Wire(site.port, "POST /web/m/", {"Content-Length": str(2 * MIB)}) as slow:
        slow.socket.sendall(bytes(MIB))
        with Wire(site.port, "POST /web/m/wait", LARGE) as unread:
            fill(unread)
            assert unread.response()[0] == 504
        slow.socket.sendall(bytes(MIB))
        assert slow.response()[0] == 200
        idle.socket.sendall(b"x")
        assert not idle.has_ended()


def test_handshakes_are_checked(site, monkeypatch):
    monkeypatch.setattr("idunno.runner.web.tunnels.UNCLAIMED_S", 1)
    for path, host in (("/web/m/", "localhost"), ("/", "m.localhost"), ("/", "m.example")):
        headers = {"Host": host, "Authorization": f"Bearer {KEY}"}
        for origin in ("http://other.example", "null", f"http://{host}:1"):
            assert site.refusal(path, Origin=origin, **headers).startswith("403")
        with site.greeted(path, Origin=f"http://{host}", **headers):
            pass
    assert site.refusal("/", Host="m.example").startswith("401")
    assert upload(site.port, "/", 2, Host="m.example", Expect="100-continue")[0] == 401
    assert site.refusal("/web/m/wrong").startswith("502")
    with WebSocket(site.port, "/web/m/refuse") as refused:  # it stays HTTP, with all checks
        refused.socket.sendall(b"GET / HTTP/1.1\r\nHost: m.example\r\n\r\n")
        assert (refused.status, refused.response()[0]) == (403, 401)


def test_a_process_has_a_limit(site, monkeypatch):
    monkeypatch.setitem(tunnels.TUNNELS_MAX, "socket", 1)
    with site.greeted():
        assert site.refusal().startswith("429")


def test_the_sandbox_names_the_option(site):
    site.call(site.route, replace(SIGNATURE, port=0))
    assert "`--container`" in site.refusal().partition("501")[2]
    for options in ({"Expect": "100-continue"}, {"is_chunked": True}):
        status, text = upload(site.port, "/web/m/", 2, **options)
        assert (status, "`--container`" in text) == (413, True)


ENDS = {
    "key": (lambda site: site.keys.change([]), 401),
    "host": (lambda site: site.hosts.assign({}), 503),
    "link": (lambda site: site.there.dispatcher.inbound.retain_nodes(()), 502),
    "rollout": (lambda site: site.there.dispatcher.drain_channel(7), 200),
    "stop": (lambda site: site.there.dispatcher.drain(), 200),
}


@pytest.mark.parametrize("way", ["link"])
@pytest.mark.parametrize("cause", ENDS)
def test_what_ends_a_tunnel(site, cause):
    (end, status), headers = ENDS[cause], {"Host": "m.example", "Authorization": f"Bearer {KEY}"}
    with (
        site.greeted("/", **headers) as one,
        Wire(site.port, "POST /", headers | {"Content-Length": str(2 * MIB)}) as wire,
    ):
        until(lambda: len(site.runner._tunnels.receivers) == 2, "both tunnels")
        site.call(end, site)
        assert one.has_ended()
        wire.socket.sendall(bytes(2 * MIB))
        assert wire.response()[0] == status


@pytest.mark.parametrize("way", ["link"])
def test_a_link_outlasts_a_pause_but_not_a_silent_peer(site, monkeypatch):
    monkeypatch.setattr(outbound, "SILENT_S", 0.05)
    monkeypatch.setattr(inbound, "SILENT_S", 0.5)
    link = site.here.dispatcher.outbound._peers["n2"]
    until(lambda: link.is_connected, "the link")
    with site.greeted() as one:
        site.call(link._small._transport.pause_reading)
        until(lambda: not has_replica(site.here), "the silence")
        site.call(link._small._transport.resume_reading)
        until(lambda: has_replica(site.here), "the link's return")
        one.socket.sendall(b"x")
        assert not one.has_ended()
        site.call(lambda: link._timer.cancel())
        assert one.has_ended()


def stop_server(site):
    site.stopping = site.app.loop.create_task(site.server.close(300))


@pytest.mark.parametrize("way", ["link"])
@pytest.mark.parametrize("end", [ENDS["rollout"][0], stop_server], ids=["rollout", "stop"])
def test_a_planned_end_sends_a_close_frame_and_waits_for_no_heartbeat(site, end):
    with WebSocket(site.port, "/web/m/quiet") as one, Wire(site.port, "GET /web/m/events/heartbeat/1", {}) as heartbeat:
        assert heartbeat.response()[0] == 200
        site.call(end, site)
        assert one.file.read() == b"\x88\x02\x03\xf4"
        assert heartbeat.has_ended() if end is stop_server else heartbeat.file.read(5) == b"0\r\n\r\n"
        until(lambda: not site.there.dispatcher.is_busy, "the drain")


@pytest.fixture
def passed_on(monkeypatch):
    """The sizes of the frames that were written to sockets."""
    sizes, owe = [], tunnels.Flow.owe
    monkeypatch.setattr(tunnels.Flow, "owe", lambda flow, data: (sizes.append(len(data)), owe(flow, data)))
    return sizes


@every_way
def test_a_socket_outlasts_an_idle_check_and_a_patient_drain(site):
    dispatcher, tunnels_of = site.there.dispatcher, site.there.dispatcher._tunnels_of
    with WebSocket(site.port, "/web/m/backlog") as client:
        assert client.file.read(1) == server.BACKLOG[:1]
        site.call(dispatcher.close_if_idle, 7)
        site.call(lambda: dispatcher.drain_channel(7, without_deadline=True))
        assert tunnels_of(7).receivers
        assert tunnels_of(7)._drain is None
        site.call(dispatcher.drain_channel, 7)
        until(lambda: not dispatcher.is_busy, "the drain")


@every_way
@pytest.mark.parametrize("is_secure", [False, True])
def test_a_slow_client_that_still_sends_gets_all_and_the_close_frame(site, passed_on, is_secure):
    listener, tls = socket.create_server(("127.0.0.1", 0)), ssl._create_unverified_context() if is_secure else None
    site.app.wait(site.server.listen(listener, own_context()[0] if is_secure else None))
    with WebSocket(listener.getsockname()[1], "/web/m/backlog", tls) as slow:
        until(lambda: sum(passed_on) == len(server.BACKLOG), "the backlog")
        site.call(site.there.dispatcher.drain_channel, 7)
        until(lambda: not site.there.dispatcher.is_busy, "the drain")
        for start in range(0, len(server.BACKLOG), 1_020):
            slow.socket.sendall(b"\x89\x80" + bytes(4))
            assert slow.file.read(1_020) == server.BACKLOG[start : start + 1_020]
        assert slow.file.read(4) == b"\x88\x02\x03\xf4"
        slow.socket.sendall(b"\x88\x80" + bytes(4))
        assert slow.has_ended()


@pytest.mark.parametrize(("way", "is_secure"), [("local", False), ("link", False), ("link", True)])
def test_a_slow_app_that_still_sends_gets_all_of_a_client_that_has_left(site, is_secure):
    listener, tls = socket.create_server(("127.0.0.1", 0)), ssl._create_unverified_context() if is_secure else None
    site.app.wait(site.server.listen(listener, own_context()[0] if is_secure else None))
    with WebSocket(listener.getsockname()[1], "/web/m/late", tls) as one:
        assert one.file.read(2) == b"hi"
        one.socket.sendall(server.BACKLOG)
    until(lambda: not (site.server._site.sockets or site.runner._tunnels.receivers), "the tunnel's end")
    site.get("/open")
    site.noted(f"got-{len(server.BACKLOG)}")


def test_a_client_that_never_closes_is_dropped(site, monkeypatch):
    monkeypatch.setattr(tunnels, "CLOSING_S", 0.05)
    with site.greeted("/web/m/bye"):
        until(lambda: not site.server._site.sockets, "the socket's end")


def test_a_drain_keeps_other_streams_and_their_heartbeats(site):
    with Wire(site.port, "GET /web/m/events/heartbeat/1", {}) as heartbeat:
        with Wire(site.port, "GET /web/m/events/data", {}) as data, WebSocket(site.port, "/web/m/quiet"):
            assert (heartbeat.response()[0], data.response()[0]) == (200, 200)
            site.call(site.there.dispatcher.drain)
            site.noted("88820000000003e9")  # the app's close frame
            assert not select.select([heartbeat.socket, data.socket], [], [], 0.3)[0]
        assert heartbeat.file.read(5) == b"0\r\n\r\n"


@pytest.mark.parametrize("cause", ["key", "host"])
def test_an_event_stream_ends_with_its_access(site, cause):
    with Wire(site.port, "GET /events/data", {"Host": "m.example", "Authorization": f"Bearer {KEY}"}) as events:
        assert events.response()[0] == 200
        site.call(ENDS[cause][0], site)
        assert events.has_ended()


def test_only_a_containers_chunked_body_streams_early(site, monkeypatch):
    monkeypatch.setattr(config, "BODY_BYTES_MAX", 64 * MIB)
    with Wire(site.port, "POST /web/m/", {"Transfer-Encoding": "chunked"}) as wire:
        wire.socket.sendall(b"%x\r\n%b\r\n" % (2 * MIB, bytes(2 * MIB)))
        site.noted("begun")
    site.noted("cut")
    site.call(site.route, replace(SIGNATURE, port=0))
    assert upload(site.port, "/web/m/", 2, is_chunked=True) == (200, checksum(2))


def test_a_long_message_may_come_with_the_101(site):
    for _ in range(5):
        with WebSocket(site.port, "/web/m/long") as one:
            assert len(one.file.read(1_000_000)) == 1_000_000


def test_a_new_gateway_ends_the_tunnels_of_the_last(site):
    with site.greeted():
        site.call(site.there.dispatcher.close)
        site.call(site.open_channel)
        site.noted("closed")


@pytest.mark.parametrize("way", ["relay"])
def test_a_missing_link_is_named(site, monkeypatch):
    monkeypatch.setattr(outbound, "LINK_S", 0.05)
    monkeypatch.setattr("idunno.runner.web.tunnels.UNCLAIMED_S", 0.1)
    assert "`idunno doctor`" in site.refusal().partition("502")[2]
    assert "`idunno doctor`" in upload(site.port, "/web/m/", 2)[1]


@every_way
def test_messages_wait_for_the_secondary(site):
    sender = FakeSender()

    def reopen_with_gate():
        site.there.dispatcher.drain_channel(7)
        site.open_channel(sender.open_gate())

    site.call(reopen_with_gate)
    with site.greeted() as opened:
        for settle, expected in ((sender.acknowledge, b"\x82\x00"), (sender.__exit__, b"")):
            site.call(sender.write)
            opened.socket.sendall(b"\x82\x00")
            until(lambda: sender.wanted, "the echo")
            assert not select.select([opened.socket], [], [], 0)[0]
            site.call(settle)
            assert opened.file.read(2) == expected
    site.call(site.open_channel)
    site.noted("closed")
