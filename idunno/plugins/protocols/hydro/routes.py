# Hydro-serving's APIs: the manager and gateway of 2017 (/api/v1), and the gateway of 3.0
# (docs/integrations/older-servers.md).
#
# Rule 1: pipelines, weighted services, services and endpoints are applications with the label KIND.
#         The last two have their kind before their name, because they often share it with a model
#         or a pipeline. Every model is a service, too.
# Rule 2: an id is a hash of the name, so all nodes agree on it without storing it. An id takes
#         precedence over a name, because anyone may name a model after another one's id.
# Rule 3: a pipeline takes the stages of its services as they are when it is made.
from __future__ import annotations

import hashlib
import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from idunno.plugins.protocols.interface import data, serving
from idunno.plugins.protocols.interface.cluster import ENDPOINT, SERVICE, Application, ModelInfo, Stage, Variant
from idunno.plugins.protocols.interface.data import VERSION, Body, Outputs, Signature
from idunno.plugins.protocols.interface.errors import (
    Conflict,
    IdunnoError,
    InvalidArgument,
    ModelFailed,
    NotFound,
    Unsupported,
)
from idunno.plugins.protocols.interface.serving import Gateway, HttpPrediction, HttpRoute, Protocol, Request, Role
from idunno.plugins.protocols.json_values import decode_json

if TYPE_CHECKING:
    from idunno.plugins.protocols.interface.cluster import Cluster


KIND, PIPELINE, TRANSPORT = "hydro", "hydro-pipeline", "hydro-transport"
"""Labels. Those of the parts, as the client named them, are `hydro-1`, `hydro-2` and so on."""
TEXT: Final = b"text/plain; charset=utf-8"
JSON_BYTES_MAX: Final = 4 * 1024 * 1024
"""The size limit of a body that is parsed here, while all other requests wait."""
V3_ERRORS: Final = {400: "BadRequest", 404: "NotFound"}
_first_input: Final = re.compile(rb'\s*\{\s*"([^"]{1,256})"\s*:([\s\[]{0,256})').match


class _V3Error(IdunnoError):
    """An error of the gateway of 3.0, which has another form."""

    def __init__(self, error: IdunnoError) -> None:
        super().__init__(str(error))
        self.code, self.http_status = error.code, error.http_status  # type: ignore[misc]


class _Serve(msgspec.Struct):
    id: int
    data: msgspec.Raw


def routes(gateway: Gateway) -> Iterator[HttpRoute]:
    calls = Serving(gateway)
    yield serving.liveness("/health", lambda request: request.respond(b"OK", kind=TEXT))
    yield HttpRoute(
        "GET",
        "/gateway/buildinfo",
        lambda request: request.respond_json({"name": "idunno", "version": VERSION}),
        Role.READER,
        early=True,
    )
    yield HttpRoute("POST", "/gateway/application/{name}", calls.by_signature, Role.USER, allow=serving.FOR_PREDICT)
    yield HttpRoute("POST", "/gateway/servable/{name}", calls.by_signature, Role.USER, allow=serving.FOR_PREDICT)
    yield HttpRoute("POST", "/api/v1/serve/{name}", calls.endpoint, Role.USER, allow=serving.FOR_PREDICT)
    yield HttpRoute("POST", "/api/v1/pipelines/serve/{key}", calls.pipeline, Role.USER, allow=serving.FOR_PREDICT)
    yield HttpRoute("POST", "/api/v1/weightedServices/serve", calls.by_id, Role.USER, allow=serving.FOR_PREDICT)
    yield HttpRoute("POST", "/api/v1/modelService/serve", calls.by_id, Role.USER, allow=serving.FOR_PREDICT)
    yield HttpRoute("POST", "/api/v1/modelService/serve/{model}", calls.model, Role.USER, allow=serving.FOR_PREDICT)
    yield HttpRoute(
        "POST", "/api/v1/modelService/serve/{model}/{version}", calls.model, Role.USER, allow=serving.FOR_PREDICT
    )
    for methods, path, work, role in MANAGER:
        for method in methods.split():
            yield HttpRoute(method, f"/api/v1/{path}", gateway.action(_managed(gateway, work, role)), role)


