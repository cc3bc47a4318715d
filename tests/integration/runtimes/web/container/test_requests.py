"""The runner as an HTTP client of a container's server."""

import asyncio
import json
import statistics
import time

import pytest

from idunno.base.errors import ModelFailed
from idunno.models.hosted.web import WebRequest
from idunno.runtimes.web.common.responses import collect
from idunno.runtimes.web.common.route import fetch
from idunno.runtimes.web.container import pool

OK = "HTTP/1.1 200 OK\r\n"
CHUNKED = OK + "Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n"


def post(app, path="/other", method="POST", **order):
    return fetch(app, method, path, json.dumps(order).encode())


def counts(app):
    return app.wait(fetch(app, "GET", "/"), 30).value()["counts"]


def test_each_kind_of_response_ends_where_it_should(load):
    app = load().web
    for order, expected in [
        ({"raw": CHUNKED + "1\r\nb\r\n0\r\nSum: 1\r\n\r\n"}, (200, b"ab")),
        ({"raw": "HTTP/1.0 200 OK\r\n\r\nab", "closes": True}, (200, b"ab")),
        ({"raw": "HTTP/1.1 200 OK\nContent-Length: 2\n\nab"}, (200, b"ab")),
        ({"raw": f"HTTP/1.1 103 Hints\r\nSum: 1\r\n\r\n{OK}Content-Length: 1\r\n\r\na"}, (200, b"a")),
        ({"raw": f"{OK}Content-Length: 1\r\n\r\na{OK}Content-Length: 1\r\n\r\nb"}, (200, b"a")),
        ({"raw": OK + "Content-Length: 2\r\ncontent-length: 2\r\n\r\nab"}, (200, b"ab")),
        ({"raw": f"HTTP/1.1 103 Hints\r\nSum: 1\r\n\r\n{OK}Content-Length: 1, 1\r\n\r\na"}, (200, b"a")),
        ({"raw": f"{OK}Content-Length : 3\r\nLong: {'a' * 70_000}\r\n\r\na :"}, (200, b"a :")),
        ({"raw": "HTTP/1.1 204 None\r\n\r\n"}, (204, b"")),
        ({"raw": "HTTP/1.1 304 Same\r\nContent-Length: 5\r\n\r\n"}, (304, b"")),
        ({"raw": OK + "Content-Length: 5\r\n\r\nab", "method": "HEAD"}, (200, b"")),
    ]:
        for path in ("/predict", "/other"):
            response = app.wait(post(app, path, **order), 30)
            assert (response.status, response.body) == expected
            assert b"sum" not in response.headers


def test_a_broken_response_fails_and_its_request_runs_once(load):
    app = load().web
    broken = {
        "": "without a response",
        CHUNKED: "in the middle",
        OK + "Content-Length: 5\r\n\r\nab": "in the middle",
        OK + "Content-Length: 1\r\nContent-Length: 2\r\n\r\nab": "not valid HTTP",
        OK + "Content-Length : 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n": "not valid HTTP",
        OK + "Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n": "Content-Encoding",
        OK + "A : " + "a" * 500_000: "bytes of headers",
        "SSH-2.0\r\n": "not valid HTTP",
        "HTTP/1.1 999 Odd\r\n\r\n": "not valid HTTP",
        "HTTP/1.1 101 Go\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n": "not valid HTTP",
        OK + "A: " + "a" * 500_000: "bytes of headers",
    }
    for raw, error in broken.items():
        with pytest.raises(ModelFailed, match=error):
            app.wait(post(app, raw=raw, closes=True), 30)
    assert counts(app)["posts"] == len(broken)


@pytest.mark.slow
def test_a_server_that_closes_unannounced_fails_and_repeats_nothing(load):
    app = load().web

    async def in_turn():
        paths = ["/predict", "/predict", "/other", "/other"] * 5
        return [(await post(app, path, closes=True, lingers=0.01)).status for path in paths]

    assert app.wait(in_turn(), 30) == [200] * 20
    assert counts(app)["posts"] == 20


def test_a_second_response_reaches_no_other_request(load, capsys):
    app = load(THREADS="1").web
    responses = [f"{OK}Content-Length: 1\r\n\r\n{number}" for number in range(10)]

    async def in_turn():
        return [int((await post(app, "/predict", raw=raw, again=raw)).body) for raw in responses]

    assert app.wait(in_turn(), 30) == list(range(10))
    assert capsys.readouterr().err.count("after the end of a response") == 1


