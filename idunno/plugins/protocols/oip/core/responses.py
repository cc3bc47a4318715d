# A model's outputs as the Open Inference Protocol, version 2,
# writes them.
#
# Rule 1: a tensor is a list in JSON, or follows the JSON as binary data. The client chooses
#         for each output, or for all.
from __future__ import annotations

import math
import struct
from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any, Final

import msgspec

from idunno.plugins.protocols.interface.data import (
    ITEM_BYTES,
    TEXT,
    ModelRoute,
    Outputs,
    Tensor,
    call_timeout_s,
    call_timeout_warning,
)
from idunno.plugins.protocols.interface.errors import InvalidArgument, ModelFailed
from idunno.plugins.protocols.oip.core.requests import (
    ITEM_CODES,
    LENGTH,
    MLSERVER_OUTPUT,
    ParsedRequest,
    WantedOutput,
    datatype,
    has_mlserver_output,
    is_single_row,
    no_output,
    swapped,
    takes_requests,
)

NO_CLASSES: Final = (
    "the parameter classification (class_count) is not supported: leave it out, or use /models/NAME, which returns "
    "the top labels of a model that has top_k in its .toml"
)
_HEADS_MAX: Final = 1000
_encode: Final = msgspec.json.Encoder().encode


class Writer:
    """Writes the responses of one version of a model."""

    def __init__(self, route: ModelRoute) -> None:
        outputs = route.signature.outputs if route.signature is not None else ()
        self._axes = {spec.name: spec.batch_axis for spec in outputs if spec.batch_axis}
        self._one = route.signature is not None and is_single_row(route.signature)
        self._whole_of = route.model if takes_requests(route.signature) else ""
        self._start = b'{"model_name":%b,"model_version":' % _encode(route.model)
        self._is_mlserver = route.signature is not None and route.signature.kind == "mlserver"
        self._has_mlserver_output = has_mlserver_output(route.signature)
        self._call_us = math.inf if route.signature is None else call_timeout_s(route.signature) * 1e6
        self._warning = call_timeout_warning(route.signature, route.model)
        self._heads: dict[tuple[str, str, tuple[int, ...]], tuple[bytes, Callable[[bytes], object]]] = {}

    def write(self, request: ParsedRequest, outputs: Outputs, version: str = "") -> tuple[bytes, int | None]:
        """The body, and how much of it is JSON if tensors follow. `version`: as the request has
        named it, if not by its number. Raises InvalidArgument."""
        if self._whole_of:
            return _response(self._whole_of, outputs, version or str(outputs.version)), None
        listed, parts = [], []
        for tensor, is_binary in self.tensors(request, outputs):
            head, items = self._heads.get((tensor.name, tensor.type, tensor.shape)) or self._head(tensor)
            if is_binary:
                parts.append(raw_bytes(tensor))
                listed.append(b'%b"parameters":{"binary_data_size":%d}}' % (head, len(parts[-1])))
            else:
                listed.append(b"%b%b%b}" % (head, self._data_key(tensor), _encode(items(tensor.data))))
        json = b"%b%b]}" % (self._opening(request, outputs, version), b",".join(listed))
        return (b"".join([json, *parts]), len(json)) if parts else (json, None)

    def write_rows(self, request: ParsedRequest, outputs: Outputs, version: str) -> list[bytes]:
        """What `write` returns for each row alone. Empty unless all is numbers in JSON. Raises
        InvalidArgument."""
        is_numeric = all(tensor.type in ITEM_CODES and tensor.data for tensor in outputs.tensors)
        if self._whole_of or not is_numeric or len({tensor.shape[0] for tensor in outputs.tensors}) != 1:
            return []
        columns = []
        for tensor, is_binary in self._wanted(request, outputs):
            if is_binary:
                return []
            first = self._shaped(tensor.row(0))
            head, items = self._heads.get((first.name, first.type, first.shape)) or self._head(first)
            head, data, size = head + self._data_key(first), tensor.data, len(first.data)
            columns.append(
                [b"%b%b}" % (head, _encode(items(data[at : at + size]))) for at in range(0, len(data), size)]
            )
        opening = self._opening(request, outputs, version)
        return [b"%b%b]}" % (opening, b",".join(row)) for row in zip(*columns, strict=True)]

    def tensors(self, request: ParsedRequest, outputs: Outputs) -> list[tuple[Tensor, bool]]:
        """The outputs that the request wants, in the model's own shapes, each with whether it is
        wanted as binary data. Raises InvalidArgument."""
        wanted = self._wanted(request, outputs)
        return (
            [(self._shaped(tensor), is_binary) for tensor, is_binary in wanted] if self._one or self._axes else wanted
        )

    def _wanted(self, request: ParsedRequest, outputs: Outputs) -> list[tuple[Tensor, bool]]:
        every = request.parameters is not None and request.parameters.get("binary_data_output") is True
        found, tensors = [], outputs.tensors
        default = tensors
        if self._has_mlserver_output:  # a request may use either name
            renamed = (_as_in_mlserver(tensors[0]),)
            default, tensors = renamed + tensors[1:] if self._is_mlserver else tensors, tensors + renamed
        for wanted in request.outputs or default:
            for tensor in tensors:
                if tensor.name == wanted.name:
                    break
            else:
                raise no_output(wanted.name, [tensor.name for tensor in outputs.tensors])
            is_binary = every
            if type(wanted) is WantedOutput and wanted.parameters is not None:
                if wanted.parameters.get("classification"):  # its client would take the numbers for classes
                    raise InvalidArgument(NO_CLASSES)
                is_binary = wanted.parameters.get("binary_data", every) is True  # it overrides the request's
            found.append((tensor, is_binary))
        return found

    def warning(self, request: ParsedRequest, note: str = "") -> str:
        """The note, and one for a request whose timeout is longer than the model's."""
        timeout_us = request.parameters.get("timeout") if request.parameters else None
        is_longer = isinstance(timeout_us, int) and timeout_us > self._call_us
        return "; ".join(filter(None, (note, self._warning if is_longer else "")))

    def _shaped(self, tensor: Tensor) -> Tensor:
        if self._one and tensor.shape[0] == 1:
            return Tensor(tensor.name, tensor.type, tensor.shape[1:], tensor.data)
        return _as_in_model(tensor, self._axes.get(tensor.name, 0))

    def _opening(self, request: ParsedRequest, outputs: Outputs, version: str) -> bytes:
        """The JSON before the first output."""
        id_ = b"" if request.id is None else b'"id":%b,' % _encode(request.id)
        if (request.parameters or outputs.note) and (warning := self.warning(request, outputs.note)):
            id_ += b'"parameters":%b,' % _encode({"warning": warning})
        named = _encode(version) if version else b'"%d"' % outputs.version
        return b'%b%b,%b"outputs":[' % (self._start, named, id_)

    def _data_key(self, tensor: Tensor) -> bytes:
        if self._is_mlserver:  # its client chooses a codec by this
            return b'"parameters":{"content_type":"%b"},"data":' % (b"np" if tensor.type in ITEM_CODES else b"str")
        return b'"data":'

    def _head(self, tensor: Tensor) -> tuple[bytes, Callable[[bytes], object]]:
        """The tensor's JSON prefix, and the decoder of its values. Most responses share a few."""
        fields = {"name": tensor.name, "datatype": datatype(tensor.type), "shape": tensor.shape}
        if len(self._heads) >= _HEADS_MAX:
            self._heads.clear()
        made = self._heads[tensor.name, tensor.type, tensor.shape] = _encode(fields)[:-1] + b",", _reader(tensor)
        return made


