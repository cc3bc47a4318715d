# HTTP/1.1 as clients speak it, well and badly: without a network, and mostly without a loop.
from __future__ import annotations

import itertools
import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from idunno.base.errors import InvalidArgument, NotFound
from idunno.gateway.http import config
from idunno.gateway.http.memory import Memory
from idunno.gateway.http.request import Handler, Request
from idunno.gateway.http.site import Site
from tests.support.seeds import examples
from tests.unit.gateway.transport import Client

DATE = "Wed, 23 Dec 2026 09:00:00 GMT"


class App:
    """Answers with what it got, at once or when the test says so."""

    def __init__(self) -> None:
        self.waiting: list[Request] = []
        self.disconnected: list[bytes] = []

    def route(self, request: Request) -> Handler:
        if request.target.startswith(b"/none"):
            raise NotFound("there is no such route")
        if request.target == b"/later":
            return self._later
        if request.target == b"/wrong":
            return lambda request: 1 / 0  # type: ignore[return-value]
        return lambda request: request.respond(b"%b %b" % (request.target, request.body), kind=b"text/plain")

    def _later(self, request: Request) -> None:
        body = request.body
        request.on_disconnect = lambda: self.disconnected.append(body)
        self.waiting.append(request)


@pytest.fixture
def app() -> App:
    return App()


@pytest.fixture
def site(app: App) -> Site:
    return new_site(app)


def new_site(app: App, bytes_max: int = config.MEMORY_BYTES_MAX) -> Site:
    site = Site(app.route, Memory(bytes_max))
    site.connections_max = 10
    site.set_time(1000.0, DATE)
    return site


def post(target: str, body: bytes, *headers: str) -> bytes:
    lines = [f"POST {target} HTTP/1.1", "Host: x", f"Content-Length: {len(body)}", *headers, "", ""]
    return "\r\n".join(lines).encode() + body


def chunked(target: str, *parts: bytes) -> bytes:
    head = f"POST {target} HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n".encode()
    return head + b"".join(b"%x\r\n%b\r\n" % (len(part), part) for part in parts) + b"0\r\n\r\n"


def test_a_request_is_served_and_the_connection_stays(site: Site) -> None:
    client = Client(site)
    client.send(post("/a", b"1"))
    client.send(b"GET /b?c=d HTTP/1.1\r\nHost: x\r\n\r\n")
    assert [(status, body) for status, _, body in client.answers()] == [(200, b"/a 1"), (200, b"/b?c=d ")]
    _, headers, _ = client.answers()[0]
    assert headers == {
        "content-type": "text/plain",
        "x-content-type-options": "nosniff",
        "date": DATE,
        "content-length": "4",
    }
    assert not client.transport.closed
    assert not site.memory.used


def test_answers_leave_in_the_order_of_their_requests(site: Site, app: App) -> None:
    client = Client(site)
    client.send(b"".join(post("/later", b"%d" % number) for number in range(5)))
    for request in reversed(app.waiting):
        assert not client.answers()
        request.respond(request.body)
    assert [body for _, _, body in client.answers()] == [b"0", b"1", b"2", b"3", b"4"]
    assert not site.memory.used


