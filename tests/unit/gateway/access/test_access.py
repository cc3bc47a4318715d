# Who may do what over HTTP: by a key, or by the user whose connection it is.
from __future__ import annotations

import base64
import json
import socket
from typing import Any

import pytest

from idunno.gateway.access.connection_user import own_user
from idunno.gateway.access.core import keys as access
from idunno.gateway.access.core.keys import Key, Keys, WrongKeys, presented_key
from idunno.gateway.access.core.tcp_table import user_of
from idunno.gateway.control.messages import Address, Readiness
from idunno.gateway.server import HttpServer
from idunno.wire.calls import Actor, Role
from idunno.wire.http_keys import hash_key, make_key
from tests.support.fake_models import FakeNode, FakePredictions
from tests.support.worker import until
from tests.unit.gateway.transport import Client

SHOP, RITA = make_key()[0], make_key()[0]
ME = Actor("me@local", Role.ADMIN)
ROW = b"[1, 2, 3, 4]"
UNLOAD = "/v2/repository/models/digits/unload"


class World:
    def __init__(self, *, is_open: bool = False, owner: Actor | None = None, protocol: str = "") -> None:
        self.now = 100.0
        self.predictions, self.keys = FakePredictions(), Keys()
        self.node = FakeNode(self.predictions)
        self.keys.change(
            [
                Key("k1", hash_key(SHOP.encode()), "shop", "user", 3),
                Key("k2", hash_key(RITA.encode()), "rita", "reader"),
            ]
        )
        self.server = HttpServer(
            self.predictions,
            lambda: self.now,
            address=Address(protocol, is_open),
            keys=self.keys,
            connect=self.node.connect,
            own_user=lambda client, server: owner,
        )
        self.client = Client(self.server._site)

    async def ask(self, method: str, path: str, body: bytes = b"", **headers: str) -> tuple[int, Any]:
        lines = {"host": "127.0.0.1:8000", "content-length": str(len(body))}
        lines |= {name.replace("_", "-"): value for name, value in headers.items()}
        head = "".join(f"{name}: {value}\r\n" for name, value in lines.items())
        self.client.transport.written.clear()
        self.client.send(f"{method} {path} HTTP/1.1\r\n{head}\r\n".encode() + body)
        await until(lambda: bool(self.client.transport.written))
        ((status, _, answer),) = self.client.answers()
        return status, json.loads(answer) if answer[:1] in (b"{", b"[") else answer


def basic(text: str) -> str:
    return f"Basic {base64.b64encode(text.encode()).decode()}"


async def test_other_machines_need_a_key_for_everything_but_health_checks() -> None:
    world = World(is_open=True)
    for path in ("/", "/models", "/v2", "/v2/models/digits/ready", "/models/digits/ping", "/none"):
        status, answer = await world.ask("GET", path)
        assert (status, answer["code"]) == (401, "unauthenticated")
        assert "idunno token new --http" in answer["error"]
    for shown in (f"Bearer {SHOP}", f"bearer  {SHOP} ", basic(f"shop:{SHOP}"), basic(f"{SHOP}:")):
        world.now += 1
        assert (await world.ask("POST", "/models/digits", ROW, authorization=shown, host="gpu.example"))[0] == 200


async def test_a_revoked_key_ends_at_once_though_its_requests_are_known_by_heart() -> None:
    world = World(is_open=True)
    for _ in range(2):  # the second one has a known head
        assert (await world.ask("POST", "/models/digits", ROW, authorization=f"Bearer {SHOP}"))[0] == 200
    world.keys.change([])
    status, answer = await world.ask("POST", "/models/digits", ROW, authorization=f"Bearer {SHOP}")
    assert (status, "revoked" in answer["error"]) == (401, True)


@pytest.mark.parametrize("is_open", [False, True])
@pytest.mark.parametrize(
    ("protocol", "live", "refused"),
    [
        ("", "/healthz", ["GET /readyz", "GET /", "GET /models", "GET /models/digits", "POST /models/digits"]),
        ("", "/v2/health/live", ["GET /v2/models", "POST /v2/repository/index", f"POST {UNLOAD}", "GET /jobs/1"]),
        ("boat", "/", ["POST /predict"]),
        ("clipper", "/admin/ping", ["POST /digits/predict", "POST /admin/get_all_models"]),
        ("hydro", "/health", ["POST /api/v1/serve/digits", "POST /gateway/servable/digits", "GET /api/v1/model"]),
        ("mlbuffet", "/", ["POST /api/v1/models/digits/prediction", "GET /api/test"]),
        ("torchserve", None, ["POST /predictions/digits", "GET /ping"]),
    ],
)
async def test_a_node_that_has_not_caught_up_only_says_that_it_lives(protocol, live, refused, is_open) -> None:
    world, key = World(is_open=is_open, protocol=protocol), f"Bearer {SHOP}"
    world.predictions.is_caught_up = False
    for line in refused:
        assert (await world.ask(*line.split(), ROW, authorization=key))[0] == 503, line
    if live is not None:
        assert (await world.ask("GET", live, bytes(2_000)))[0] == 503  # a stranger's body is not kept
        for _ in range(2):  # the second one has a known head
            assert (await world.ask("GET", live))[0] == 200
        world.predictions.is_caught_up = True
        assert (await world.ask("GET", live))[0] == 200


