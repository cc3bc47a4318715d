# The certificate with which the gateway serves other machines.
#
# Rule 1: certificates of public authorities are renewed every few weeks, under the same name. So
#         the files are read again when they have changed. While they do not fit, the old one stays.
from __future__ import annotations

import asyncio
import logging
import os
import ssl
from typing import Final

from idunno.base.descriptors import write
from idunno.base.memory_files import memory_file
from idunno.wire.certificates import fingerprint, make_ca

log = logging.getLogger("idunno.gateway")

LOOK_S: Final = 30.0


def http_context(certificate: str, key: str, protocol: str = "http/1.1") -> ssl.SSLContext:
    """Raises OSError (ssl.SSLError too) for files that are no certificate with its key."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2  # 1.3 is what the nodes speak; many programs are older
    context.set_alpn_protocols([protocol])
    context.load_cert_chain(certificate, key)
    return context


def own_context() -> tuple[ssl.SSLContext, bytes]:
    """For the gateways of other nodes: a new certificate that signs itself, and its fingerprint.
    Its key is never on a disk. Raises OSError."""
    certificate, key = make_ca()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version, context.num_tickets = ssl.TLSVersion.TLSv1_3, 0
    file = memory_file("idunno-gateway")
    try:
        write(file, 0, [certificate, key])
        context.load_cert_chain(f"/proc/self/fd/{file}")
    finally:
        os.close(file)
    return context, fingerprint(certificate)


async def follow(context: ssl.SSLContext, certificate: str, key: str) -> None:
    """Let new connections see the files' present content."""
    seen = _changed(certificate, key)
    while True:
        await asyncio.sleep(LOOK_S)
        now = _changed(certificate, key)
        if now == seen:
            continue
        try:
            http_context(certificate, key)  # a failure half-way must not leave half a pair in use
            context.load_cert_chain(certificate, key)
        except OSError as error:
            log.warning("new certificate for HTTP is not used", extra={"path": certificate, "error": str(error)})
        else:
            log.info("new certificate for HTTP", extra={"path": certificate})
            seen = now


def _changed(*paths: str) -> list[int]:
    found = []
    for path in paths:
        try:
            found.append(os.stat(path).st_mtime_ns)
        except OSError:  # it is being replaced
            found.append(0)
    return found
