# Each call of the Open Inference Protocol over gRPC as the request
# over HTTP that means the same, and its answer back. So both have the same checks, rights and
# figures.
from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any, Final, NamedTuple
from urllib.parse import quote

import msgspec
from google.protobuf import json_format
from google.protobuf.message import DecodeError as ProtobufError

from idunno.base.errors import DecodeError, InvalidArgument, TooLarge
from idunno.gateway.http.errors import NotImplementedYet
from idunno.gateway.protocols.grpc.messages import MESSAGES
from idunno.gateway.protocols.oip.core.requests import AXES_MAX, ITEM_CODES, LENGTH, OUTPUTS_MAX, TYPES

SERVICE: Final = b"/inference.GRPCInferenceService/"
JSON_SIZE: Final = b"inference-header-content-length"
VALUES_MAX: Final = 1_000_000
"""Of a request that are not raw. All other requests wait while they are packed."""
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


class Asked(NamedTuple):
    method: bytes
    path: str
    body: bytes = b""
    json_size: int | None = None


class Call(NamedTuple):
    request: str
    answer: str
    ask: Callable[[Any], Asked]

    def asked(self, data: bytes) -> Asked:
        """Raises DecodeError, InvalidArgument, TooLarge."""
        try:
            return self.ask(MESSAGES[self.request].FromString(data))
        except ProtobufError as error:
            raise DecodeError(f"this is no message of the Open Inference Protocol: {error}") from error

    def answered(self, body: bytes, json_size: int | None) -> bytes:
        """`body`: of an answer over HTTP with the status 200."""
        said = msgspec.json.decode(body if json_size is None else body[:json_size])
        if self.answer == "Listing":
            said = {"models": said}
        elif self.answer == "Loaded":
            said = {"is_done": True}
        elif self.answer == "Inferred":
            texts = {key: value for key, value in (said.get("parameters") or {}).items() if isinstance(value, str)}
            said["parameters"] = [{"key": key, "value": {"string_param": value}} for key, value in texts.items()]
        message = json_format.ParseDict(said, MESSAGES[self.answer](), ignore_unknown_fields=True)
        if json_size is not None:
            at = json_size
            for size in (output["parameters"]["binary_data_size"] for output in said["outputs"]):
                message.raw_output_contents.append(body[at : at + size])
                at += size
        return bytes(message.SerializeToString())


def find_call(path: bytes) -> Call:
    """Raises NotImplementedYet."""
    call = CALLS.get(path.removeprefix(SERVICE).decode(errors="replace")) if path.startswith(SERVICE) else None
    if call is None:
        raise NotImplementedYet(f"there is no {path[:80].decode(errors='replace')!r} here, but {', '.join(CALLS)}")
    return call


def _model(name: str, version: str) -> str:
    path = f"/v2/models/{quote(name[:200], safe='') or '%20'}"
    return f"{path}/versions/{quote(version[:20], safe='')}" if version else path


def _infer(message: Any) -> Asked:
    inputs = message.inputs
    if max(len(inputs), len(message.outputs), len(message.parameters)) > OUTPUTS_MAX:
        raise TooLarge(f"a request has at most {OUTPUTS_MAX} inputs, outputs and parameters")
    if any(len(tensor.shape) > AXES_MAX for tensor in inputs):
        raise InvalidArgument(f"a tensor has at most {AXES_MAX} axes")
    if message.raw_input_contents and len(message.raw_input_contents) != len(inputs):
        raise InvalidArgument(f"{len(inputs)} inputs have {len(message.raw_input_contents)} raw_input_contents")
    if sum(len(values) for tensor in inputs for _, values in tensor.contents.ListFields()) > VALUES_MAX:
        raise TooLarge(f"more than {VALUES_MAX} values are not read one by one: send them as raw_input_contents")
    parts = list(message.raw_input_contents) or list(map(_raw, inputs))
    numbers = {one.key: one.value.int64_param or one.value.uint64_param for one in message.parameters}
    head = msgspec.json.encode(
        {
            "id": message.id or None,
            "parameters": {"binary_data_output": True, "timeout": numbers.get("timeout", 0)},
            "inputs": [
                {
                    "name": tensor.name,
                    "datatype": tensor.datatype,
                    "shape": list(tensor.shape),
                    "parameters": {"binary_data_size": len(part)},
                }
                for tensor, part in zip(inputs, parts, strict=True)
            ],
            "outputs": [
                {"name": output.name, "parameters": {one.key: True for one in output.parameters[:OUTPUTS_MAX]}}
                for output in message.outputs
            ],
        }
    )
    path = f"{_model(message.model_name, message.model_version)}/infer"
    return Asked(b"POST", path, b"".join([head, *parts]), len(head))


def _raw(tensor: Any) -> bytes:
    """The values as they lie in memory. Raises InvalidArgument."""
    if tensor.datatype not in CONTENTS:
        raise InvalidArgument(f"{tensor.name[:80]}: send values of {tensor.datatype[:20]!r} as raw_input_contents")
    values = getattr(tensor.contents, f"{CONTENTS[tensor.datatype]}_contents")
    if tensor.datatype == "BYTES":
        return b"".join(LENGTH.pack(len(value)) + value for value in values)
    try:
        return struct.pack(f"<{len(values)}{ITEM_CODES[TYPES[tensor.datatype]]}", *values)
    except struct.error as error:
        raise InvalidArgument(f"{tensor.name[:80]} has a value that is no {tensor.datatype}: {error}") from error


def _change(how: str) -> Callable[[Any], Asked]:
    def ask(message: Any) -> Asked:
        name = quote((message.model_name or message.first)[:200], safe="") or "%20"
        body = msgspec.json.encode({"parameters": {one.key: "" for one in message.parameters[:OUTPUTS_MAX]}})
        return Asked(b"POST", f"/v2/repository/models/{name}/{how}", body)

    return ask


CALLS: Final = {
    "ServerLive": Call("Empty", "Live", lambda _: Asked(b"GET", "/v2/health/live")),
    "ServerReady": Call("Empty", "Ready", lambda _: Asked(b"GET", "/v2/health/ready")),
    "ServerMetadata": Call("Empty", "Server", lambda _: Asked(b"GET", "/v2")),
    "ModelReady": Call("Model", "Ready", lambda one: Asked(b"GET", f"{_model(one.name, one.version)}/ready")),
    "ModelMetadata": Call("Model", "Metadata", lambda one: Asked(b"GET", _model(one.name, one.version))),
    "ModelInfer": Call("Infer", "Inferred", _infer),
    "RepositoryIndex": Call(
        "Index",
        "Listing",
        lambda one: Asked(b"POST", "/v2/repository/index", msgspec.json.encode({"ready": one.ready})),
    ),
    "RepositoryModelLoad": Call("Load", "Loaded", _change("load")),
    "RepositoryModelUnload": Call("Load", "Loaded", _change("unload")),
}
