# The certificate with which the gateway serves other machines.
#
# Rule 1: certificates of public authorities are renewed every few weeks, under the same name. So
#         the files are read again when they have changed. While they do not match, the old one
#         stays.
from __future__ import annotations

import logging
import os
import ssl

from idunno.base.descriptors import closing_descriptor, write
from idunno.base.memory_files import memory_file
from idunno.wire.certificates import fingerprint, make_ca

log = logging.getLogger("idunno.gateway")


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
    with closing_descriptor(memory_file("idunno-gateway")) as file:
        write(file, 0, [certificate, key])
        context.load_cert_chain(f"/proc/self/fd/{file}")
    return context, fingerprint(certificate)


def following_context(certificate: str, key: str, protocol: str = "http/1.1") -> ssl.SSLContext:
    """As http_context, but each new connection gets what the files hold then."""
    seen = _changed(certificate, key)
    first = current = http_context(certificate, key, protocol)

    def choose(connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, context: object) -> None:
        nonlocal seen, current
        if (now := _changed(certificate, key)) != seen:
            seen = now
            try:
                current = http_context(certificate, key, protocol)
            except OSError as error:
                log.warning("new HTTP certificate rejected", extra={"path": certificate, "error": str(error)})
            else:
                log.info("new HTTP certificate loaded", extra={"path": certificate})
        connection.context = current

    first.sni_callback = choose  # it is also called for a client that sends no name
    return first


def _changed(*paths: str) -> list[tuple[int, int]]:
    found = []
    for path in paths:
        try:
            status = os.stat(path)
            found.append((status.st_ino, status.st_ctime_ns))  # also changed by a chmod that makes it readable
        except OSError:  # it is being replaced
            found.append((0, 0))
    return found