def test_an_old_client_hears_whether_the_connection_stays(site: Site) -> None:
    client = Client(site)
    client.send(b"GET /a HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
    assert not client.transport.closed
    client.send(b"GET /a HTTP/1.0\r\n\r\n")
    assert [headers["connection"] for _, headers, _ in client.answers()] == ["keep-alive", "close"]
    assert client.transport.closed


def test_the_response_to_head_has_no_body(site: Site) -> None:
    client = Client(site)
    client.send(b"HEAD /abc HTTP/1.1\r\nHost: x\r\n\r\n")
    assert client.transport.written.endswith(b"content-length: 5\r\n\r\n")


def test_the_body_is_asked_for_when_the_client_waits_for_that(site: Site, app: App) -> None:
    client = Client(site)
    head, body = post("/a", b"12", "Expect: 100-continue").split(b"\r\n\r\n")
    client.send(head + b"\r\n\r\n")
    assert client.transport.written == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.send(body)
    assert client.answers()[1][2] == b"/a 12"
    # Not before the response of an earlier request.
    client.transport.written.clear()
    client.send(post("/later", b"") + head + b"\r\n\r\n")
    assert not client.transport.written
    app.waiting[0].respond(b"")
    assert [status for status, _, _ in client.answers()] == [200, 100]


def test_a_refused_body_is_not_asked_for(site: Site) -> None:
    client = Client(site)
    client.send(post("/none", b"", "Expect: 100-continue").replace(b"Length: 0", b"Length: 9"))
    ((status, headers, body),) = client.answers()
    assert (status, headers["connection"]) == (404, "close")
    assert json.loads(body) == {"error": "there is no such route", "code": "not-found"}
    assert client.transport.ended


def test_a_small_refused_request_keeps_its_connection(site: Site) -> None:
    client = Client(site)
    client.send(post("/none", b"1234") + post("/a", b""))
    assert [status for status, _, _ in client.answers()] == [404, 200]


def test_a_mistake_in_the_server_is_one_answer(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    client = Client(site)
    client.send(post("/wrong", b"") + post("/a", b""))
    assert [status for status, _, _ in client.answers()] == [500, 200]
    assert "ZeroDivisionError" in caplog.text


def test_an_offer_of_http_2_is_skipped(site: Site) -> None:
    client = Client(site)
    offer = ("Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAMA")
    client.send(post("/a", b"", *offer) + post("/b", b"1", *offer) + post("/c", b""))
    assert [body for _, _, body in client.answers()] == [b"/a ", b"/b 1", b"/c "]


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", 400),  # TLS
        (b"GET / HTTP/1.1\r\nHost x\r\n\r\n", 400),
        (post("/a", b"1", "Content-Length: 2"), 400),
        (post("/a", b"1", "Transfer-Encoding: chunked"), 400),
        (chunked("/a", b"1").replace(b"\r\n1\r\n1", b"\r\nz\r\n1"), 400),
        (post("/a", b"").replace(b"Length: 0", b"Length: -1"), 400),
        (post("/a", b"").replace(b"Length: 0", b"Length: 99999999999999999999999"), 400),
        (post("/a", b"").replace(b"Length: 0", b"Length: 2147483648"), 413),
        (post("/a", b"", "X: " + "y" * config.HEAD_BYTES_MAX), 431),
        (post("/" + "a" * config.HEAD_BYTES_MAX, b"", "X: y"), 431),
    ],
)
def test_what_cannot_be_read_is_refused_and_ends_the_connection(site: Site, request_: bytes, status: int) -> None:
    client = Client(site)
    client.send(request_ + post("/a", b""))
    ((found, headers, body),) = client.answers()
    assert (found, headers["connection"]) == (status, "close")
    assert json.loads(body).keys() == {"error", "code"}
    assert client.transport.ended  # and the rest is read, or the response would be lost
    client.half_close()
    assert client.transport.closed


def test_a_head_without_an_end_is_refused(site: Site) -> None:
    client = Client(site)
    client.send(b"GET /a HTTP/1.1\r\nX: ")
    for _ in range(20):
        client.send(b"y" * 1024)
    assert [status for status, _, _ in client.answers()] == [431]


def test_a_body_of_unknown_length_has_a_limit(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config, "BODY_BYTES_MAX", 100)
    client = Client(site)
    client.send(chunked("/a", b"x" * 60, b"y" * 60))
    assert [status for status, _, _ in client.answers()] == [413]
    client.leave()
    assert not site.memory.used


def test_more_requests_than_may_wait_end_the_connection_after_their_responses(site: Site, app: App) -> None:
    client = Client(site)
    client.send(post("/later", b"") * (config.IN_FLIGHT_MAX - 1))
    assert client.transport.is_reading
    client.send(post("/later", b"") * 3)
    assert len(app.waiting) == config.IN_FLIGHT_MAX
    for request in app.waiting:
        request.respond(b"")
    assert len(client.answers()) == config.IN_FLIGHT_MAX
    assert client.answers()[-1][1]["connection"] == "close"
    assert client.transport.ended


def test_reading_goes_on_when_there_is_room_for_requests(site: Site, app: App) -> None:
    client = Client(site)
    client.send(post("/later", b"") * config.IN_FLIGHT_MAX)
    assert not client.transport.is_reading
    app.waiting[0].respond(b"")
    assert client.transport.is_reading


def test_who_does_not_read_is_not_read_from(site: Site) -> None:
    client = Client(site)
    client.transport.buffered = 70_000
    client.connection.pause_writing()
    assert not client.transport.is_reading
    client.connection.data_received(post("/a", b"") * 3)  # was read already
    assert not client.answers()
    assert site.memory.used > 70_000
    client.connection.resume_writing()
    assert len(client.answers()) == 3
    assert client.transport.is_reading
    assert not site.memory.used


