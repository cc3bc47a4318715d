"""The proxies that may say for whom they forward a request to a web app."""

from __future__ import annotations

from functools import lru_cache
from ipaddress import IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

from idunno.base.errors import InvalidArgument

CACHED_MAX: Final = 1024
"""Addresses whose verdict is kept, since each request would otherwise parse its client's."""
ADDRESS_CHARS_MAX: Final = 64
HOPS_MAX: Final = 16
"""The entries of X-Forwarded-For that are read. No real chain of proxies is longer."""


class TrustedProxies:
    """The addresses and networks of the setting `http_trusted_proxies`. Raises InvalidArgument."""

    def __init__(self, setting: str) -> None:
        self._networks = [_network(entry.strip()) for entry in setting.split(",") if entry.strip()]
        self._is_listed = lru_cache(CACHED_MAX)(self._search)

    def __contains__(self, host: str) -> bool:
        return len(host) <= ADDRESS_CHARS_MAX and self._is_listed(host)

    def client_in(self, forwarded_for: bytes) -> str:
        """The last entry that is no trusted proxy, since the client may have written earlier ones.
        If all are trusted, the first."""
        hosts = [entry.strip().decode("latin-1") for entry in forwarded_for.split(b",")[-HOPS_MAX:]]
        return next((host for host in reversed(hosts) if host not in self), hosts[0])

    def _search(self, host: str) -> bool:
        try:
            address = ip_address(host)
        except ValueError:
            return False
        if isinstance(address, IPv6Address):  # a socket for both families reports ::ffff:10.0.0.1
            address = address.ipv4_mapped or address
        return any(address in network for network in self._networks)


def _network(entry: str) -> IPv4Network | IPv6Network:
    try:
        return ip_network(entry)
    except ValueError:
        raise InvalidArgument(
            f"{entry[:80]!r} in http_trusted_proxies is not an IP address or network: write 10.0.0.9 or 10.0.0.0/24"
        ) from None
