from __future__ import annotations

import os
import socket
import threading
from contextlib import suppress
from urllib.parse import urlsplit

import pytest

from idunno.plugins.connectors.s3 import backups, buckets, store
from tests.connectors import seaweed
from tests.connectors.s3.mock_aws import TABLE, MockAws


class Line:
    """Passes connections on to the server. `on_bytes(count)` is called as bytes pass in either
    direction, and breaks that connection if it returns true."""

    def __init__(self, endpoint):
        self._server = ("127.0.0.1", urlsplit(endpoint).port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self.count, self.connections, self.on_bytes = 0, 0, lambda count: False
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with suppress(OSError):
            while True:
                near, far = self._listener.accept()[0], socket.create_connection(self._server)
                self.connections += 1
                for pair in ((near, far), (far, near)):
                    threading.Thread(target=self._pass, args=pair, daemon=True).start()

    def _pass(self, source, target):
        with suppress(OSError):
            while content := source.recv(1 << 16):
                self.count += len(content)
                if self.on_bytes(self.count):
                    break
                target.sendall(content)
        for end in (source, target):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        source.close()

    def close(self):
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()


@pytest.fixture
def aws(monkeypatch, tmp_path):
    """Every service's endpoint is the mock, and a part has 1,000 bytes."""
    for name in filter(seaweed.is_foreign, list(os.environ)):
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(buckets, "RETRY_S", 0)
    monkeypatch.setattr(store, "PART_BYTES", 1000)
    monkeypatch.setattr(backups, "PART_BYTES", 1000)
    with MockAws() as server:
        for name, value in seaweed.environment(server.endpoint).items():
            monkeypatch.setenv(name, value)
        server.objects["lake/customers/a.csv"] = TABLE
        yield server


@pytest.fixture
def line(s3, s3_server, monkeypatch):
    """The client reaches the server through it, and soon gives up."""
    found = Line(s3_server.endpoint)
    monkeypatch.setenv("AWS_ENDPOINT_URL", seaweed.environment(found.endpoint)["AWS_ENDPOINT_URL"])
    monkeypatch.setattr(buckets, "RETRY_S", 0.2)
    yield found
    found.close()
