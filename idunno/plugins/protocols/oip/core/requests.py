# Parses requests of the Open Inference Protocol, version 2, into a model's input.
#
# Rule 1: a body is JSON, optionally followed by binary tensors. A header then gives the JSON's
#         size.
# Rule 2: tensors must match the model's metadata exactly. Fixed-size numeric rows are packed;
#         strings and variable-length rows go as JSON to the input readers that jobs use.
# Rule 3: a Python model declares no tensors that clients could have been written for. Tensors with
#         other names, types or shapes go to those readers too.
from __future__ import annotations

import base64
import json
import math
import re
import struct
from collections.abc import Iterable, Sequence
from functools import cache
from itertools import chain
from typing import Any, Final, Literal

import msgspec

from idunno.plugins.protocols.interface.data import (
    BYTES,
    CONTRIBUTION_OUTPUTS,
    IMAGE,
    ITEM_BYTES,
    JSON,
    ROWS_MAX,
    STRUCT_CODES,
    TEXT,
    Body,
    ModelRoute,
    PackedRows,
    Signature,
    TensorSpec,
    declares_tensors,
    row_size,
    takes_raw,
    typed_json_kind,
)
from idunno.plugins.protocols.interface.errors import DecodeError, InvalidArgument, NotReady, TooLarge
from idunno.plugins.protocols.json_values import json_or_text

DATATYPES: Final = {
    "bool": "BOOL",
    "float16": "FP16",
    "float32": "FP32",
    "float64": "FP64",
    **{f"{sign}int{bits}": f"{sign.upper()}INT{bits}" for sign in ("", "u") for bits in (8, 16, 32, 64)},
}
"""Every other type is BYTES: strings, and non-tensor values as JSON strings."""
TYPES: Final = {name: type_ for type_, name in DATATYPES.items()} | {"BYTES": TEXT}
ITEM_CODES: Final = {"bool": "?", **STRUCT_CODES}
APPLICATION: Final = "application"
"""The kind of a signature whose tensors always become rows, since several models read them."""
OUTPUTS_MAX: Final = 1000
"""The limit on outputs per response. A request may name the same output repeatedly."""
AXES_MAX: Final = 32
"""The limit on a tensor's axes, as in numpy 1."""
QUICK_BYTES: Final = 100 * 1024
"""The limit on data parsed value by value in the loop: a megabyte takes 5 to 100 ms."""
PARAMETERS: Final = ("timeout", "binary_data_output", "binary_data", "classification")
"""The protocol's parameters that are honoured or rejected."""
RESERVED: Final = frozenset(
    (*PARAMETERS, "priority", "sequence_id", "sequence_start", "sequence_end", "content_type", "headers")
)
"""With those of MLServer and Triton, which also reserves "triton_...". No model gets them."""
MLSERVER_OUTPUT: Final = "output-1"
"""MLServer's name for the array that an MLflow model returns."""
LENGTH: Final = struct.Struct("<I")
_NON_FINITE: Final = Literal["NaN", "Infinity", "-Infinity"]
# Possessive, and without a need for the last quote: else an unterminated string is tried from
# each of its quotes, which takes hours.
_STRING_OR_NON_FINITE: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"?+|NaN|-?Infinity')


class InputTensor(msgspec.Struct, gc=False):
    name: str
    shape: list[int]
    datatype: str
    parameters: dict[str, Any] | None = None
    data: msgspec.Raw = msgspec.Raw(b"")


class FlatTensor[Number](msgspec.Struct, gc=False):
    """An input as most clients write it, whose values are read in the same step."""

    name: str
    shape: list[int]
    datatype: str
    data: list[Number]


class WantedOutput(msgspec.Struct, gc=False):
    name: str
    parameters: dict[str, Any] | None = None


class InferRequest(msgspec.Struct, gc=False):
    inputs: list[InputTensor]
    id: str | None = None
    parameters: dict[str, Any] | None = None
    outputs: list[WantedOutput] | None = None


class FlatRequest[Number](msgspec.Struct, gc=False):
    inputs: list[FlatTensor[Number]]
    id: str | None = None
    parameters: dict[str, Any] | None = None
    outputs: list[WantedOutput] | None = None


class Values(msgspec.Struct, gc=False):
    """An input's values: packed, or one after the other."""

    name: str
    type: str
    shape: list[int]
    packed: memoryview | None
    items: list[Any]


