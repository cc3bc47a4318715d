from __future__ import annotations

from types import SimpleNamespace

import pytest

from idunno.cli.common.web_urls import how_to_open, urls_at
from idunno.models.hosted.config import ModelConfig

LOOPBACK, OPEN = "http://127.0.0.1:8000", "https://10.0.0.1:8443"


@pytest.mark.parametrize(
    ("release", "origins", "hosts", "expected"),
    [
        ("0.6.0", [LOOPBACK], ["a.example"], ["http://a.example:8000/", "http://shop.localhost:8000/"]),
        ("0.10.0", [LOOPBACK, OPEN], ["a.example"], ["https://a.example/", "http://shop.localhost:8000/"]),
        ("0.6.0", [OPEN], [], []),
        ("0.5.0", [LOOPBACK], [], []),
    ],
)
def test_a_host_name_is_shown_only_where_it_is_served(release, origins, hosts, expected):
    found = urls_at([SimpleNamespace(version=release, urls={"": origins})], "Shop", hosts)
    assert found == (expected, [f"{origins[-1]}/web/Shop/"], "")


@pytest.mark.parametrize("model", ["shop.", "a..b"])
def test_a_name_that_fits_no_host_has_only_its_path(model):
    found = urls_at([SimpleNamespace(version="0.6.0", urls={"": [LOOPBACK]})], model, [])
    assert found.shown() == [f"{LOOPBACK}/web/{model}/"]


def test_a_cluster_without_http_has_no_urls():
    assert urls_at([SimpleNamespace(version="0.6.0", urls={})], "shop", ["a.example"]).json_fields() == {}


@pytest.mark.parametrize(
    ("urls", "is_local", "hosts", "expected"),
    [
        ({"": [LOOPBACK]}, True, (), "in a browser: http://shop.localhost:8000/"),
        ({"": [LOOPBACK, OPEN]}, False, ("a.example",), "in a browser: https://a.example/ (any user name"),
        ({"": [LOOPBACK]}, False, (), "--host HOST`; or run `ssh -L 8000:localhost:8000 10.0.0.1`"),
        ({"": [OPEN]}, True, (), "`idunno config shop --host HOST`"),
        ({"shop": [OPEN]}, False, (), f"in a browser: {OPEN}/"),
        ({}, True, (), "set `http`"),
    ],
)
def test_a_page_gets_a_link_that_its_user_can_open(urls, is_local, hosts, expected):
    members = [SimpleNamespace(version="0.6.0", urls=urls, address="10.0.0.1:7000")]
    assert expected in how_to_open("shop", ModelConfig(hosts=hosts), members, members if is_local else [])
