# /openapi.json, which describes all routes, and each deployed model and application.
#
# Rule 1: each route has a summary here (a test compares). Its body is described as far as it is the
#         same for all models. Each model also has a path of its own, with an example.
# Rule 2: a description is Markdown, so what users wrote goes there only as a code block.
from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from idunno.base.version import VERSION
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import FOR_CALLERS, HttpRoute
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.common.predictions import wait_for_signature
from idunno.gateway.protocols.native import examples
from idunno.models.hosted.web import WEB
from idunno.models.openai import (
    CHAT,
    COMPLETIONS,
    COUNT_TOKENS,
    EMBEDDINGS,
    GENERATING,
    MESSAGES,
    RERANK,
    RESPONSES,
    TRANSCRIPTIONS,
    TRANSLATED,
)
from idunno.models.parameters import CONTRIBUTIONS
from idunno.models.signature import IMAGE, Parameter, Signature
from idunno.wire.calls import Role
from idunno.wire.http_keys import Rights


def _object(required: list[str] | None = None, /, **properties: Any) -> dict[str, Any]:
    """The JSON Schema of an object."""
    return {"type": "object", **({"required": required} if required else {}), "properties": properties}


MODELS_MAX: Final = 500
"""Further models have no path of their own. All other requests wait while the document is made."""
SUMMARIES: Final = {
    "GET /": "Server information: node, models and applications",
    "GET /healthz": "Liveness check",
    "GET /readyz": "Readiness check",
    "GET /metrics": "Prometheus metrics",
    "GET /openapi.json": "The OpenAPI description of these routes, with an example for each model",
    "GET /docs": "Interactive API documentation",
    "GET /docs/{name}": "A file of that page",
    "GET /models": "List models and their states",
    "GET /models/{model}": "A model's state and signature",
    "POST /models/{model}": "Predict on a row, a list of rows, a CSV or an image",
    "POST /models/{model}/invocations": "Predict as MLflow's scoring server does",
    "GET /models/{model}/ping": "Model readiness, for MLflow's clients",
    "GET /models/{model}/health": "The same as ping",
    "GET /models/{model}/version": "The MLflow version that runs the model",
    "POST /models/{model}/feedback": "Give true labels for a tracked model's predictions, as JSON or a table",
    "GET /models/{model}/accuracy": "A tracked model's accuracy or error, by version and day",
    "GET /jobs/{job}": "State and result of a durable request",
    "GET /v1/models": "List the models that the OpenAI API serves",
    "GET /v1/models/{model}": "One of these models",
    "POST /v1/embeddings": "Embed texts, as in the OpenAI API",
    "POST /v1/rerank": "Sort documents by their relevance to a query, as in Cohere's and Jina's APIs",
    "POST /v2/rerank": "The same as /v1/rerank",
    "POST /v1/chat/completions": "Continue a conversation, as in the OpenAI API",
    "POST /v1/responses": "Continue a conversation, as in OpenAI's Responses API, without stored state",
    "POST /v1/messages": "Continue a conversation, as in Anthropic's Messages API",
    "POST /v1/messages/count_tokens": "Count the input tokens of such a request",
    "POST /v1/completions": "Continue a text, as in the OpenAI API",
    "POST /v1/audio/transcriptions": "Transcribe a recording, as in the OpenAI API",
    "POST /v1/files": "Upload the requests of a batch, as in the OpenAI API",
    "GET /v1/files": "List your uploads and the result files of your batches",
    "GET /v1/files/{file}": "One of these files",
    "DELETE /v1/files/{file}": "Delete a file",
    "GET /v1/files/{file}/content": "Download a file",
    "POST /v1/batches": "Run the requests in a file as a durable job, as in the OpenAI API",
    "GET /v1/batches": "List your batches",
    "GET /v1/batches/{batch}": "The status of a batch, its counts and its result files",
    "POST /v1/batches/{batch}/cancel": "Cancel a batch, and keep the answers so far",
    "GET /v2": "Name, version and extensions of the server",
    "GET /v2/health/live": "Server liveness",
    "GET /v2/health/ready": "Server readiness",
    "GET /v2/models": "List model names",
    "GET /v2/models/stats": "Statistics of all models",
    "GET /v2/models/{model}": "Inputs and outputs of a model",
    "GET /v2/models/{model}/ready": "Model readiness",
    "GET /v2/models/{model}/stats": "Statistics of a model",
    "GET /v2/models/{model}/config": "Not available: see the metadata",
    "POST /v2/models/{model}/infer": "Run inference on tensors",
    "POST /v2/repository/index": "List models and their states",
    "POST /v2/repository/models/{model}/load": "Load an unloaded model, or deploy the files in the request",
    "POST /v2/repository/models/{model}/unload": "Stop serving a model until it is loaded again",
}
TAGS: Final = {
    "Your models": "Each deployed model and application, with an example request",
    "OpenAI API": "Select a model among the examples of a request",
    "Models": "Routes that are the same for all models",
    "Open Inference Protocol": "For the clients of Triton, KServe and MLServer",
    "Server": "Health, metrics and this documentation",
}
KEY_SCHEME: Final = {"type": "http", "scheme": "bearer", "description": "From `idunno token new --http NAME`"}
STRING: Final = {"type": "string"}
FILE: Final = {"type": "string", "format": "binary"}
NOT_JSON: Final = {
    "GET /metrics": "text/plain",
    "GET /docs": "text/html",
    "GET /docs/{name}": "text/*",
    "GET /models/{model}/version": "text/plain",
    "GET /v1/files/{file}/content": "application/octet-stream",
}
ERROR: Final = _object(["error", "code"], error=STRING, code=STRING)
ROWS: Final[dict[str, Any]] = {
    "application/json": {"schema": {}, "example": [0.0, 1.0, 2.0]},
    "text/csv": {"schema": STRING},
    "image/*": {"schema": FILE},
    "multipart/form-data": {"schema": _object(file=FILE)},
}
OUTPUTS: Final[dict[str, Any]] = _object(
    ["model", "version", "outputs"],
    model=STRING,
    version={"type": "integer"},
    outputs={"type": "array", "description": "One for each row", "items": {}},
    note={"type": "string", "description": "Assumptions made when reading the input, and ignored parameters"},
)
EVENTS: Final[dict[str, Any]] = {
    "type": "string",
    "description": "If the client accepts it and the model streams: an event for each chunk, then `done` or `error`",
}
TENSORS: Final[dict[str, Any]] = {
    "type": "array",
    "items": _object(
        ["name", "shape", "datatype"],
        name=STRING,
        shape={"type": "array", "items": {"type": "integer"}},
        datatype=STRING,
        data={"type": "array", "items": {}},
    ),
}
PARAMETERS: Final[dict[str, Any]] = {
    "type": "object",
    "additionalProperties": True,
    "description": "Parameters for the model, by name. GET /models/{model} lists them with their types and defaults",
}
QUERY: Final = {"name": "parameters", "in": "query", "style": "form", "explode": True, "schema": PARAMETERS}
INFER: Final[dict[str, Any]] = _object(
    ["inputs"],
    id=STRING,
    inputs=TENSORS,
    outputs={
        "type": "array",
        "description": "The outputs to return; by default, all",
        "items": _object(["name"], name=STRING, parameters={"type": "object"}),
    },
    parameters=PARAMETERS,
)
DURABLE: Final = [
    {"name": name, "in": "header", "schema": STRING, "description": description}
    for name, description in (
        ("Idempotency-Key", "Stores the request; a retry with the same value gets the same result"),
        ("Prefer", "`respond-async` stores the request, and responds with 202 at once"),
    )
]
ACCEPTED: Final = {
    "description": "With `Prefer: respond-async`: the request is stored",
    "headers": {"Location": {"description": "/jobs/JOB, which will have the result", "schema": STRING}},
    "content": {"application/json": {"schema": _object(job=STRING, model=STRING, state=STRING)}},
}
INVOCATION: Final[dict[str, Any]] = {
    "application/json": {"schema": {"type": "object"}, "example": {"dataframe_records": [{"x": 1.0}], "params": {}}},
    "text/csv": ROWS["text/csv"],
    "application/vnd.apache.parquet": {"schema": FILE},
}
LABELS: Final = {
    "application/json": {"schema": {}, "example": [{"request": "X-REQUEST-ID", "label": "yes"}]},
    "text/csv": ROWS["text/csv"],
}
MLFLOW_PATHS: Final = ("/invocations", "/ping", "/health", "/version")
MLFLOW_ERROR: Final = _object(error_code=STRING, message=STRING)
TEXTS: Final = {"anyOf": [STRING, {"type": "array", "items": STRING}]}
SAMPLING: Final = {"max_tokens": {"type": "integer"}, "temperature": {"type": "number"}, "stream": {"type": "boolean"}}
OBJECTS: Final = {"type": "array", "items": {"type": "object"}}
OPENAI_FIELDS: Final[dict[str, dict[str, Any]]] = {
    EMBEDDINGS: {"model": STRING, "input": TEXTS},
    RERANK: {"model": STRING, "query": STRING, "documents": {"type": "array", "items": {}}},
    CHAT: {"model": STRING, "messages": OBJECTS},
    RESPONSES: {"model": STRING, "input": {"anyOf": [STRING, OBJECTS]}},
    MESSAGES: {"model": STRING, "messages": OBJECTS, "max_tokens": {"type": "integer"}},
    COUNT_TOKENS: {"model": STRING, "messages": OBJECTS},
    COMPLETIONS: {"model": STRING, "prompt": TEXTS},
    TRANSCRIPTIONS: {"model": STRING, "file": FILE},
    "files": {"purpose": {"type": "string", "enum": ["batch"]}, "file": FILE},
    "batches": {"input_file_id": STRING, "endpoint": STRING, "completion_window": {"type": "string", "enum": ["24h"]}},
}
"""The required fields of each endpoint."""
OPENAI_ERROR: Final = _object(error={"type": "object", "required": ["message", "type", "param", "code"]})
ANTHROPIC_ERROR: Final = _object(error={"type": "object", "required": ["message", "type"]})
INFERRED: Final[dict[str, Any]] = _object(
    model_name=STRING, model_version=STRING, id=STRING, outputs=TENSORS, parameters={"type": "object"}
)
PARAMETER_TYPES: Final = {"bool": "boolean", "int": "integer", "float": "number", "number": "number"}
"""Lists and objects are JSON in a string."""
GUESSED: Final = "The example is synthetic, and the model may refuse it."
TOO_LARGE: Final = "A row is too large for an example. Select multipart/form-data, and upload a .npy or JSON file."
_names: Final = re.compile(r"{(\w+)}").findall