type ParsedRequest = InferRequest | FlatRequest[Any]

_decode: Final = msgspec.json.Decoder(InferRequest).decode


class Reader:
    """Reads requests for one version of a model."""

    def __init__(self, route: ModelRoute) -> None:
        self._route = route
        signature = route.signature
        self._outputs = frozenset(spec.name for spec in signature.outputs) if signature is not None else frozenset()
        if has_mlserver_output(signature):
            self._outputs |= {MLSERVER_OUTPUT}
        self._flat_decoder: msgspec.json.Decoder[FlatRequest[Any]] | None = None
        specs = signature.inputs if signature is not None and signature.kind != APPLICATION else ()
        self._passthrough = set[tuple[str, str, tuple[int | None, ...]]]()  # inputs whose bytes go on as they are
        specs = () if _precision(signature) == "float32" else specs  # its bytes would lose their type
        if all(spec.type in ITEM_CODES and spec.batch_axis == 0 and row_size(spec) for spec in specs):
            self._passthrough = {(spec.name, datatype(spec.type), spec.row_shape) for spec in specs}
        if len(specs) == 1 and specs[0].type in STRUCT_CODES and specs[0].batch_axis == 0 and row_size(specs[0]):
            (spec,) = specs
            number = float if spec.type.startswith("float") else int
            self._flat_decoder = msgspec.json.Decoder(FlatRequest[number])  # type: ignore[valid-type]
            self._name, self._datatype, self._row = spec.name, datatype(spec.type), list(spec.shape[1:])
            self._width, self._code = row_size(spec) or 0, STRUCT_CODES[spec.type]
            self._row_struct = struct.Struct(f"<{self._width}{self._code}")

    def is_quick(self, body: bytes, json_size: int | None) -> bool:
        """Whether a body of more than QUICK_BYTES is read in no time. Raises DecodeError."""
        if json_size is None or json_size > QUICK_BYTES or not self._passthrough:
            return False
        if not json_size:
            return True
        return self._passthrough == {
            (one.name, one.datatype, tuple(one.shape[1:])) for one in read(body, json_size)[0].inputs
        }

    def read(self, body: bytes, json_size: int | None) -> tuple[ParsedRequest, PackedRows | Body]:
        """The request, and what the model gets. Raises DecodeError, InvalidArgument, TooLarge."""
        if json_size is None and self._flat_decoder is not None:
            found = self._read_flat(self._flat_decoder, body)
            if found is not None:
                return found
        request, tensors = raw_request(body, self._route) if json_size == 0 else read(body, json_size)
        if takes_requests(self._route.signature):
            if tensors:
                raise InvalidArgument(f"{self._route.model} reads its requests itself, as JSON: send tensors as data")
            return request, Body(body[:json_size], "json")
        if request.outputs and self._outputs:
            for wanted in request.outputs:
                if wanted.name not in self._outputs and wanted.name not in CONTRIBUTION_OUTPUTS:
                    raise no_output(wanted.name, self._outputs)
        if len(request.outputs or ()) > OUTPUTS_MAX:
            raise InvalidArgument(f"{len(request.outputs or ())} outputs are requested; the limit is {OUTPUTS_MAX}")
        return request, content(request, tensors, self._route)

    def _read_flat(
        self, decoder: msgspec.json.Decoder[FlatRequest[Any]], body: bytes
    ) -> tuple[ParsedRequest, PackedRows | Body] | None:
        """The usual request in a fifth of the time; None if it is any other, or wrong."""
        try:
            request = decoder.decode(body)
            (tensor,) = request.inputs
            rows = tensor.shape[0]
            if tensor.name != self._name or tensor.datatype != self._datatype or tensor.shape[1:] != self._row:
                return None
            if request.outputs is not None:
                if len(request.outputs) > OUTPUTS_MAX:
                    return None
                for wanted in request.outputs:
                    if wanted.name not in self._outputs:
                        return None
            if rows == 1:
                packed = self._row_struct.pack(*tensor.data)
            elif 1 < rows <= ROWS_MAX:
                packed = struct.pack(f"<{rows * self._width}{self._code}", *tensor.data)
            else:
                return None
        except msgspec.MsgspecError, UnicodeDecodeError, ValueError, IndexError, struct.error, OverflowError:
            return None
        return request, PackedRows((packed,), rows, self._route.digest)


