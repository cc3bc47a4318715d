"""A domain with a given wildcard certificate, for a cluster on loopback."""

from __future__ import annotations

import socket
from unittest.mock import patch

from idunno.wire import certificates
from idunno.wire.calls import Role

DOMAIN = "ml.test"


def resolving_to_loopback():
    """In this process, and without a name server."""
    resolve = socket.getaddrinfo
    return patch("socket.getaddrinfo", lambda host, *more, **named: resolve("127.0.0.1", *more, **named))


def write_certificate(folder):
    """Writes chain.pem, key.pem and a new ca.pem. Returns their options of `domain set`."""
    ca, ca_key = certificates.make_ca()
    key, request = certificates.make_key_and_csr(DOMAIN)
    nameless = certificates.sign(ca, ca_key, request, common_name=DOMAIN, role=Role.NODE)
    chain = certificates.sign_for_hosts(ca, ca_key, nameless, [DOMAIN, f"*.{DOMAIN}"])
    for name, pem in {"ca": ca, "chain": chain, "key": key}.items():
        (folder / f"{name}.pem").write_bytes(pem)
    return f"--certificate={folder}/chain.pem", f"--key={folder}/key.pem"


def set_domain(cluster, folder, https_port, http_port):
    """Writes chain.pem, key.pem and a new ca.pem into the folder."""
    files = write_certificate(folder)
    with resolving_to_loopback():
        cluster.look("domain", "set", DOMAIN, *files, f"--https-port={https_port}", f"--http-port={http_port}")
