# A Redis server, certificates, and a proxy that stands between a client and its broker.
from __future__ import annotations

import datetime
import ipaddress
import socket
import socketserver
import threading
import time
from contextlib import contextmanager, suppress

import redis
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from idunno.base.errors import Unavailable
from idunno.features.streams.api import StreamSpec
from tests.cluster.harness import free_ports
from tests.connectors.servers import Server, program

PASSWORD = "correct horse"


def spec(source, **changes):
    return StreamSpec(
        **{"name": "s", "model": "m", "target": "", "dead_letters": "", "group": "g"} | changes, source=source
    )


def persist(call, *arguments):
    """As a stream repeats a call."""
    deadline = time.monotonic() + 30
    while True:
        try:
            return call(*arguments)
        except Unavailable:
            if time.monotonic() > deadline:
                raise


def take(consumer, count):
    found, deadline = [], time.monotonic() + 30
    while len(found) < count:
        assert time.monotonic() < deadline, f"{len(found)} of {count} messages"
        found += persist(consumer.poll, count - len(found), 0.1)
    return found


def values(messages):
    return [message.value for message in messages]


def make_certificate(folder, name, address="127.0.0.1"):
    """Self-signed. Returns the paths of the certificate and its key."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    subject, day = x509.Name.from_rfc4514_string(f"CN={name}"), datetime.timedelta(1)
    certificate = (
        x509.CertificateBuilder(subject, subject, key.public_key(), 1, now - day, now + day)
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))]), False)
        .sign(key, hashes.SHA256())
    )
    pem, paths = serialization.Encoding.PEM, (folder / f"{name}.pem", folder / f"{name}.key")
    paths[0].write_bytes(certificate.public_bytes(pem))
    paths[1].write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
    return paths


class Redis(Server):
    """With the interface of MockKafka. It keeps its data when it is killed."""

    def __init__(self, folder, *options, durable=True):
        port = free_ports(1)
        command = [program("redis-server"), "--bind", "127.0.0.1", "--port", port, "--dir", folder, "--save", ""]
        keep = ["--appendonly", "yes", "--appendfsync", "no"] if durable else []
        super().__init__([*command, *keep, *options], port, folder / "redis.log")
        self.client = redis.Redis("127.0.0.1", port, protocol=2)

    def url(self, stream):
        return f"redis://127.0.0.1:{self.port}/{stream}"

    def create(self, stream, partitions=1):
        pass

    stop = Server.kill


@contextmanager
def proxy(port, relay):
    """Calls `relay(client, upstream)` for each connection. Yields its own port."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with suppress(OSError), socket.create_connection(("127.0.0.1", port)) as upstream:
                relay(self.request, upstream)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