def refusal(error: IdunnoError) -> tuple[int, bytes, bytes]:
    if isinstance(error, _V3Error):
        what = V3_ERRORS.get(error.http_status, "InternalServerError")
        return error.http_status, msgspec.json.encode({"error": what, "information": str(error)}), serving.JSON
    return 400 if isinstance(error, Conflict) else error.http_status, str(error).encode(), TEXT


def id_of(name: str) -> int:
    """An id of 48 bits, so that JavaScript reads it exactly."""
    return int.from_bytes(hashlib.blake2b(name.encode(), digest_size=6).digest())


class Serving:
    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway

    def endpoint(self, request: Request, name: str) -> None:
        plans = self._gateway.applications
        alias, endpoint = name, plans.get(ENDPOINT + name)
        if endpoint is not None:
            name = endpoint.application.labels.get(PIPELINE, "")
        request.rights.check(name)
        self._gateway.check_alias(ENDPOINT + alias, alias)
        if name not in plans and name not in self._gateway.models:
            self._gateway.check_caught_up()
            raise NotFound("Wrong Endpoint name")
        self._submit(request, self._gateway.resolve(name), request.body)

    def pipeline(self, request: Request, key: str) -> None:
        self._submit(request, self._with_id(request, key), request.body)

    def by_id(self, request: Request) -> None:
        serve = _read(request.body, _Serve)
        self._submit(request, self._with_id(request, str(serve.id)), bytes(serve.data))

    def model(self, request: Request, model: str, version: str = "") -> None:
        number = version.removeprefix("0.0.")
        if version and not (number.isascii() and number.isdigit() and len(number) < 10):
            raise NotFound(f"model {model[:80]} has no version {version[:80]}: versions are 0.0.1, 0.0.2 and so on")
        self._submit(request, self._gateway.endpoint(model, int(number or 0)), request.body, int(number or 0))

    def by_signature(self, request: Request, name: str) -> None:
        try:
            request.rights.check(name)
            if request.body.lstrip()[:1] != b"{":
                raise InvalidArgument("send a JSON object with the inputs of the model by their names")
            prediction = _Object(
                self._gateway.service, request, self._gateway.resolve(name), Body(request.body, "json")
            )
            prediction.gateway = self._gateway
            prediction.submit()
        except IdunnoError as error:
            raise _V3Error(error) from error

    def _with_id(self, request: Request, key: str) -> serving.ModelEndpoint:
        names = (*self._gateway.applications, *self._gateway.models)
        for name in (_with_id(key, names) or {key}) if request.rights.is_limited else ():
            request.rights.check(name)
        return self._gateway.resolve(_named(key, names, "service"))

    def _submit(self, request: Request, endpoint: serving.ModelEndpoint, rows: bytes, version: int = 0) -> None:
        if rows.lstrip()[:1] != b"[":
            raise InvalidArgument("send the rows as a JSON list")
        _List(self._gateway.service, request, endpoint, Body(rows, "json"), version=version).submit()


class _List(HttpPrediction):
    __slots__ = ()

    def write(self, outputs: Outputs) -> None:
        self.request.respond(b"[%b]" % b",".join(outputs.values))


