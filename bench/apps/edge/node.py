"""One node with a domain, and TLS clients that reach it as over a real network."""

from __future__ import annotations

import compileall
import http.client
import socket
import ssl
from pathlib import Path

from bench.cluster.release import CheckoutNode
from tests.cluster.web.given_domain import set_domain
from tests.containers.engine import write_files

PORTS = 4
BUFFER_BYTES = 32_768
SEGMENT_BYTES = 1400


class DomainNode(CheckoutNode):
    """It takes `PORTS` ports. Its directory has chain.pem, key.pem and ca.pem."""

    def __init__(self, checkout: Path, port: int) -> None:
        compileall.compile_dir(checkout / "idunno", quiet=1)
        super().__init__(checkout, port)
        self.https_port = port + 2

    def deploy(self) -> None:
        set_domain(self, self.directory, self.https_port, self.https_port + 1)
        self.key = self.json("token", "new", "--http", "bench", "--model", "*", "--rate", "1000000")["token"]

    def deploy_app(self, name: str, source: str) -> Path:
        """A sandboxed app of one process, which the source calls `app`. Returns its folder."""
        files = {"main.py": source, "requirements.txt": "", "model.toml": "processes = 1"}
        folder = write_files(self.directory / name, files)
        self.run("deploy", name, str(folder), "--web", "main:app")
        return folder

    def gateway(self) -> int:
        return self.processes("n1", "idunno.gateway.process")[0]

    def trust(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.directory / "ca.pem")


def small_socket() -> socket.socket:
    """With loopback's own buffers and packets, the kernel would take megabytes of a body."""
    raw = socket.socket()
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
    raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
    raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return raw


def connect(host: str, port: int, trust: ssl.SSLContext, timeout_s: float) -> http.client.HTTPConnection:
    client = http.client.HTTPConnection(host, port)
    client.auto_open = 0  # it would look the host up, and speak plain HTTP
    with small_socket() as raw:
        raw.settimeout(timeout_s)
        raw.connect(("127.0.0.1", port))
        client.sock = trust.wrap_socket(raw, server_hostname=host)
    return client
