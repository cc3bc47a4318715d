# An address that answers as another system: a made-up one, which lives in this file.
from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator

import pytest

from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.gateway.control.messages import Address
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import HttpRoute
from idunno.gateway.server import HttpServer
from idunno.node.directory.config import http_addresses
from idunno.plugins.protocols.interface.serving import Gateway, Protocol
from idunno.plugins.protocols.registry import ALWAYS_ON, PROTOCOLS
from idunno.wire.calls import Role
from tests.support.fake_models import FakePredictions
from tests.unit.gateway.transport import Client


def routes(gateway: Gateway) -> Iterator[HttpRoute]:
    def answer(text: bytes) -> object:
        return lambda request: request.respond(text, kind=b"text/plain")

    def failing(request: Request) -> None:
        raise InvalidArgument("no such moon")

    yield HttpRoute("GET", "/", answer(b"lunar"), Role.READER)  # type: ignore[arg-type]
    yield HttpRoute("GET", "/metrics", answer(b"moons %d" % len(gateway.models)), Role.READER)  # type: ignore[arg-type]
    yield HttpRoute("POST", "/land", failing, Role.READER)


def refusal(error: IdunnoError) -> tuple[int, bytes, bytes]:
    return 418, json.dumps({"mayday": str(error)}).encode(), b"application/moon"


PROTOCOL = Protocol(routes, refusal)


@pytest.fixture(autouse=True)
def lunar(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PROTOCOLS, "lunar", __name__)


def ask(server: HttpServer, method: str, path: str) -> tuple[int, str, bytes]:
    client = Client(server._site)
    client.send(f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    ((status, headers, body),) = client.answers()
    return status, headers["content-type"], body


def test_routes_and_errors_are_that_systems() -> None:
    server = HttpServer(FakePredictions(), address=Address("lunar"))
    assert ask(server, "GET", "/") == (200, "text/plain", b"lunar")
    assert ask(server, "GET", "/metrics") == (200, "text/plain", b"moons 7")
    assert ask(server, "POST", "/land") == (418, "application/moon", b'{"mayday": "no such moon"}')
    for path in ("/models", "/v2", "/openapi.json"):
        status, kind, body = ask(server, "GET", path)
        assert (status, kind, b"mayday" in body) == (418, "application/moon", True)
    assert b"moons" not in ask(HttpServer(FakePredictions()), "GET", "/metrics")[2]


def test_only_known_systems_can_be_named() -> None:
    assert http_addresses("127.0.0.1:80, lunar@127.0.0.1:81+")[1][:4] == ("127.0.0.1", 81, True, "lunar")
    with pytest.raises(InvalidArgument, match=r"unknown protocol 'solar'; supported: .*lunar"):
        http_addresses("solar@127.0.0.1:81")


@pytest.mark.parametrize("name", ALWAYS_ON)
def test_one_that_is_always_on_takes_no_address_for_itself(name: str) -> None:
    with pytest.raises(InvalidArgument):
        http_addresses(f"{name}@127.0.0.1:81")


@pytest.mark.slow
def test_no_protocol_loads_the_client_or_numpy_before_a_request_needs_it() -> None:
    """Except MLBuffet, most of whose routes use the client."""
    names = [name for name in (*ALWAYS_ON, *PROTOCOLS) if not name.startswith(("mlbuffet", "lunar"))]
    code = (
        "import sys; from idunno.plugins.protocols.registry import load;"
        f"list(map(load, {names})); print(*{{'idunno.client', 'numpy', 'h2'}} & set(sys.modules))"
    )
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "\n"