def test_who_reads_nothing_for_long_is_cut_off(site: Site) -> None:
    client = Client(site)
    client.transport.buffered = 70_000
    client.connection.pause_writing()
    client.connection.check_timeouts()
    site.set_time(1000 + config.PAUSE_S, DATE)
    client.transport.buffered = 60_000
    client.connection.check_timeouts()
    site.set_time(1000 + 2 * config.PAUSE_S, DATE)
    client.connection.check_timeouts()
    assert not client.transport.closed
    site.set_time(1001 + 2 * config.PAUSE_S, DATE)
    client.connection.check_timeouts()
    assert client.transport.closed
    client.leave()
    assert not site.memory.used


@pytest.mark.parametrize(
    ("part", "limit_s"),
    [
        (b"GE", config.SLOW_S),
        (post("/none", b"x" * 10)[:-5], config.SLOW_S),
        (post("/a", b"x" * 10)[:-5], config.PAUSE_S),
        (chunked("/a", b"123")[:-3], config.PAUSE_S),
    ],
)
def test_silent_senders_are_refused(site: Site, part: bytes, limit_s: float) -> None:
    client = Client(site)
    client.send(part)
    site.set_time(1000 + limit_s, DATE)
    client.connection.check_timeouts()
    assert not client.answers()
    site.set_time(1001 + limit_s, DATE)
    client.connection.check_timeouts()
    assert [status for status, _, _ in client.answers()] == [408]
    site.set_time(1010 + limit_s, DATE)
    client.connection.check_timeouts()  # nor does it end its side
    assert client.transport.closed
    client.leave()
    assert not site.memory.used


def test_idle_connections_end(site: Site, app: App) -> None:
    idle, waits = Client(site), Client(site)
    waits.send(post("/later", b""))
    site.set_time(1001 + config.IDLE_S, DATE)
    idle.connection.check_timeouts()
    waits.connection.check_timeouts()
    assert (idle.transport.closed, waits.transport.closed) == (True, False)


def test_a_client_that_ends_its_side_gets_its_responses(site: Site, app: App) -> None:
    client = Client(site)
    client.send(post("/later", b"") + post("/a", b"cut")[:-1])
    client.half_close()
    app.waiting[0].respond(b"1")
    (_, _, first), (status, _, second) = client.answers()
    assert (first, status) == (b"1", 400)
    assert b"cut off after 2 bytes" in second
    assert client.transport.closed
    assert not site.memory.used


def test_a_client_that_left_is_forgotten(site: Site, app: App) -> None:
    client = Client(site)
    client.send(post("/later", b"1") + post("/later", b"2") + post("/a", b"3")[:-1])
    app.waiting[1].respond(b"")
    client.leave()
    assert app.disconnected == [b"1"]  # the other one was answered
    app.waiting[0].respond(b"")  # comes too late
    assert not site.memory.used
    assert not site.connections


def test_bodies_wait_for_room_in_their_order(app: App) -> None:
    site = new_site(app, bytes_max=1000)
    clients = [Client(site) for _ in range(4)]
    for client in clients:
        client.send(post("/later", b"x" * 600)[:-1])
    assert [client.transport.is_reading for client in clients] == [True, False, False, False]
    site.set_time(1001 + config.SLOW_S, DATE)
    for client in clients[1:]:
        client.connection.check_timeouts()  # it is not their fault
        assert not client.answers()
    clients[1].leave()
    clients[0].send(b"x")
    assert not clients[2].transport.is_reading
    app.waiting[0].respond(b"")
    assert [client.transport.is_reading for client in clients[2:]] == [True, False]
    clients[2].leave()
    assert clients[3].transport.is_reading
    clients[3].leave()
    assert not site.memory.used


def test_bodies_of_unknown_length_are_refused_when_the_budget_is_exhausted(app: App) -> None:
    site = new_site(app, bytes_max=1000)
    site.memory.share("other").bodies.add(1500)
    client = Client(site)
    client.send(chunked("/a", b"x" * 1001))
    assert [(status, headers["retry-after"]) for status, headers, _ in client.answers()] == [(429, "1")]


def test_a_connection_too_many_is_told_so(site: Site) -> None:
    clients = [Client(site) for _ in range(site.connections_max + 1)]
    assert [status for status, _, _ in clients[-1].answers()] == [429]
    assert [client.transport.closed for client in clients] == [False] * site.connections_max + [True]


