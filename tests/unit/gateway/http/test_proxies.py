"""Which proxies are trusted, and whom they forward for."""

import pytest

from idunno.base.errors import InvalidArgument
from idunno.gateway.http.proxies import TrustedProxies

PROXIES = TrustedProxies("10.0.0.0/24, 192.0.2.9,fd00::/8")


def test_only_the_named_addresses_and_networks_are_trusted():
    trusted = ["10.0.0.200", "192.0.2.9", "fd00::1", "::ffff:10.0.0.1"]
    others = ["10.0.1.1", "192.0.2.90", "127.0.0.1", "::1", "unknown", ""]
    assert [host for host in trusted + others if host in PROXIES] == trusted
    assert "127.0.0.1" not in TrustedProxies("")


@pytest.mark.parametrize(
    ("header", "client"),
    [
        (b"192.0.2.1", "192.0.2.1"),
        (b"192.0.2.2, 192.0.2.1, 10.0.0.3,192.0.2.9", "192.0.2.1"),
        (b"10.0.0.4, 10.0.0.3", "10.0.0.4"),
        (b"192.0.2.1, ", ""),
    ],
)
def test_the_client_is_the_last_address_before_the_trusted_proxies(header, client):
    assert PROXIES.client_in(header) == client


@pytest.mark.parametrize("setting", ["*", "proxy.example.com", "10.0.0.9:443", "10.0.0.9/8", "10.0.0.0/33"])
def test_anything_else_in_the_setting_is_refused(setting):
    with pytest.raises(InvalidArgument, match="http_trusted_proxies"):
        TrustedProxies(setting)
