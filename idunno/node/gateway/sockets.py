# The sockets on which the gateway listens. The node opens
# them, so that they outlive a gateway.
from __future__ import annotations

import errno
import logging
import socket
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from ipaddress import ip_address
from typing import Final

from idunno.base.errors import Conflict
from idunno.base.os_errors import reason
from idunno.node.directory.config import CONFIG_FILE, HttpAddress, http_addresses
from idunno.node.system.bind_host import bind_host, is_loopback
from idunno.sandbox.host.port_claims import KEYLESS, PortClaimed, claimed

log = logging.getLogger("idunno.gateway")

TRIED: Final = 100
"""Ports, one after the other."""
BACKLOG: Final = 1024
"""Connections that wait while a gateway is being started."""


def listen(http: str, claims: ExitStack | None = None) -> list[socket.socket]:
    """Open the sockets for the setting `http`. Raises Conflict if a port is taken.

    `claims` gets those on the ports of loopback addresses; None: these require keys.
    """
    found: list[socket.socket] = []
    try:
        for address in _to_bind(http_addresses(http)):
            found.append(_listen(address, claims))
    except BaseException:
        for listener in found:
            listener.close()
        raise
    return found


def addresses(listeners: list[socket.socket], reached: str = "") -> list[str]:
    """HOST:PORT of each, for display. `reached`: this machine's host, for a socket at all
    addresses."""
    found = []
    for listener in listeners:
        host, port = listener.getsockname()[:2]
        host = reached if ip_address(host).is_unspecified and reached else host
        found.append(f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
    return found


def is_open(listener: socket.socket) -> bool:
    """Whether other machines reach it. What it is bound to counts: a name may mean anything."""
    return not ip_address(listener.getsockname()[0].partition("%")[0]).is_loopback


def _to_bind(listed: list[HttpAddress]) -> Iterator[HttpAddress]:
    """A name is not widened to all addresses if it needs no key, or if that would take the port of
    another entry."""
    ports = Counter(address.port for address in listed)
    for address in listed:
        is_literal = address.public or ports[address.port] > 1
        yield address if is_literal else address._replace(host=bind_host(address.host))


def loopback_warnings(node: str, http: str, listeners: list[socket.socket]) -> list[str]:
    """A line for each host name that is bound to loopback, though it does not mean that."""
    return [
        f"other machines cannot reach {address} of {node}, where that name resolves to loopback: write its IP address in "
        f"`http` of {CONFIG_FILE}"
        for address, listener in zip(http_addresses(http), listeners, strict=True)
        if not is_open(listener) and not is_loopback(address.host)
    ]


def _listen(address: HttpAddress, claims: ExitStack | None) -> socket.socket:
    host, first, or_next = address[:3]
    # 0: any free port. A node must not fail for a port that nobody has chosen.
    for port in [*range(first, min(first + TRIED, 65536)), 0] if or_next else [first]:
        listener = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
        try:
            # Connections that have just ended do not hold the port. Another server does.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((host, port))
            if claims is not None and not is_open(listener):
                claims.enter_context(claimed(KEYLESS, listener.getsockname()[1]))
            listener.listen(BACKLOG)
            if port != first:
                log.warning("HTTP port is in use", extra={"port": first, "instead": listener.getsockname()[1]})
            return listener
        except OSError as error:
            listener.close()
            if isinstance(error, PortClaimed) and not or_next:
                raise Conflict(
                    f"a model on this machine may connect to port {port}, and could change the cluster there: set http in "
                    f"{CONFIG_FILE} to another port, or http_require_keys = true"
                ) from None
            if error.errno != errno.EADDRINUSE:
                raise Conflict(f"the node cannot listen for HTTP at {host}:{port}: {reason(error)}") from error
    raise Conflict(f'port {first} of {host} is taken: set http in {CONFIG_FILE} to a free one, or to "off"')
