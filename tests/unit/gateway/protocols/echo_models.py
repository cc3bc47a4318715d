"""A gateway whose models record what they get."""

from __future__ import annotations

import json

from msgspec.structs import replace

from idunno.gateway.control.messages import Address
from idunno.gateway.inference.core.request import Outputs, Tensor
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.server import HttpServer
from idunno.models import options
from idunno.models.signature import Parameter, Signature, TensorSpec
from tests.support.fake_models import FakePredictions
from tests.unit.gateway.transport import Client

ECHO = Signature(
    "python",
    (TensorSpec("text", "text", (None,), 0, "text"),),
    (TensorSpec("output", "text", (None,), 0),),
    parameters=(Parameter("k", "int"), Parameter("timeout", "int")),
    has_all_parameters=True,
)
TENSORS = {"inputs": [{"name": "text", "datatype": "BYTES", "shape": [1], "data": ["aGk="]}]}


class Models(FakePredictions):
    """Each responds "ok". `got` has the model, options and body of each request."""

    def __init__(self, **signatures):
        super().__init__()
        for name, signature in ({"echo": ECHO} | signatures).items():
            self.routes[name] = replace(self.routes["words"], model=name, signature=signature)
        self.service, self.got, self.value = InferenceService(self, lambda: 0.0), [], b'"ok"'

    def _answer(self, prediction):
        if self.error is not None:
            raise self.error
        content = prediction.content
        self.got.append((prediction.model, options.decode(content.options), getattr(content, "content", None)))
        return Outputs(3, (self.value,), (Tensor("output", "text", (1,), b'["ok"]'),))

    def ask(self, path, body=None, headers="", protocol=""):
        client = Client(HttpServer(self, address=Address(protocol), service=self.service)._site)
        method, text = ("GET", "") if body is None else ("POST", body if isinstance(body, str) else json.dumps(body))
        head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {len(text)}\r\n\r\n"
        client.send((head + text).encode())
        ((status, self.headers, content),) = client.answers()
        return status, json.loads(content) if content.startswith(b"{") else content
