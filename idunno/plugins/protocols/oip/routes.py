# The Open Inference Protocol, version 2, over HTTP.
#
# Rule 1: Content-Type is ignored: some clients label every body octet-stream, and others send no
#         type. Only Inference-Header-Content-Length separates JSON from tensors.
# Rule 2: each success is 200 with a body of JSON. Some clients cannot read an empty one, others
#         take 204 for a failure.
from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from idunno.plugins.protocols.interface import data, serving
from idunno.plugins.protocols.interface.data import Body, ModelRoute, Outputs, PackedRows
from idunno.plugins.protocols.interface.errors import IdunnoError, InvalidArgument, NotFound, TooLarge, Unsupported
from idunno.plugins.protocols.interface.serving import Gateway, HttpPrediction, HttpRoute, Protocol, Request, Role
from idunno.plugins.protocols.oip import compression
from idunno.plugins.protocols.oip.applications import as_tensors, endpoint_of
from idunno.plugins.protocols.oip.core import large_requests
from idunno.plugins.protocols.oip.core import requests as oip
from idunno.plugins.protocols.oip.core.responses import Writer

EXTENSIONS: Final = ["binary_tensor_data", "model_repository", "parameters", "statistics"]
JSON_BYTES_MAX: Final = 16 * 1024 * 1024
"""Numbers in JSON take up to twenty times their size while they are read."""
_JSON_SIZE: Final = b"inference-header-content-length"
_NS: Final = 1_000_000_000
_UNREAD: Final = Body(b"")


