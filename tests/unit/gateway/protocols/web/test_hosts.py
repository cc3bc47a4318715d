"""Routing by host name, with the test in the place of the app."""

from __future__ import annotations

import asyncio
import base64

import pytest
from msgspec.structs import replace

from idunno.base.errors import NotReady
from idunno.gateway.control.messages import Address, AppHost
from idunno.gateway.http.memory import Memory
from tests.unit.gateway.protocols.web.front import KEY, basic
from tests.unit.gateway.transport import Client

HOST, BEARER = "shop.example.com", f"authorization: Bearer {KEY}"
LOOPBACK, PROXIED, OPEN = Address(), Address(requires_keys=True), Address(is_open=True)
KEYED, PUBLIC = {HOST: AppHost("shop")}, {HOST: AppHost("shop", is_public=True)}


@pytest.mark.parametrize("address", [LOOPBACK, PROXIED, OPEN, Address("mlflow:digits")])
@pytest.mark.parametrize("host", [HOST, "SHOP.Example.com", f"{HOST}:8443", f"{HOST}.", f"{HOST}.:1 ", f"{HOST}:"])
def test_a_host_needs_a_key_unless_it_is_public(at, address, host):
    front = at(address, KEYED)
    assert [front.send("GET /healthz", *key, host=host) for key in ([], [BEARER])] == [401, None]
    front.assign(PUBLIC)
    assert front.send("GET /healthz", host=host) is None
    assert [(head.root_path, head.path) for head in front.heads] == [("", b"/healthz")] * 2


@pytest.mark.parametrize("host", [f"{HOST}:x", f"me@{HOST}", f"{HOST}\r\nhost: localhost", f"a\r\nhost: {HOST}"])
def test_an_invalid_header_that_names_an_app_opens_nothing(at, host):
    assert at(OPEN, PUBLIC).send("GET /healthz", host=host) == 400


def test_an_absolute_target_outranks_the_header(at):
    front = at(OPEN, PUBLIC)
    assert front.send(f"GET https://{HOST}/healthz", "a: 1", "a: 2") is None
    assert front.heads[0].headers == [(b"host", HOST.encode()), (b"a", b"1"), (b"a", b"2")]
    assert front.send("GET https://localhost/web/shop/", host=HOST) == 401


def test_an_offer_of_http_2_changes_nothing(at):
    assert at(OPEN, PUBLIC).send("GET /healthz", "connection: upgrade", "upgrade: h2c", host=HOST) is None


def test_a_change_holds_for_the_next_request_of_an_open_connection(at):
    front = at(OPEN)
    client = front.client = Client(front.site)
    for hosts, status in (({}, 200), (PUBLIC, 204), (KEYED, 401), (PUBLIC, 204), ({}, 200)):
        front.assign(hosts)
        for _ in range(2):  # the second time, the head is cached
            client.transport.written.clear()
            client.send(f"GET /healthz HTTP/1.1\r\nhost: {HOST}\r\n\r\n".encode())
            if not front.written:
                front.respond(status=204)
            assert int(front.written[9:12]) == status


def test_a_slow_request_does_not_outlast_the_public_setting(at):
    front = at(OPEN, PUBLIC)
    front.send("POST /", "content-length: 1", host=HOST)
    front.assign(KEYED)
    front.client.send(b"x")
    assert (front.client.answers()[0][0], front.heads) == (503, [])


def test_a_name_of_the_node_never_leads_to_an_app(at):
    front = at(LOOPBACK, PUBLIC, names=[HOST, "shop.localhost"])
    assert [front.send("GET /healthz", host=host) for host in (HOST, "shop.localhost")] == [200, 200]


def test_the_address_of_an_app_ignores_host_names(at):
    hosts = {HOST: AppHost("digits", is_public=True)}
    assert at(Address("web:shop", is_open=True), hosts).send("GET /", host=HOST) == 401
    assert at(Address("web:shop"), hosts).send("GET /", host="digits.localhost") == 403
    assert at(Address("web:shop", public="ana"), hosts).send("GET /", host=HOST) is None


@pytest.mark.parametrize(
    ("address", "statuses"), [(LOOPBACK, [None, None]), (PROXIED, [401, None]), (OPEN, [401, 404])]
)
def test_localhost_names_follow_the_rules_of_loopback(at, address, statuses):
    front = at(address, PUBLIC)
    assert [front.send("GET /a", *key, host="Shop.localhost.:8000") for key in ([], [BEARER])] == statuses


def test_a_localhost_name_finds_a_model_with_capitals_but_never_guesses(at):
    front = at(LOOPBACK)
    front.backend.routes["My_app.2"] = replace(front.backend.routes["shop"], model="My_app.2")
    for present, gone, status in ((["My_app.2"], [], None), (["my_app.2"], [], 409), ([], ["my_app.2"], None)):
        assert front.hosts.change_models(present, gone)
        front.server.host_names_changed()
        assert front.send("GET /", host="my_app.2.localhost") == status
    assert not front.hosts.change_models(["My_app.2"], ["other"])


@pytest.mark.parametrize("model", ["digits", "absent"])
def test_without_a_web_app_a_host_has_nothing(at, model):
    front = at(LOOPBACK, {HOST: AppHost(model, is_public=True)})
    assert front.send("GET /healthz", host=f"{model}.localhost") == 404
    assert front.send("GET /healthz", host=HOST) == 503
    assert model.encode() not in front.written