def data_text(body: bytes) -> bytes:
    """The JSON of the first input's values. Empty if the body is not strict JSON."""
    try:
        return bytes(_decode(body).inputs[0].data)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return b""


def model_parameters(request: ParsedRequest) -> dict[str, Any]:
    """The request's parameters without those of the protocol."""
    given = request.parameters or {}
    return {name: value for name, value in given.items() if name not in RESERVED and not name.startswith("triton_")}


def no_output(name: str, available: Iterable[str]) -> InvalidArgument:
    return InvalidArgument(f"there is no output {name[:80]!r}: the model has {', '.join(available)}")


# -- requests --------------------------------------------------------------------------------------


def read(body: bytes, json_size: int | None) -> tuple[InferRequest, memoryview]:
    """The request, and the tensors after it. Raises DecodeError."""
    if json_size is not None and not 0 < json_size <= len(body):
        raise DecodeError(f"Inference-Header-Content-Length is {json_size}, the body has {len(body)} bytes")
    json_part = body[:json_size]
    rest = memoryview(body)[len(json_part) :]
    if b"NaN" in json_part or b"Infinity" in json_part:
        json_part = _STRING_OR_NON_FINITE.sub(_quote_non_finite, json_part)
    try:
        return _decode(json_part), rest
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise DecodeError(f"this is not an inference request: {error}") from error


def _quote_non_finite(found: re.Match[bytes]) -> bytes:
    """NaN and Infinity as strings: Python's clients write them, though JSON has no such words."""
    return found[0] if found[0].startswith(b'"') else b'"%b"' % found[0]


def raw_request(body: bytes, route: ModelRoute) -> tuple[InferRequest, memoryview]:
    """A body that is nothing but the tensor for the only input."""
    specs = route.signature.inputs if route.signature else ()
    if len(specs) != 1 or specs[0].type not in ITEM_BYTES or not row_size(specs[0]):
        raise InvalidArgument(f"a tensor alone is not enough for {route.model}: send the request's JSON before it")
    (spec,) = specs
    rows, rest = divmod(len(body), (row_size(spec) or 1) * ITEM_BYTES[spec.type])
    if rest:
        raise InvalidArgument(f"{len(body)} bytes are not a whole number of rows: the model's input is {spec}")
    shape = [rows if axis == spec.batch_axis else n or 0 for axis, n in enumerate(spec.shape)]
    tensor = InputTensor(spec.name, shape, DATATYPES[spec.type], {"binary_data_size": len(body)})
    return InferRequest([tensor], parameters={"binary_data_output": True}), memoryview(body)


def content(request: InferRequest, tensors: memoryview, route: ModelRoute) -> PackedRows | Body:
    """What the model gets. Raises InvalidArgument."""
    files = route.signature is not None and route.signature.inputs[0].type == BYTES
    found = [_read_values(tensor, part, files) for tensor, part in _with_data(request.inputs, tensors)]
    for tensor, values in zip(request.inputs, found, strict=True):
        codec = (tensor.parameters or {}).get("content_type") or (request.parameters or {}).get("content_type")
        if codec == "base64" and values.type == TEXT:
            values.items = _from_base64(values, route.signature)
    if route.signature is not None and not declares_tensors(route.signature.kind):
        kind = _kind_of(found, route.signature)
        if kind != "json" or route.signature.kind == APPLICATION or not _fit_inputs(found, route.signature.inputs):
            return Body(json.dumps(_undeclared_rows(found, route.signature)).encode(), kind)
    if route.signature is None:
        specs = tuple(TensorSpec(one.name, one.type, (None, *one.shape[1:]), 0) for one in found)
    else:
        specs = route.signature.inputs
        found = _match_inputs(found, specs)
    rows = _count_rows(found, specs)
    if route.signature is not None and all(spec.type in ITEM_CODES and spec.batch_axis is not None for spec in specs):
        packed = [_rows_first(one, spec) for one, spec in zip(found, specs, strict=True)]
        if all(row_size(spec) for spec in specs):
            return PackedRows(tuple(packed), rows, route.digest)
    return Body("\n".join(map(json.dumps, _row_objects(found, specs, rows))).encode(), "jsonl")


def _precision(signature: Signature | None) -> str:
    return "" if signature is None or signature.training is None else signature.training.precision