class OipRoutes:
    """gRPC has the same calls in another encoding, and subclasses this."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway

    def reply(self, request: Request, document: object) -> None:
        request.respond_json(document)

    def routes(self) -> Iterator[HttpRoute]:
        yield HttpRoute("GET", "/v2", self.server, Role.READER, early=True, allow=serving.FOR_CALLERS)
        yield serving.liveness("/v2/health/live", self.live)
        yield HttpRoute("GET", "/v2/health/ready", self.ready, Role.ANYONE)
        yield HttpRoute("GET", "/v2/models", self.models, Role.READER, allow=serving.FOR_CALLERS)
        yield HttpRoute("GET", "/v2/models/stats", self.all_statistics, Role.READER, allow=serving.FOR_METRICS)
        for model in ("/v2/models/{model}", "/v2/models/{model}/versions/{version}"):
            yield HttpRoute("GET", model, self.model, Role.READER, allow=serving.FOR_CALLERS)
            yield HttpRoute("GET", f"{model}/ready", self.model_ready, Role.READER, allow=serving.FOR_CALLERS)
            yield HttpRoute("POST", f"{model}/infer", self.infer, Role.USER, allow=serving.FOR_PREDICT)
            yield HttpRoute("GET", f"{model}/stats", self.statistics, Role.READER, allow=serving.FOR_METRICS)
            yield HttpRoute("GET", f"{model}/config", self.config, Role.READER, allow=serving.FOR_CALLERS)
        yield HttpRoute("POST", "/v2/repository/index", self.index, Role.READER, allow=serving.FOR_CALLERS)

    # -- the server --------------------------------------------------------------------------------

    def server(self, request: Request) -> None:
        self.reply(request, {"name": "idunno", "version": data.VERSION, "extensions": EXTENSIONS})

    def live(self, request: Request) -> None:
        self.reply(request, {"live": True})

    def ready(self, request: Request) -> None:
        self._gateway.check_ready(request)
        self.reply(request, {"ready": True, "live": True})

    def models(self, request: Request) -> None:
        self.reply(request, {"models": request.rights.visible(self._gateway.models)})

    # -- a model -----------------------------------------------------------------------------------

    def model(self, request: Request, model: str, version: str = "") -> None:
        route = self._serving_route(model, version)
        if route.signature_pending:
            return serving.wait_for_signature(request, lambda request: self.model(request, model, version))
        return self.reply(request, oip.metadata(route))

    def model_ready(self, request: Request, model: str, version: str = "") -> None:
        serving.check_serves(self._serving_route(model, version))
        self.reply(request, {"name": model, "ready": True})

    def config(self, request: Request, model: str, version: str = "") -> None:
        raise Unsupported("Triton's model configuration is not supported: see the model's metadata, without /config")

    def infer(self, request: Request, model: str, version: str = "") -> None:
        json_size = _parse_size(request.headers[_JSON_SIZE]) if _JSON_SIZE in request.headers else None
        self.submit(TensorPrediction, request, model, version, json_size)

    def submit(
        self, kind: type[TensorPrediction], request: Request, model: str, version: str, json_size: int | None
    ) -> None:
        """`json_size`: where the binary tensors begin in the body."""
        endpoint, number = self._gateway.endpoint(model) if version else endpoint_of(self._gateway, model), 0
        if version and not endpoint.route.signature_pending:
            number = _version_number(endpoint.route, version)
            endpoint = self._gateway.endpoint(model, number)
        if endpoint.route.signature_pending:
            return serving.wait_for_signature(request, lambda _: self.submit(kind, request, model, version, json_size))
        values = not endpoint.route.version  # it is an application
        tensors = kind(self._gateway.service, request, endpoint, _UNREAD, number, values)  # keywords would cost a dict
        tensors.json_size = json_size
        tensors.stated_version = version if version and version != str(number) else ""
        try:
            content = tensors.repack(endpoint)
        except IdunnoError as error:
            return tensors.failed(error)
        if content is None:
            request.on_disconnect = self._gateway.tasks.begin(
                tensors.submit_when_read(self._gateway), "large request"
            ).cancel
            return None
        tensors.content = content
        return tensors.submit()

    def _serving_route(self, model: str, version: str) -> ModelRoute:
        """Raises NotFound for a version that does not serve."""
        if not version:
            return endpoint_of(self._gateway, model).route
        return self._gateway.endpoint(model, _version_number(self._gateway.route(model), version)).route

    # -- statistics and repository -----------------------------------------------------------------

    def statistics(self, request: Request, model: str, version: str = "") -> None:
        self.reply(request, {"model_stats": [self._statistics(self._serving_route(model, version))]})

    def all_statistics(self, request: Request) -> None:
        routes = [route for route in self._gateway.models.values() if request.rights.covers(route.model)]
        self.reply(request, {"model_stats": [self._statistics(route) for route in routes]})

    def _statistics(self, route: ModelRoute) -> dict[str, Any]:
        found = endpoint_of(self._gateway, route.model).stats
        return {
            "name": route.model,
            "version": str(route.version),
            "last_inference": int((time.time() - self._gateway.clock() + found.last) * 1000) if found.answered else 0,
            "inference_count": found.rows,
            "execution_count": self._gateway.batches(route.model),
            "inference_stats": {
                "success": {"count": found.answered, "ns": int(found.answered_s * _NS)},
                "fail": {"count": found.failed, "ns": int(found.failed_s * _NS)},
                "queue": {"count": found.answered, "ns": int(found.waited_s * _NS)},
                "compute_infer": {"count": found.answered, "ns": int(found.computed_s * _NS)},
                # Triton's clients require the rest. Inputs and outputs are part of compute_infer.
                **{name: {"count": found.answered, "ns": 0} for name in ("compute_input", "compute_output")},
                **{name: {"count": 0, "ns": 0} for name in ("cache_hit", "cache_miss")},
            },
            "response_stats": {},
            "batch_stats": [],
            "memory_usage": [],
        }

    def index(self, request: Request) -> None:
        only_ready = False
        if request.body.strip():
            try:
                only_ready = msgspec.json.decode(request.body, type=_IndexRequest).ready is True
            except (msgspec.MsgspecError, UnicodeDecodeError) as error:
                raise InvalidArgument(f"the body is not a JSON object: {error}") from error
        self.reply(request, self.listing(request, only_ready))

    def listing(self, request: Request, only_ready: bool) -> list[dict[str, str]]:
        routes = map(self._gateway.route, request.rights.visible(self._gateway.models))
        return [_index_entry(route, request) for route in routes if route.state == "deployed" or not only_ready]


class _IndexRequest(msgspec.Struct):
    """Which models the index should list. Other fields are ignored."""

    ready: object = False


class TensorPrediction(HttpPrediction):
    __slots__ = ("_parsed", "json_size", "stated_version")
    json_size: int | None
    stated_version: str
    wants_blocks = True

    def repack(self, endpoint: serving.ModelEndpoint) -> PackedRows | Body | None:
        """None: the request is too large to be read while others wait."""
        body, json_size = self.request.body, self.json_size
        reader: oip.Reader = endpoint.codecs[oip.Reader]
        if len(body) > oip.QUICK_BYTES:
            if (len(body) if json_size is None else json_size) > JSON_BYTES_MAX:
                raise TooLarge(
                    f"the request has more than {JSON_BYTES_MAX >> 20} MiB of JSON: send tensors as binary data"
                )
            if not reader.is_quick(body, json_size):
                return None if self.content is _UNREAD else super().repack(endpoint)
        self._parsed, content = reader.read(body, json_size)
        self.note = ""
        if self._parsed.parameters is None and b"?" not in self.request.target:
            return content
        return self._apply_parameters(endpoint, content)

    async def submit_when_read(self, gateway: Gateway) -> None:
        request = self.request
        try:
            rest, content = await gateway.read_large(self.endpoint.route, request.body, self.json_size)
            self._parsed = large_requests.decode(rest)
            self.content = self._apply_parameters(self.endpoint, content)
        except IdunnoError as error:
            return self.failed(error)
        request.connection.hold(request, sum(map(len, data.parts_of(self.content))))
        return request.handle(lambda _: self.submit())

    def _apply_parameters(self, endpoint: serving.ModelEndpoint, content: PackedRows | Body) -> PackedRows | Body:
        """Follow the protocol's parameters, and attach the others to the content. Raises
        InvalidArgument, TooLarge."""
        timeout_us, target = (self._parsed.parameters or {}).get("timeout"), self.request.target
        if isinstance(timeout_us, int) and timeout_us > 0:
            self.deadline = self.started + min(timeout_us, data.DEADLINE_MAX_S * 1e6) / 1e6
            self.has_own_deadline = True
        offered = {} if oip.takes_requests(endpoint.route.signature) else oip.model_parameters(self._parsed)
        self.note = ""
        if offered or b"?" in target:
            content = self.attach(endpoint, content, offered)
        return content

    def write(self, outputs: Outputs) -> None:
        try:
            outputs = as_tensors(outputs) if self.values else outputs
            self.send(self._writer(outputs.version), outputs)
        except IdunnoError as error:
            self.request.refuse(error)

    def row_text(self) -> bytes:
        return oip.data_text(self.request.body)

    def encode_rows(self, outputs: Outputs) -> list[bytes]:
        noted = msgspec.structs.replace(outputs, note=self.note)
        try:
            bodies = self._writer(outputs.version).write_rows(self._parsed, noted, self.stated_version)
        except IdunnoError:  # `write` reports it
            return []
        may_compress = b"accept-encoding" in self.request.headers
        return [] if may_compress and max(map(len, bodies), default=0) >= compression.COMPRESSED_BYTES_MIN else bodies

    def _writer(self, version: int) -> Writer:
        """Raises NotFound."""
        endpoint = self.endpoint
        if version != endpoint.route.version:  # it was replaced meanwhile, or is a canary
            current = self.service.endpoint(self.model)
            endpoint = current.others.get(version, current)
        writer: Writer = endpoint.codecs[Writer]
        return writer

    def send(self, writer: Writer, outputs: Outputs) -> None:
        """Raises IdunnoError."""
        body, json_size = writer.write(self._parsed, outputs, self.stated_version)
        if json_size is None:
            if len(body) < compression.COMPRESSED_BYTES_MIN:
                return self.request.respond(body)
            return compression.respond(self.request, body, serving.JSON)
        header = b"%b: %d\r\n" % (_JSON_SIZE, json_size)
        return compression.respond(self.request, body, b"application/octet-stream", header)


def _version_number(route: ModelRoute, version: str) -> int:
    """The version with this number, or else with this name in MLServer. Raises NotFound."""
    number = int(version) if version.isascii() and version.isdecimal() and len(version) < 10 else 0
    if number and route.of(number) is not None:
        return number
    number = next((one.version for one in (route, *route.others) if oip.stated_version(one) == version), number)
    if not number:
        known = f"it serves version {stated}" if (stated := oip.stated_version(route)) else "versions are numbers"
        raise NotFound(f"model {route.model} has no version {version[:20]!r}: {known}")
    return number


def _parse_size(header: bytes) -> int:
    if not header.isdigit() or len(header) > 12:
        raise InvalidArgument(
            f"Inference-Header-Content-Length is not a number: {header[:40].decode(errors='replace')!r}"
        )
    return int(header)


def _index_entry(route: ModelRoute, request: Request) -> dict[str, str]:
    state = "READY" if route.state == "deployed" else "UNAVAILABLE"
    return {"name": route.model, "version": str(route.version), "state": state, "reason": route.reason_for(request.key)}


PROTOCOL: Final = Protocol(lambda gateway: OipRoutes(gateway).routes())