@pytest.mark.parametrize(
    ("protocol", "path", "said"),
    [
        ("", "/readyz", {"status": "ok"}),
        ("", "/v2/health/ready", {"ready": True, "live": True}),
        ("clipper", "/readyz", {"status": "ok"}),
        ("torchserve", "/ping", {"status": "Healthy"}),
        ("mlflow:digits", "/ping", b"\n"),
    ],
)
async def test_a_stranger_learns_whether_the_node_is_ready_and_nothing_else(protocol, path, said) -> None:
    world = World(is_open=True, protocol=protocol)
    for _ in range(2):  # the second one has a known head
        assert await world.ask("GET", path) == (200, said)
    assert (await world.ask("GET", path, bytes(2_000)))[0] == 401
    world.server.set_readiness(Readiness(is_stopping=True))
    status, answer = await world.ask("GET", path)
    assert status == 503
    assert "digits" not in str(answer)


async def test_without_a_quorum_a_node_is_ready_unless_the_balancer_asks_for_one() -> None:
    world = World(is_open=True)
    paths = "/readyz?quorum", "/readyz", "/v2/health/ready", "/healthz"
    for readiness, statuses in (
        (Readiness(has_quorum=False), [503, 200, 200, 200]),
        (Readiness(problem="cut off"), [503, 503, 503, 200]),
        (Readiness(), [200, 200, 200, 200]),
    ):
        world.server.set_readiness(readiness)
        assert [(await world.ask("GET", path))[0] for path in paths] == statuses


async def test_an_unready_node_serves_but_keeps_no_connection() -> None:
    world = World(is_open=True)
    assert await world.ask("GET", "/readyz", authorization=f"Bearer {RITA}") == (200, {"status": "ok", "node": "n1"})
    world.server.set_readiness(Readiness(is_stopping=True))
    assert (await world.ask("POST", "/models/digits", ROW, authorization=f"Bearer {SHOP}"))[0] == 200
    assert b"connection: close" in world.client.transport.written
    assert world.client.transport.closed


async def test_a_key_that_asks_too_often_still_gets_its_rate() -> None:
    world, answered = World(is_open=True), 0
    for _ in range(16):
        answered += (await world.ask("GET", "/models", authorization=f"Bearer {SHOP}"))[0] == 200
        world.now += 0.125
    assert answered == 3 + 5  # those of a second at once, and three a second after them


async def test_a_key_has_its_rate_and_the_role_of_its_user() -> None:
    world = World(is_open=True)
    found = [(await world.ask("GET", "/models", authorization=f"Bearer {SHOP}"))[0] for _ in range(5)]
    assert found == [200, 200, 200, 429, 429]
    world.now += 0.4
    found = [(await world.ask("GET", "/models", authorization=f"Bearer {SHOP}"))[0] for _ in range(2)]
    assert found == [200, 429]
    assert (await world.ask("GET", "/models/digits", authorization=f"Bearer {RITA}"))[0] == 200
    status, answer = await world.ask("POST", "/models/digits", ROW, authorization=f"Bearer {RITA}")
    assert (status, answer["error"]) == (403, "this needs the role user, but rita has the role reader")


@pytest.mark.real_time
async def test_a_change_counts_once() -> None:
    world = World(is_open=True)
    world.keys.change([Key("k3", hash_key(SHOP.encode()), "shop", "user", 1)])
    assert (await world.ask("POST", UNLOAD, authorization=f"Bearer {SHOP}")) == (200, {})
    assert (await world.ask("POST", UNLOAD, authorization=f"Bearer {SHOP}"))[0] == 429


async def test_no_body_is_read_without_a_key() -> None:
    world = World(is_open=True)
    world.client.send(b"POST /models/digits HTTP/1.1\r\nHost: x\r\nContent-Length: 50000000\r\n\r\n")
    assert world.client.answers()[0][0] == 401
    assert not world.server._site.memory.used