class _Object(HttpPrediction):
    """An object of outputs. If the inputs are a batch, each output is a list."""

    __slots__ = ("gateway",)
    gateway: Gateway

    def write(self, outputs: Outputs) -> None:
        signature, part = self._of_stage(-1)
        only = part or (signature.outputs[0].name if signature is not None and signature.outputs else "result")
        rows = [
            msgspec.json.decode(value, type=dict[str, msgspec.Raw]) if value[:1] == b"{" else {only: msgspec.Raw(value)}
            for value in outputs.values
        ]
        names = dict.fromkeys(name for row in rows for name in row)
        is_one = len(rows) == 1 and not self._is_batch()
        self.request.respond_json(rows[0] if is_one else {name: [row.get(name) for row in rows] for name in names})

    def _of_stage(self, place: int) -> tuple[Signature | None, str]:
        """The signature of the stage's first model, and the output part that is passed on."""
        plan = self.endpoint.plan
        if plan is None or not plan.stages:
            return self.endpoint.route.signature, ""
        variant = plan.stages[place].serving[0].variant
        route = self.gateway.stage_route(variant.model, variant.version)
        return route.signature if route is not None else None, plan.stages[place].output

    def _is_batch(self) -> bool:
        """Whether the first input has all axes of its shape, also that of the rows."""
        (signature, _), first = self._of_stage(0), _first_input(self.request.body)
        if signature is None or first is None:
            return False
        specs = (one for one in signature.inputs if one.batch_axis == 0 and one.type != data.JSON)
        return any(one.name.encode() == first[1] and len(one.shape) == first[2].count(b"[") for one in specs)

    def failed(self, error: IdunnoError) -> None:
        super().failed(_V3Error(error))


def _managed(gateway: Gateway, work: Callable[..., Awaitable[Any]], role: Role) -> Callable[..., Any]:
    async def serve(request: Request, **names: str) -> None:
        async with gateway.as_viewer(request) if role is Role.READER else gateway.as_caller(request) as cluster:
            applications = {one.name: one for one in await cluster.applications() if not one.trial}
            models = {one.model: one for one in await cluster.models()}
            found = await work(_Manager(cluster, request, applications, models, gateway.check_alias), **names)
        if not request.is_over:
            request.respond_json(found)

    return serve


