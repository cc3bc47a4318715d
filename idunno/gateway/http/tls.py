# The certificate with which the gateway serves other machines.
#
# Rule 1: certificates of public authorities are renewed every few weeks, under the same name. So
#         the files are read again when they have changed. While they do not match, the old one
#         stays.
from __future__ import annotations

import logging
import os
import ssl
from collections.abc import Callable, Mapping
from typing import Final

from idunno.base.descriptors import closing_descriptor, write
from idunno.base.memory_files import memory_file
from idunno.wire.certificates import fingerprint, make_ca

log = logging.getLogger("idunno.gateway")

type Protocols = tuple[str, ...]
"""Those that a handshake offers, the preferred first."""
HTTP_1: Final = ("http/1.1",)
HTTP_2: Final = ("h2",)


def http_context(certificate: str, key: str, protocols: Protocols = HTTP_1) -> ssl.SSLContext:
    """Raises OSError (ssl.SSLError too) for files that are not a certificate and its key."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2  # 1.3 is what the nodes speak; many programs are older
    context.set_alpn_protocols(protocols)
    context.load_cert_chain(certificate, key)
    return context


def memory_context(pem: str, protocols: Protocols = HTTP_1) -> ssl.SSLContext:
    """As http_context, for a chain and its key that must not be on a disk."""
    with closing_descriptor(memory_file("idunno-gateway")) as file:
        write(file, 0, [pem.encode()])
        return http_context(f"/proc/self/fd/{file}", f"/proc/self/fd/{file}", protocols)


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


class NamedCertificates:
    """The domain's certificates. Each is loaded at its first use, since a thousand take a second.
    Their keys are never on a disk."""

    def __init__(self) -> None:
        self._pems: dict[str, str] = {}  # by name, which may be a wildcard
        self._contexts: dict[tuple[str, Protocols], ssl.SSLContext | None] = {}  # by PEM

    def change(self, pems: Mapping[str, str | None]) -> None:
        """Replace all. None keeps the certificate of that name."""
        self._pems = {name: pem or self._pems[name] for name, pem in pems.items()}
        kept = set(self._pems.values())
        self._contexts = {key: context for key, context in self._contexts.items() if key[0] in kept}

    def find(self, name: str, protocols: Protocols = HTTP_1) -> ssl.SSLContext | None:
        pem = self._pems.get(name) or self._pems.get(f"*.{name.partition('.')[2]}", "")
        if pem and (pem, protocols) not in self._contexts:
            try:
                self._contexts[pem, protocols] = memory_context(pem, protocols)
            except OSError as error:
                log.warning("certificate of the domain not loaded", extra={"host": name, "error": str(error)})
                if isinstance(error, ssl.SSLError):  # unlike a lack of descriptors, that lasts
                    self._contexts[pem, protocols] = None
        return self._contexts.get((pem, protocols))


def following_context(
    certificate: str,
    key: str,
    protocols: Protocols = HTTP_1,
    by_name: Callable[[str, Protocols], ssl.SSLContext | None] = lambda name, protocols: None,
    is_app_host: Callable[[str], bool] = lambda name: False,
) -> ssl.SSLContext:
    """As http_context, but each new connection gets what the files hold then, unless `by_name` has
    a context for the name that it asks for. An app's host also gets HTTP/2."""
    with_http_2 = HTTP_2 + HTTP_1 if protocols == HTTP_1 else protocols

    def load() -> dict[Protocols, ssl.SSLContext]:
        return {offered: http_context(certificate, key, offered) for offered in {protocols, with_http_2}}

    seen, current = _changed(certificate, key), load()
    first = current[protocols]

    def choose(connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, context: object) -> None:
        nonlocal seen, current
        if (now := _changed(certificate, key)) != seen:
            seen = now
            try:
                current = load()
            except OSError as error:
                log.warning("new HTTP certificate rejected", extra={"path": certificate, "error": str(error)})
            else:
                log.info("new HTTP certificate loaded", extra={"path": certificate})
        name = (name or "").lower().rstrip(".")
        offered = with_http_2 if is_app_host(name) else protocols
        connection.context = by_name(name, offered) or current[offered]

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
