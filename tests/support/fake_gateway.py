# The gateway's routes over fake models, without a network.
from __future__ import annotations

import json
from typing import Any

from idunno.features.batches.routes.routes import BatchRoutes
from idunno.features.durable.routes import DurableRoutes
from idunno.gateway.access.access import Access
from idunno.gateway.access.clients import UserClients, no_node
from idunno.gateway.access.core.keys import Keys
from idunno.gateway.http.guard import Guard
from idunno.gateway.http.memory import Memory
from idunno.gateway.http.router import Router
from idunno.gateway.http.site import Site
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.reader_process import read_here
from idunno.gateway.server import own_routes
from tests.support.fake_models import FakePredictions
from tests.unit.gateway.transport import Client


class World:
    """A server, and one client of it."""

    def __init__(self, *, holds: bool = False, read_large=read_here) -> None:
        self.now = 100.0
        self.predictions = FakePredictions(holds=holds)
        models = self.models = InferenceService(self.predictions, lambda: self.now)
        access = Access(Keys(), lambda: self.now, lambda client, server: None)
        router = Router(
            own_routes(
                models,
                UserClients(access, no_node),
                DurableRoutes(access, no_node),
                BatchRoutes(models, access, no_node),
                read_large,
            ),
            Guard(["gpu-box"]),
        )
        self.site = Site(router, Memory(10**9), lambda: self.now)
        self.site.connections_max = 10
        self.client = Client(self.site)

    def send(self, method: str, path: str, body: bytes = b"", **headers: str) -> None:
        lines = {"host": "127.0.0.1:8000", "content-length": str(len(body))}
        lines |= {name.replace("_", "-"): value for name, value in headers.items()}
        head = "".join(f"{name}: {value}\r\n" for name, value in lines.items())
        self.client.send(f"{method} {path} HTTP/1.1\r\n{head}\r\n".encode() + body)

    def ask(self, method: str, path: str, body: bytes = b"", **headers: str) -> tuple[int, Any]:
        """The status and JSON of the answer."""
        self.client.transport.written.clear()
        self.send(method, path, body, **headers)
        ((status, said, answer),) = self.client.answers()
        assert said["content-type"] == "application/json"
        return status, json.loads(answer)
