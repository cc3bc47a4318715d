"""Callers without a key behind a proxy, and streams whose key ends."""

import pytest

from idunno.gateway.control.messages import Address, AppHost
from tests.unit.gateway.protocols.web.front import KEY, basic

REMOTE = "x-forwarded-for: 203.0.113.7"


@pytest.mark.parametrize("line", ["GET /models", "GET /v1/models", "GET /web/shop/"])
@pytest.mark.parametrize(
    ("headers", "is_remote"),
    [
        ([REMOTE], True),
        ([REMOTE, basic("of the proxy")], True),
        ([REMOTE, "authorization: Bearer unused"], True),
        (["X-Forwarded-For: 127.0.0.1", "X-Forwarded-For: 10.0.0.1"], True),
        (["x-forwarded-for: 203.0.113.7, 127.0.0.1"], True),
        (["x-real-ip: 2001:db8::1"], True),
        (['forwarded: proto=https;For="[2001:db8::1]:4711"'], True),
        (["forwarded: for=unknown"], True),
        ([], False),
        ([REMOTE, f"x-api-key: {KEY}"], False),
        (["x-forwarded-for: 127.0.0.1:5000, ::1, ::ffff:127.0.0.1"], False),
        (['forwarded: for="[::1]:80";by=10.0.0.1'], False),
    ],
)
async def test_a_remote_caller_without_a_key_is_served_and_reported_once(at, line, headers, is_remote):
    front = at(Address())
    for _ in range(2):
        assert front.send(line, *headers) in (None, 200)
    assert len(front.reports) == is_remote


@pytest.mark.parametrize(
    ("address", "host", "path", "status"),
    [
        (Address(), "localhost", "/healthz", 200),
        (Address(), "public.test", "/", None),
        (Address(), "private.test", "/", 401),
        (Address(), "unknown.test", "/models", 403),
        (Address(requires_keys=True), "localhost", "/models", 401),
        (Address("web:shop", public="ana"), "localhost", "/", None),
    ],
)
async def test_what_is_refused_or_meant_for_anyone_is_not_reported(at, address, host, path, status):
    front = at(address, {"public.test": AppHost("shop", is_public=True), "private.test": AppHost("shop")})
    assert (front.send(f"GET {path}", REMOTE, host=host), front.reports) == (status, [])


@pytest.mark.parametrize("headers", [[], [(b"content-length", b"1000")]])
async def test_a_stream_ends_with_its_key(at, headers):
    front = at(Address())
    front.send("GET /web/shop/", f"x-api-key: {KEY}")
    front.exchanges[0].send_head(200, headers)
    (connection,) = front.site.connections
    connection.check_timeouts()
    assert not front.client.transport.closed
    front.keys.change([])
    connection.check_timeouts()
    assert front.client.transport.closed