def test_a_server_that_ends_answers_what_has_begun(site: Site, app: App) -> None:
    idle, waits, sends = Client(site), Client(site), Client(site)
    waits.send(post("/later", b""))
    sends.send(post("/a", b"1")[:-1])
    site.is_unready = site.is_stopping = True
    for client in (idle, waits, sends):
        client.connection.shut_down()
    assert [client.transport.closed for client in (idle, waits, sends)] == [True, False, False]
    sends.send(b"1")
    app.waiting[0].respond(b"")
    for client in (waits, sends):
        ((status, headers, _),) = client.answers()
        assert (status, headers["connection"]) == (200, "close")
        assert client.transport.closed


BODIES = st.binary(max_size=40)
REQUESTS = st.lists(
    st.one_of(
        st.builds(lambda body: (post("/a", body), b"/a " + body), BODIES),
        st.builds(
            lambda parts: (chunked("/b", *parts), b"/b " + b"".join(parts)), st.lists(st.binary(min_size=1), max_size=5)
        ),
        st.just((b"\r\nGET /c HTTP/1.1\r\nHost: x\r\n\r\n", b"/c ")),
    ),
    max_size=8,
)


def cut(data: bytes, places: list[int]) -> list[bytes]:
    at = sorted({place % (len(data) + 1) for place in places} | {0, len(data)})
    return [data[first:last] for first, last in itertools.pairwise(at)]


@given(REQUESTS, st.lists(st.integers(0, 5000), max_size=20))
@settings(max_examples=examples(200), deadline=None)
def test_requests_may_arrive_in_any_pieces(requests: list[tuple[bytes, bytes]], places: list[int]) -> None:
    site = new_site(App())
    client = Client(site)
    for piece in cut(b"".join(request for request, _ in requests), places):
        client.send(piece)
    assert [body for _, _, body in client.answers()] == [answer for _, answer in requests]
    client.leave()
    assert not site.memory.used


@given(REQUESTS, st.lists(st.tuples(st.integers(0, 5000), st.binary(max_size=3)), min_size=1, max_size=4), st.data())
@settings(max_examples=examples(300), deadline=None)
@pytest.mark.slow
def test_damaged_requests_are_served_or_refused(
    requests: list[tuple[bytes, bytes]], damage: list[tuple[int, bytes]], data: st.DataObject
) -> None:
    site = new_site(App())
    client = Client(site)
    sent = bytearray(b"".join(request for request, _ in requests))
    for at, new in damage:
        sent[at % (len(sent) + 1) :][: len(new)] = new
        sent[at % (len(sent) + 1) : at % (len(sent) + 1) + len(new)] = new
    for piece in cut(bytes(sent), data.draw(st.lists(st.integers(0, 5000), max_size=5))):
        client.send(piece)
    statuses = [status for status, _, _ in client.answers()]
    assert set(statuses[:-1]) <= {100, 200}
    assert set(statuses[-1:]) <= {100, 200, 400, 413, 431}
    client.half_close()
    client.leave()
    assert not site.memory.used


def test_a_handler_refuses_by_raising() -> None:
    def refuse(request: Request) -> None:
        raise InvalidArgument("no")

    site = Site(lambda request: refuse, Memory(1000))
    site.connections_max = 1
    client = Client(site)
    client.send(post("/a", b""))
    assert [(status, json.loads(body)["error"]) for status, _, body in client.answers()] == [(400, "no")]


def test_a_known_head_is_not_read_again_and_nothing_else_changes(site: Site, app: App) -> None:
    request = post("/a", b"123")
    pieces = [
        request,
        request,
        request[:-1],
        b"3",
        request[:20],
        request[20:],
        request * 2,
        request,
        post("/a", b"4567"),
    ]
    client = Client(site)
    for piece in pieces:
        client.send(piece)
    assert [body for _, _, body in client.answers()] == [b"/a 123"] * 7 + [b"/a 4567"]
    assert len(site.heads) == 2
    other = Client(site)
    other.send(post("/later", b"") * 1)
    other.send(post("/later", b"") * 1)
    other.leave()
    assert len(app.disconnected) == 2
    assert not site.memory.used


def test_refused_heads_and_last_ones_are_not_kept(site: Site) -> None:
    for request in (
        post("/none", b""),
        post("/a", b"", "Connection: close"),
        chunked("/a", b"1"),
        post("/a", b"", "X: " + "y" * 2000),
    ):
        Client(site).send(request)
    assert not site.heads
