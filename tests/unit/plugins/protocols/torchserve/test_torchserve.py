# An address that answers as TorchServe. Statuses and types of errors are those of its release 0.12.
from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.gateway.control.messages import Address
from idunno.gateway.inference.core.request import Outputs
from idunno.gateway.server import HttpServer
from tests.support.fake_models import FakePredictions
from tests.unit.gateway.transport import Client

ROW = "[7, 1, 2, 3]"


def ask(models, method, path, body="", returned=None):
    client = Client(HttpServer(models, address=Address("torchserve"))._site)
    client.send(f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
    if returned is not None:
        models.asked[-1].done(Outputs(3, (returned,)))
    ((status, headers, content),) = client.answers()
    return status, json.loads(content) if headers["content-type"] == "application/json" else content


def refused(*request):
    status, said = ask(*request)
    assert said["code"] == status
    return status, said["type"]


async def test_ping_list_and_prediction():
    models = FakePredictions()
    assert ask(models, "GET", "/ping") == (200, {"status": "Healthy"})
    listed = ask(models, "GET", "/models")[1]["models"]
    assert [one["modelName"] for one in listed] == ["digits", "steps", "sum", "tokens", "words"]
    for method in ("POST", "PUT"):
        assert ask(models, method, "/predictions/digits", ROW) == (200, {"label": 7, "scores": [1, 2, 3]})


async def test_a_version_is_that_of_the_archive():
    models = FakePredictions()
    assert ask(models, "POST", "/predictions/digits/3.0", ROW)[0] == 200
    route = models.routes["digits"]
    models.routes["digits"] = replace(route, signature=replace(route.signature, stated_version="1.0"))
    assert ask(models, "POST", "/predictions/digits/1.0", ROW)[0] == 200
    assert models.asked[-1].version == 3
    assert refused(models, "POST", "/predictions/digits/3.0", ROW) == (404, "ModelVersionNotFoundException")


@pytest.mark.parametrize(
    ("returned", "answer"),
    [(b'"a\\nb"', b"a\nb"), (b'{"b64":"/wA="}', b"\xff\0"), (b'{"b64":"/wA=","n":1}', {"b64": "/wA=", "n": 1})],
)
async def test_texts_and_bytes_come_as_they_are(returned, answer):
    assert ask(FakePredictions(holds=True), "POST", "/predictions/digits", ROW, returned) == (200, answer)


async def test_errors():
    models = FakePredictions()
    assert refused(models, "POST", "/predictions/cats", ROW) == (404, "ModelNotFoundException")
    assert refused(models, "GET", "/v2") == (404, "ResourceNotFoundException")
    models.error = ModelFailed("no")
    assert refused(models, "POST", "/predictions/digits", ROW) == (503, "InternalServerException")
