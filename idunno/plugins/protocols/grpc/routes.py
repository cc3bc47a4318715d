# The Open Inference Protocol over gRPC.
from __future__ import annotations

import math
import struct
from collections.abc import Iterator
from functools import partial
from typing import Any, Final

import msgspec
from google.protobuf import json_format

from idunno.plugins.protocols.grpc import standard
from idunno.plugins.protocols.grpc.messages import CALLS, INFERENCE, MESSAGES, Serve, route, streaming
from idunno.plugins.protocols.interface import serving
from idunno.plugins.protocols.interface.data import DEADLINE_MAX_S, Outputs
from idunno.plugins.protocols.interface.errors import InvalidArgument, TooLarge
from idunno.plugins.protocols.interface.serving import Gateway, HttpRoute, Protocol, Request, Role
from idunno.plugins.protocols.oip.core.requests import AXES_MAX, ITEM_CODES, LENGTH, OUTPUTS_MAX, TYPES, datatype
from idunno.plugins.protocols.oip.core.responses import Writer, raw_bytes
from idunno.plugins.protocols.oip.repository import Repository
from idunno.plugins.protocols.oip.routes import OipRoutes, TensorPrediction

VALUES_MAX: Final = 1_000_000
"""Non-raw values per request. All other requests wait while they are packed."""
INPUT_PARAMETERS_MAX: Final = 16
"""More are not read. Only `content_type` is used."""
CONTENTS: Final = {
    "BOOL": "bool",
    "INT64": "int64",
    "UINT64": "uint64",
    "FP32": "fp32",
    "FP64": "fp64",
    "BYTES": "bytes",
    **{f"{sign}INT{bits}": f"{sign.lower()}int" for sign in ("", "U") for bits in (8, 16, 32)},
}
"""The field that has the values of each type."""
_route: Final = partial(route, INFERENCE)


class GrpcRoutes(OipRoutes):
    def __init__(self, gateway: Gateway) -> None:
        super().__init__(gateway)
        self._repository = Repository(gateway, lambda request, _: self.reply(request, {"is_done": True}))

    def routes(self) -> Iterator[HttpRoute]:
        yield _route("ServerLive", lambda request, _: self.live(request), Role.ANYONE, early=True)
        yield _route("ServerReady", lambda request, _: self.ready(request), Role.ANYONE)
        yield _route("ServerMetadata", lambda request, _: self.server(request), early=True, allow=serving.FOR_CALLERS)
        yield _route("ModelReady", _of_model(self.model_ready), allow=serving.FOR_CALLERS)
        yield _route("ModelMetadata", _of_model(self.model), allow=serving.FOR_CALLERS)
        yield _route("ModelInfer", self._infer, Role.USER, allow=serving.FOR_PREDICT)
        yield _route(
            "RepositoryIndex",
            lambda request, one: self.reply(request, {"models": self.listing(request, one.ready)}),
            allow=serving.FOR_CALLERS,
        )
        yield _route("RepositoryModelLoad", _change(self._repository.load), Role.USER)
        yield _route("RepositoryModelUnload", _change(self._repository.unload), Role.USER)
        yield from standard.routes(self._gateway)

    def reply(self, request: Request, document: Any) -> None:
        _, response = CALLS[request.target]
        message = json_format.ParseDict(msgspec.json.decode(msgspec.json.encode(document)), MESSAGES[response](), True)
        request.respond(message.SerializeToString())

    def _infer(self, request: Request, message: Any) -> None:
        request.rights.check(message.model_name[:200])
        request.body, json_size = _as_binary_request(message)
        self.submit(_Prediction, request, message.model_name[:200], message.model_version, json_size)


