"""What an app learns about its caller."""

from __future__ import annotations

import pytest

from idunno.gateway.access.core.keys import Key
from idunno.gateway.control.messages import Address, AppHost
from idunno.runtimes.web.container.headers import request_head
from idunno.wire.http_keys import hash_key
from tests.unit.gateway.protocols.web.front import BEARER, DOMAIN, HANDSHAKE, KEY, SHOP, UPLOAD, with_domain

DOMAIN_PORT = Address(is_open=True, cluster="c1", trusted_proxies="")
FORGED = ["x-forwarded-for: 6.6.6.6", "x_forwarded_host: evil.test", "forwarded: for=6.6.6.6", "remote_user: root"]
COPIES = [f"{name}: root" for name in ("Idunno-Caller", "idunno_caller", "IDUNNO.CALLER", "Idunno-Caller")]


@pytest.mark.parametrize(("host", "root"), [(SHOP, ""), (DOMAIN, "/web/shop")])
def test_at_the_domain_an_app_gets_the_forwarded_headers_of_a_container(at, host, root):
    front = with_domain(at(DOMAIN_PORT))
    expected = [
        *("a: 1", "x-forwarded-for: 127.0.0.1", "x-real-ip: 127.0.0.1", "x-forwarded-proto: https"),
        *(f"x-forwarded-host: {host}", "idunno-caller: ben", *([f"x-forwarded-prefix: {root}"] if root else [])),
    ]
    for _ in range(2):  # the second time, the head is cached
        front.send(f"GET {root}/", BEARER, "a: 1", *FORGED, "connection: x-forwarded-for, x-real-ip", host=host)
        assert sorted(front.seen) == sorted(expected)
    for_container = request_head(front.heads[-1], 0, keeps_alive=True).decode().lower().strip().split("\r\n")
    assert sorted(for_container[2:]) == sorted(expected)


def test_a_cached_head_is_trusted_only_from_a_proxy(at):
    front = with_domain(at(DOMAIN_PORT), public={"shop"})
    for proxies, is_passed in (("127.0.0.1", True), ("10.0.0.9", False), ("127.0.0.1", True)):
        front.server.trust_proxies(proxies)
        front.send("GET /", *FORGED, host=SHOP)
        assert (front.seen == FORGED, "6.6.6.6" in str(front.seen)) == (is_passed, is_passed)
        assert front.heads[-1].client[0] == ("6.6.6.6" if is_passed else "127.0.0.1")
    assert len(front.site.heads) == 1


def test_other_addresses_pass_forwarded_headers_on(at):
    front = with_domain(at(Address(is_open=True, trusted_proxies="")), public={"shop"})
    front.send("GET /", *FORGED, host=SHOP)
    assert front.seen == FORGED


@pytest.mark.parametrize("address", [Address(), Address(is_open=True), Address("web:shop"), DOMAIN_PORT])
@pytest.mark.parametrize("kind", [[], HANDSHAKE, UPLOAD])
def test_the_caller_is_the_escaped_user_of_the_key(at, address, kind):
    front = at(address).with_container()
    front.keys.change([Key("k", hash_key(KEY.encode()), "zoë b@x\r\n", "user")])
    front.send(f"GET {front.root}/", BEARER, *COPIES, "connection: idunno-caller", *kind)
    assert [line for line in front.seen if "caller" in line] == ["idunno-caller: zo%C3%AB%20b%40x%0D%0A"]
    assert bool(front.heads[-1].tunnel) == bool(kind)


@pytest.mark.parametrize(
    ("address", "host", "key"),
    [
        (Address(), "shop.localhost", []),
        (Address(), "open.test", [BEARER]),
        (Address("web:shop", public="ana"), "localhost", [BEARER]),
    ],
)
def test_without_a_verified_key_there_is_no_caller(at, address, host, key):
    front = at(address, {"open.test": AppHost("shop", is_public=True)})
    front.send("GET /", *key, *COPIES, host=host)
    assert front.seen == []


def test_only_reads_at_a_host_of_an_app_may_be_compressed(at):
    front = at(Address())
    for line in ("GET /", "HEAD /", "POST /"):
        front.send(line, host="shop.localhost")
    front.send("GET /web/shop/")
    front.send("GET /", host="shop.localhost", version="1.0")
    assert [head.may_compress for head in front.heads] == [True, True, False, False, False]
    own = at(Address("web:shop"))
    own.send("GET /")
    assert not own.heads[0].may_compress


@pytest.mark.parametrize(
    ("headers", "caller"),
    [
        ([BEARER, "x-forwarded-for: 6.6.6.6"], "ben"),
        (["x-forwarded-for: 6.6.6.6"], "6.6.6.6"),
        (["x-forwarded-for: 2001:db8::1"], "2001:db8::1"),
        (["x-forwarded-for: root"], "127.0.0.1"),
    ],
)
async def test_a_failed_request_names_its_user_or_its_address_behind_a_proxy(at, headers, caller):
    front, reported = with_domain(at(DOMAIN_PORT), public=set() if BEARER in headers else {"shop"}), []
    front.server.trust_proxies("127.0.0.1")
    front.service.failures.add = reported.append
    front.send("GET /", *headers, host=SHOP)
    front.respond(status=500)
    assert f" {caller}," in reported[0].text()
    assert front.service.history.last("n1")[0].client == caller
