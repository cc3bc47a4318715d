# Clipper's query API (docs/integrations/older-servers.md). Every address also has the management
# API (admin.py).
#
# Rule 1: clients compare the texts of Clipper's errors, so those are kept to the letter.
from __future__ import annotations

import base64
import itertools
from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec

from idunno.plugins.protocols.clipper.admin import LINK, MODEL, Admin, Refused, is_version, version_name
from idunno.plugins.protocols.clipper.meters import Meter
from idunno.plugins.protocols.interface import serving
from idunno.plugins.protocols.interface.cluster import Application
from idunno.plugins.protocols.interface.data import Body, Outputs
from idunno.plugins.protocols.interface.errors import IdunnoError, InvalidArgument, NotFound
from idunno.plugins.protocols.interface.serving import Gateway, HttpPrediction, HttpRoute, Protocol, Request, Role
from idunno.plugins.protocols.json_values import decode_json, json_or_text

LATE: Final = "Failed to retrieve a prediction response within the specified latency SLO"
UNAVAILABLE: Final = "No connected models found for query"
SCHEMA: Final = (
    '{"input" := [double] | [int] | [string] | [byte] | [float], "input_batch" := [input], "version" := string}'
)
JSON_BYTES_MAX: Final = 4 * 1024 * 1024
"""All other requests wait while a query is read."""
TYPES: Final[dict[str, Any]] = {
    "integers": list[int],
    "floats": list[float],
    "doubles": list[float],
    "strings": str,
    "bytes": bytes,
    "": Any,
}


class JsonError(InvalidArgument):
    def __init__(self, cause: object) -> None:
        super().__init__(f"Error parsing JSON: {cause}. Expected JSON schema: {SCHEMA}")


class _Query(msgspec.Struct):
    input: msgspec.Raw = msgspec.Raw()
    input_batch: list[msgspec.Raw] | None = None
    version: str | None = None


class _Feedback(msgspec.Struct):
    uid: int | str
    input: msgspec.Raw
    label: float


def routes(gateway: Gateway) -> Iterator[HttpRoute]:
    queries = Queries(gateway)
    yield from Admin(gateway).routes()
    yield HttpRoute("GET", "/metrics", queries.metrics, Role.READER, early=True, allow=serving.FOR_METRICS)
    yield HttpRoute("POST", "/{name}/predict", queries.predict, Role.USER, allow=serving.FOR_PREDICT)
    yield HttpRoute("POST", "/{name}/update", queries.update, Role.USER, allow=serving.FOR_FEEDBACK)


def refusal(error: IdunnoError) -> tuple[int, bytes, bytes]:
    if isinstance(error, Refused):
        return 400, str(error).encode(), serving.JSON  # Clipper calls plain texts JSON, too
    what = "Json error" if isinstance(error, JsonError) else "Query processing error"
    return error.http_status, msgspec.json.encode({"error": what, "cause": str(error)}), serving.JSON


