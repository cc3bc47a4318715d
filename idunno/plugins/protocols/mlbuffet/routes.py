# MLBuffet 1's HTTP API (docs/integrations/older-servers.md).
#
# Rule 1: MLBuffet's texts are kept to the letter. The status of a response is the code in its body.
# Rule 2: an ONNX model that is uploaded here gets pixels of 0 to 255, as it did there.
from __future__ import annotations

import asyncio
import os
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Any, Final

import msgspec

from idunno.plugins.protocols.interface import serving
from idunno.plugins.protocols.interface.cluster import ONNX, check_label, deal
from idunno.plugins.protocols.interface.data import Body, Outputs
from idunno.plugins.protocols.interface.errors import (
    DecodeError,
    IdunnoError,
    InvalidArgument,
    ModelFailed,
    NoRoute,
    NotFound,
)
from idunno.plugins.protocols.interface.serving import Gateway, HttpPrediction, HttpRoute, Protocol, Request, Role
from idunno.plugins.protocols.interface.stored import describe, description, onnx_input_shape, stored_model
from idunno.plugins.protocols.json_values import decode_json
from idunno.plugins.protocols.mlbuffet import downloads

if TYPE_CHECKING:
    from idunno.plugins.protocols.interface.cluster import Cluster

GREETING: Final = (
    "Greetings from MLBuffet - Inferrer, the Machine Learning model server. For more information, visit /help"
)
HELP: Final = b"""idunno serves MLBuffet's API here.

GET    /api/v1/models                   the names of all models
GET    /api/v1/models/information       all models with their descriptions
GET    /api/v1/models/NAME              input, output and description
GET    /api/v1/models/NAME:default      download the model, or NAME:VERSION
PUT    /api/v1/models/NAME              upload a model: -F path=@FILE
POST   /api/v1/models/NAME              describe it: {"model_description": "..."}
DELETE /api/v1/models/NAME
POST   /api/v1/models/NAME/prediction   {"values": [...]}, or an image: -F path=@FILE
POST   /api/v1/train/NAME               -F dataset=@FILE -F script=@FILE -F requirements=@FILE
GET    /api/test, /metrics
"""
EXTENSIONS: Final = [".onnx", ".pb"]
ROUTE_WAIT_S: Final = 2.0
DEALT_BYTES_MAX: Final = 256 * 1024
"""Of the JSON of a connection test, so that its items fit into one header."""
UNSCALED_PIXELS: Final = b"[image]\nscale = 1\n"
JSON_BYTES_MAX: Final = 16 * 1024 * 1024
"""All other requests wait while it is read."""
TRAINING_FILES: Final = {
    "script": "No training script provided with name 'script'",
    "requirements": "No requirements provided with name 'requirements'",
    "dataset": "No data provided with name 'dataset'",
}
COUNTERS: Final = {
    "model_request_operations_total": "Predictions requested at this address.",
    "test_request_operations_total": "Tests requested at this address.",
    "model_training_operations_total": "Trainings started at this address.",
}


class Refused(InvalidArgument):
    http_status = 422


class WrongExtension(InvalidArgument):
    http_status = 415


class WrongInput(InvalidArgument):
    http_status = 404


def routes(gateway: Gateway) -> Iterator[HttpRoute]:
    inferrer, action = Inferrer(gateway), gateway.action
    yield from inferrer.common_routes()
    yield HttpRoute("GET", "/help", lambda request: request.respond(HELP, kind=serving.TEXT), Role.READER, early=True)
    yield HttpRoute("POST", "/api/test/sendtomodelhost", action(inferrer.test_with_data), Role.READER)
    yield HttpRoute("GET", "/api/v1/updatemodels", respond, Role.READER)  # every node follows all changes by itself
    yield HttpRoute("GET", "/api/v1/models", inferrer.names, Role.READER, allow=serving.FOR_CALLERS)
    yield HttpRoute("GET", "/api/v1/models/information", action(inferrer.descriptions), Role.READER)
    yield HttpRoute("GET", "/api/v1/models/{name}", inferrer.show, Role.READER)
    yield HttpRoute("PUT", "/api/v1/models/{name}", action(inferrer.upload), Role.USER)
    yield HttpRoute("POST", "/api/v1/models/{name}", action(inferrer.describe), Role.USER)
    yield HttpRoute("DELETE", "/api/v1/models/{name}", action(inferrer.delete), Role.USER)
    yield HttpRoute("POST", "/api/v1/train/{name}", action(inferrer.train), Role.USER)


