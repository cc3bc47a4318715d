# Reads an .onnx file's operators and the names of its external data files, but not its weights.
# torch.onnx.export writes large weights to `dog.onnx.data` beside `dog.onnx`.
#
# Rule 1: the protobuf walk visits only messages that can hold tensors, and skips their values. So a
#         memory-mapped file of 2 GB takes as long as a small one.
# Rule 2: the file is not validated here. The walk ends at invalid protobuf, and the worker that
#         loads the model reports the error.
from __future__ import annotations

import mmap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from idunno.plugins.runtimes.interface import InvalidArgument
from idunno.plugins.runtimes.interface.finding import check_file_name

DATA_FILES_MAX: Final = 900
"""A model in a cluster has at most 1,000 files. Exporters write one, or one for each tensor."""
DEPTH_MAX: Final = 100
"""The nesting limit of graphs (the bodies of loops and conditions). Real models stay below ten."""

_TENSOR: Final = "tensor"
_TENSOR_FIELDS: Final[dict[str, dict[int, str]]] = {
    "model": {7: "graph", 20: "training", 25: "function"},
    "training": {1: "graph", 2: "graph"},
    "graph": {1: "node", 5: _TENSOR, 15: "sparse"},
    "function": {7: "node"},
    "node": {5: "attribute"},
    "attribute": {5: _TENSOR, 6: "graph", 10: _TENSOR, 11: "graph", 22: "sparse", 23: "sparse"},
    "sparse": {1: _TENSOR, 2: _TENSOR},
}
"""The messages of onnx.proto in which a tensor can be: for each, the numbers of the fields that
lead there, and the message in each."""
_DOC_STRING, _GRAPH = 6, 7  # of the model
_NODE, _INITIALIZER, _GRAPH_INPUT = 1, 5, 11  # of the graph
_DIMENSION, _TENSOR_NAME = 1, 8
_INPUT_NAME: Final = 1
_AXES: Final = (2, 1, 2, 1)  # from an input by its type, tensor and shape
_LENGTH: Final = 1  # of an axis
_INPUT, _OUTPUT, _NODE_NAME, _OPERATOR, _ATTRIBUTE = 1, 2, 3, 4, 5  # of a node
_EXTERNAL_DATA: Final = 13  # of a tensor: pairs of a key and a value
_DATA_LOCATION: Final = 14
_EXTERNAL: Final = 1  # the value of _DATA_LOCATION for values in another file


