"""Every route of every protocol, with each kind of key. routes.txt declares what opens each."""

from __future__ import annotations

import asyncio
import json
import re
import struct
from functools import cache
from pathlib import Path

import pytest
from msgspec.structs import replace

from idunno.base.errors import Unavailable
from idunno.gateway.access.clients import UserClients
from idunno.gateway.access.core.keys import Key, Keys
from idunno.gateway.control.messages import Address, AppHost
from idunno.gateway.inference.core.web_calls import WebCall, WebResponse
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.web.core.hosts import HostNames
from idunno.gateway.server import HttpServer
from idunno.plugins.protocols.hydro.routes import ENDPOINT, PIPELINE, id_of
from idunno.plugins.protocols.registry import GRPC, MLFLOW, PROTOCOLS, WEB_APP
from idunno.scheduler.api.applications import Application, Stage, Variant
from idunno.wire.calls import Actor, Role
from idunno.wire.http_keys import ACTIONS, PREFIX, hash_key
from tests.support.fake_models import FakeNode, FakePredictions
from tests.unit.gateway.transport import Client, Transport

OWN, HIDDEN, ABSENT = "digits", "payroll", "absent"
ADDRESSES = {"loopback": {}, "proxied": {"requires_keys": True}, "open": {"is_open": True}}
ROLES = ("reader", "user", "admin")
ROW = b"[[1, 2, 3, 4]]"
HOSTS = {"keyed.example": AppHost("echo"), "public.example": AppHost("echo", True), "hidden.example": AppHost(HIDDEN)}
FROM_APP = 299


@cache
def declared() -> dict[tuple[str, str, str], set[str]]:
    table, protocol = {}, ""
    for line in Path(__file__).with_name("routes.txt").read_text().splitlines():
        if line.startswith("["):
            protocol = line.strip("[]")
        elif line and not line.startswith("#"):
            actions, methods, path = line.split()
            table |= {(protocol, method, path): set(actions.split(",")) for method in methods.split(",")}
    return table


@pytest.fixture(autouse=True)
def node_calls(monkeypatch):
    calls = []

    def cluster_of(self, user, grant=""):
        calls.append(user)
        raise Unavailable("this test has no node")

    monkeypatch.setattr(UserClients, "cluster_of", cluster_of)
    monkeypatch.setattr("idunno.gateway.access.core.keys.DELAY_S", 0)
    return calls


def key(name, role="admin", **limits):
    return Key(name, hash_key((PREFIX + name).encode()), "shop", role, **limits)


class Site:
    """The limited keys are an admin's, and come from the node's own OS user: neither may help."""

    def __init__(self, protocol="", address="loopback", models=("dig*", "echo")):
        self.protocol, self.now, self.backend, self.keys = protocol, 0.0, FakePredictions(), Keys()
        self.service = InferenceService(self.backend, lambda: self.now)
        self.deploy(HIDDEN, "echo")
        self.set_application(f"{HIDDEN}-app", HIDDEN)
        limited = [key(action, allow=(action,), models=models, left_s=60) for action in ACTIONS]
        expired = key("expired", allow=ACTIONS, models=("*",), left_s=0)
        self.keys.change([*limited, expired, *(key(role, role) for role in ROLES)])
        self.host, self.host_names = "localhost", HostNames()
        self.server = HttpServer(
            self.backend,
            lambda: self.now,
            address=Address(protocol, **ADDRESSES[address]),
            service=self.service,
            keys=self.keys,
            host_names=self.host_names,
            connect=FakeNode(self.backend).connect,
            own_user=lambda client, server: Actor("me@local", Role.ADMIN),
        )

    def deploy(self, *names):
        route = self.backend.routes[OWN]
        for name in names:
            signature = replace(route.signature, endpoints=("embeddings",), source=f"hf:org/{name}@1")
            self.backend.routes[name] = replace(route, model=name, signature=signature, owner_is_admin=True)

    def set_application(self, name, model, **labels):
        self.service.applications.change([Application(name, [Stage([Variant(model)])], labels)], [])

    async def send(self, line, key, body=b"", headers=""):
        """The status and the whole response."""
        headers += f"authorization: Bearer {PREFIX}{key}\r\n" if key else ""
        client = Client(self.server._site)
        client.send(
            f"{line} HTTP/1.1\r\nhost: {self.host}\r\ncontent-length: {len(body)}\r\n{headers}\r\n".encode() + body
        )
        await written(client.transport)
        client.leave()
        return int(client.transport.written[9:12]), client.transport.written.decode()

    async def visit(self, route, key, model):
        """Name the model wherever this route may read a name."""
        if self.protocol == GRPC:
            return await self._call(route.path, key, model)
        path = re.sub(r"\{\w+\}", "3", re.sub(r"\{(model|name|key)\}", model, route.path))
        body, headers = json.dumps({"model": model, "id": id_of(model), "data": [], "cmd": "exit"}), ""
        if "audio" in path:
            part = '--b\r\ncontent-disposition: form-data; name="{}"\r\n\r\n{}\r\n'.format
            body = part("model", model) + part("file", "x") + "--b--"
            headers = "content-type: multipart/form-data; boundary=b\r\n"
        method = route.method.replace("ANY", "DELETE")
        return await self.send(f"{method} {path}", key, b"" if method == "GET" else body.encode(), headers)

    async def _call(self, path, key, model):
        from h2.connection import H2Connection

        client, transport, connection = H2Connection(), Transport(), self.server._connection(self.server._site)
        connection.connection_made(transport)
        client.initiate_connection()
        headers = [(":method", "POST"), (":scheme", "http"), (":authority", self.host), (":path", path)]
        client.send_headers(1, headers + [("authorization", f"Bearer {PREFIX}{key}")] * bool(key))
        message = b"\n%c%b" % (len(model), model.encode())  # a model's name is field 1
        client.send_data(1, struct.pack(">BI", 0, len(message)) + message, end_stream=True)
        connection.data_received(client.data_to_send())
        fields, data = {}, b""
        while not fields:
            await written(transport)
            for event in client.receive_data(bytes(transport.written)):
                fields |= dict(getattr(event, "headers", ()))
                data += getattr(event, "data", b"")
            transport.written.clear()
        connection.connection_lost(None)
        return {b"7": 403, b"16": 401, b"13": 500}.get(fields.get(b"grpc-status"), 200), f"{fields} {data}"


