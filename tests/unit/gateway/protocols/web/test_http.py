"""The HTTP side of web apps, with the test in the place of the app."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed, NotReady
from idunno.gateway.control.messages import Address
from idunno.gateway.inference.core.request import Chunk
from idunno.node.directory.config import http_addresses
from idunno.node.gateway.probes import HTTP_REQUEST
from idunno.scheduler.api.applications import Application, Stage, Variant
from idunno.wire.tokens import make_token
from tests.unit.gateway.protocols.web.front import KEY, basic
from tests.unit.gateway.transport import Client

TOKEN = make_token(bytes(32))[0]
OWN, SHARED = Address("web:shop"), Address()
KEYED, PUBLIC = replace(OWN, is_open=True), replace(OWN, is_open=True, public="ana")


def test_below_web_the_rest_of_the_path_is_the_apps(at):
    front = at(SHARED)
    front.send("PURGE /web/shop//a%2Fb/../c/?x=%20&x")
    head = front.heads[0]
    assert (head.method, head.root_path, head.path, head.query) == ("PURGE", "/web/shop", b"//a%2Fb/../c/", b"x=%20&x")
    assert front.send("POST /web/shop?x=1") == 307
    assert b"location: /web/shop/?x=1\r\n" in front.written
    assert [front.send(f"GET /web/{rest}") for rest in ("", "digits/", "sh%6Fp/", "/shop/")] == [404] * 4
    assert front.send("GET /web/shop%2Fx/", f"x-api-key: {KEY}") == 403
    front.send("GET /openapi.json")
    assert (b'"/web/shop/{path}"' in front.written, b'"/models/shop"' in front.written) == (True, False)


@pytest.mark.parametrize("address", [OWN, PUBLIC])
def test_an_own_address_serves_nothing_else(at, address):
    front, paths = at(address), ["/healthz", "/metrics", "/docs", "/models/digits", "/v1/files", "/web/digits/"]
    front.service.applications.change([Application("shop", [Stage([Variant("digits")])])], [])
    for path in paths:
        front.send(f"POST {path}", "prefer: respond-async", "transfer-encoding: chunked", body=b"1\r\nx\r\n0\r\n\r\n")
        assert front.seen == ["prefer: respond-async", "content-length: 1"]
        assert (front.exchanges[-1].content.content, front.exchanges[-1].endpoint.plan) == (b"x", None)
    probe = Client(front.site)
    probe.send(HTTP_REQUEST)
    assert probe.answers()
    assert [head.path.decode() for head in front.heads] == paths


@pytest.mark.parametrize("address", [OWN, SHARED, KEYED, PUBLIC])
@pytest.mark.parametrize(
    ("ours", "apps"),
    [
        (f"authorization: Bearer {KEY}", ["x-api-key: own"]),
        (f"x-api-key: {KEY}", ["authorization: Bearer own"]),
        (basic(KEY), [basic("own")]),
        (f"proxy-authorization: Bearer {KEY}", ["authorization: own", "x-api-key: own"]),
    ],
)
def test_the_app_gets_only_its_own_credentials(at, address, ours, apps):
    front = at(address)
    stray = [f"x-token: {TOKEN}", f"referer: /?k={KEY}", "x-idunno-proof: 1", "cookie: idunno-1=x", basic(TOKEN)]
    for _ in range(2):  # the second time, the head is cached
        assert front.send(f"GET {front.root}/", *apps, ours, *stray, "cookie: idunno-2=x; a=1; idunno-3=x; b=2") is None
        assert front.seen == [*apps, "cookie: a=1; b=2", *([] if address.public else ["idunno-caller: ben"])]
    assert front.send(f"GET {front.root}/?key={KEY.replace('_', '%5F')}", ours) == 400


async def test_keys_are_checked_before_the_body_and_for_each_request(at):
    front = at(KEYED)
    assert front.send("PUT /", "authorization: Bearer own", "content-length: 9", "expect: 100-continue") == 401
    assert [front.send("GET /", f"x-api-key: {KEY}") for _ in range(4)] == [None, None, None, 429]
    front.keys.change([])
    front.send("GET /", f"x-api-key: {KEY}")
    await asyncio.sleep(1)
    assert (front.client.answers()[0][0], len(front.heads)) == (401, 3)


def test_hop_by_hop_headers_stay_behind(at):
    front = at(OWN)
    front.send("GET /", "a: 1", "connection: upgrade, x-hop, host", "upgrade: h2c", "b: 2", "x-hop: 1", "te: x", "a: 3")
    assert front.seen == ["a: 1", "b: 2", "a: 3"]
    given = "Connection: x-hop", "X-Hop: 1", "Transfer-Encoding: chunked", "Content-Length: 1", "Date: now"
    assert front.respond(*given, body=b"x") == "HTTP/1.1 200 OK\r\ncontent-length: 1\r\ndate: now\r\n\r\nx"
    assert front.send("GET /", "connection: Upgrade", "upgrade: WebSocket") == 501
    assert b"WebSockets" in front.written
    assert [front.send("CONNECT localhost:1"), front.send("PUT /", "transfer-encoding: gzip, chunked")] == [501, 501]


@pytest.mark.parametrize("address", [OWN, SHARED, PUBLIC])
def test_no_app_sets_the_dashboards_cookie(at, address):
    front = at(address)
    front.send(f"GET {front.root}/")
    cookies = "idunno-1=x", " idunno-1 =x", "=idunno-1=x", "\xa0idunno-1=x", "own=1"
    assert front.respond(*(f"Set-Cookie: {one}" for one in cookies)).count("set-cookie") == 1


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ("Path=/; HttpOnly", "Path=/web/shop/; HttpOnly"),
        ("path = /web/shop/a; Domain=example.com", "Path=/web/shop/a"),
        ("Path=/web/shopping", "Path=/web/shop/web/shopping"),
        ("Path=/web/shop/%2e%2e/..", "Path=/web/shop/"),
    ],
)
def test_below_web_nothing_is_set_for_the_whole_origin(at, given, sent):
    front = at(SHARED)
    front.send("GET /web/shop/")
    wide = "Clear-Site-Data", "Strict-Transport-Security", "Service-Worker-Allowed", "Access-Control-Allow-Origin"
    response = front.respond(f"set-cookie: a=1; {given}", *(f"{name}: *" for name in wide), status=304)
    assert "*" not in response
    assert f"set-cookie: a=1; {sent}\r\ncontent-security-policy: sandbox allow-scripts allow-forms\r\n" in response


@pytest.mark.parametrize(
    "headers",
    [
        *(["a: 1\r\nb: 2"], ["a: \0"], ["a b: 1"], ["a\n: 1"], [": 1"], ["a: " + "x" * 70_000]),
        *(["content-length: 1"], ["content-length: 3"], ["content-length: +2"]),
        ["content-length: 1", "content-length: 2"],
    ],
)
def test_an_invalid_response_is_a_bad_gateway(at, headers):
    front = at(OWN)
    front.send("GET /")
    front.respond(*headers, body=b"ab")
    assert [status for status, _, _ in front.client.answers()] == [502]
    assert len(front.service.history.failed) == 1


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ("/web/shop/a?next=//b", "/web/shop/a?next=//b"),
        ("a/b", "a/b"),
        ("/v2/repository/models/digits/unload", "/web/shop/v2/repository/models/digits/unload"),
        ("http://localhost/models", "http://localhost/web/shop/models"),
        *((way_out, None) for way_out in ("../../v2", "/web/shop/%2E./", "//localhost/", "/\\a", " /v2", "http:/v2")),
        ("http://localhost:80/v2", None),
    ],
)
def test_a_redirect_leads_no_post_to_another_route_of_the_gateway(at, given, sent):
    front = at(SHARED)
    front.send("POST /web/shop/")
    front.respond(f"Location: {given}", "content-length: 0", status=307)
    ((status, headers, _),) = front.client.answers()
    assert (status, headers.get("location")) == (307 if sent else 502, sent)


@pytest.mark.parametrize("address", [OWN, SHARED])
def test_a_redirect_takes_no_key_to_another_site(at, address):
    front = at(address)
    for header, status in ((f"x-api-key: {KEY}", "502"), (f"authorization: Bearer {KEY}", "302")):
        front.send(f"GET {front.root}/", header)
        assert front.respond("location: https://a.example/", status=302).split()[1] == status


@pytest.mark.parametrize(("method", "status"), [("HEAD", 200), ("GET", 204), ("GET", 304)])
def test_a_body_is_dropped_where_http_has_none(at, method, status):
    front = at(OWN)
    front.send(f"{method} /")
    assert "body" not in front.respond("content-length: 4", status=status, body=b"body")
    front.send(f"{method} /")
    front.exchanges[1].send_head(status, [])
    assert front.exchanges[1].send_chunk(b"body")
    front.exchanges[1].respond(Chunk(1))
    assert front.written.partition(b"\r\n\r\n")[2] == b""


@pytest.mark.parametrize(("length", "ending"), [(0, "error"), (4, "error"), (4, "more"), (5, "end")])
def test_a_broken_stream_never_looks_complete(at, length, ending):
    front = at(OWN)
    front.send("GET /")
    (exchange,) = front.exchanges
    exchange.send_head(200, [(b"content-length", b"%d" % length)] if length else [])
    exchange.send_chunk(b"body")
    if ending == "error":
        exchange.refuse(ModelFailed("it crashed"))
    elif ending == "more":
        exchange.send_chunk(b"more")
        assert exchange.finished
    else:
        exchange.done(Chunk(1))
    body = front.written.partition(b"\r\n\r\n")[2]
    assert len(body) < length if length else body == b"4\r\nbody\r\n"
    assert front.client.transport.closed


async def test_pipelined_requests_run_in_turn(at):
    front = at(OWN)
    front.send("PUT /", body=b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n" * 2)
    for count in (1, 2, 3):
        await asyncio.sleep(0)
        assert len(front.heads) == count
        front.respond("content-length: 1", body=b"%d" % count)
    assert [body for _, _, body in front.client.answers()] == [b"1", b"2", b"3"]


def test_only_a_public_address_leaves_hosts_and_origins_to_the_app(at):
    origins, foreign, allow = ("http://a.example",), "origin: http://b.example", "access-control-allow-origin: *"
    front = at(replace(OWN, origins=origins))
    assert [front.send("GET /", host="b.example"), front.send("POST /", foreign)] == [403, 403]
    assert front.send("OPTIONS /", "origin: http://a.example") == 200
    front.send("GET /", foreign)
    assert allow not in front.respond(allow)
    front = at(replace(OWN, origins=origins, requires_keys=True, public="ana"))
    assert front.send("OPTIONS /", "origin: http://a.example", host="b.example") is None
    assert [line for line in front.respond(allow).splitlines() if "origin" in line] == [allow]


def test_a_public_address_serves_only_its_owners_app_and_tells_no_reasons(at):
    front = at(PUBLIC)
    routes, app = front.backend.routes, front.backend.routes["shop"]
    front.send("GET /")
    front.exchanges[0].refuse(NotReady("n2 lacks the secret DATABASE"))
    refusal = front.client.answers()[0][::2]
    of_others = {"public_owners": ("ben",)}, {"public_owners": ()}
    for change in (*of_others, {"signature": routes["digits"].signature}, None):
        routes["shop"] = change and replace(app, **change)
        front.send("GET /")
        assert front.client.answers()[0][::2] == refusal
    front.send("PUT /", "content-length: 60000000")
    assert front.site.memory.used == 0


def test_the_entry_of_a_public_address():
    (entry,) = http_addresses(text := "web:shop@0.0.0.0:5000 public=ana@local plain")
    assert (entry.protocol, entry.public, entry.is_plain, str(entry)) == ("web:shop", "ana@local", True, text)
    for wrong in ("web@a:1", "web:b@a:1 plain", "web:b@a:1 public", "a:1 public=ana", "web:80 public=ana"):
        with pytest.raises(InvalidArgument):
            http_addresses(wrong)