def refusal(error: IdunnoError) -> tuple[int, bytes, bytes]:
    status = 500 if isinstance(error, ModelFailed) else error.http_status
    text = "The requested URL was not found on the server: see /help" if isinstance(error, NoRoute) else str(error)
    return status, _envelope(status, text), serving.JSON


class Inferrer:
    def __init__(self, gateway: Gateway) -> None:
        self._gateway, self._counts = gateway, Counter[str]()

    def common_routes(self) -> Iterator[HttpRoute]:
        """Those that MLBuffet 2 has too."""
        yield serving.liveness("/", lambda request: respond(request, GREETING))
        yield HttpRoute("GET", "/api/test", self.test, Role.READER)
        for method in ("GET", "POST"):
            yield HttpRoute(
                method, "/api/v1/models/{name}/prediction", self.predict, Role.USER, allow=serving.FOR_PREDICT
            )
            yield HttpRoute(method, "/metrics", self.metrics, Role.READER, early=True, allow=serving.FOR_METRICS)

    def test(self, request: Request) -> None:
        self._counts["test_request_operations_total"] += 1
        self._gateway.check_ready(request)
        respond(request)

    async def test_with_data(self, request: Request) -> None:
        data = json_value(request, "data", "No json data provided {data:list}", "No test data provided (data:[...])")
        if not data.startswith(b"["):
            raise Refused("Test data is not a list enclosed by squared brackets")
        if len(data) > DEALT_BYTES_MAX:
            raise Refused(f"Test data has more than {DEALT_BYTES_MAX} bytes: send fewer items")
        self._counts["test_request_operations_total"] += 1
        items = list(map(bytes, msgspec.json.decode(data, type=list[msgspec.Raw])))
        async with self._gateway.as_reader() as cluster:
            dealt = await deal(cluster, items)
        outcomes = [f"{worker} did not acknowledge" for worker in dealt.silent]
        outcomes += [f"{worker} acknowledged {count}" for worker, count in dealt.acknowledged.items()]
        request.set_note("; ".join(outcomes))
        if dealt.silent:
            request.respond(_envelope(500, "One or more modelhosts returned non 2XX HTTP code"), 500)
        else:
            self._gateway.check_ready(request)
            respond(request)

    def metrics(self, request: Request) -> None:
        own = [(name, "counter", text, self._counts[name]) for name, text in COUNTERS.items()]
        percent = min(100.0, 100 * os.getloadavg()[0] / (os.cpu_count() or 1))
        load = "cpu_usage", "gauge", "The last minute's load, in percent of all cores.", percent
        self._gateway.respond_metrics(request, [*own, load])

    def predict(self, request: Request, name: str) -> None:
        if not request.rights.visible((name, name.removesuffix(ONNX))):
            raise request.rights.refusal()
        endpoint = self._gateway.resolve(self._found(name, applications=True))
        if endpoint.route.signature_pending:
            return serving.wait_for_signature(request, lambda request: self.predict(request, name))
        self._counts["model_request_operations_total"] += 1
        return _Prediction(self._gateway.service, request, endpoint, _input(request)).submit()

    def names(self, request: Request, text: str = "") -> None:
        self._gateway.check_caught_up()
        respond(request, text, model_list=request.rights.visible(self._gateway.models))

    async def descriptions(self, request: Request) -> None:
        self._gateway.check_caught_up()
        async with self._gateway.as_viewer(request) as cluster:
            names = [info.model for info in await cluster.models()]
            found = [{"description": await _description(cluster, name), "model": name} for name in sorted(names)]
        respond(request, model_list=found)

    def show(self, request: Request, name: str) -> None:
        if ":" in name:
            self._gateway.action(self.download)(request, name=name)
        else:
            self._gateway.action(self._show)(request, model=self._found(name))

    async def download(self, request: Request, name: str) -> None:
        name, has_version, version = name.partition(":")
        number = downloads.version_number(version) if has_version else 0
        async with self._gateway.as_caller(request) as cluster:
            await downloads.download(request, cluster, await stored_model(cluster, self._found(name), number))

    async def _show(self, request: Request, model: str) -> None:
        async with self._gateway.as_viewer(request) as cluster:
            signature, summary = await cluster.signature(model), await _description(cluster, model)
        first_input, outputs = signature.inputs[0], signature.outputs
        respond(
            request,
            input_name=first_input.name,
            num_inputs=first_input.row_shape[0] if first_input.row_shape else 1,
            output_name=outputs[0].name if outputs else "",
            description=summary,
            model_type=signature.kind,
        )

    async def upload(self, request: Request, name: str) -> None:
        file = uploaded_model(request)
        check_extension(name, EXTENSIONS)
        async with self._gateway.as_caller(request) as cluster:
            await self._deploy(cluster, name, name, file.content)
        respond(request, status=201)

    async def describe(self, request: Request, name: str) -> None:
        no_json, no_key = "No json data provided {model_description:string}", "No model_description provided"
        text = json_value(request, "model_description", no_json, no_key)
        summary = decode_json(text, str, lambda _: Refused("model_description must be a string"))
        async with self._gateway.as_caller(request) as cluster:
            await describe(cluster, self._found(name), summary)
        respond(request)

    async def delete(self, request: Request, name: str) -> None:
        request.respond(b"", kind=serving.TEXT, headers=await self._undeploy(request, name))

    async def train(self, request: Request, name: str) -> None:
        script, requirements, dataset = training_files(request)
        data = {file_name(dataset): dataset.content}
        await self._train(request, name, (file_name(script), script.content), requirements.content, data)

    async def _deploy(self, cluster: Cluster, model: str, name: str, content: bytes) -> None:
        """`name`: of the file."""
        check_label("model", model)
        files, is_onnx = {name: content}, name.lower().endswith(ONNX)
        shape = await asyncio.to_thread(onnx_input_shape, content) if is_onnx else []
        if len(shape) == 4 and ({shape[1], shape[3]} & {1, 3} or not any(shape[1:])):
            files[f"{PurePosixPath(name).stem}.toml"] = UNSCALED_PIXELS
        async with serving.folder_of(files) as folder:
            info = await cluster.deploy(model, folder / name)
        await self._wait_for_route(model, info.version)

    async def _undeploy(self, request: Request, name: str) -> bytes:
        """Returns a header that says what is deleted and what breaks."""
        if name not in self._gateway.models:  # a name without its extension is another model
            raise self._missing(name)
        told: list[str] = []
        async with self._gateway.as_caller(request) as cluster:
            await cluster.undeploy(name, told=told.append)
        await self._wait_for_route(name, None)
        return b"idunno-note: %b\r\n" % told[0].encode()

    async def _train(
        self, request: Request, model: str, script: tuple[str, bytes], requirements: bytes, data: Mapping[str, bytes]
    ) -> None:
        uploads = {f"script/{script[0]}": script[1], "requirements.txt": requirements}
        uploads |= {f"dataset/{name}": content for name, content in data.items()}
        async with self._gateway.as_caller(request) as cluster, serving.folder_of(uploads) as folder:
            script_path, needs, *paths = (folder / path for path in uploads)
            info = await cluster.train(model, script_path, requirements=needs, data=paths, wait=False)
        self._counts["model_training_operations_total"] += 1
        respond(request, "Training container created and running!", training=info.training)

    async def _wait_for_route(self, model: str, version: int | None) -> None:
        """Wait until this gateway has the change, because a script's next request relies on it."""
        await self._gateway.wait_for_version(model, version, ROUTE_WAIT_S)

    def _found(self, name: str, *, applications: bool = False) -> str:
        """iris.onnx may have been deployed as iris. Raises NotFound, Conflict."""
        self._gateway.check_alias(name, name.removesuffix(ONNX))
        for one in (name, name.removesuffix(ONNX)):
            if one in self._gateway.models or (applications and one in self._gateway.applications):
                return one
        raise self._missing(name)

    def _missing(self, name: str) -> NotFound:
        self._gateway.check_caught_up()
        return NotFound(f"{name[:80]} does not exist. Visit GET /api/v1/models for a list of available models")