class Served(NamedTuple):
    """A model or an application."""

    summary: str
    signature: Signature | None
    """Of the model that reads the input."""
    parameters: Sequence[Parameter]
    endpoints: Sequence[str] = ()
    input_type: str = ""
    is_durable: bool = False
    is_web_app: bool = False


def with_document(routes: Iterable[HttpRoute], service: InferenceService) -> list[HttpRoute]:
    """The routes, and one that describes them."""

    def serve(request: Request) -> None:
        if any(route.signature_pending for route in service.backend.routes.values()):
            return wait_for_signature(request, serve)
        rights = request.rights
        every = dict(_served(service, rights))
        served = {name: every[name] for name in rights.visible(every)[:MODELS_MAX]}
        usable = [route for route in found if not (rights.is_limited and route.allow.isdisjoint(rights.allow))]
        return request.respond_json(describe(usable, served, needs_key=bool(request.user)))

    found = (*routes, HttpRoute("GET", "/openapi.json", serve, Role.READER, allow=FOR_CALLERS))
    return list(found)


def _served(service: InferenceService, rights: Rights) -> Iterator[tuple[str, Served]]:
    """Applications come last, because they hide a model of the same name."""
    for name, route in service.backend.routes.items():
        if route.state == "deployed" and (one := route.signature) is not None:
            summary = f"{one.task or one.kind} model, version {route.version}"
            added = [Parameter(CONTRIBUTIONS, "bool", False)] if one.contributions else []
            yield name, Served(summary, one, [*one.parameters, *added], one.endpoints, is_web_app=one.kind == WEB)
    for name, plan in service.applications.plans.items():
        application, versions = plan.application, service.applications.versions
        routes = [route for one in application.variants() for route in versions(one.model, one.version)]
        signatures = [route.signature for route in routes if route.signature is not None]
        parameters = {one.name: one for signature in signatures for one in signature.parameters}
        stages = ", ".join(dict.fromkeys(map(str, application.variants())))
        summary = "application" if rights.is_limited else f"application of {stages}"
        first = routes[0].signature if routes else None
        yield name, Served(summary, first, [*parameters.values()], (), application.input_type, application.durable)


