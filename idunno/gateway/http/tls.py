# The certificate with which the gateway serves other machines.
#
# Rule 1: certificates of public authorities are renewed every few weeks, under the same name. So
#         the files are read again when they have changed. While they do not match, the old one
#         stays.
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

POLL_S: Final = 30.0


def http_context(certificate: str, key: str, protocol: str = "http/1.1") -> ssl.SSLContext:
    """Raises OSError (ssl.SSLError too) for files that are not a certificate and its key."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2  # 1.3 is what the nodes speak; many programs are older
    context.set_alpn_protocols([protocol])
    context.load_cert_chain(certificate, key)
    return context


def own_context() -> tuple[ssl.SSLContext, bytes]:
    """For the gateways of other nodes: a new self-signed certificate, and its fingerprint.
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


async def reload_on_change(context: ssl.SSLContext, certificate: str, key: str) -> None:
    """Reload the certificate for new connections whenever the files change."""
    seen = _changed(certificate, key)
    while True:
        await asyncio.sleep(POLL_S)
        now = _changed(certificate, key)
        if now == seen:
            continue
        try:
            http_context(certificate, key)  # a failure half-way must not leave half a pair in use
            context.load_cert_chain(certificate, key)
        except OSError as error:
            log.warning("new HTTP certificate rejected", extra={"path": certificate, "error": str(error)})
        else:
            log.info("new HTTP certificate loaded", extra={"path": certificate})
            seen = now


def _changed(*paths: str) -> list[int]:
    found = []
    for path in paths:
        try:
            found.append(os.stat(path).st_mtime_ns)
        except OSError:  # it is being replaced
            found.append(0)
    return found