def _kind_of(found: Sequence[Values], signature: Signature) -> str:
    """The kind of a JSON body with these tensors. It has their types if the model would compute
    in another one without them."""
    precision, floats = _precision(signature), {one.type for one in found if one.type.startswith("float")}
    if not precision or not floats or floats == {"float64"} == {precision}:
        return "json"
    return typed_json_kind(signature, [(one.name, one.type) for one in found])


def _fit_inputs(found: list[Values], specs: Sequence[TensorSpec]) -> bool:
    try:
        _match_inputs(found, specs)
    except InvalidArgument:
        return False
    return True


def _from_base64(values: Values, signature: Signature | None) -> list[Any]:
    """The strings of an input with MLServer's content type "base64". Raises InvalidArgument."""
    columns = () if signature is None else signature.schema
    if any(column.name == values.name and column.type == BYTES for column in columns):
        return values.items  # the input readers decode them
    try:
        # A model of files has got binary tensors as objects.
        texts = [base64.b64decode(item["b64"]) if isinstance(item, dict) else item for item in values.items]
        decoded = [base64.b64decode(text, validate=True) for text in texts]
        if signature is not None and (signature.inputs[0].type == BYTES or signature.inputs[0].meaning == IMAGE):
            return [{"b64": base64.b64encode(item).decode()} for item in decoded]
        return [item.decode() for item in decoded]
    except ValueError as error:
        raise InvalidArgument(f"{values.name} is not base64 of what the model takes: {error}") from error


def _undeclared_rows(found: Sequence[Values], signature: Signature) -> list[Any]:
    """The rows of undeclared tensors: a single tensor's as they are, several tensors' by name."""
    if not found or not all(one.shape for one in found):
        raise InvalidArgument("the request needs inputs with a batch axis")
    spec = signature.inputs[0]
    named = len(found) > 1 or (spec.meaning == "columns" and found[0].shape[1:] in ([], [1]) and not spec.columns)
    for one in found:
        if one.shape[1:] == [1] and (named or (one.type == TEXT and takes_raw(signature))):
            one.shape = one.shape[:1]
        if one.type == TEXT and spec.type == JSON and not named:
            one.items = list(map(json_or_text, one.items))
    specs = [TensorSpec(one.name, one.type, (None, *one.shape[1:]), 0) for one in found]
    rows = list(_row_objects(found, specs, _count_rows(found, specs)))
    return rows if named else [row[found[0].name] for row in rows]


def _with_data(inputs: Iterable[InputTensor], tensors: memoryview) -> Iterable[tuple[InputTensor, memoryview | None]]:
    """Each input with its part of the tensors after the JSON, or None."""
    at = 0
    for tensor in inputs:
        size = (tensor.parameters or {}).get("binary_data_size")
        if size is None:
            yield tensor, None
            continue
        if type(size) is not int or not 0 <= size <= len(tensors) - at:
            raise InvalidArgument(f"{tensor.name}: binary_data_size is {size}, {len(tensors) - at} bytes are left")
        yield tensor, tensors[at : at + size]
        at += size
    if at != len(tensors):
        raise InvalidArgument(f"{len(tensors) - at} bytes follow the last tensor")


def _read_values(tensor: InputTensor, part: memoryview | None, files: bool) -> Values:
    name, type_ = tensor.name, TYPES.get(tensor.datatype)
    if type_ is None:
        raise InvalidArgument(f"{name}: unknown datatype {tensor.datatype[:20]!r}; supported: {', '.join(TYPES)}")
    if len(tensor.shape) > AXES_MAX:
        raise InvalidArgument(f"{name}: the shape has {len(tensor.shape)} axes; the limit is {AXES_MAX}")
    if any(n < 0 for n in tensor.shape):
        raise InvalidArgument(f"{name}: shape {tensor.shape} has a negative axis")
    size = math.prod(tensor.shape)
    if not size and math.prod(filter(None, tensor.shape)) > ROWS_MAX:  # each would become an empty list
        raise InvalidArgument(f"{name}: shape {tensor.shape} has no values")
    if part is None:
        items = _from_json(tensor, type_)
        if len(items) != size:
            raise InvalidArgument(f"{name}: shape {tensor.shape} has {size} values, data has {len(items)}")
        return Values(name, type_, tensor.shape, None, items)
    if type_ == TEXT:
        items = _read_strings(name, bytes(part), files)
        if len(items) != size:
            raise InvalidArgument(f"{name}: shape {tensor.shape} has {size} values, the tensor has {len(items)}")
        return Values(name, type_, tensor.shape, None, items)
    if len(part) != size * ITEM_BYTES[type_]:
        raise InvalidArgument(
            f"{name}: shape {tensor.shape} of {tensor.datatype} has {size * ITEM_BYTES[type_]} bytes, the tensor {len(part)}"
        )
    return Values(name, type_, tensor.shape, part, [])