def describe(routes: Iterable[HttpRoute], served: Mapping[str, Served], *, needs_key: bool) -> dict[str, Any]:
    paths: dict[str, dict[str, Any]] = {}
    for name, one in served.items():
        if one.is_web_app:
            paths[f"/web/{name}/{{path}}"] = {method: _web_operation(name, method) for method in ("get", "post")}
        if not one.is_web_app or (one.signature is not None and one.signature.declares_rows):
            paths[f"/models/{quote(name, safe='')}"] = {"post": _prediction(name, one)}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, served)
    about = "" if needs_key else " At this address, only changes and durable requests need a key."
    return {
        "openapi": "3.1.0",
        "info": {"title": "idunno", "version": VERSION, "description": f"Predictions of a cluster's models.{about}"},
        "tags": [{"name": name, "description": description} for name, description in TAGS.items()],
        "security": [{"key": []}] if needs_key else [{"key": []}, {}],
        "components": {"securitySchemes": {"key": KEY_SCHEME}},
        "paths": paths,
    }


# -- routes ----------------------------------------------------------------------------------------


def _operation(route: HttpRoute, served: Mapping[str, Served]) -> dict[str, Any]:
    path, key = route.path, f"{route.method} {route.path.replace('/versions/{version}', '')}"
    parameters: list[Any] = [{"name": name, "in": "path", "required": True, "schema": STRING} for name in _names(path)]
    error = MLFLOW_ERROR if path.endswith(MLFLOW_PATHS) else OPENAI_ERROR if path.startswith("/v1/") else ERROR
    if path.startswith(f"/v1/{MESSAGES}"):
        error = ANTHROPIC_ERROR
    content: dict[str, Any] = {NOT_JSON.get(key, "application/json"): {"schema": STRING if key in NOT_JSON else {}}}
    body, responses, endpoint = None, _responses(content, error), path[len("/v1/") :]
    if key == "POST /models/{model}":
        body, responses = ROWS, _prediction_responses(may_stream=True)
        parameters += [QUERY, *DURABLE]
    elif key.endswith("/invocations"):
        body = INVOCATION
        parameters.append(QUERY)
    elif key.endswith("/feedback"):
        body = LABELS
    elif key.endswith("/infer"):
        body, content["application/json"] = {"application/json": {"schema": INFER}}, {"schema": INFERRED}
        parameters.append(QUERY)
    elif route.method == "POST" and endpoint in OPENAI_FIELDS:
        needed = CHAT if endpoint in TRANSLATED else endpoint
        body = _openai_body(endpoint, [name for name, one in served.items() if needed in one.endpoints])
        content |= {"text/event-stream": {"schema": STRING}} if endpoint in (*GENERATING, RESPONSES, MESSAGES) else {}
    return {
        "summary": SUMMARIES[key],
        "tags": [_tag(path)],
        "operationId": re.sub(r"\W+", "-", f"{route.method.lower()} {path}").strip("-"),
        **({"security": []} if route.role is Role.ANYONE else {}),
        **({"parameters": parameters} if parameters else {}),
        **({"requestBody": {"required": True, "content": body}} if body else {}),
        "responses": responses,
    }