@pytest.mark.parametrize("address", [LOOPBACK, OPEN])
def test_a_starting_node_shows_nothing_at_a_name_that_may_be_an_apps(at, address):
    front = at(address)
    front.backend.is_caught_up = False
    assert [front.send("GET /v2", host=host) for host in (HOST, "shop.localhost")] == [503, 503]
    for path in ("/healthz", "/healthz/?a", "//v2/health/live"):
        assert front.send(f"GET {path}", host=HOST) == (200 if address.is_open else 503)


def test_the_path_of_uploads_is_the_apps_too(at):
    front = at(LOOPBACK, PUBLIC)
    front.send("POST /v1/files", "transfer-encoding: chunked", body=b"1\r\nx\r\n0\r\n\r\n", host=HOST)
    assert front.exchanges[0].content.content == b"x"
    assert front.send("POST /v1/files", "content-length: 100000000", host=HOST) == 413


async def test_only_at_a_host_is_a_browser_asked_for_its_key(at):
    front = at(PROXIED, KEYED)
    for host, scheme in ((HOST, "Basic"), ("shop.localhost", "Basic"), ("localhost", "Bearer")):
        for given in ([], [basic("own")], [basic(KEY[:-1])]):
            front.send("GET /web/shop/", *given, host=host)
            await asyncio.sleep(10)
            assert front.client.answers()[0][1]["www-authenticate"].split()[0] == scheme


@pytest.mark.parametrize("typed", [f"me:{KEY}", f"{KEY}:", f"{KEY}:x", f"me: {KEY[:-1]}"])
def test_the_app_never_sees_a_typed_key(at, typed):
    front = at(OPEN, PUBLIC)
    front.send("GET /", f"authorization: Basic {base64.b64encode(typed.encode()).decode()}", host=HOST)
    assert front.seen == []


@pytest.mark.parametrize(
    ("method", "headers", "status"),
    [
        ("POST", [f"origin: https://{HOST}"], None),
        ("POST", [f"origin: https://{HOST}:8443", "sec-fetch-site: same-origin"], None),
        ("POST", ["origin: null", "sec-fetch-site: same-origin"], None),
        ("POST", ["origin: https://listed.example", "sec-fetch-site: cross-site"], None),
        ("GET", ["sec-fetch-site: cross-site", "sec-fetch-dest: document"], None),
        ("POST", ["origin: null"], 403),
        ("POST", ["origin: https://blog.example.com", "sec-fetch-site: same-site", "sec-fetch-dest: document"], 403),
        ("GET", ["sec-fetch-site: same-site", "sec-fetch-dest: script"], 403),
        ("GET", ["sec-fetch-site: cross-site", "sec-fetch-dest: iframe"], 403),
    ],
)
def test_a_browsers_key_serves_the_apps_own_pages_and_links(at, method, headers, status):
    front = at(Address(origins=("https://listed.example",)), KEYED)
    assert front.send(f"{method} /", basic(KEY), *headers, host=HOST) == status


def test_a_page_that_outlives_its_host_name_cannot_use_the_browsers_key(at):
    front, page = at(OPEN), "sec-fetch-site: same-origin"
    assert front.send("GET /models", basic(KEY), page, host=HOST) == 200  # a name that no app has had
    front.assign({}, former=[HOST])
    assert [front.send(f"GET {path}", basic(KEY), page, host=HOST) for path in ("/models", "/web/shop/")] == [403, 403]
    assert [front.send("GET /models", *headers, host=HOST) for headers in ([basic(KEY)], [BEARER, page])] == [200, 200]


def test_cors_is_the_apps_only_at_a_public_host(at):
    front, allow = at(Address(origins=("http://a.example",)), KEYED), "access-control-allow-origin: *"
    assert front.send("OPTIONS /", "origin: http://a.example", host=HOST) == 200
    front.send("GET /", "origin: http://b.example", BEARER, host=HOST)
    assert allow not in front.respond(allow)
    front.assign(PUBLIC)
    assert front.send("OPTIONS /", "origin: http://a.example", host=HOST) is None
    assert [line for line in front.respond(allow).splitlines() if "origin" in line] == [allow]


def test_strangers_get_no_reasons_and_leave_memory_to_others(at):
    front = at(OPEN, PUBLIC)
    front.send("GET /", host=HOST)
    front.exchanges[0].refuse(NotReady("n2 lacks the secret DATABASE"))
    assert b"DATABASE" not in front.written
    front.site.memory = Memory(1_000_000)
    unfinished = [front.send("PUT /", "content-length: 900000", body=bytes(300_000), host=HOST) for _ in range(3)]
    assert (unfinished, front.client.transport.is_reading) == ([None] * 3, False)
    assert front.send("PUT /", "content-length: 1", body=b"x", host=HOST) is None
    assert len(front.exchanges) == 2


@pytest.mark.parametrize(
    ("accept", "kind"),
    [("text/html,*/*;q=0.8", "text/html"), ("*/*", "application/json"), ("text/html, image/gif", "application/json")],
)
def test_a_refused_person_gets_a_page(at, accept, kind):
    front = at(OPEN, KEYED)
    assert front.send("GET /", f"accept: {accept}", host=HOST) == 401
    ((_, headers, _),) = front.client.answers()
    assert (headers["content-type"].partition(";")[0], headers["www-authenticate"][:5]) == (kind, "Basic")


def test_the_page_of_a_refusal_has_the_callers_text_as_text(at):
    front = at(OPEN, KEYED)
    assert front.send("POST /", "accept: text/html", "origin: <script>", BEARER, host=HOST) == 403
    assert b"&lt;script&gt;" in front.written