@cache
def _decoder(type_: str, depth: int) -> msgspec.json.Decoder[list[Any]]:
    value: Any = str if type_ == TEXT else bool if type_ == "bool" else int
    if type_.startswith("float"):
        value = float | None | _NON_FINITE  # null: a missing value
    for _ in range(depth):
        value = list[value]
    return msgspec.json.Decoder(value)


def _from_json(tensor: InputTensor, type_: str) -> list[Any]:
    """The values of `data`, which may be nested as the shape is, or flat."""
    data = bytes(tensor.data)
    if not data:
        raise InvalidArgument(f"{tensor.name} has neither data nor binary_data_size")
    problem: Exception | None = None
    depths = dict.fromkeys((1, len(tensor.shape) or 1))
    for depth in depths if not data.startswith(b"[[") else reversed(depths):
        try:
            items = _decoder(type_, depth).decode(data)
        except msgspec.ValidationError as error:
            problem = problem or error  # the first one reads the data as deep as it is
            continue
        for _ in range(depth - 1):
            items = list(chain.from_iterable(items))
        return [math.nan if item is None else float(item) for item in items] if type_.startswith("float") else items
    raise InvalidArgument(f"{tensor.name}: data is not {tensor.datatype} of shape {tensor.shape}: {problem}")


def _read_strings(name: str, part: bytes, files: bool) -> list[Any]:
    """Length-prefixed strings or `files`."""
    found: list[Any] = []
    at = 0
    try:
        while at < len(part):
            (size,) = LENGTH.unpack_from(part, at)
            at += LENGTH.size + size
            if at > len(part):
                raise InvalidArgument(f"{name}: the tensor ends within a string")
            item = part[at - size : at]
            found.append({"b64": base64.b64encode(item).decode()} if files else item.decode())
    except struct.error:
        raise InvalidArgument(f"{name}: the tensor ends within a length") from None
    except UnicodeDecodeError as error:
        raise InvalidArgument(f"{name}: string {len(found)} is not UTF-8") from error
    return found


def _match_inputs(found: list[Values], specs: Sequence[TensorSpec]) -> list[Values]:
    """The inputs in the model's order, checked against its specs."""
    by_name = {one.name: one for one in found}
    names = [spec.name for spec in specs]
    if len(by_name) != len(found) or by_name.keys() != set(names):
        raise InvalidArgument(
            f"the request has the inputs {', '.join(one.name for one in found) or 'none'}; the model takes {', '.join(names)}"
        )
    for spec in specs:
        one = by_name[spec.name]
        fits = len(one.shape) == len(spec.shape) and all(
            n is None or n == m or axis == spec.batch_axis
            for axis, (n, m) in enumerate(zip(spec.shape, one.shape, strict=True))
        )
        if one.type != spec.type or not fits:
            raise InvalidArgument(
                f"{spec.name} is {datatype(spec.type)} of shape {shape_of(spec)}, the request has "
                f"{datatype(one.type)} of shape {one.shape}"
            )
    return [by_name[name] for name in names]


def _count_rows(found: Sequence[Values], specs: Sequence[TensorSpec]) -> int:
    counts = {one.shape[spec.batch_axis] for one, spec in zip(found, specs, strict=True) if spec.batch_axis is not None}
    rows = counts.pop() if len(counts) == 1 else 0 if counts else 1
    if rows > ROWS_MAX:
        raise TooLarge(f"the request has {rows} rows; the limit is {ROWS_MAX}: use `idunno infer` for more")
    if not rows:
        raise InvalidArgument("the inputs have no rows, or different numbers of them")
    return rows


def _rows_first(one: Values, spec: TensorSpec) -> bytes | memoryview:
    """The values in the model's type, row by row."""
    packed: bytes | memoryview | None = one.packed
    if packed is None:
        try:
            packed = struct.pack(f"<{len(one.items)}{ITEM_CODES[one.type]}", *one.items)
        except (struct.error, OverflowError) as error:
            raise InvalidArgument(f"{one.name} has a value that {datatype(one.type)} cannot hold: {error}") from error
    axis = spec.batch_axis or 0
    if not axis:
        return packed
    size = ITEM_BYTES[one.type] * math.prod(one.shape[axis + 1 :])
    return b"".join(swapped(packed, math.prod(one.shape[:axis]), one.shape[axis], size))


