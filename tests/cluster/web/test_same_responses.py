"""At its own address, an app responds as it does under its own server."""

from __future__ import annotations

import gzip
import http.client
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from idunno.models.hosted.web import BODY_BYTES_MAX
from idunno.wire.local_user import local_actor
from tests.cluster.harness import Cluster, free_ports, is_listening, until

pytestmark = pytest.mark.cluster

APPS = Path(__file__).with_name("compared")
SERVERS = {"asgi": ["uvicorn", "asgi_app:app"], "wsgi": ["flask", "--app", "wsgi_app", "run"]}
JSON = "Content-Type: application/json"
FORM = (
    b'--b\r\ncontent-disposition: form-data; name="file"; filename="a"\r\ncontent-type: a/b\r\n\r\n\0\xff\r\n--b--\r\n'
)


def request(line, *headers, body=None, version="1.1"):
    length = [] if body is None else [f"Content-Length: {len(body)}"]
    lines = [f"{line} HTTP/{version}", "Host: localhost:1", *headers, *length, "", ""]
    return "\r\n".join(lines).encode("latin-1") + (body or b"")


def requests(kind):
    for body in (b'{"tenure": 4}', b'{"tenure": 0}', b'{"tenure": "x"}', b"{", b"", b"\xff", b"[]"):
        yield request("POST /predict", JSON, body=body)
    yield request("POST /predict", body=b'{"tenure": 4}')
    yield request("POST /predict", JSON, "Content-Encoding: gzip", body=gzip.compress(b'{"tenure": 4}'))
    yield request("POST /predict", JSON, "Prefer: respond-async", "Idempotency-Key: 1", body=b'{"tenure": 4}')
    for method in ("GET", "HEAD", "OPTIONS", "PROPFIND", "DELETE"):
        yield from (request(f"{method} {path}") for path in ("/predict", "/echo/a", "/stream", "/health"))
    for path in ("", "health/", "healthz", "metrics", "docs", "openapi.json", "v1/files", "web/asgi/"):
        yield request(f"GET /{path}")
    for rest in ("a%2Fb/../c//", "%C3%A9%20+%", "a?x=1&x=%ff&&y", "a?", "a;b=c?d?e"):
        yield request(f"GET /echo/{rest}")
    yield request("GET /echo/a", "B: 1", "A: \xe9", "b: 2", "Empty:", "Cookie: a=1;b=2", "Authorization: Bearer own")
    yield request("GET /echo/a", version="1.0")
    yield request("PUT /echo/a", "Transfer-Encoding: chunked") + b"1\r\na\r\n2\r\nbc\r\n0\r\n\r\n"
    yield request("PUT /echo/a", "Expect: 100-continue", body=b"a" * BODY_BYTES_MAX)
    for body in (FORM, FORM[:30]):
        yield request("POST /upload", "Content-Type: multipart/form-data; boundary=b", body=body)
    yield from (request(f"GET /status/{status}") for status in (201, 204, 299, 304, 401, 429, 503, "x"))
    yield from (request(f"GET /stream?{query}") for query in ("length=1000000", "length=1000001", "fail=1"))
    if kind == "asgi":
        yield request("OPTIONS *")
        yield request("OPTIONS /predict", "Origin: http://a.example", "Access-Control-Request-Method: POST")
        yield request("GET /echo/a", "Origin: http://a.example", "Cookie: a=1", "Cookie: b=2")
        yield request("GET /echo/a", "X-Forwarded-Proto: https", "X-Forwarded-For: 192.0.2.1, 192.0.2.2")


def response(port, sent):
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
        connection.sendall(sent)
        with http.client.HTTPResponse(connection, method=sent[:20].split()[0].decode()) as found:
            try:
                found.begin()
                body = found.read()
            except http.client.IncompleteRead, ConnectionResetError:
                return "broken"
    headers = [
        (name.lower(), sorted(value.split(", ")) if name.lower() == "allow" else value)  # the app's is a set
        for name, value in found.getheaders()
        if name.lower() not in ("date", "server", "connection")
    ]
    return found.status, headers, body


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster:
        cluster.ports = {kind: free_ports(1) for kind in (*SERVERS, "foreign")}
        owner = local_actor(cluster.directory.stat().st_uid).name
        cluster.command(
            *("up", "--dir", str(cluster.directory), "--serve", f"web:wsgi@{cluster.ports['wsgi']}"),
            *("--serve", f"web:asgi@{cluster.ports['asgi']} public={owner}"),
            *("--serve", f"web:asgi@{cluster.ports['foreign']} public=ana plain"),
        )
        for kind in SERVERS:
            urls = cluster.json("deploy", kind, str(APPS), "--web", f"{kind}_app:app")["urls"]
            assert (urls[0], urls[-1][-10:]) == (f"http://127.0.0.1:{cluster.ports[kind]}/", f"/web/{kind}/")
        yield cluster


@pytest.mark.parametrize("kind", SERVERS)
def test_responses_equal_those_of_its_own_server(cluster, kind):
    port = free_ports(1)
    with subprocess.Popen([sys.executable, "-B", "-m", *SERVERS[kind], "--port", str(port)], cwd=APPS) as server:
        try:
            until(lambda: is_listening(port), "the app's own server")
            pairs = {sent[:200]: (response(cluster.ports[kind], sent), response(port, sent)) for sent in requests(kind)}
        finally:
            server.kill()
    assert {sent: [str(one)[:500] for one in pair] for sent, pair in pairs.items() if pair[0] != pair[1]} == {}
    assert response(cluster.ports[kind], request("GET /stream?fail=1", version="1.0")) == "broken"


def test_status_says_why_a_public_address_refuses(cluster):
    assert response(cluster.ports["foreign"], request("GET /health/"))[0] == 503
    (warning,) = [one for one in cluster.json("status")["warnings"] if "web:" in one]
    assert str(cluster.ports["foreign"]) in warning
    assert "/web/asgi/" in cluster.command("models", "asgi")