def _tag(path: str) -> str:
    if path.startswith("/v1/") or path == "/v2/rerank":
        return "OpenAI API"
    if path.startswith("/v2"):
        return "Open Inference Protocol"
    return "Models" if path.startswith(("/models", "/jobs")) else "Server"


def _responses(content: dict[str, Any], error: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "200": {"description": "Success", "content": content},
        "default": {"description": "An error", "content": {"application/json": {"schema": error}}},
    }


def _prediction_responses(*, may_stream: bool) -> dict[str, Any]:
    content = {"application/json": {"schema": OUTPUTS}, "text/csv": {"schema": STRING}}
    events = {"text/event-stream": {"schema": EVENTS}} if may_stream else {}
    return _responses(content | events, ERROR) | {"202": ACCEPTED}


def _openai_body(endpoint: str, models: Sequence[str]) -> dict[str, Any]:
    """`models`: those that serve the endpoint."""
    fields = OPENAI_FIELDS[endpoint]
    properties = fields | (SAMPLING if endpoint in GENERATING else {})
    if models:
        properties["model"] = STRING | {"examples": models}
    body: dict[str, Any] = {"schema": _object(list(fields), **properties)}
    if endpoint in examples.OPENAI:
        body["examples"] = {
            name: {"value": {"model": name, **examples.OPENAI[endpoint]}} for name in models or ["NAME"]
        }
    return {"multipart/form-data" if "file" in fields else "application/json": body}