class _Prediction(HttpPrediction):
    __slots__ = ()

    def write(self, outputs: Outputs) -> None:
        values = [_first_output(value, self.endpoint) for value in outputs.values]
        respond(self.request, "Prediction successful", values=values)

    def failed(self, error: IdunnoError) -> None:
        if isinstance(error, (InvalidArgument, DecodeError)):
            error = WrongInput(f"{self.model} does not support this input. {error}. Please, check it and try again.")
        super().failed(error)


def _first_output(value: bytes, endpoint: serving.ModelEndpoint) -> msgspec.Raw:
    """MLBuffet returns only the first output."""
    signature = endpoint.route.signature
    if signature is None or len(signature.outputs) < 2 or not value.startswith(b"{"):
        return msgspec.Raw(value)
    return msgspec.json.decode(value, type=dict[str, msgspec.Raw]).get(signature.outputs[0].name, msgspec.Raw(value))


async def _description(cluster: Cluster, model: str) -> str:
    summary = await description(cluster, model)
    try:
        return summary if summary is not None else (await cluster.signature(model)).description
    except NotFound:  # no worker has loaded it yet
        return ""


def _input(request: Request) -> Body:
    """A batch of one."""
    if files := _files(request):
        file = files.get("path") or files.get("file")
        if file is None:
            raise Refused("The name of the file path must be 'path'")
        if file.type and not file.type.startswith((b"image/", b"application/octet-stream")):
            raise Refused(
                f"Filetype {file.type[:80].decode('latin-1')} is not currently allowed for predictions. "
                "The model server only supports images so far"
            )
        return Body(file.content, "image")
    no_json, no_key = "No json data {values:[...]} or file provided", "No test observation provided (values:[...])"
    values = json_value(request, "values", no_json, no_key)
    if not values.startswith(b"["):
        raise Refused("New observation is not a list enclosed by squared brackets")
    return Body(b"[%b]" % values, "json")