def swapped(data: Any, first: int, second: int, size: int) -> Iterable[Any]:
    """The parts of an array (first, second, size) in the order of (second, first, size)."""
    return (data[at : at + size] for b in range(second) for at in range(b * size, first * second * size, second * size))


def _row_objects(found: Sequence[Values], specs: Sequence[TensorSpec], rows: int) -> Iterable[dict[str, Any]]:
    """Each row as a JSON object, by the inputs' names."""
    columns = []
    for one, spec in zip(found, specs, strict=True):
        items = one.items
        if one.packed is not None:
            items = list(struct.unpack(f"<{math.prod(one.shape)}{ITEM_CODES[one.type]}", one.packed))
        axis, shape = spec.batch_axis, one.shape
        if not items and len(shape) > 1:  # lists would lose its other axes
            raise InvalidArgument(f"{one.name}: shape {shape} has an axis of length 0, which is not supported")
        if axis is None:
            columns.append([_nest(items, shape)] * rows)
            continue
        inner = math.prod(shape[axis + 1 :])
        items = list(chain.from_iterable(swapped(items, math.prod(shape[:axis]), rows, inner)))
        size = len(items) // rows
        shape = shape[:axis] + shape[axis + 1 :]
        columns.append([_nest(items[at * size : (at + 1) * size], shape) for at in range(rows)])
    names = [spec.name for spec in specs]
    for row in zip(*columns, strict=True):
        yield dict(zip(names, row, strict=True))


def _nest(items: list[Any], shape: Sequence[int]) -> Any:
    if not shape:
        return items[0]
    for n in reversed(shape[1:]):
        items = [items[at : at + n] for at in range(0, len(items), n)]
    return items


# -- models ----------------------------------------------------------------------------------------


def datatype(type_: str) -> str:
    return DATATYPES.get(type_, "BYTES")


def takes_requests(signature: Signature | None) -> bool:
    """Whether the model takes a whole request as one row, and returns a whole response."""
    return signature is not None and signature.inputs[0].meaning == "request"


def has_mlserver_output(signature: Signature | None) -> bool:
    """Whether the only output has no name of its own, so that MLServer calls it MLSERVER_OUTPUT."""
    is_mlflow = signature is not None and signature.kind in ("mlflow", "mlserver") and not takes_requests(signature)
    return is_mlflow and signature is not None and [spec.name for spec in signature.outputs] == ["output"]


def stated_version(route: ModelRoute) -> str:
    """The version in an MLServer model's settings, by which its clients may address it."""
    return route.signature.stated_version if route.signature is not None and route.signature.kind == "mlserver" else ""


def is_single_row(signature: Signature) -> bool:
    """Whether a call handles a single row, so that no tensor has a batch axis."""
    return all(spec.batch_axis is None for spec in signature.inputs)


def shape_of(spec: TensorSpec) -> list[int]:
    """-1: any length."""
    return [-1 if n is None or axis == spec.batch_axis else n for axis, n in enumerate(spec.shape)]


def metadata(route: ModelRoute) -> dict[str, Any]:
    """Raises NotReady if the signature is not known."""
    signature = route.signature
    if signature is None:
        raise NotReady(
            f"only nodes that hold model {route.model} know its signature: use one that `idunno models` lists. "
            "Predictions work on this node too"
        )
    one = is_single_row(signature)
    return {
        "name": route.model,
        "versions": list(dict.fromkeys(filter(None, (str(route.version or ""), stated_version(route))))),
        "platform": "onnx_onnxv1" if signature.kind == "onnx" else signature.kind,
        **{
            side: [
                {"name": spec.name, "datatype": datatype(spec.type), "shape": [*repeated, *shape_of(spec)]}
                for spec, repeated in listed
            ]
            for side, listed in (
                ("inputs", [(spec, ()) for spec in signature.inputs]),
                # An output without a batch axis is repeated for each row.
                ("outputs", [(p, () if one or p.batch_axis is not None else (-1,)) for p in signature.outputs]),
            )
        },
    }