class _Manager:
    """One request to the manager."""

    def __init__(
        self,
        cluster: Cluster,
        request: Request,
        applications: dict[str, Application],
        models: dict[str, ModelInfo],
        check_alias: Callable[[str, str], None],
    ) -> None:
        self._check_alias = check_alias
        self._cluster, self._request, self._applications, self._models = cluster, request, applications, models

    # -- models, and their versions as runtimes ----------------------------------------------------

    async def runtime_types(self) -> Any:
        return [_runtime_type(kind) for kind in sorted({info.runtime for info in self._models.values()})]

    async def models(self) -> Any:
        return [_model(info) for info in self._models.values()]

    async def runtimes(self, key: str = "") -> Any:
        """The runtimes of all models or of one, the newest first."""
        found = []
        for name in [_named(key, self._models, "model")] if key else self._models:
            info = self._models[name]
            versions = (await self._cluster.signature(name)).versions if info.state == "deployed" else []
            found += [_runtime(info, version) for version in reversed(versions)]
        _, has_maximum, rest = self._request.target.partition(b"maximum=")
        maximum = rest.partition(b"&")[0][:9]
        return found[: int(maximum)] if has_maximum and maximum.isdigit() else found

    async def builds(self, key: str = "") -> Any:
        return [
            {"id": one["id"], "status": "FINISHED", "modelVersion": one["modelVersion"], "modelRuntime": one}
            for one in await self.runtimes(key)
        ]

    async def build(self) -> Any:
        """A deploy has built the model, so this returns the version that serves."""
        key = self._get("modelName", str, "") or str(self._get("modelId", int))
        info = self._models[_named(key, self._models, "model")]
        if info.state != "deployed":
            raise ModelFailed(f"model {info.model} is {info.state}: {info.reason}")
        return _runtime(info, info.version)

    async def by_deploy(self) -> Any:
        raise Unsupported("idunno needs no runtimes and no images: `idunno deploy NAME PATH` deploys a model")

    # -- services ----------------------------------------------------------------------------------

    async def services(self) -> Any:
        return [self._service(name) for name in (*self._of_kind("service"), *self._models)]

    async def service(self, key: str) -> Any:
        return self._service(_named(key, (*self._of_kind("service"), *self._models), "service"))

    async def services_by_ids(self) -> Any:
        ids = _read(self._request.body, list[int])
        return [one for one in await self.services() if one["serviceId"] in ids]

    async def services_of_model(self, key: str) -> Any:
        model = _named(key, self._models, "model")
        return [one for one in await self.services() if one["modelRuntime"]["modelName"] == model]

    async def instances(self, key: str) -> Any:
        service = await self.service(key)
        workers = self._models[service["modelRuntime"]["modelName"]].workers
        return [
            {
                "instanceId": one.node,
                "serviceId": service["serviceId"],
                "status": "UP" if one.state == "ready" else "DOWN",
            }
            for one in workers
        ]

    async def add_service(self) -> Any:
        wanted = self._get("modelRuntimeId", int)
        runtime = next((one for one in await self.runtimes() if one["id"] == wanted), None)
        if runtime is None:
            raise InvalidArgument(f"Can't find ModelRuntime with id={wanted}")
        stage = Stage([Variant(runtime["modelName"], int(runtime["modelVersion"].removeprefix("0.0.")))])
        return self._service((await self._put("service", SERVICE + self._get("serviceName", str), [stage])).name)

    async def weighted_services(self) -> Any:
        return list(map(_weighted, self._of_kind("weighted").values()))

    async def put_weighted_service(self) -> Any:
        weights = self._get("weights", list[dict[str, int]])
        variants, parts = list[Variant](), list[str]()
        for one in weights:
            name, stage = self._stage_of(str(one.get("serviceId")))
            if len(stage.variants) > 1:
                raise InvalidArgument(f"{name} has weights of its own: name its services")
            weight = one.get("weight", 1)
            variants.append(msgspec.structs.replace(stage.variants[0], weight=weight or 1, shadow=not weight))
            parts.append(name)
        return _weighted(await self._put("weighted", self._get("serviceName", str), [Stage(variants)], parts))

    # -- pipelines and endpoints -------------------------------------------------------------------

    async def pipelines(self) -> Any:
        return list(map(_pipeline, self._of_kind("pipeline").values()))

    async def pipeline(self, key: str) -> Any:
        return _pipeline(self._applications[_named(key, self._of_kind("pipeline"), "pipeline")])

    async def put_pipeline(self) -> Any:
        """Create a pipeline from a `chain` of SERVICE/STAGE, or from `stages` of service ids."""
        stages, parts = [], []
        for link in self._get("chain", list[str], []):
            stages.append(self._stage_of_link(link))
            parts.append(link)
        for one in [] if stages else self._get("stages", list[dict[str, Any]]):
            name, stage = self._stage_of(str(one.get("serviceId")))
            stages.append(stage)
            parts.append(f"{name}/{str(one.get('servePath') or 'serve').lstrip('/')}")
        transport = {TRANSPORT: self._get("transportType", str, "http")}
        return _pipeline(await self._put("pipeline", self._get("name", str), stages, parts, transport))

    async def endpoints(self) -> Any:
        return list(map(self._endpoint, self._of_kind("endpoint").values()))

    async def put_endpoint(self) -> Any:
        wanted = self._get("currentPipelineId", int, 0)
        labels = {PIPELINE: _named(str(wanted), self._of_kind("pipeline"), "pipeline")} if wanted else {}
        return self._endpoint(await self._put("endpoint", ENDPOINT + self._get("name", str), [], [], labels))

    async def remove(self, kind: str, key: str) -> Any:
        await self._cluster.remove_application(_named(key, self._of_kind(kind), kind))
        return {}

    # -- inside ------------------------------------------------------------------------------------

    def _get[T](self, key: str, kind: type[T], default: T | None = None) -> T:
        value = _read(self._request.body, dict[str, Any]).get(key)
        if value is None and default is not None:
            return default
        try:
            return msgspec.convert(value, kind)
        except msgspec.ValidationError as error:
            raise InvalidArgument(f"{key}: {error}") from None

    def _of_kind(self, kind: str) -> dict[str, Application]:
        return {name: one for name, one in self._applications.items() if _kind(one) == kind}

    def _stage_of_link(self, link: str) -> Stage:
        """The stage for SERVICE/STAGE: the model STAGE, or else the service."""
        service, _, path = link.partition("/")
        if path not in self._models:
            return self._stage_of(service)[1]
        named = (
            self._applications.get(SERVICE + service) or self._applications.get(service) or self._models.get(service)
        )
        if named is not None and named.owner != self._models[path].owner:
            raise Conflict(f"{service} and {path} have different owners: write only the one that {link} means")
        return Stage([Variant(path)])

    def _stage_of(self, key: str) -> tuple[str, Stage]:
        """The stage of the service, weighted service or model with this name or id."""
        services = self._of_kind("service") | self._of_kind("weighted")
        names = (*services, *self._models)
        if SERVICE + key in services and not _with_id(key, names):
            self._check_alias(SERVICE + key, key)
            key = SERVICE + key
        try:
            name = _named(key, names, "service")
        except NotFound as error:
            raise InvalidArgument(f"{error}: `idunno deploy NAME PATH` makes a model, which is one") from None
        return name, services[name].stages[0] if name in services else Stage([Variant(name)])

    async def _put(
        self, kind: str, name: str, stages: list[Stage], parts: Iterable[str] = (), more: dict[str, str] | None = None
    ) -> Application:
        if name in self._applications and name not in self._of_kind(kind):
            raise InvalidArgument(f"{name} is another kind of application already: choose another name")
        labels = {KIND: kind, **(more or {}), **{f"hydro-{at}": part for at, part in enumerate(parts, 1)}}
        default = "ask its pipeline" if kind == "endpoint" else None  # it has no stage of its own
        made = self._applications[name] = Application(name, stages, labels, default=default)
        await self._cluster.put_application(made)
        return made

    def _service(self, name: str) -> dict[str, Any]:
        found = self._of_kind("service").get(name)
        variant = found.variants()[0] if found is not None else Variant(name)
        info = self._models[_named(variant.model, self._models, "model")]
        return {
            "serviceId": id_of(name),
            "serviceName": name.removeprefix(SERVICE) if found is not None else name,
            "modelRuntime": _runtime(info, variant.version or info.version),
            "status": info.state,
            "statusText": found.reason if found is not None else info.reason,
        }

    def _endpoint(self, endpoint: Application) -> dict[str, Any]:
        pipeline = self._of_kind("pipeline").get(endpoint.labels.get(PIPELINE, ""))
        return {
            "endpointId": id_of(endpoint.name),
            "name": endpoint.name.removeprefix(ENDPOINT),
            "currentPipeline": _pipeline(pipeline) if pipeline is not None else None,
        }