class Queries:
    def __init__(self, gateway: Gateway) -> None:
        self._gateway, self._ids, self._began = gateway, itertools.count(), gateway.clock()
        self._total, self._meters = Meter(self._began), dict[str, Meter]()

    def predict(self, request: Request, name: str) -> None:
        endpoint, application = self._application(request, name)
        query = _read(request.body, _Query)
        inputs = [query.input] if len(query.input) else query.input_batch
        if not inputs:
            raise JsonError("JSON object does not have required keys input or input_batch")
        if query.version is not None:
            if linked := application.labels.get(LINK):  # its stages replace the application's
                request.rights.check(version_name(linked, query.version[:200]))
            endpoint = self._of_version(endpoint, application, query.version)
        prediction = _Prediction(self._gateway.service, request, endpoint, _body(inputs, application.input_type))
        if query.version is not None and application.labels.get(LINK) and prediction.is_durable():
            prediction.model = self._version_for_job(application, query.version)
        prediction.ids = [next(self._ids) for _ in inputs]
        prediction.meters = self._total, self._meter(name)
        prediction.submit()

    def update(self, request: Request, name: str) -> None:
        """Clipper takes feedback and learns nothing from it, and so does this."""
        _, application = self._application(request, name)
        _body([_read(request.body, _Feedback).input], application.input_type)
        request.respond(b"Feedback received? 1")

    def metrics(self, request: Request) -> None:
        """The metrics of the requests that came to this address. Every value is a string."""
        now, unit = self._gateway.clock(), {"unit": "events per second"}
        plans, unused = self._gateway.applications, Meter(self._began)
        names = request.rights.visible(name for name, plan in plans.items() if not is_version(plan.application))
        meters = {f"app:{name}": self._meters.get(name, unused) for name in names}
        groups: dict[str, Any] = {
            "counters": {"internal:aggregate_num_predictions": {"count": self._total.count}}
            | {f"{name}:num_predictions": {"count": one.count} for name, one in meters.items()},
            "ratio_counters": {
                f"{name}:default_prediction_ratio": {"ratio": one.defaults / one.count if one.count else "nan"}
                for name, one in meters.items()
            },
            "meters": {"internal:aggregate_model_throughput": unit | self._total.rates(now)}
            | {f"{name}:prediction_throughput": unit | one.rates(now) for name, one in meters.items()},
            "histograms": {
                f"{name}:prediction_latency": {"unit": "microseconds"} | one.times() for name, one in meters.items()
            },
        }
        listed = {
            group: [{name: {key: str(value) for key, value in values.items()}} for name, values in found.items()]
            for group, found in groups.items()
        }
        request.respond_json(listed)

    def _meter(self, name: str) -> Meter:
        if name not in self._meters:
            for gone in self._meters.keys() - self._gateway.applications.keys():
                del self._meters[gone]
            self._meters[name] = Meter(self._began)
        return self._meters[name]

    def _application(self, request: Request, name: str) -> tuple[serving.ModelEndpoint, Application]:
        request.rights.check(name)
        plan = self._gateway.applications.get(name)
        if plan is None:
            self._gateway.check_caught_up()
            raise NotFound(f"No application with name '{name[:80]}' exists.")
        return self._gateway.resolve(name), plan.application

    def _version_for_job(self, application: Application, version: str) -> str:
        """The name of the version, because a job keeps only a name. Anyone may have made a version
        without a container, and could give it a stage while the job waits."""
        found = self._gateway.applications[version_name(application.labels[LINK], version)].application
        if not found.stages and found.owner != application.owner:
            raise InvalidArgument(f"Requested version: {version[:80]} has no container, and belongs to {found.owner}")
        return found.name

    def _of_version(
        self, endpoint: serving.ModelEndpoint, application: Application, version: str
    ) -> serving.ModelEndpoint:
        """The application, with that version in place of the current one."""
        model = application.labels.get(LINK, "")
        found = self._gateway.applications.get(version_name(model, version))
        if model and (found is None or not is_version(found.application) or found.application.labels[MODEL] != model):
            raise InvalidArgument(f"Requested version: {version[:80]} does not exist for model: {model}")
        if found is None:
            return serving.ModelEndpoint(endpoint.route, endpoint.stats, endpoint.breaker, endpoint.plan)
        return endpoint.with_stages(found.application.stages)


class _Prediction(HttpPrediction):
    __slots__ = ("ids", "meters")
    ids: list[int]
    meters: tuple[Meter, ...]

    def write(self, outputs: Outputs) -> None:
        assert isinstance(outputs, serving.ApplicationResponse)
        found: list[dict[str, Any]]
        if outputs.default:
            why = {"default_explanation": LATE if outputs.is_late else UNAVAILABLE}
            found = [{"output": msgspec.Raw(outputs.values[0]), "default": True, **why}] * len(self.ids)
        elif len(outputs.values) == len(self.ids):
            found = [{"output": _output(value), "default": False} for value in outputs.values]
        else:
            self.request.refuse(InvalidArgument(f"the model has read {len(self.ids)} inputs as {len(outputs.values)}"))
            return
        now = self.service.clock()
        for meter in self.meters:
            meter.add(len(found), now - self.started, now, is_default=bool(outputs.default))
        found = [{"query_id": number, **one} for number, one in zip(self.ids, found, strict=True)]
        self.request.respond_json(found[0] if len(found) == 1 else {"batch_predictions": found})


def _output(value: bytes) -> Any:
    """Clipper's models return strings, which are parsed as JSON where possible."""
    return json_or_text(msgspec.json.decode(value, type=str)) if value[:1] == b'"' else msgspec.Raw(value)


def _read(body: bytes | msgspec.Raw, kind: Any) -> Any:
    if len(body) > JSON_BYTES_MAX:
        raise JsonError(f"a query has at most {JSON_BYTES_MAX} bytes; POST /models/NAME takes more")
    return decode_json(body, kind, JsonError)


def _body(inputs: Iterable[msgspec.Raw], input_type: str) -> Body:
    """The inputs as rows for a model. A single file goes as it is, so that it may be an image."""
    values = [_read(one, TYPES[input_type]) for one in inputs]
    if input_type == "bytes" and len(values) == 1:
        return Body(values[0])
    if input_type == "bytes":
        values = [{"b64": base64.b64encode(value).decode()} for value in values]
    return Body(msgspec.json.encode(values), "json")


PROTOCOL: Final = Protocol(routes, refusal)
