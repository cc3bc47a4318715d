"""The responses of a bundle are those that its rows would get alone."""

from __future__ import annotations

import struct

import msgspec
import pytest

from idunno.gateway.inference.core.request import ModelRoute, Outputs, Tensor
from idunno.models.signature import TensorSpec
from idunno.plugins.protocols.oip.core.requests import InferRequest, WantedOutput
from idunno.plugins.protocols.oip.core.responses import Writer
from tests.support.fake_models import DIGITS

SCORES = Tensor("scores", "float32", (3, 2, 2), struct.pack("<12f", *range(9), 0.1, float("nan"), float("-inf")))
LABEL = Tensor("label", "int64", (3,), struct.pack("<3q", 7, -(2**62), 0))
FLAG = Tensor("flag", "bool", (3, 1), b"\1\0\1")


def writer(**changes) -> Writer:
    signature = msgspec.structs.replace(DIGITS, **changes)
    return Writer(ModelRoute(model="m", version=1, state="deployed", signature=signature))


@pytest.mark.parametrize(
    "changes",
    [{}, {"kind": "mlserver"}, {"outputs": (TensorSpec("scores", "float32", (2, None, 2), batch_axis=1),)}],
)
@pytest.mark.parametrize("wanted", [None, [WantedOutput("flag"), WantedOutput("scores"), WantedOutput("flag")]])
def test_each_row_gets_the_bytes_that_it_would_get_alone(changes, wanted) -> None:
    request, tensors = InferRequest([], id='%b"data":[1]', outputs=wanted), (SCORES, LABEL, FLAG)
    rows = [Outputs(1, (), tuple(tensor.row(at) for tensor in tensors), "a note") for at in range(3)]
    alone = [writer(**changes).write(request, row, "v1")[0] for row in rows]
    assert writer(**changes).write_rows(request, Outputs(1, (), tensors, "a note"), "v1") == alone


@pytest.mark.parametrize("other", [Tensor("word", "text", (3,), b'["a","b","c"]'), FLAG.row(0)])
def test_text_and_outputs_without_a_row_each_are_left_to_the_ordinary_path(other) -> None:
    assert writer().write_rows(InferRequest([]), Outputs(1, (), (SCORES, other)), "") == []