async def written(transport):
    async with asyncio.timeout(30):
        while not transport.written:  # noqa: ASYNC110 - the transport has no event
            await asyncio.sleep(0)


@pytest.mark.sampled
@pytest.mark.parametrize("address", ADDRESSES)
@pytest.mark.parametrize("protocol", ["", GRPC, MLFLOW + OWN, WEB_APP + OWN, *PROTOCOLS])
@pytest.mark.real_time
async def test_every_route_with_each_kind_of_key(protocol, address, node_calls):
    if protocol == GRPC:
        pytest.importorskip("google.protobuf")
    site, section = Site(protocol, address), protocol.partition(":")[0] or "native"
    assert {line[1:] for line in declared() if line[0] == section} <= {route[:2] for route in site.server.routes}
    for route in site.server.routes:
        line = route.method, route.path
        actions = declared().get((section, *line)) or declared().get(("native", *line))
        assert actions, f"declare {line} in routes.txt"
        if actions == {"anyone"}:
            for name in ("", *ACTIONS):
                status, text = await site.visit(route, name, OWN)
                assert status not in (401, 403, 500), (line, name, text)
                assert HIDDEN not in text, line
            continue
        needs_key = address != "loopback" and not route.path.startswith("/dashboard/")  # static files
        assert ((await site.visit(route, "", OWN))[0] == 401) == needs_key, line
        for name in ("expired", "revoked"):
            assert (await site.visit(route, name, OWN))[0] == 401, (line, name)
        for name in (*ROLES, *ACTIONS):
            node_calls.clear()
            await (check_ordinary if name in ROLES else check_limited)(site, route, name, actions)
            assert not node_calls or name in {*ROLES, *actions}, (line, name)
            assert all(actor.key == name for actor in node_calls if actor.name), (line, name)
    assert {request.model for request in site.backend.asked} <= {OWN, "echo"}


@pytest.mark.parametrize(
    ("host", "address"),
    [
        *((host, address) for host in ("keyed.example", "public.example", "hidden.example") for address in ADDRESSES),
        *(("echo.localhost", address) for address in ("loopback", "proxied")),
    ],
)
@pytest.mark.real_time
@pytest.mark.sampled
async def test_at_the_host_of_an_app_every_route_is_the_apps(host, address, node_calls, monkeypatch):
    def respond(call):
        assert b"authorization" not in dict(call.head.headers)
        call.finish(WebResponse(version=1, status=FROM_APP, headers=[], body=b""))

    monkeypatch.setattr(WebCall, "start", respond)
    site = Site("", address)
    for model in ("echo", HIDDEN):
        route = site.backend.routes[model]
        site.backend.routes[model] = replace(route, signature=replace(route.signature, kind="web"))
    site.host_names.assign(HOSTS)
    site.host, expected = host, statuses_at(host, address)
    for route in site.server.routes:
        assert {name: (await site.visit(route, name, OWN))[0] for name in expected} == expected, route
    assert (node_calls, site.backend.asked) == ([], [])


def statuses_at(host, address):
    """By the name of the key."""
    statuses = dict.fromkeys(("", "expired", "revoked"), 401) | dict.fromkeys((*ROLES, *ACTIONS), 403)
    admitted = {
        "public.example": list(statuses),
        "keyed.example": ["predict"],
        "hidden.example": [],
        "echo.localhost": ["predict", "", "reader"] if address == "loopback" else ["predict"],
    }
    return statuses | dict.fromkeys(["user", "admin", *admitted[host]], FROM_APP)