# -- models ----------------------------------------------------------------------------------------


def _prediction(name: str, served: Served) -> dict[str, Any]:
    signature, notes = served.signature, []
    content: dict[str, Any] = ROWS | {"application/json": {"schema": {}}}
    if signature is not None:
        example = examples.body(signature, served.input_type)
        if example is None:
            notes.append(TOO_LARGE)
        else:
            kind = "application/json"
            content = {kind: {}} | content | {kind: content[kind] | {"example": example}}  # the first is preselected
        if signature.inputs[0].meaning not in (IMAGE, "file"):
            del content["image/*"]
        notes += [GUESSED] * examples.is_guessed(signature)
        notes += [f"Also at /v1/{endpoint}." for endpoint in served.endpoints]
        inputs = [f"input: {spec}" for spec in signature.inputs]
        notes.append(_as_text("\n".join([signature.description, *inputs]).strip()))
    return {
        "summary": served.summary,
        "description": "\n\n".join(notes),
        "tags": ["Your models"],
        "operationId": f"predict-{name}",
        **({"security": [{"key": []}]} if served.is_durable else {}),
        "parameters": list(map(_parameter, served.parameters)),
        "requestBody": {"required": True, "content": content},
        "responses": _prediction_responses(may_stream=signature is not None and signature.streams),
    }


def _web_operation(name: str, method: str) -> dict[str, Any]:
    return {
        "summary": "web app, which takes any method and path",
        "tags": ["Your models"],
        "operationId": f"web-{method}-{name}",
        "parameters": [{"name": "path", "in": "path", "required": True, "schema": STRING}],
        **({"requestBody": {"content": {"application/json": {"schema": {}}}}} if method == "post" else {}),
        "responses": {"default": {"description": "The app's own response"}},
    }


def _parameter(declared: Parameter) -> dict[str, Any]:
    return {
        "name": declared.name,
        "in": "query",
        "description": _as_text(str(declared)),
        "schema": {"type": PARAMETER_TYPES.get(declared.type, "string")},
        "required": declared.required,
        **({} if (example := examples.parameter(declared)) is None else {"example": example}),
    }


def _as_text(text: str) -> str:
    """A code block of Markdown, which nothing in the text can end."""
    fence = "`" * max(3, 1 + max(map(len, re.findall("`+", text)), default=0))
    return f"{fence}\n{text}\n{fence}"