MANAGER: Final[tuple[tuple[str, str, Callable[..., Awaitable[Any]], Role], ...]] = (
    ("GET", "runtimeType", _Manager.runtime_types, Role.READER),
    ("POST", "runtimeType", _Manager.by_deploy, Role.READER),
    ("GET", "model", _Manager.models, Role.READER),
    ("POST PUT", "model", _Manager.by_deploy, Role.READER),
    ("GET", "model/builds", _Manager.builds, Role.READER),
    ("GET", "model/builds/{key}", _Manager.builds, Role.READER),
    ("GET", "model/builds/{key}/last", _Manager.builds, Role.READER),
    ("POST", "model/build", _Manager.build, Role.READER),
    ("POST", "model/buildByName", _Manager.build, Role.READER),
    ("GET", "modelRuntime", _Manager.runtimes, Role.READER),
    ("POST", "modelRuntime", _Manager.by_deploy, Role.READER),
    ("GET", "modelRuntime/{key}/last", _Manager.runtimes, Role.READER),
    ("GET", "modelService", _Manager.services, Role.READER),
    ("POST", "modelService", _Manager.add_service, Role.USER),
    ("POST", "modelService/fetchByIds", _Manager.services_by_ids, Role.READER),
    ("GET", "modelService/fetchByModelId/{key}", _Manager.services_of_model, Role.READER),
    ("GET", "modelService/instances/{key}", _Manager.instances, Role.READER),
    ("GET", "modelService/{key}", _Manager.service, Role.READER),
    ("DELETE", "modelService/{key}", partial(_Manager.remove, kind="service"), Role.USER),
    ("GET", "weightedServices", _Manager.weighted_services, Role.READER),
    ("POST PUT", "weightedServices", _Manager.put_weighted_service, Role.USER),
    ("DELETE", "weightedServices/{key}", partial(_Manager.remove, kind="weighted"), Role.USER),
    ("GET", "pipelines", _Manager.pipelines, Role.READER),
    ("POST PUT", "pipelines", _Manager.put_pipeline, Role.USER),
    ("GET", "pipelines/{key}", _Manager.pipeline, Role.READER),
    ("DELETE", "pipelines/{key}", partial(_Manager.remove, kind="pipeline"), Role.USER),
    ("GET", "endpoints", _Manager.endpoints, Role.READER),
    ("POST", "endpoints", _Manager.put_endpoint, Role.USER),
    ("DELETE", "endpoints/{key}", partial(_Manager.remove, kind="endpoint"), Role.USER),
)
"""Methods, path below /api/v1, handler, and minimum role."""