@pytest.mark.parametrize("protocol", [GRPC, *PROTOCOLS])
@pytest.mark.real_time
async def test_at_the_host_of_an_app_other_protocols_have_no_route(protocol, node_calls):
    if protocol == GRPC:
        pytest.importorskip("google.protobuf")
    site = Site(protocol, "open")
    site.host_names.assign(HOSTS)
    site.host = "public.example"
    for route in site.server.routes:
        for name in ("", "admin"):
            _, text = await site.visit(route, name, OWN)
            assert "the host of a web app" in text or route.path.endswith("Ready"), text  # those say "not ready"
    assert (node_calls, site.backend.asked) == ([], [])


async def check_ordinary(site, route, role, actions):
    status, text = await site.visit(route, role, OWN)
    assert status not in (401, 403, 500) or ("needs the role" in text and role != "admin"), (route, role, text)


async def check_limited(site, route, action, actions):
    (status, text), hidden, absent = [await site.visit(route, action, model) for model in (OWN, HIDDEN, ABSENT)]
    assert status not in (401, 403, 500) if action in actions else status == 403, (route, action, text)
    assert HIDDEN not in text + hidden[1], (route, action)
    assert hidden[0] == absent[0], (route, action)
    if re.search(r"\{(model|name|key)\}|/Model", route.path):
        assert (hidden[0], hidden) == (403, absent), (route, action)


async def test_cached_head_ends_with_its_key():
    site = Site()
    assert [(await site.send(f"POST /models/{OWN}", "predict", ROW))[0] for _ in range(2)] == [200, 200]
    site.now = 60
    assert "key predict has expired" in (await site.send(f"POST /models/{OWN}", "predict", ROW))[1]
    site.keys.change([])
    assert "was revoked" in (await site.send(f"POST /models/{OWN}", "predict", ROW))[1]


async def test_key_is_not_ignored_before_the_node_has_caught_up():
    site = Site()
    site.backend.is_caught_up = False
    site.keys.change([])
    statuses = [(await site.send(f"GET {path}", "predict"))[0] for path in ("/metrics", "/healthz")]
    assert statuses == [503, 200]


async def test_application_uses_stages_that_the_key_cannot_call():
    site = Site(models=("pipe",))
    site.set_application("pipe", OWN)
    for line in ("POST /models/pipe", "GET /models/pipe", "GET /openapi.json"):
        status, text = await site.send(line, "predict", ROW)
        assert (status, OWN in text) == (200, False), line
    assert (await site.send(f"POST /models/{OWN}", "predict", ROW))[0] == 403
    site.backend.error = Unavailable(f"model {OWN} is down")
    for default in (None, 0):
        site.service.applications.change([Application("pipe", [Stage([Variant(OWN)])], default=default)], [])
        assert (
            "stage 1 (*) of application pipe: model * is down"
            in (await site.send("POST /models/pipe", "predict", ROW))[1]
        )


@pytest.mark.parametrize(
    ("protocol", "path", "body", "alias", "called"),
    [
        ("hydro", "/api/v1/serve/front", ROW, "front", OWN),
        ("hydro", f"/api/v1/pipelines/serve/{id_of(OWN)}", ROW, str(id_of(OWN)), OWN),
        ("mlbuffet", f"/api/v1/models/{OWN}.onnx/prediction", b'{"values": [1]}', f"{OWN}.onnx", OWN),
        ("mlbuffet", "/api/v1/models/sum.onnx/prediction", b'{"values": [1]}', "sum", "sum.onnx"),
        ("boat", "/predict", b"1", "echo", "default"),
        ("", "/v1/embeddings", b'{"model": "org/echo"}', "org", "echo"),
        (MLFLOW + OWN, "/invocations", ROW, "invocations", OWN),
        (WEB_APP + OWN, "/web/echo/", ROW, "echo", OWN),
    ],
)
async def test_key_is_checked_after_aliases(protocol, path, body, alias, called):
    for model in (alias, called):
        site = Site(protocol, models=(model,))
        site.deploy("default", "sum.onnx")
        site.set_application(f"{ENDPOINT}front", "sum", **{PIPELINE: OWN})
        status, text = await site.send(f"POST {path}", "predict", body)
        assert (status == 403) == (model == alias), text


@pytest.mark.parametrize("address", ADDRESSES)
@pytest.mark.parametrize("beside", ["", "authorization: Bearer unused\r\n"])
async def test_x_api_key_is_held_to_the_same_rules(address, beside):
    site = Site(address=address)
    expected = {f"{PREFIX}admin": 404, f"{PREFIX}predict": 403, f"{PREFIX}expired": 401, f"{PREFIX}wrong": 401}
    expected["unused"] = 404 if address == "loopback" else 401
    for given, wanted in [*expected.items()] * 2:  # the second time, the head is cached
        headers = f"x-api-key: {given}\r\n{beside}"
        status, response = await site.send("POST /v1/messages?beta=true", "", b'{"model": "absent"}', headers)
        assert (status, '{"type":"error"' in response) == (wanted, True)