@contextmanager
def map_file(path: str | Path) -> Iterator[memoryview]:
    with (
        open(path, "rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content,
        memoryview(content) as view,  # released first, also after an error, or the mmap cannot be closed
    ):
        yield view


def data_files(content: bytes | memoryview) -> list[str]:
    """The names of the data files that a model needs, relative to the model's own folder.

    `content` is the whole .onnx file. Raises InvalidArgument for a name that leaves the folder, and
    for too many names.
    """
    names: dict[str, None] = {}  # keeps their order
    for name in _data_locations(content):
        names[name] = None
        if len(names) > DATA_FILES_MAX:
            raise InvalidArgument(
                f"the model's weights are in more than {DATA_FILES_MAX} files: save them in one, by "
                "onnx.save(model, path, save_as_external_data=True)"
            )
    return list(dict.fromkeys(_inside(name) for name in names))


def _inside(name: str) -> str:
    plain = name.removeprefix("./")
    try:
        return check_file_name(plain)
    except InvalidArgument:
        raise InvalidArgument(
            f"the model keeps weights in {name[:80]!r}, outside its own folder: save it again with its data beside it"
        ) from None


def _data_locations(view: bytes | memoryview) -> Iterator[str]:
    """The location of each tensor that is kept outside the file."""
    todo = [("model", 0, len(view), 0)]
    while todo:
        message, start, end, depth = todo.pop()
        if message == _TENSOR:
            location = _location(view, start, end)
            if location is not None:
                yield location
        elif depth < DEPTH_MAX:
            inside = _TENSOR_FIELDS[message]
            found = [
                (inside[number], first, last, depth + (message == "attribute"))
                for number, _, first, last in fields(view, start, end)
                if number in inside
            ]
            todo.extend(reversed(found))


def _location(view: bytes | memoryview, start: int, end: int) -> str | None:
    """Where a tensor's values are; None if they are in the tensor itself."""
    location, external = None, False
    for number, value, first, last in fields(view, start, end):
        if number == _DATA_LOCATION:
            external = value == _EXTERNAL
        elif number == _EXTERNAL_DATA:
            entry = {key: bytes(view[a:b]) for key, _, a, b in fields(view, first, last)}
            if entry.get(1) == b"location":
                location = entry.get(2, b"").decode(errors="surrogateescape")
    return location if external else None


def nodes(view: bytes | memoryview) -> Iterator[tuple[bytes, list[bytes], list[bytes], list[tuple[int, int]]]]:
    """Each node's operator, inputs, outputs and attribute offsets, in topological order."""
    for start, end in _ranges(view, 0, len(view), _GRAPH, _NODE):
        operator, takes, gives, attributes = b"", list[bytes](), list[bytes](), list[tuple[int, int]]()
        for field, _, first, last in fields(view, start, end):
            if field == _INPUT:
                takes.append(bytes(view[first:last]))
            elif field == _OUTPUT:
                gives.append(bytes(view[first:last]))
            elif field == _OPERATOR:
                operator = bytes(view[first:last])
            elif field == _ATTRIBUTE:
                attributes.append((first, last))
        yield operator, takes, gives, attributes


def node_names(view: bytes | memoryview) -> Iterator[str]:
    """In the order of `nodes`; "" for one without a name."""
    for place in _ranges(view, 0, len(view), _GRAPH, _NODE):
        yield b"".join(strings(view, *place, _NODE_NAME)).decode(errors="replace")


def description(view: bytes | memoryview) -> str:
    return b"".join(strings(view, 0, len(view), _DOC_STRING)).decode(errors="replace")


def weight_lengths(view: bytes | memoryview) -> dict[bytes, int]:
    """The length of each weight's first axis; 0: it has none."""
    return {
        name: next((value for number, value, _, _ in fields(view, *place) if number == _DIMENSION), 0)
        for place in _ranges(view, 0, len(view), _GRAPH, _INITIALIZER)
        for name in strings(view, *place, _TENSOR_NAME)
    }


def first_shape(view: bytes | memoryview) -> list[int]:
    """The first input's shape; 0 is a dynamic length. Old models list weights as inputs, too."""
    weights = set(strings(view, 0, len(view), _GRAPH, _INITIALIZER, _TENSOR_NAME))
    for place in _ranges(view, 0, len(view), _GRAPH, _GRAPH_INPUT):
        if weights.isdisjoint(strings(view, *place, _INPUT_NAME)):
            axes = _ranges(view, *place, *_AXES)
            return [sum(value for number, value, _, _ in fields(view, *axis) if number == _LENGTH) for axis in axes]
    return []


def strings(view: bytes | memoryview, start: int, end: int, *path: int) -> Iterator[bytes]:
    """The contents of the nested fields at this path of field numbers."""
    return (bytes(view[first:last]) for first, last in _ranges(view, start, end, *path))


def _ranges(view: bytes | memoryview, start: int, end: int, *path: int) -> Iterator[tuple[int, int]]:
    """The byte ranges of the nested fields at this path of field numbers."""
    for number, _, first, last in fields(view, start, end):
        if number == path[0]:
            yield from _ranges(view, first, last, *path[1:]) if path[1:] else [(first, last)]


def fields(view: bytes | memoryview, start: int, end: int) -> Iterator[tuple[int, int, int, int]]:
    """The fields of the message in view[start:end]: number, value (of a number), and where its
    bytes begin and end. It ends early where the message is not valid."""
    at = start
    while at < end:
        tag, at = _varint(view, at, end)
        value, first = 0, at
        match tag & 7:  # the wire type
            case 0:
                value, at = _varint(view, at, end)
            case 1:
                at += 8
            case 2:
                length, first = _varint(view, at, end)
                at = first + length
            case 5:
                at += 4
            case _:
                return
        if at > end:
            return
        yield tag >> 3, value, first, at


def _varint(view: bytes | memoryview, at: int, end: int) -> tuple[int, int]:
    """A number and the offset after it, which is past `end` if the number is truncated."""
    value = shift = 0
    while at < end and shift < 70:
        byte = view[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, at
        shift += 7
    return value, end + 1