async def test_wrong_keys_wait_and_are_logged_without_them(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(access, "DELAY_S", 0.001)
    world = World(is_open=True)
    for _ in range(5):
        status, answer = await world.ask("GET", "/models", authorization="Bearer guessed-by-me")
        assert (status, "unknown" in answer["error"]) == (401, True)
    assert [vars(record)["count"] for record in caplog.records] == [1, 2, 4]
    assert "guessed" not in str([vars(record) for record in caplog.records])
    _, answer = await world.ask("GET", "/models", authorization="Bearer idunno-aebag")
    assert "login token" in answer["error"]


@pytest.mark.real_time
async def test_on_this_machine_everybody_predicts_and_only_known_persons_change_anything() -> None:
    world = World()
    assert (await world.ask("POST", "/models/digits", ROW, authorization="Bearer EMPTY"))[0] == 200
    status, answer = await world.ask("POST", UNLOAD)
    assert (status, "only the user who runs this node" in answer["error"]) == (401, True)
    assert (await world.ask("POST", UNLOAD, authorization=f"Bearer {SHOP}")) == (200, {})
    assert (await world.ask("POST", "/models/digits", ROW))[0] == 200  # FakePredictions answers anyway
    assert [(user, asked.loaded) for user, asked in world.node.asked] == [("shop", False)]


@pytest.mark.real_time
async def test_the_nodes_user_needs_no_key_unless_others_may_stand_behind_the_request() -> None:
    world = World(owner=ME)
    assert (await world.ask("POST", UNLOAD)) == (200, {})
    assert world.predictions.routes["digits"].state == "undeployed"  # here, too, when the response has come
    assert (await world.ask("POST", UNLOAD.replace("unload", "load"))) == (200, {})
    assert [user for user, _ in world.node.asked] == [ME.name, ME.name]
    for name in ("via", "forwarded", "x-forwarded-for", "X_Forwarded_Proto", "x-real-ip", "sec-fetch-mode"):
        status, answer = await world.ask("POST", UNLOAD, **{name: "1.1 proxy"})
        assert (status, "the header" in answer["error"]) == (401, True)
    assert (await world.ask("POST", UNLOAD, origin="http://127.0.0.1:8000"))[0] == 401  # its own page
    assert len(world.node.asked) == 2


@pytest.mark.real_time
async def test_load_takes_what_clients_send_and_no_get_changes_anything() -> None:
    world = World(owner=ME)
    load = UNLOAD.replace("unload", "load")
    assert (await world.ask("POST", load, b'{"name": "digits", "load": true}'))[0] == 200  # as KServe sends it
    assert (await world.ask("POST", load.replace("digits", "none")))[0] == 404
    assert (await world.ask("POST", load, b"["))[0] == 400
    for path in (load, UNLOAD):
        assert (await world.ask("GET", path))[0] == 405


# -- the parts -------------------------------------------------------------------------------------


def test_only_open_ends_of_known_users_count() -> None:
    row = "  1: 0100007F:9C40 0100007F:1F40 {} 00000000:00000000 00:00000000 00000000 {:5d} 0 {} 1"
    ends = ("127.0.0.1", 40_000), ("127.0.0.1", 8000)
    head = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode"
    assert user_of([head, row.format("01", 1000, 77)], *ends) == 1000
    assert user_of([head, row.format("05", 0, 0)], *ends) is None  # closed: listed as root's
    assert user_of([row.format("01", 0, 0)], *ends) is None
    assert user_of([row.format("01", 65534, 77)], *ends) is None  # a user that this container does not know
    assert user_of([row.format("01", 1000, 77)], *reversed(ends)) is None


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_the_kernel_says_whose_a_connection_is(host: str) -> None:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.create_server((host, 0), family=family) as listener:
        client = socket.create_connection(listener.getsockname()[:2])
        server, _ = listener.accept()
        ends = server.getpeername()[:2], server.getsockname()[:2]
        found = own_user(*ends)
        assert found is not None
        assert (found.name.endswith("@local"), found.role) == (True, Role.ADMIN)
        client.close()
        assert own_user(*ends) is None
        server.close()


def test_a_socket_of_ipv6_that_asks_an_address_of_ipv4_has_its_user() -> None:
    mapped = "0000000000000000FFFF00000100007F"
    row = f"0: {mapped}:9C40 {mapped}:1F40 01 0:0 00:0 0 1000 0 77"
    assert user_of([row], ("127.0.0.1", 40_000), ("127.0.0.1", 8000)) == 1000


def test_wrong_keys_wait_longer_each_time_and_are_forgiven() -> None:
    wrong = WrongKeys()
    assert [wrong.add("a", 0.0) for _ in range(8)][-1] == (8, access.DELAY_MAX_S)
    assert wrong.add("b", 0.0) == (1, access.DELAY_S)
    assert wrong.add("a", access.RESET_S + 1) == (1, access.DELAY_S)


@pytest.mark.parametrize("header", [b"", b"Bearer", b"Digest x", b"Basic !!!", b"Basic Og==", b"\xff\xfe"])
def test_other_headers_show_no_key(header: bytes) -> None:
    assert presented_key(header) == b""


@pytest.mark.parametrize(("rate", "last"), [(2, 429), (1_000, 200), (0, 200)])
async def test_on_loopback_only_a_rate_other_than_the_default_applies(rate: int, last: int) -> None:
    world = World()
    world.keys.change([Key("k3", hash_key(SHOP.encode()), "shop", "user", rate)])
    found = [(await world.ask("GET", "/models", authorization=f"Bearer {SHOP}"))[0] for _ in range(rate + 1)]
    assert found == [200] * rate + [last]