def json_value(request: Request, key: str, no_json: str, no_key: str) -> bytes:
    """A part of the JSON object in the body, as JSON."""
    if len(request.body) > JSON_BYTES_MAX:
        raise Refused(f"JSON has at most {JSON_BYTES_MAX} bytes here; POST /models/NAME of idunno takes more")
    found = decode_json(request.body, dict[str, msgspec.Raw], lambda _: Refused(no_json))
    if key not in found:
        raise Refused(no_key)
    return bytes(found[key])


def _files(request: Request) -> dict[str, serving.forms.Field]:
    kind = request.headers.get(b"content-type", b"")
    if not kind.lower().startswith(b"multipart/form-data"):
        return {}
    found = [field for field in serving.forms.fields(request.body, kind) if field.is_file]
    files = {field.name: field for field in found}
    if len(files) < len(found):
        raise Refused("The form has several files with the same name: send one of each")
    return files


def uploaded_model(request: Request) -> serving.forms.Field:
    if (file := _files(request).get("path")) is None:
        raise Refused("No file path (named 'path') specified")
    return file


def check_extension(name: str, allowed: list[str]) -> None:
    if PurePosixPath(name).suffix.lower() not in allowed:
        raise WrongExtension(f"Filename extension not allowed. Please use one of these: {allowed}")


def training_files(request: Request) -> list[serving.forms.Field]:
    """Script, requirements and dataset."""
    files = _files(request)
    for field, missing in TRAINING_FILES.items():
        if field not in files:
            raise Refused(missing)
    return [files[field] for field in TRAINING_FILES]


def file_name(file: serving.forms.Field) -> str:
    """Some clients send the whole path."""
    return file.file_name.replace("\\", "/").rpartition("/")[2] or file.name


def respond(request: Request, text: str = "", /, status: int = 200, headers: bytes = b"", **more: Any) -> None:
    request.respond(_envelope(status, text, **more), status, headers=headers)


def _envelope(status: int, text: str, /, **more: Any) -> bytes:
    name = "Unprocessable Entity" if status == 422 else serving.REASONS.get(status, b"").decode()
    return msgspec.json.encode({"http_status": {"code": status, "description": text or name, "name": name}, **more})


PROTOCOL: Final = Protocol(routes, refusal)
