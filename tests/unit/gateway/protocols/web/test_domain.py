"""Routing of the cluster's domain and the names below it."""

from __future__ import annotations

import pytest

from idunno.gateway.control.messages import Address, AppHost
from tests.unit.gateway.protocols.web.front import BEARER, DOMAIN, DOMAIN_PORT, KEY, SHOP, basic, with_domain

LOOPBACK, OPEN = Address(), Address(is_open=True)
PROBE, FROM_APP = "GET /.well-known/acme-challenge/idunno", "sec-fetch-site: same-site"
everywhere = pytest.mark.parametrize("address", [LOOPBACK, OPEN, DOMAIN_PORT])


@everywhere
def test_its_names_need_a_key_unless_the_app_is_public(at, address):
    front = with_domain(at(address))
    for host, served in ((DOMAIN, 200), (SHOP, None)):
        assert [front.send("GET /models", *key, host=host) for key in ([], [BEARER])] == [401, served]
    with_domain(front, public={"shop"})
    assert [front.send("GET /web/shop/", host=host) for host in (SHOP, "ML.test.:1")] == [None, 401]
    assert b"Basic" not in front.written


@everywhere
def test_other_names_below_it_get_404(at, address):
    front = with_domain(at(address))
    assert {front.send("GET /healthz", host=f"{name}.{DOMAIN}") for name in ("absent", "digits", "a.shop")} == {404}
    assert [front.server.is_app_host(f"{name}.{DOMAIN}") for name in ("absent", "digits", "shop")] == [
        False,
        False,
        True,
    ]


def test_names_of_nodes_and_assigned_hosts_win(at):
    front = with_domain(at(DOMAIN_PORT, {f"digits.{DOMAIN}": AppHost("shop", is_public=True)}), of_nodes={SHOP})
    assert [front.send("GET /healthz", host=host) for host in (SHOP, f"digits.{DOMAIN}")] == [200, None]


def test_a_name_on_trial_has_only_the_probe(at):
    front = with_domain(at(DOMAIN_PORT))
    assert [front.send(line, host="new.test") for line in ("GET /healthz", PROBE)] == [404, 200]
    assert front.written.endswith(b"\r\n\r\nc1")
    assert front.send(PROBE, host=SHOP) == 401


@pytest.mark.parametrize("host", [DOMAIN, "shop.old.test"])
def test_a_saved_key_opens_neither_the_domain_nor_a_host_of_a_former_one(at, host):
    front = with_domain(at(OPEN))
    front.assign({}, former=["*.old.test"])
    assert [front.send("GET /models", basic(KEY), *page, host=host) for page in ([], [FROM_APP])] == [200, 403]


def test_an_app_at_the_domain_has_no_session_and_asks_for_no_password(at):
    front = with_domain(at(DOMAIN_PORT))
    front.send("GET /web/shop/", BEARER, "cookie: __Host-idunno-c1=a; __Host-own=b", host=DOMAIN)
    assert front.seen == ["cookie: __Host-own=b", "idunno-caller: ben"]
    response = front.respond("set-cookie: __Host-idunno-c1=c; Secure", "WWW-Authenticate: Basic", status=401)
    assert ("set-cookie" in response, "Basic" in response) == (False, False)


def test_the_name_of_a_node_is_guarded_as_the_domain_is(at):
    front = with_domain(at(DOMAIN_PORT), of_nodes={"n1.ml.test"})
    assert [front.send("GET /models", basic(KEY), *page, host="n1.ml.test") for page in ([], [FROM_APP])] == [200, 403]
