"""What a user reads when onnxruntime fails: its real messages, provoked here."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper

from idunno.base.errors import ModelFailed
from idunno.base.text import one_line
from idunno.plugins.runtimes.onnx.errors import reason
from idunno.runner.load import load_model
from tests.support.samples.onnx_graphs import results_of
from tests.support.worker import save_model

FLOATS = TensorProto.FLOAT
WEIGHTS = helper.make_tensor("w", FLOATS, [4, 2], [0.0] * 8)


def model(folder: Path, op: str, inputs: list[str], *more: Any, shape: Any = ("N", "K")) -> str:
    """A folder with a model of one node, named `it`."""
    node = helper.make_node(op, inputs, ["y"], "it")
    return str(save_model(folder, [node], {"x": (FLOATS, shape)}, {"y": (FLOATS, None)}, more))  # type: ignore[dict-item]


def numbers(name: str, *values: int) -> Any:
    return helper.make_tensor(name, TensorProto.INT64, [len(values)], values)


def said(folder: str, rows: Any = None) -> str:
    """Of the load, or of a run with these rows."""
    try:
        loaded = load_model("onnx", folder, 1)
        errors = results_of(loaded, rows).errors
    except ModelFailed as error:
        return str(error)
    return errors[0].error


def test_a_run_without_memory_says_how_much_was_wanted(tmp_path: Path) -> None:
    folder = model(tmp_path, "Expand", ["x", "s"], numbers("s", 1, 10**15), shape=["N", 1])
    assert said(folder, np.zeros((1, 1), np.float32)) == (
        "the model rejects this row: Failed to allocate memory for requested buffer of size 4000000000000000 "
        "(Expand node it)"
    )


@pytest.mark.parametrize(
    ("op", "more", "wanted"),
    [
        ("MatMul", ["w", WEIGHTS], "MatMul dimension mismatch (MatMul node it)"),
        (
            "Reshape",
            ["s", numbers("s", -1, 7)],
            "The input tensor cannot be reshaped to the requested shape. Input shape:{1,3}, requested shape:{-1,7} "
            "(Reshape node it)",
        ),
        (
            "Add",
            ["w", WEIGHTS],
            "Attempting to broadcast an axis by a dimension other than 1. 2 by 3 (Add node it)",
        ),
    ],
)
def test_a_run_that_is_refused_says_why_and_where_in_the_model(
    tmp_path: Path, op: str, more: list[Any], wanted: str
) -> None:
    found = said(model(tmp_path, op, ["x", more[0]], more[1]), np.zeros((2, 3), np.float32))
    assert found == f"the model rejects this row: {wanted}"


def test_a_model_that_cannot_be_loaded_says_why(tmp_path: Path) -> None:
    start = "model.onnx cannot be loaded: "
    path = tmp_path / "model.onnx"
    folder = model(tmp_path, "Relu", ["x"])
    made = onnx.load(str(path))
    made.ir_version = 99
    path.write_bytes(made.SerializeToString())
    assert said(folder).startswith(f"{start}Unsupported model IR version: 99, max supported IR version: ")
    made.ir_version = 8
    made.opset_import[0].version = 99
    path.write_bytes(made.SerializeToString())
    assert said(folder).startswith(f"{start}ONNX Runtime only *guarantees* support for models stamped with")
    assert said(folder).rpartition("ai.onnx ")[2].startswith("is till opset ")  # the useful end is there
    path.write_bytes(b"garbage\n")
    assert said(folder) == f"{start}Protobuf parsing failed. (INVALID_PROTOBUF)"
    assert said(model(tmp_path, "Nonsense", ["x"])).endswith(
        "Error No Op registered for Nonsense with domain_version of 17 (INVALID_GRAPH)"
    )


def test_files_beside_the_model_are_named_without_the_workers_folder(tmp_path: Path) -> None:
    outside = TensorProto(name="w", data_type=FLOATS, dims=[4, 2], data_location=TensorProto.EXTERNAL)
    outside.external_data.add(key="location", value="weights.bin")
    found = said(model(tmp_path, "MatMul", ["x", "w"], outside))
    assert "weights.bin" in found
    assert str(tmp_path) not in found


def test_signatures_of_every_kind_are_left_out() -> None:
    for signature in (
        "void f(const std::unordered_map<std::basic_string<char>, int>&, bool (*)(int), int)",
        "auto a::f(int)::<lambda(int)> const [with T = float; U = int]",
        "void a::X::operator()(int) const",
    ):
        head = "[ONNXRuntimeError] : 1 : FAIL : Load model from /a/m.onnx failed:/src/core/utils.h:46 "
        assert reason(RuntimeError(f"{head}{signature} it is (too) bad"), "/a") == "it is (too) bad"
    assert reason(ValueError("something else: 3"), "/a") == "something else: 3"


def test_a_long_text_is_cut_in_the_middle() -> None:
    text = "it failed: " + "x " * 5_000 + "for lack of memory"
    cut = one_line(text, characters_max=100)
    assert len(cut) <= 100
    assert cut.startswith("it failed: ")
    assert " ... " in cut
    assert cut.endswith("for lack of memory")
    assert one_line("a\nb\tc\x00 d" + " " * 10_000, characters_max=10) == "a b c d"


def test_a_type_that_onnxruntime_lacks_has_a_workaround(tmp_path: Path) -> None:
    doubles = (TensorProto.DOUBLE, ["N", 4])
    save_model(tmp_path, [helper.make_node("Elu", ["x"], ["y"], "it")], {"x": doubles}, {"y": doubles})
    assert said(str(tmp_path)).endswith(
        "Could not find an implementation for Elu(6) node with name 'it': most operators support float32, so export the "
        "model with inputs of that type (NOT_IMPLEMENTED)"
    )
