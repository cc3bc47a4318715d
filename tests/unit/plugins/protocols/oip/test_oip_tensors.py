# Tensors as clients of the Open Inference Protocol send and get them, beside numpy.
from __future__ import annotations

import json
import math

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from idunno.base.errors import DecodeError, InvalidArgument
from idunno.gateway.inference.core.request import Body, ModelRoute, Outputs, PackedRows, Tensor
from idunno.models.signature import Signature, TensorSpec
from idunno.plugins.protocols.oip.core.requests import AXES_MAX, DATATYPES, Reader, read
from idunno.plugins.protocols.oip.core.responses import Writer
from tests.support.seeds import examples

TYPES = sorted(set(DATATYPES) - {"float16"})  # in JSON it is refused by clients


@st.composite
def tensors(draw: st.DrawFn) -> tuple[np.ndarray, int]:
    """Values, and the axis of their rows."""
    shape = draw(st.lists(st.integers(1, 3), min_size=1, max_size=4))
    kind = np.dtype(draw(st.sampled_from(TYPES)))
    values = st.booleans() if kind.kind == "b" else st.integers(0, 100)
    size = math.prod(shape)
    array = np.array(draw(st.lists(values, min_size=size, max_size=size)), kind).reshape(shape)
    return array, draw(st.integers(0, len(shape) - 1))


@given(tensors(), st.booleans(), st.booleans(), st.booleans())
@settings(max_examples=examples(200), deadline=None)
def test_tensors_go_to_a_model_and_back(
    tensor: tuple[np.ndarray, int], binary: bool, nested: bool, is_open: bool
) -> None:
    array, axis = tensor
    shape = tuple(None if at == axis or is_open else n for at, n in enumerate(array.shape))
    port = TensorSpec("x", array.dtype.name, shape, axis)
    route = ModelRoute(
        model="m", version=1, state="deployed", signature=Signature("onnx", (port,), (port,)), digest="d"
    )
    said = {"name": "x", "shape": array.shape, "datatype": DATATYPES[array.dtype.name]}
    if binary:
        said["parameters"] = {"binary_data_size": array.nbytes}
    else:
        said["data"] = (array if nested else array.reshape(-1)).tolist()
    head = json.dumps({"inputs": [said], "parameters": {"binary_data_output": binary}}).encode()
    body, json_size = (head + array.tobytes(), len(head)) if binary else (head, None)
    request, content = Reader(route).read(body, json_size)

    rows = np.moveaxis(array, axis, 0)
    if isinstance(content, PackedRows):
        assert content == PackedRows((rows.tobytes(),), len(rows), "d")
    else:
        assert is_open
        assert array.ndim > 1
        assert isinstance(content, Body)
        assert [json.loads(line)["x"] for line in content.content.splitlines()] == rows.tolist()

    answer = Tensor("x", array.dtype.name, rows.shape, rows.tobytes())
    written, size = Writer(route).write(request, Outputs(1, tensors=(answer,)))
    (output,) = json.loads(written[:size])["outputs"]
    found = np.frombuffer(written[size:], array.dtype) if binary else np.array(output["data"], array.dtype)
    np.testing.assert_array_equal(found.reshape(output["shape"]), array)


def test_a_model_without_a_batch_axis_gets_one_only_for_several_rows() -> None:
    signature = Signature("python", (TensorSpec("x", "float64", (2,)),), (TensorSpec("y", "float64", (None,), 0),))
    route = ModelRoute(model="m", version=1, state="deployed", signature=signature, digest="d")
    body = json.dumps({"inputs": [{"name": "x", "shape": [2], "datatype": "FP64", "data": [1, 2]}]}).encode()
    writer, (request, _) = Writer(route), Reader(route).read(body, None)
    for rows, shape in ((3, [3]), (1, []), (2, [2])):
        sums = Tensor("y", "float64", (rows,), np.ones(rows).tobytes())
        (output,) = json.loads(writer.write(request, Outputs(1, tensors=(sums,)))[0])["outputs"]
        assert (output["shape"], output["data"]) == (shape, [1] * rows)


def test_a_text_without_an_end_is_read_once() -> None:
    """Else it would take hours, in which nobody is served."""
    with pytest.raises(DecodeError, match="inference request"):
        read(b'{"id": NaN, "x": "' + b'\\"' * 1_000_000, None)


def test_a_shape_has_a_bounded_number_of_axes() -> None:
    route = ModelRoute(model="m", version=1, state="deployed")
    for axes in (AXES_MAX, AXES_MAX + 1):
        said = {"name": "x", "shape": [1] * axes, "datatype": "FP32", "data": [1.0]}
        body = json.dumps({"inputs": [said]}).encode()
        if axes > AXES_MAX:
            with pytest.raises(InvalidArgument, match=r"33 axes.* 32"):
                Reader(route).read(body, None)
        else:
            assert isinstance(Reader(route).read(body, None)[1], Body)
