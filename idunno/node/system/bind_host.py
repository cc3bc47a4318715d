"""The address to bind for a host in `listen` or `http`."""

from __future__ import annotations

import re
import socket
from ipaddress import ip_address
from typing import Final

from idunno.gateway.http.guard import is_address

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
    except (OSError, UnicodeError):
        return host  # binding it fails too, and reports why
    addresses = [ip_address(one[4][0]) for one in found]
    if not any(one.is_loopback or one.is_link_local for one in addresses):
        return host
    return "0.0.0.0" if any(one.version == 4 for one in addresses) else "::"


def is_loopback(host: str) -> bool:
    """Whether it means loopback on every machine."""
    return ip_address(host).is_loopback if is_address(host) else bool(_LOOPBACK_NAME.fullmatch(host.lower()))
