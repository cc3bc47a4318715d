"""The session cookie of a private app's host."""

from __future__ import annotations

import asyncio
import re

import pytest
from msgspec.structs import replace

from idunno.gateway.access.core.keys import Key
from idunno.gateway.access.core.session_cookie import LIFETIME_S, RENEWAL_S, Scope, set_cookie_line
from idunno.gateway.control.messages import Address, AppHost
from idunno.wire.http_keys import hash_key
from tests.unit.gateway.protocols.web.front import BEARER, DOMAIN, HANDSHAKE, KEY, SHOP, UPLOAD, basic, with_domain

OPEN, HOST, OTHER_KEY = Address(is_open=True), "shop.test", "idunno_http_" + "b" * 52
HOSTS = {HOST: AppHost("shop"), "twin.test": AppHost("shop"), "open.test": AppHost("shop", is_public=True)}
BEN = Key("k", hash_key(KEY.encode()), "ben", "user")
CLEO = Key("c", hash_key(OTHER_KEY.encode()), "cleo", "user")


@pytest.fixture
def front(at):
    front = at(OPEN, HOSTS).with_container()
    front.keys.change([BEN, CLEO])
    set_time(front, 1_000)
    return front


def set_time(front, now):
    front.server._access.wall_time = lambda: now


def sign_in(front, *headers, key=None, host=HOST):
    """The header Cookie that the response asks for, or None."""
    assert front.send("GET /", key or basic(KEY), *headers, host=host) is None
    found = re.search(r"set-(cookie: [^;]+)", front.respond())
    return found and found[1]


def test_the_cookie_is_hidden_from_scripts_and_other_sites(front):
    cookie = sign_in(front)
    assert cookie.startswith("cookie: __Host-idunno-session=")
    assert f"set-{cookie}; Path=/; Secure; HttpOnly; SameSite=Strict\r\n" in front.written.decode()
    assert KEY not in cookie
    assert BEN.secret_hash.hex() not in cookie


@pytest.mark.parametrize("kind", [[], HANDSHAKE, UPLOAD])
@pytest.mark.parametrize("own", ["authorization: Bearer own", basic("own")])
def test_it_admits_a_page_at_any_node_and_does_not_reach_the_app(at, front, kind, own):
    cookie = sign_in(front)
    other = at(OPEN, HOSTS).with_container()
    set_time(other, 990)
    assert other.send("GET /", own, f"{cookie}; a=1", f"origin: https://{HOST}", *kind, host=HOST) is None
    assert {own, "cookie: a=1", "idunno-caller: ben"} <= set(other.seen)
    assert "session" not in str(other.seen)


def test_only_basic_over_https_at_a_private_host_earns_it(at, front):
    assert [sign_in(front, key=BEARER), sign_in(front, host="open.test")] == [None, None]
    front.send("GET /web/shop/", basic(KEY))
    assert "set-cookie" not in front.respond()
    plain = at(Address(), HOSTS)
    assert sign_in(plain) is None
    assert sign_in(plain, "x-forwarded-proto: https")
    plain.server.trust_proxies("")
    assert sign_in(plain, "x-forwarded-proto: https") is None


def test_a_refusal_does_not_set_it(front):
    front.send("GET /", basic(KEY), host=HOST)
    response = front.respond("content-length: 5")
    assert (response[9:12], "set-cookie" in response) == ("502", False)


def test_it_is_renewed_after_a_day_and_expires_after_a_week(front):
    cookie = sign_in(front)
    set_time(front, 1_000 + RENEWAL_S - 1)
    assert sign_in(front, cookie) is None
    set_time(front, 1_000 + RENEWAL_S)
    renewed = sign_in(front, cookie)
    assert sign_in(front) == renewed != cookie  # with a cached head
    set_time(front, 1_000 + LIFETIME_S - 1)
    assert front.send("GET /", cookie, host=HOST) is None
    assert "set-cookie" not in front.respond()
    assert not any(b"session" in head for head in front.site.heads)
    set_time(front, 1_000 + LIFETIME_S)
    assert [front.send("GET /", one, host=HOST) for one in (renewed, cookie)] == [None, 401]
    assert b"www-authenticate: Basic" in front.written


async def test_a_presented_key_takes_precedence(front):
    cookie = sign_in(front)
    of_cleo = sign_in(front, cookie, key=basic(OTHER_KEY))
    assert front.seen == ["idunno-caller: cleo"]
    assert of_cleo not in (None, cookie)
    front.send("GET /", cookie, basic(KEY[:-1]), host=HOST)
    await asyncio.sleep(10)
    assert front.client.answers()[0][0] == 401


def test_no_part_of_it_can_be_changed(front):
    cookie = sign_in(front)
    start, expiry, mac = cookie.split(".")
    forged = [f"{start[:-1]}c.{expiry}.{mac}", f"{start}.{int(expiry) + 1}.{mac}", f"{start}.{expiry}.{mac[::-1]}"]
    forged += [f"{start}.{expiry}.", f"{start}.{'9' * 5_000}.{mac}", cookie.replace("__Host-", "a__Host-")]
    assert {front.send("GET /", one, host=HOST) for one in forged} == {401}