def _response(model: str, outputs: Outputs, version: str) -> bytes:
    """The response that a model has written itself. Raises ModelFailed."""
    try:
        (response,) = msgspec.json.decode(outputs.tensors[0].data, type=list[dict[str, Any]])
    except (msgspec.MsgspecError, ValueError) as error:
        raise ModelFailed(f"{model} did not return an inference response: {error}") from error
    return _encode(response | {"model_name": model, "model_version": version})


def _as_in_mlserver(tensor: Tensor) -> Tensor:
    """MLServer's codecs give a single value for each row an axis of its own."""
    return Tensor(MLSERVER_OUTPUT, tensor.type, (*tensor.shape, 1)[: max(2, len(tensor.shape))], tensor.data)


def _as_in_model(tensor: Tensor, axis: int) -> Tensor:
    """The output with its rows on the axis where the model has them."""
    if not axis or tensor.type not in ITEM_BYTES:
        return tensor
    rows, *rest = tensor.shape
    size = ITEM_BYTES[tensor.type] * math.prod(rest[axis:])
    data = b"".join(swapped(tensor.data, rows, math.prod(rest[:axis]), size))
    return Tensor(tensor.name, tensor.type, (*rest[:axis], rows, *rest[axis:]), data)


def _reader(tensor: Tensor) -> Callable[[bytes], Sequence[Any]]:
    """For the values of such a tensor, one after the other. JSON has no NaN and no infinities: they
    become null."""
    if tensor.type in ITEM_CODES:
        return struct.Struct(f"<{len(tensor.data) // ITEM_BYTES[tensor.type]}{ITEM_CODES[tensor.type]}").unpack
    if tensor.type == TEXT:
        return msgspec.json.decode
    return lambda data: [_encode(item).decode() for item in msgspec.json.decode(data)]


def raw_bytes(tensor: Tensor) -> bytes:
    if tensor.type in ITEM_CODES:
        return tensor.data
    texts = [str(item).encode() for item in _reader(tensor)(tensor.data)]
    return b"".join(chain.from_iterable((LENGTH.pack(len(text)), text) for text in texts))
