"""The routes below /v1, with the test in the place of the channel and the model."""

from __future__ import annotations

import json
from collections import defaultdict
from types import SimpleNamespace

import msgspec

from idunno.gateway.channels.channel import _split_response, finish
from idunno.gateway.inference.core.request import RoundTrip
from idunno.gateway.protocols.openai.routes import PREFIX
from idunno.models import openai
from idunno.models.openai import WAIT, Reply
from idunno.models.signature import Signature
from idunno.plugins.protocols.chat_apis.errors import refusal
from idunno.runner.calls import CallServer
from idunno.runner.interface import calls
from tests.support.fake_gateway import World
from tests.unit.gateway.transport import Client


def new_process():
    return CallServer(lambda: SimpleNamespace(inner=SimpleNamespace(slots=None), signature=Signature("", (), ())), None)


class Api(World):
    """The model `words`, whose handler yields what the test feeds it, and returns at a Reply."""

    def __init__(self):
        super().__init__(holds=True)
        self.site.below = PREFIX, refusal
        route = self.predictions.routes["words"]
        endpoints = openai.CHAT, openai.TRANSCRIPTIONS
        signature = msgspec.structs.replace(route.signature, endpoints=endpoints, source="hf:Org/Words@abc")
        self.predictions.routes["words"] = msgspec.structs.replace(
            route, signature=signature, owner="ana", owner_is_admin=True
        )
        self.process, self.calls, self.fed, self.closed = new_process(), {}, defaultdict(list), []

    def handler(self, call):
        user = call.body.get("user", "")
        self.calls[user] = call
        try:
            while not isinstance(step := self.fed[user].pop(0) if self.fed[user] else WAIT, Reply):
                if isinstance(step, Exception):
                    raise step
                yield step
            return step
        finally:
            self.closed.append(user)

    def feed(self, *steps, user=""):
        self.fed[user] += steps
        if user in self.calls:
            self.calls[user].wake()

    def post(self, path=openai.CHAT, **body):
        client, content = Client(self.site), json.dumps({"model": "words", **body}).encode()
        head = b"POST /v1/%b HTTP/1.1\r\nhost: localhost\r\ncontent-length: %d\r\n\r\n" % (path.encode(), len(content))
        client.send(head + content)
        return client

    def pending(self):
        return [step for step in self.predictions.asked if not step.finished]

    def serve(self, *, is_lost=False):
        for step in self.pending():
            outcome = self.serve_step(step)
            if not is_lost:
                finish(step, outcome)

    def serve_step(self, step):
        request, step.trip = step.content.message, RoundTrip(0.0, process=7)
        response, parts = self.process.serve(request, memoryview(step.content.content))
        return _split_response(response, b"".join(parts), 1, 3)[0]


def served(monkeypatch):
    monkeypatch.setattr(calls, "SLICE_S", 1.0)  # no step is left for the next poll on a busy machine
    monkeypatch.setattr(calls.threading.Event, "wait", lambda event, seconds: False)
    api = Api()
    monkeypatch.setattr("idunno.runner.calls._handler", lambda model, chosen: api.handler)
    return api


def events(client):
    lines = bytes(client.transport.written).splitlines()
    return [line.removeprefix(b"data: ").decode() for line in lines if line.startswith(b"data: ")]
