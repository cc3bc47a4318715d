# Probes this node's own HTTP addresses for `idunno doctor`.
#
# Rule 1: the system accepts connections whether a gateway runs or not, so only a response counts.
#         Any response does: an address for other machines refuses a request without a key.
from __future__ import annotations

import asyncio
import ssl
from ipaddress import ip_address
from typing import Final

from idunno.base.os_errors import reason
from idunno.gateway.control.messages import Address
from idunno.plugins.protocols.registry import GRPC

TIMEOUT_S: Final = 7.0
"""The first gateway may have to start for it. A step of the check has 10 s."""
HTTP_REQUEST: Final = b"GET /healthz HTTP/1.1\r\n\r\n"
"""It lacks a Host header, so the gateway itself refuses it, and no web app gets it."""
GRPC_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


async def why_silent(host: str, port: int, address: Address) -> str:
    """Why the socket that is bound to `host` and `port` gives no response; "" if it gives one."""
    if ip_address(host).is_unspecified:
        host = "::1" if ":" in host else "127.0.0.1"
    tls = None
    if address.is_open:  # the socket is this node's own, and nothing secret is sent
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    try:
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, port, ssl=tls)
            try:
                writer.write(GRPC_PREFACE if address.protocol == GRPC else HTTP_REQUEST)
                return "" if await reader.read(1) else "the connection was closed without a response"
            finally:
                writer.transport.abort()
    except TimeoutError:
        return f"no response within {TIMEOUT_S:g} s"
    except OSError as error:
        return reason(error)
