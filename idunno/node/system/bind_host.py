"""The address to bind for a host in `listen` or `http`."""

from __future__ import annotations

import re
import socket
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from idunno.gateway.http.guard import is_address

IPV6_ADDRESSES: Final = Path("/proc/net/if_inet6")
GLOBAL_SCOPE: Final = "00"
_LOOPBACK_NAME: Final = re.compile(r"(.*\.)?(ip6-)?(localhost|loopback)[46]?(\.localdomain[46]?)?\.?|127[.0-9]+")
"""The names in a usual /etc/hosts, those of RFC 6761, and abbreviations such as 127.1."""


def bind_host(host: str) -> str:
    """`host`, or all addresses if it is a name that means something else here than to others.

    Debian and Ubuntu map a machine's own name to 127.0.1.1, cloud-init to 127.0.0.1, and systemd
    adds link-local addresses. Which address other machines get for it cannot be known here.
    """
    if is_address(host) or is_loopback(host):
        return host
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return host  # binding it fails too, and reports why
    addresses = [ip_address(one[4][0]) for one in found]
    if not any(one.is_loopback or one.is_link_local for one in addresses):
        return host
    return "::" if _has_ipv6() else "0.0.0.0"


def _has_ipv6() -> bool:
    """Whether other machines may come over IPv6. Otherwise "::" would harm, since a node that
    listens there prefers the IPv6 addresses of its peers."""
    if not IPV6_ADDRESSES.exists():
        return False
    scopes = [line.split()[3] for line in IPV6_ADDRESSES.read_text().splitlines()]
    return GLOBAL_SCOPE in scopes


def is_loopback(host: str) -> bool:
    """Whether it means loopback on every machine."""
    return ip_address(host).is_loopback if is_address(host) else bool(_LOOPBACK_NAME.fullmatch(host.lower()))