def _named(key: str, names: Collection[str], what: str) -> str:
    """The name that has the id `key`, or else is `key`. Raises NotFound, Conflict."""
    found = _with_id(key, names)
    if len(found) > 1:
        raise Conflict(f"{' and '.join(sorted(found))} have the same id: have one of them removed")
    if not found and key not in names:
        raise NotFound(f"there is no {what} {key[:80]}")
    return found.pop() if found else key


def _with_id(key: str, names: Iterable[str]) -> set[str]:
    return {name for name in names if str(id_of(name)) == key} if key.isdigit() else set()


def _kind(application: Application) -> str:
    """Anyone may set the label by hand. It counts only on what has the form of that kind."""
    kind, variants = application.labels.get(KIND, ""), application.variants()
    is_wrong = {
        "service": len(variants) != 1 or not variants[0].version,
        "weighted": len(application.stages) != 1,
        "endpoint": not application.name.startswith(ENDPOINT),
    }
    return "" if is_wrong.get(kind) else kind


def _parts(application: Application) -> list[str]:
    """The stages as the client named them; `idunno app set` may have changed them since."""
    count = len(application.variants() if application.labels[KIND] == "weighted" else application.stages)
    return [application.labels.get(f"hydro-{at}", "") for at in range(1, count + 1)]


def _pipeline(application: Application) -> dict[str, Any]:
    links = [part.partition("/") for part in _parts(application)]
    return {
        "pipelineId": id_of(application.name),
        "name": application.name,
        "chain": [part.removeprefix(SERVICE) for part in _parts(application)],
        "transportType": application.labels.get(TRANSPORT, "http"),
        "stages": [
            {"serviceId": id_of(name), "serviceName": name.removeprefix(SERVICE), "servePath": f"/{path or 'serve'}"}
            for name, _, path in links
        ],
    }


def _weighted(application: Application) -> dict[str, Any]:
    weights = [
        {"serviceId": id_of(part), "weight": 0 if variant.shadow else variant.weight}
        for part, variant in zip(_parts(application), application.variants(), strict=True)
    ]
    return {"id": id_of(application.name), "serviceName": application.name, "weights": weights}


def _runtime_type(kind: str) -> dict[str, Any]:
    return {"id": id_of(kind), "name": kind, "version": VERSION, "tags": []}


def _model(info: ModelInfo) -> dict[str, Any]:
    return {
        "id": id_of(info.model),
        "name": info.model,
        "source": f"idunno:{info.model}",
        "runtimeType": _runtime_type(info.runtime),
        "created": info.created,
        "updated": info.updated,
    }


def _runtime(info: ModelInfo, version: int) -> dict[str, Any]:
    return {
        "id": id_of(f"{info.model}@{version}"),
        "modelId": id_of(info.model),
        "modelName": info.model,
        "modelVersion": f"0.0.{version}",
        "runtimeType": _runtime_type(info.runtime),
    }


def _read[T](body: bytes, kind: type[T]) -> T:
    if len(body) > JSON_BYTES_MAX:
        raise InvalidArgument(f"this route takes at most {JSON_BYTES_MAX} bytes; /api/v1/serve/NAME takes more")
    return decode_json(
        body, kind, lambda why: InvalidArgument(f"the body is not the JSON that this route takes: {why}")
    )


PROTOCOL: Final = Protocol(routes, refusal)
