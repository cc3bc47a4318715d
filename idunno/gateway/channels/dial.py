"""The connection to another node's gateway, for a link or for `idunno doctor`."""

from __future__ import annotations

import asyncio

from idunno.gateway.control.messages import Invitation
from idunno.wire.certificates import client_context, fingerprint
from idunno.wire.listening.shared_port import GATEWAY_MARK


async def dial_gateway(invitation: Invitation, protocol: asyncio.BaseProtocol) -> asyncio.Transport:
    """Connect `protocol` to the gateway whose certificate the invitation names. Raises OSError."""
    loop, tls = asyncio.get_running_loop(), client_context(None, None, None)
    if invitation.is_node_port:
        plain, _ = await loop.create_connection(asyncio.Protocol, invitation.host, invitation.port)
        plain.write(GATEWAY_MARK)
        transport = await loop.start_tls(plain, protocol, tls)
        if transport is None or transport.is_closing():
            raise ConnectionError("the gateway has closed the connection")
        protocol.connection_made(transport)
    else:
        transport, _ = await loop.create_connection(lambda: protocol, invitation.host, invitation.port, ssl=tls)
    certificate = transport.get_extra_info("ssl_object").getpeercert(True)
    if fingerprint(certificate) != invitation.fingerprint:
        transport.abort()
        raise ConnectionError("the certificate is not that of the node's gateway")
    return transport