@pytest.mark.parametrize("blank", [b"", bytes(32)])
def test_a_blanked_hash_signs_nothing(front, blank):
    key = replace(BEN, secret_hash=blank)
    front.keys.change([key])
    line = set_cookie_line(key, Scope(HOST, "shop"), 1_000).decode()
    assert front.send("GET /", line.removeprefix("set-").partition(";")[0], host=HOST) == 401


def test_other_cookies_do_not_hide_it(front):
    cookie = sign_in(front)
    false = f"__Host-idunno-session=k.99999999.{'0' * 64}"
    planted = f'cookie: {false}; __host-idunno-session=x; idunno-session=y; a="é'
    assert front.send("GET /", planted, cookie, f"cookie: {false}; b=2", host=HOST) is None
    assert front.seen == ['cookie: a="é', "cookie: b=2", "idunno-caller: ben"]


def test_it_opens_only_that_host_and_deployment(front):
    with_domain(front)
    cookie = sign_in(front)
    assert front.send("GET /", cookie, host="SHOP.test.:443") is None
    assert {front.send("GET /web/shop/", cookie, host=host) for host in ("twin.test", SHOP, DOMAIN, "[::1]")} == {401}
    front.assign({HOST: AppHost("digits")})
    assert front.send("GET /", cookie, host=HOST) == 401
    front.assign({}, former=[HOST])
    assert {front.send(f"GET {path}", cookie, host=HOST) for path in ("/models", "/web/shop/")} == {401}


@pytest.mark.parametrize(
    ("keys", "status"), [([], 401), ([replace(BEN, left_s=0.0)], 401), ([replace(BEN, role="reader")], 403)]
)
def test_it_ends_with_the_rights_of_its_key_and_so_does_a_stream(front, keys, status):
    cookie = sign_in(front)
    front.send("GET /", cookie, host=HOST)
    front.exchanges[-1].send_head(200, [])
    streaming = front.client
    assert streaming.connection.may_stream()
    front.keys.change(keys)
    assert not streaming.connection.may_stream()
    assert front.send("GET /", cookie, host=HOST) == status


def test_it_has_the_limits_of_its_key(at, front):
    cookie = sign_in(front)
    limited = at(OPEN, HOSTS)
    set_time(limited, 1_000)
    assert [limited.send("GET /", cookie, host=HOST) for _ in range(4)] == [None, None, None, 429]
    limited.keys.change([])
    limited.keys.change([replace(BEN, allow=("predict",), models=("digits",))])
    assert limited.send("GET /", cookie, host=HOST) == 403


@pytest.mark.parametrize(
    ("line", "page", "status"),
    [
        ("GET /", ["sec-fetch-site: same-site", "sec-fetch-dest: document"], None),
        ("POST /", ["sec-fetch-site: same-origin"], None),
        ("GET /", ["sec-fetch-site: same-site", "sec-fetch-dest: script"], 403),
        ("GET /", ["origin: https://twin.test", "authorization: Bearer own"], 403),
        ("POST /", ["origin: https://twin.test", "sec-fetch-dest: document"], 403),
        ("GET /", ["origin: https://twin.test", *HANDSHAKE], 403),
    ],
)
def test_a_sibling_can_only_link_to_the_app(front, line, page, status):
    assert front.send(line, sign_in(front), *page, host=HOST) == status


@pytest.mark.parametrize(
    ("given", "kept"),
    [
        ([], "private"),
        (
            ["Cache-Control: Public, max-age=60", "cache-control: S-MaxAge = 9,immutable"],
            "private, max-age=60, immutable",
        ),
        (['cache-control: private="a, b", no-cache="c, public"'], 'private, no-cache="c, public"'),
        (["cache-control: public", "connection: cache-control"], "private"),
    ],
)
def test_no_shared_cache_may_store_its_responses(front, given, kept):
    for_caches = [
        "CDN-Cache-Control: max-age=9",
        "x-cdn-cache-control: a",
        "surrogate-control: a",
        "x-accel-expires: 9",
    ]
    for credential in (basic(KEY), sign_in(front)):
        front.send("GET /", credential, host=HOST)
        lines = front.respond(*given, *for_caches).lower().split("\r\n")
        assert [line for line in lines if re.search("control|expires", line)] == [f"cache-control: {kept}"]
    front.send("GET /", BEARER, host=HOST)
    assert "surrogate-control" in front.respond(*given, *for_caches)


def test_a_304_does_not_make_a_cached_response_fresh_for_longer(front):
    front.send("GET /", sign_in(front), host=HOST)
    assert "cache-control: private, no-cache\r\n" in front.respond(status=304)