def test_rows_share_a_connection_without_nagles_delay(load):
    app, ports, times = load(THREADS="1").web, [], []

    async def in_turn():
        for _ in range(50):
            began = time.monotonic()
            ports.append((await post(app, "/predict")).value())
            times.append(time.monotonic() - began)

    app.wait(in_turn(), 30)
    assert len(set(ports[5:])) == 1  # after the trial
    assert statistics.median(times) < 0.035


@pytest.mark.parametrize("threads", ["1", "3"])
@pytest.mark.sampled
def test_busy_connections_starve_no_other_at_a_server_with_few_threads(load, threads):
    app, answered = load(THREADS=threads).web, [0] * 24

    async def client(number):
        while min(answered) < 3:
            assert (await post(app, "/predict" if number else "/other")).status == 200
            answered[number] += 1

    async def clients():
        await asyncio.gather(*map(client, range(24)))

    app.wait(clients(), 30)
    assert counts(app)["posts"] == sum(answered) < 2000


@pytest.mark.slow
def test_a_large_body_arrives_or_gets_its_early_response(load):
    app = load().web
    assert app.wait(post(app, padding="x" * 8_000_000), 30).status == 200
    assert app.wait(fetch(app, "POST", "/refuses", bytes(30_000_000)), 30).status == 413


@pytest.mark.parametrize("path", [b"/endless", b"/waits"])
@pytest.mark.sampled
def test_a_stalled_client_holds_the_server_back_and_its_leaving_is_passed_on(load, path):
    app, has_left, unread = load().web, asyncio.Event(), [{"type": "http.request"}]

    async def receive():
        if unread:
            return unread.pop()
        has_left.set()
        return {"type": "http.disconnect"}

    app.wait(app.serve(WebRequest("GET", path), receive, lambda message: has_left.wait()), 30)
    assert any("left" in counts(app) for _ in range(5000))
    assert counts(app).get("megabytes", 0) < 45


def test_a_request_is_not_sent_if_its_client_leaves_while_it_waits(load):
    app, sent = load(toml="threads = 1").web, asyncio.Queue()

    async def receive():
        return {"type": "http.request", "body": b"{}"}

    async def leave_in(queue):
        async with queue:
            has_left = asyncio.Event()
            waiting = asyncio.create_task(app.serve(WebRequest("POST", b"/other"), receive, sent.put, has_left.is_set))
            await asyncio.sleep(0)
            has_left.set()
        await waiting

    for queue in (app._room, app._server.pool._turn):
        app.wait(leave_in(queue), 30)
    assert sent.empty()
    assert "posts" not in counts(app)


def test_only_the_runner_says_who_the_client_is(load):
    app = load().web
    forged = [(name, b"x") for name in (b"x-forwarded-for", b"x_forwarded_for", b"forwarded", b"script_name")]
    request = WebRequest("GET", b"/", b"", [(b"host", b"a.test"), *forged], "/web/a", "https", ("192.0.2.1", 5))
    assert dict(app.wait(collect(app, request, b""), 30).value()["headers"]) == {
        "Host": "a.test",
        "X-Forwarded-For": "192.0.2.1",
        "X-Real-IP": "192.0.2.1",
        "X-Forwarded-Proto": "https",
        "X-Forwarded-Host": "a.test",
        "X-Forwarded-Prefix": "/web/a",
        "Connection": "close",
    }
    assert app.wait(fetch(app, "GET", "/?%5f_debugger__=yes"), 30).status == 403


def test_a_redirect_to_the_containers_own_address_leads_to_the_clients(load, container):
    app = load().web
    app.name = "a.test:81"
    for host, expected in [("0.0.0.0", app.name), ("a.test", app.name), ("b.test", f"b.test:{container.port}")]:
        raw = f"HTTP/1.1 302 Found\r\nLocation: http://{host}:{container.port}/b?c\r\nContent-Length: 0\r\n\r\n"
        assert app.wait(post(app, raw=raw), 30).headers[b"location"].decode() == f"http://{expected}/b?c"


@pytest.mark.parametrize("raw", ["", CHUNKED, "HTTP/1.0 200 OK\r\n\r\n12"])
@pytest.mark.sampled
def test_a_killed_container_ends_the_runner_before_a_row_has_an_outcome(load, container, monkeypatch, raw):
    monkeypatch.setattr(pool, "CLOSED_S", 0.05)
    app = load().web
    row = app.begin(post(app, "/predict", raw=raw, dies=True))
    ends = {}
    while len(ends) < 2:  # a real runner is gone at the first
        ends.update([container.ends.get(timeout=30)])
    assert ends["the container has ended with signal 9 (killed)"] == 137
    assert row.cancel()
