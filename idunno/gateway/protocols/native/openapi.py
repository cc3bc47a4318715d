# /openapi.json, which says what all routes take and give.
#
# Rule 1: each route has a summary here (a test compares). Bodies are described as far as they are
#         the same for all models: GET /models/NAME says what a model takes.
from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final

import msgspec

from idunno.base.version import VERSION
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import HttpRoute

SUMMARIES: Final = {
    "GET /": "This server: its node and models",
    "GET /healthz": "Whether the process answers",
    "GET /readyz": "Whether the node serves",
    "GET /metrics": "Figures of all models for Prometheus",
    "GET /openapi.json": "This document",
    "GET /models": "All models and their states",
    "GET /models/{model}": "What a model takes and gives",
    "POST /models/{model}": "Answer a row, a list of rows, a CSV or a picture",
    "GET /jobs/{job}": "State and answer of a durable request",
    "GET /v2": "Name, version and extensions of the server",
    "GET /v2/health/live": "Whether the server lives",
    "GET /v2/health/ready": "Whether the server is ready",
    "GET /v2/models": "The names of all models",
    "GET /v2/models/stats": "Statistics of all models",
    "GET /v2/models/{model}": "Inputs and outputs of a model",
    "GET /v2/models/{model}/ready": "Whether a model is ready",
    "GET /v2/models/{model}/stats": "Statistics of a model",
    "GET /v2/models/{model}/config": "Not available: see the metadata",
    "POST /v2/models/{model}/infer": "Answer tensors",
    "POST /v2/repository/index": "All models and their states",
    "POST /v2/repository/models/{model}/load": "Have an unloaded model answer again, or deploy files",
    "POST /v2/repository/models/{model}/unload": "Let a model answer nothing until it is loaded",
}
ERROR: Final = {
    "type": "object",
    "required": ["error", "code"],
    "properties": {"error": {"type": "string"}, "code": {"type": "string"}},
}
ROWS: Final[dict[str, Any]] = {
    "application/json": {"schema": {}, "example": [0.0, 1.0, 2.0]},
    "text/csv": {"schema": {"type": "string"}},
    "image/*": {"schema": {"type": "string", "format": "binary"}},
    "multipart/form-data": {
        "schema": {"type": "object", "properties": {"file": {"type": "string", "format": "binary"}}}
    },
}
ANSWERS: Final[dict[str, Any]] = {
    "type": "object",
    "required": ["model", "version", "outputs"],
    "properties": {
        "model": {"type": "string"},
        "version": {"type": "integer"},
        "outputs": {"type": "array", "description": "One for each row", "items": {}},
        "note": {"type": "string", "description": "What had to be guessed, if anything had"},
    },
}
EVENTS: Final[dict[str, Any]] = {
    "type": "string",
    "description": "If the client accepts it and the model streams: an event for each chunk, then `done` or `error`",
}
TENSORS: Final[dict[str, Any]] = {
    "type": "array",
    "items": {
        "type": "object",
        "required": ["name", "shape", "datatype"],
        "properties": {
            "name": {"type": "string"},
            "shape": {"type": "array", "items": {"type": "integer"}},
            "datatype": {"type": "string"},
            "data": {"type": "array", "items": {}},
        },
    },
}
INFER: Final[dict[str, Any]] = {
    "type": "object",
    "required": ["inputs"],
    "properties": {"id": {"type": "string"}, "inputs": TENSORS},
}
INFERRED: Final[dict[str, Any]] = {
    "type": "object",
    "properties": {"model_name": {"type": "string"}, "model_version": {"type": "string"}, "outputs": TENSORS},
}
_names: Final = re.compile(r"{(\w+)}").findall


def with_document(routes: Iterable[HttpRoute]) -> list[HttpRoute]:
    """The routes, and one that describes them."""
    found = list(routes)
    document = b""

    def answer(request: Request) -> None:
        request.answer(document)

    found.append(HttpRoute("GET", "/openapi.json", answer))
    document = msgspec.json.encode(describe(found))
    return found


def describe(routes: Iterable[HttpRoute]) -> dict[str, Any]:
    paths: dict[str, dict[str, Any]] = {}
    for method, path, *_ in routes:
        paths.setdefault(path, {})[method.lower()] = _operation(method, path)
    return {
        "openapi": "3.1.0",
        "info": {"title": "idunno", "version": VERSION, "description": "Predictions of the models of a cluster"},
        "paths": paths,
    }


def _operation(method: str, path: str) -> dict[str, Any]:
    key = f"{method} {path.replace('/versions/{version}', '')}"
    body, answer = None, {}
    if key == "POST /models/{model}":
        body, answer = ROWS, ANSWERS
    elif key.endswith("/infer"):
        body, answer = {"application/json": {"schema": INFER}}, INFERRED
    content = {"application/json": {"schema": answer}}
    if key == "POST /models/{model}":
        content["text/event-stream"] = {"schema": EVENTS}
    return {
        "summary": SUMMARIES[key],
        "operationId": re.sub(r"\W+", "-", f"{method.lower()} {path}").strip("-"),
        **({"parameters": [_parameter(name) for name in _names(path)]} if "{" in path else {}),
        **({"requestBody": {"required": True, "content": body}} if body else {}),
        "responses": {
            "200": {"description": "Done", "content": content},
            "default": {"description": "An error", "content": {"application/json": {"schema": ERROR}}},
        },
    }


def _parameter(name: str) -> dict[str, Any]:
    return {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}
