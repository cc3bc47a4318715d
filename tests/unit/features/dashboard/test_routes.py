# The routes of the dashboard at an address that other machines reach, with a node's real sign-in.
from __future__ import annotations

import asyncio
import json
import socket
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from idunno.base.errors import DeadlineExceeded, NotReady
from idunno.coordinator.state_machine.schema.domains import DomainRecord
from idunno.features.dashboard.api import LINK, WATCH
from idunno.features.dashboard.service.sign_in import SignInService
from idunno.gateway.control.messages import Address
from idunno.gateway.server import HttpServer
from idunno.models.hosted.domain import Domain
from idunno.node.gateway.user_calls import UserCalls
from idunno.wire.calls import Actor, Empty, Peer, Role
from idunno.wire.loopback import LocalCaller
from idunno.wire.rpc import Server, connect_socket
from tests.support.fake_cluster import node_context
from tests.support.fake_models import FakePredictions
from tests.support.state_machine import N1, SYSTEM, World, c, user

pytestmark = pytest.mark.real_time


class Site:
    def __init__(self):
        self.world, self.node = World.newest(), Server(lambda fingerprint: None, name="n1")
        self.world.do(c.AddUser(user("ada"), "t-user"), SYSTEM)
        self.calls = UserCalls(
            N1, SimpleNamespace(machine=self.world.machine, now_ms=lambda: 0), self.node.serve_socket
        )
        origins = ["http://127.0.0.1:8000", "https://gpu-box:8443"]
        SignInService(
            node_context(cluster=self.world, server=self.node, now_ms=lambda: 1.8e12),
            origins=lambda: origins,
            check_caught_up=self.check_caught_up,
        )
        self.node.register(WATCH, self.watch)
        self.now, self.events, self.unwatched = 0.0, asyncio.Queue(), asyncio.Event()
        self.predictions, self.is_caught_up = FakePredictions(), True
        self.http = HttpServer(
            self.predictions, lambda: self.now, hosts=["gpu-box"], address=Address(is_open=True), connect=self.connect
        )

    def check_caught_up(self):
        if not self.is_caught_up:
            raise NotReady("it replays its log")

    async def connect(self, person, timeout_s):
        here, there = socket.socketpair()
        await self.calls.serve(there, person)
        return await connect_socket(here, "this node", timeout_s)

    async def watch(self, call):
        try:
            await call.send(json.dumps({"you": call.actor.name}).encode() + b"\n")
            while call.request.events:
                if isinstance(event := await self.events.get(), Exception):
                    raise event
                await call.send(event)
            return Empty()
        finally:
            self.unwatched.set()

    async def send(self, line, headers="", body=b""):
        reader, writer = await asyncio.open_connection(*self.address)
        headers += f"content-length: {len(body)}\r\n" if body else ""
        writer.write(f"{line} HTTP/1.1\r\nhost: gpu-box\r\nconnection: close\r\n{headers}\r\n".encode() + body)
        return (await reader.readuntil(b"\r\n\r\n")).decode(), reader, writer

    async def ask(self, line, headers="", body=b""):
        head, reader, writer = await self.send(line, headers, body)
        content = await reader.read()
        writer.close()
        return int(head.split()[1]), head + content.decode()

    async def sign_in(self, name="ada"):
        link = await LocalCaller(self.node, Peer(Actor(name, Role.USER))).call(LINK, Empty(), timeout_s=5)
        origin, _, query = link.url.partition("/?")
        status, answer = await self.ask(f"GET /?{query}")
        said = dict(line.split(": ", 1) for line in answer.split("\r\n")[1:] if line)
        assert (origin, status, said["referrer-policy"]) == ("https://gpu-box:8443", 303, "no-referrer")
        assert said["set-cookie"].endswith("HttpOnly; SameSite=Strict; Secure")
        return f"cookie: a=b; {said['set-cookie'].partition(';')[0]}\r\nx-idunno-proof: {said['location'][8:]}\r\n"


@asynccontextmanager
async def serving():
    site, listener = Site(), socket.create_server(("127.0.0.1", 0))
    site.address = listener.getsockname()
    await site.http.listen(listener, None)
    async with asyncio.timeout(30):
        yield site
    await site.http.close(0)
    await site.node.close(0)


async def test_without_a_name_there_is_only_the_empty_page():
    async with serving() as site:
        status, page = await site.ask("GET /", "accept: text/html\r\n")
        assert (status, "content-security-policy: default-src 'self';" in page) == (200, True)
        assert (await site.ask("GET /dashboard/views/now.js"))[0] == 200
        assert (await site.ask("GET /dashboard/..%2Fapi.py"))[0] == 404
        for path in ("", "metrics", "models", "api/snapshot", "api/events", "api/logs", "api/models/digits", "?key=x"):
            assert (await site.ask(f"GET /{path}"))[0] == 401, path
        for path in ("try", "deploy", "restart", "rollback"):
            # The body never comes, and is not waited for.
            head, _, writer = await site.send(f"POST /api/{path}/digits", "content-length: 50000000\r\n")
            writer.close()
            assert head.startswith("HTTP/1.1 401")
            assert (await site.ask(f"POST /api/{path}/digits"))[0] == 401


