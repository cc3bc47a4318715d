# /openapi.json with its examples, and the files of /docs.
from __future__ import annotations

import base64
import io
import json

import pytest
from msgspec.structs import replace
from PIL import Image

from idunno.gateway.control.messages import Address
from idunno.gateway.http import config
from idunno.gateway.protocols.native import docs, examples
from idunno.gateway.server import HttpServer
from idunno.models.columns import samples_of
from idunno.models.signature import Column, Parameter, Signature, TensorSpec
from idunno.runner.adapters.signature import DEFAULT_INPUTS
from idunno.runner.signatures.example import _start_of
from tests.support.fake_gateway import World
from tests.support.fake_models import MODELS, FakePredictions
from tests.unit.gateway.transport import Client


def of_model(document, name):
    return document["paths"][f"/models/{name}"]["post"]


@pytest.mark.parametrize("name", ["digits", "words", "tokens", "sum"])
def test_the_example_of_a_model_is_answered(name):
    world = World()
    (kind, body), *_ = of_model(world.ask("GET", "/openapi.json")[1], name)["requestBody"]["content"].items()
    status, answer = world.ask("POST", f"/models/{name}", json.dumps(body["example"]).encode(), content_type=kind)
    assert (status, len(answer["outputs"])) == (200, 1)


@pytest.mark.slow
def test_the_document_is_valid_and_has_what_is_deployed():
    from openapi_spec_validator import OpenAPIV31SpecValidator  # slow to import

    world = World()
    routes, parameters = (
        world.predictions.routes,
        (Parameter("labels", "list[str]", required=True), Parameter("k", "int")),
    )
    signature = replace(
        routes["words"].signature, endpoints=("embeddings", "audio/transcriptions"), parameters=parameters
    )
    routes["words"] = replace(routes["words"], signature=signature)
    _, document = world.ask("GET", "/openapi.json")
    OpenAPIV31SpecValidator(document).validate()
    assert [path for path in document["paths"] if path.startswith("/models/") and "{" not in path] == [
        f"/models/{name}" for name in sorted(MODELS)
    ]
    assert [one.get("example") for one in of_model(document, "words")["parameters"]] == ['["a"]', None]
    assert "202" in of_model(document, "words")["responses"]
    embeddings = document["paths"]["/v1/embeddings"]["post"]["requestBody"]["content"]["application/json"]
    assert [one["value"]["model"] for one in embeddings["examples"].values()] == ["words"]
    assert document["components"]["securitySchemes"]["key"]["scheme"] == "bearer"
    assert list(document["paths"]["/metrics"]["get"]["responses"]["200"]["content"]) == ["text/plain"]


AGE, CITY = TensorSpec("age", "float64", (None,), 0), TensorSpec("city", "text", (None, 1), 0)


@pytest.mark.parametrize(
    ("inputs", "more", "expected"),
    [
        ((AGE, CITY), {"samples": {"city": "Oslo"}}, [{"age": 1, "city": "Oslo"}]),
        ((TensorSpec("x", "float32", (None, 2), 0, columns=("a", "b")),), {}, [{"a": 1, "b": 1}]),
        ((DEFAULT_INPUTS["frame"],), {"schema": (Column("day", "datetime", "%d.%m.%Y"),)}, [{"day": "31.01.2025"}]),
        ((DEFAULT_INPUTS["texts"],), {}, ["Hello, world."]),
        ((DEFAULT_INPUTS["values"],), {"example": "a,b\nada@x.org,2\n"}, [{"a": "Hello, world.", "b": 1}]),
        ((DEFAULT_INPUTS["values"],), {"example": "ada@x.org,7\nbea@x.org,2\n"}, ["Hello, world."]),
        ((DEFAULT_INPUTS["values"],), {"example": '[{"a": {"b": [2.5], "ada@x.org": 3}}]'}, [{"a": {"b": [1.0]}}]),
        ((AGE, CITY), {"example": '[{"age": 36, "city": "Ulm", "mail": "a"}]'}, [{"age": 1, "city": "Hello, world."}]),
        ((AGE, CITY), {"samples": {"age": 36}, "mlflow_version": "3"}, [{"age": 1, "city": "Hello, world."}]),
        ((TensorSpec("x", "float32", (None, 1000, 1000), 0),), {}, None),
        ((TensorSpec("x", "float32", (None, 20_000, 0), 0),), {}, None),
    ],
)
def test_an_example_follows_the_signature(inputs, more, expected):
    assert examples.body(Signature("python", inputs, (), **more)) == expected


def test_the_example_for_images_is_one():
    (row,) = examples.body(Signature("python", (DEFAULT_INPUTS["images"],), ()))
    assert Image.open(io.BytesIO(base64.b64decode(row["b64"]))).getpixel((31, 31)) == 128


def test_a_sample_is_a_short_value_that_is_not_missing():
    known = {"city": {"NA", "Oslo", "A" * 999}, "zip": [float("nan"), 10115], "none": [None, b"a", 10**400]}
    assert samples_of(known) == {"city": "Oslo", "zip": 10115}


@pytest.mark.parametrize(
    ("name", "content", "start"),
    [
        ("a.csv", b'a,b\n"x\ny",1\nz,2\n', 'a,b\n"x\ny",1\n'),
        ("a.csv", b"a\n" + b"x" * 20_000, ""),
        ("a.jsonl", b'{"a": 1}\n{"a": 2}\n', '[{"a": 1}]'),
        ("a.json", b"[[1, 2], [3, 4]]", "[[1,2]]"),
        ("a.json", b"[1, 2]", "[1,2]"),
        ("a.csv.gz", b"\x1f\x8b\n", ""),
        ("a.parquet", b"PAR1\n", ""),
    ],
    ids=range(7),
)
def test_of_a_models_own_example_only_the_first_row_is_stored(tmp_path, name, content, start):
    (tmp_path / name).write_bytes(content)
    assert _start_of(tmp_path / name) == start


def test_routes_that_an_address_adds_are_left_out():
    client = Client(HttpServer(FakePredictions(), address=Address("mlflow:digits"))._site)
    client.send(b"GET /openapi.json HTTP/1.1\r\nhost: localhost\r\n\r\n")
    assert client.answers()[0][0] == 200


def test_docs_serves_only_its_own_files():
    world = World()
    for name in (*docs.OWN_FILES, *docs.LIBRARY_FILES, "..%2Fdocs.py", "LICENSE"):
        world.send("GET", f"/docs/{name}")
    assert [status for status, _, _ in world.client.answers()] == [200] * 5 + [404] * 2


def test_strangers_who_do_not_read_their_files_leave_room_for_requests(monkeypatch):
    monkeypatch.setattr(config, "MEMORY_BYTES_MAX", config.BODY_BYTES_MAX)
    site = HttpServer(FakePredictions(), address=Address(is_open=True))._site
    client = Client(site)
    client.connection.pause_writing()
    client.send(b"GET /docs/swagger-ui-bundle.js HTTP/1.1\r\nhost: a\r\n\r\n" * 40)
    assert 0 < site.memory.used < config.BODY_BYTES_MAX // 2