class _Prediction(TensorPrediction):
    __slots__ = ()

    def submit(self, streaming: serving.Streaming = "no") -> None:
        """The call's deadline replaces the default, and competes with the parameter `timeout`."""
        if (deadline := self.request.deadline) < math.inf:
            self.deadline = min(deadline, self.deadline if self.has_own_deadline else self.started + DEADLINE_MAX_S)
            self.has_own_deadline = True
        super().submit(streaming)

    def send(self, writer: Writer, outputs: Outputs) -> None:
        version = self.stated_version or str(outputs.version)
        message = MESSAGES["Inferred"](model_name=self.model, model_version=version, id=self._parsed.id)
        for tensor, _ in writer.tensors(self._parsed, outputs):
            message.outputs.add(name=tensor.name, datatype=datatype(tensor.type), shape=tensor.shape)
            message.raw_output_contents.append(raw_bytes(tensor))
        if warning := writer.warning(self._parsed, outputs.note):
            message.parameters.add(key="warning", value={"string_param": warning})
        self.request.respond(message.SerializeToString())


def _of_model(action: serving.Action) -> Serve:
    def serve(request: Request, message: Any) -> None:
        request.rights.check(model := message.name[:200])
        action(request, model, message.version)

    return serve


def _change(action: serving.Action) -> Serve:
    def serve(request: Request, message: Any) -> None:
        # Only the names of parameters are read, so that those which cannot be followed are refused.
        request.body = msgspec.json.encode({"parameters": {one.key: "" for one in message.parameters[:OUTPUTS_MAX]}})
        action(request, model=(message.model_name or message.first)[:200])

    return serve


def _as_binary_request(message: Any) -> tuple[bytes, int]:
    """The tensors in the binary form that oip.Reader takes, and the size of its JSON part."""
    inputs = message.inputs
    if max(len(inputs), len(message.outputs), len(message.parameters)) > OUTPUTS_MAX:
        raise TooLarge(f"a request has at most {OUTPUTS_MAX} inputs, outputs and parameters")
    if any(len(tensor.shape) > AXES_MAX for tensor in inputs):
        raise InvalidArgument(f"a tensor has at most {AXES_MAX} axes")
    if message.raw_input_contents and len(message.raw_input_contents) != len(inputs):
        raise InvalidArgument(f"{len(inputs)} inputs have {len(message.raw_input_contents)} raw_input_contents")
    if sum(len(values) for tensor in inputs for _, values in tensor.contents.ListFields()) > VALUES_MAX:
        raise TooLarge(f"more than {VALUES_MAX} values must be sent raw: use raw_input_contents")
    parts = list(message.raw_input_contents) or list(map(_raw, inputs))
    head = msgspec.json.encode(
        {
            "id": message.id or None,
            "parameters": _values(message.parameters) | {"binary_data_output": True},
            "inputs": [
                {
                    "name": tensor.name,
                    "datatype": tensor.datatype,
                    "shape": list(tensor.shape),
                    "parameters": _values(tensor.parameters[:INPUT_PARAMETERS_MAX]) | {"binary_data_size": len(part)},
                }
                for tensor, part in zip(inputs, parts, strict=True)
            ],
            "outputs": [
                {"name": output.name, "parameters": {one.key: True for one in output.parameters[:OUTPUTS_MAX]}}
                for output in message.outputs
            ],
        }
    )
    return b"".join([head, *parts]), len(head)


def _values(parameters: Any) -> dict[str, Any]:
    return {one.key: next((value for _, value in one.value.ListFields()), None) for one in parameters}


def _raw(tensor: Any) -> bytes:
    """The values as raw bytes. Raises InvalidArgument."""
    if tensor.datatype not in CONTENTS:
        raise InvalidArgument(f"{tensor.name[:80]}: send values of {tensor.datatype[:20]!r} as raw_input_contents")
    values = getattr(tensor.contents, f"{CONTENTS[tensor.datatype]}_contents")
    if tensor.datatype == "BYTES":
        return b"".join(LENGTH.pack(len(value)) + value for value in values)
    try:
        return struct.pack(f"<{len(values)}{ITEM_CODES[TYPES[tensor.datatype]]}", *values)
    except struct.error as error:
        raise InvalidArgument(
            f"{tensor.name[:80]} has a value that is not a valid {tensor.datatype}: {error}"
        ) from error


PROTOCOL: Final = Protocol(lambda gateway: GrpcRoutes(gateway).routes(), grpc=streaming)