async def test_the_user_of_another_node_is_signed_in_only_while_there_is_a_domain():
    async with serving() as site:
        table = site.world.machine.domain
        table.record = DomainRecord(active=Domain("ml.test", "proxy", 443, 80))
        other = await site.sign_in("other@local")
        assert (await site.ask("GET /api/snapshot", other))[0] == 200
        table.record, site.now = DomainRecord(), 10.0
        assert (await site.ask("GET /api/snapshot", other))[0] == 401


async def test_a_request_for_ollama_is_pointed_to_the_openai_api():
    async with serving() as site:
        ada, chat = await site.sign_in(), {"model": "absent", "messages": [], "stream": True}
        await site.ask("GET /api/snapshot", ada)
        for body, agent in ((chat, "ollama-python/0.6"), (chat | {"options": {"num_predict": 4}}, "curl")):
            status, said = await site.ask("POST /api/chat", f"{ada}User-Agent: {agent}\r\n", json.dumps(body).encode())
            assert (status, "/v1/chat/completions" in said) == (400, True)
        for body in (chat, chat | {"stream_options": {"include_usage": True}}):
            assert "there is no model" in (await site.ask("POST /api/chat", ada, json.dumps(body).encode()))[1]


async def test_no_cookie_or_link_counts_before_the_node_has_caught_up():
    async with serving() as site:
        ada = await site.sign_in()
        site.is_caught_up = site.predictions.is_caught_up = False
        for line in ("GET /api/snapshot", "GET /api/logs", "GET /?key=x", "POST /api/try/digits"):
            assert (await site.ask(line, ada))[0] == 503, line
        assert (await site.ask("GET /", "accept: text/html\r\n"))[0] == 200
        with pytest.raises(NotReady):
            await site.sign_in()
        site.is_caught_up = site.predictions.is_caught_up = True
        assert (await site.ask("GET /api/snapshot", ada))[0] == 200


async def test_a_browser_acts_as_its_user_until_that_is_revoked():
    async with serving() as site:
        ada = await site.sign_in()
        assert (await site.ask("GET /api/snapshot", ada))[1].endswith('{"you": "ada"}\n')
        assert (await site.ask("POST /api/try/digits", ada, b"[1, 2, 3, 4]"))[0] == 200
        assert (await site.ask("GET /api/snapshot", f"{ada}origin: https://gpu-box:9999\r\n"))[0] == 403
        assert (await site.ask("GET /models", ada))[0] == 401
        _, events, writer = await site.send("GET /api/events", ada)
        assert b"ada" in await events.readuntil(b"\n\r\n")
        site.world.do(c.RevokeUser("ada"), SYSTEM)
        site.now += 3
        site.events.put_nowait(b"news\n")
        assert await events.readuntil(b"\r\n\r\n") == b"0\r\n\r\n"
        writer.close()
        assert (await site.ask("POST /api/try/digits", ada, b"[1, 2, 3, 4]"))[0] == 401


@pytest.mark.parametrize(
    "line",
    [
        "POST /api/restart/m",
        "POST /api/rollback/m?to=1",
        "POST /api/stop/m",
        "POST /api/start/m",
        *(f"GET /api/models/m/{part}" for part in ("log", "page", "settings")),
    ],
)
async def test_the_tools_for_an_incident_need_the_proof_and_the_pages_own_origin(line):
    async with serving() as site:
        ada = await site.sign_in()
        assert (await site.ask(line, ada.partition("x-idunno-proof")[0]))[0] == 401
        assert (await site.ask(line, f"{ada}origin: https://gpu-box:9999\r\n"))[0] == 403


async def test_a_rollback_needs_a_version_and_a_log_a_cursor_of_numbers():
    async with serving() as site:
        ada = await site.sign_in()
        for query in ("", "?to=0", "?to=-1", f"?to={'9' * 30}"):
            assert (await site.ask(f"POST /api/rollback/m{query}", ada))[0] == 400, query
        assert (await site.ask("GET /api/models/m/log?n1=x", ada))[0] == 400


async def test_one_viewer_cannot_take_all_event_streams(monkeypatch):
    monkeypatch.setattr("idunno.features.dashboard.routes.data.VIEWER_PAGES_MAX", 1)
    async with serving() as site:
        site.world.do(c.AddUser(user("bob", i=51), "t-user"), SYSTEM)
        ada, bob = await site.sign_in(), await site.sign_in("bob")
        opened = [await site.send("GET /api/events", viewer) for viewer in (ada, ada, bob)]
        assert [head.split()[1] for head, _, _ in opened] == ["200", "429", "200"]
        for _, _, writer in opened:
            writer.close()


async def test_the_log_says_why_an_event_stream_has_ended(caplog):
    caplog.set_level("INFO", "idunno.gateway")
    async with serving() as site:
        site.events.put_nowait(DeadlineExceeded("the status is late"))
        status, response = await site.ask("GET /api/events", await site.sign_in())
    assert (status, response.endswith("0\r\n\r\n")) == (200, True)
    assert any("the status is late" in getattr(one, "error", "") for one in caplog.records)


async def test_the_node_stops_gathering_when_the_page_is_closed():
    async with serving() as site:
        _, events, writer = await site.send("GET /api/events", await site.sign_in())
        await events.readline()
        writer.close()
        while not site.unwatched.is_set():
            site.events.put_nowait(b"news\n")
            await asyncio.sleep(0.005)
