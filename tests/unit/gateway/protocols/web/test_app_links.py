"""What a container can do through a link."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from idunno.gateway.app_links import LinkServer
from idunno.gateway.control.messages import Address, AppLink
from idunno.gateway.http.memory import Memory
from idunno.gateway.reader_process import read_here
from tests.unit.gateway.protocols.web.front import KEY

TO_APP, TO_MODEL = AppLink("page", "shop", is_web_app=True), AppLink("page", "digits")


@pytest.fixture
def through(at):
    def start(link):
        front = at(Address())
        front.server = LinkServer(link, front.service, read_here, Memory(10**6))
        front.site = front.server._site
        return front

    return start


async def test_an_app_gets_every_path_but_no_key_or_forwarded_header(through):
    front = through(TO_APP)
    headers = f"x-api-key: {KEY}", "X_Forwarded_For: 10.0.0.1", "x-forwarded-proto: https", "authorization: Bearer own"
    assert front.send("GET /web/other/", *headers, "Idunno_Caller: root", host="other.localhost") is None
    assert (front.exchanges[0].model, front.heads[0].path, front.heads[0].scheme) == ("shop", b"/web/other/", "http")
    assert front.seen == ["authorization: Bearer own"]
    assert not front.heads[0].may_compress


async def test_an_engine_gets_the_clusters_v1_beside_its_own_paths(through):
    front = through(TO_APP)
    assert front.send("GET /v1/models") is None
    route = front.backend.routes["shop"]
    engine = replace(route.signature, port=8000, endpoints=("chat/completions",))
    front.backend.routes["shop"] = replace(route, signature=engine)
    front.server.change(TO_APP, 10)
    assert front.send("GET /v1/models") == 200
    assert [one["id"] for one in json.loads(front.client.answers()[0][2])["data"]] == ["shop"]
    assert (front.send("GET /slots"), front.heads[-1].path) == (None, b"/slots")


@pytest.mark.parametrize("key", ["none", KEY])
async def test_no_key_changes_the_routes_of_a_model(through, key):
    front, header = through(TO_MODEL), f"authorization: Bearer {key}"
    assert front.send("GET /models", header) == 200
    assert [one["model"] for one in json.loads(front.client.answers()[0][2])] == ["digits"]
    for path in ("/", "/metrics", "/models/shop", "/models/none", "/v1/models/shop", "/v2/models/digits/stats"):
        assert front.send(f"GET {path}", header) == 403
    for line in ("GET /web/shop/", "GET /v1/files", "POST /v1/batches", "POST /v2/repository/models/digits/unload"):
        assert front.send(line, header) == 404
    assert front.send("POST /models/digits", header, "prefer: respond-async", "content-length: 3", body=b"[1]") == 403
    assert not front.backend.asked


@pytest.mark.parametrize("link", [TO_APP, TO_MODEL])
async def test_a_link_that_closes_while_a_body_arrives_refuses_it(through, link):
    front = through(link)
    assert front.send("POST /models/digits", "content-length: 3") is None
    front.server.change(replace(link, why_closed="it is gone", is_deployed=False), 10)
    front.client.send(b"[1]")
    assert front.written.startswith(b"HTTP/1.1 503")
    assert b"it is gone" in front.written


async def test_a_stranger_gets_neither_a_waiting_request_nor_a_repeated_one(through):
    front = through(TO_APP)
    assert front.send("GET /") is None
    front.server.change(replace(TO_APP, why_closed="it is another's"), 10)
    assert front.client.transport.closed
    assert front.send("GET /") == 403


async def test_a_paused_caller_waits(through):
    front = through(TO_MODEL)
    front.server.is_paused = "page".__eq__
    assert front.send("GET /models") is None
    front.server.is_paused = None
    async with asyncio.timeout(10):
        while not front.written:  # noqa: ASYNC110 - the fake transport has no event
            await asyncio.sleep(0.01)
    assert front.written.startswith(b"HTTP/1.1 200")


async def test_connections_are_limited(through):
    front = through(TO_MODEL)
    front.server.change(TO_MODEL, 1)
    assert [front.send("GET /models"), front.send("GET /models")] == [200, 429]
