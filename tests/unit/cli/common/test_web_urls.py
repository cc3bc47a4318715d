from __future__ import annotations

from types import SimpleNamespace

import pytest

from idunno.cli.common.web_urls import App, app_urls, model_urls
from idunno.features.domain.api import HostInfo, Hosts
from idunno.features.domain.client.waiting import wait_for_hosts
from idunno.models.hosted.config import ModelConfig

LOOPBACK, OPEN = "http://127.0.0.1:8000", "https://10.0.0.1:8443"
NO_DOMAIN = Hosts()


def urls_of(urls, model="shop", *, at_domain=NO_DOMAIN, is_local=False, is_page=False, **config):
    members = [SimpleNamespace(urls=urls, address="10.0.0.1:7000")]
    return app_urls(App(model, ModelConfig(**config), at_domain, members, members * is_local, is_page))


def domain(unserved="", **host):
    return Hosts(
        "ml.test", "https://ml.test", [HostInfo("shop.ml.test", "https://shop.ml.test", "shop", **host)], unserved
    )


@pytest.mark.parametrize(
    ("origins", "hosts", "expected"),
    [
        ([LOOPBACK], ["a.example"], ["http://a.example:8000/", "http://shop.localhost:8000/"]),
        ([LOOPBACK, OPEN], ["a.example"], ["https://a.example/", "http://shop.localhost:8000/"]),
        ([OPEN], [], []),
    ],
)
def test_a_host_name_is_shown_only_where_it_is_served(origins, hosts, expected):
    found = urls_of({"": origins}, "Shop", hosts=hosts)
    assert (found.host_urls, found.urls) == (expected, [f"{origins[-1]}/web/Shop/"])


@pytest.mark.parametrize("model", ["shop.", "a..b"])
def test_a_name_that_fits_no_host_has_only_its_path(model):
    (link,) = urls_of({"": [LOOPBACK]}, model, is_local=True).links
    assert link.split()[0] == f"{LOOPBACK}/web/{model}/"


@pytest.mark.parametrize("at_domain", [NO_DOMAIN, Hosts("ml.test", "https://ml.test")])
@pytest.mark.parametrize("origin", [LOOPBACK, OPEN])
def test_just_the_links_below_web_are_said_to_be_for_api_calls(origin, at_domain):
    links = urls_of({"": [origin], "shop": ["http://127.0.0.1:5000"]}, is_local=True, at_domain=at_domain).links
    assert {("/web/" in link, "API" in link) for link in links} == {(True, True), (False, False)}


def test_a_cluster_without_http_has_no_urls():
    assert urls_of({}, hosts=["a.example"]).json_fields() == {}


@pytest.mark.parametrize(
    ("urls", "is_local", "hosts", "expected"),
    [
        ({"": [LOOPBACK]}, True, (), "in a browser: http://shop.localhost:8000/"),
        ({"": [LOOPBACK, OPEN]}, False, ("a.example",), "in a browser: https://a.example/ (once that name leads"),
        ({"": [LOOPBACK]}, False, (), "run `ssh -L 8000:localhost:8000 10.0.0.1`"),
        ({"": [OPEN]}, True, (), "`idunno domain set"),
        ({"shop": [OPEN]}, False, (), f"in a browser: {OPEN}/"),
        ({}, True, (), "`idunno domain set"),
    ],
)
def test_a_page_gets_a_link_that_its_user_can_open(urls, is_local, hosts, expected):
    assert expected in " ".join(urls_of(urls, is_local=is_local, is_page=True, hosts=hosts).notes())


def test_another_machine_gets_no_loopback_link():
    assert urls_of({"": [LOOPBACK], "shop": ["http://127.0.0.1:5000"]}, hosts=["a.example"]).links == []


@pytest.mark.parametrize("public", [False, True])
def test_the_domain_comes_first_with_the_way_to_a_key(public):
    found = urls_of({"": [LOOPBACK]}, at_domain=domain(), public=public)
    assert found.links == found.host_urls[:1] == ["https://shop.ml.test/"]
    assert ("--allow predict --model shop`" in " ".join(found.advice)) != public


@pytest.mark.parametrize("at_domain", [domain("the cause"), domain(state="failed", error="the cause")])
def test_a_host_that_does_not_work_is_a_warning_and_no_link(at_domain):
    for found in (urls_of({"": [LOOPBACK]}, at_domain=at_domain), model_urls("iris", at_domain)):
        assert not found.links
        assert "the cause" in found.advice[0]


def test_a_name_that_is_no_dns_label_is_told_to_get_a_host():
    found = urls_of({"": [LOOPBACK]}, "my_shop", at_domain=Hosts("ml.test", "https://ml.test"))
    assert [link.split()[0] for link in found.links] == ["https://ml.test/web/my_shop/"]
    assert "`idunno config my_shop --host HOST`" in found.advice[0]


@pytest.mark.parametrize(("polls", "state"), [(3, "ready"), (10_000, "pending")])
async def test_the_wait_ends_with_the_certificate_or_at_its_deadline(polls, state):
    states, told = iter(["pending"] * polls), []

    async def call(method, request):
        return domain(state=next(states, "ready"))

    found = await wait_for_hosts(SimpleNamespace(_call=call, _timeout_s=None), "shop", told.append)
    assert (found.hosts[0].state, len(told)) == (state, 1)
