# Labels for the probabilities of scikit-learn, which are exported as an object by class.
from __future__ import annotations

import pytest
from onnx import TensorProto, helper

from idunno.runner.load import load_model
from tests.support.samples.onnx_graphs import answers


@pytest.mark.parametrize(
    ("classes", "labels", "best"),
    [
        ([2, 10], ["few", "many"], "many"),
        (["no", "yes"], ["died", "survived"], "survived"),
        (["no", "yes"], ["yes", "no"], "yes"),
    ],
)
def test_probabilities_by_class_get_their_labels(tmp_path, classes, labels, best) -> None:
    texts = isinstance(classes[0], str)
    named = {"classlabels_strings" if texts else "classlabels_int64s": classes}
    number = helper.make_tensor_type_proto(TensorProto.FLOAT, [])
    by_class = helper.make_map_type_proto(TensorProto.STRING if texts else TensorProto.INT64, number)
    graph = helper.make_graph(
        [helper.make_node("ZipMap", ["x"], ["y"], domain="ai.onnx.ml", **named)],
        "classes",
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, ["N", 2])],
        [helper.make_value_info("y", helper.make_sequence_type_proto(by_class))],
    )
    opsets = [helper.make_opsetid("", 17), helper.make_opsetid("ai.onnx.ml", 3)]
    (tmp_path / "model.onnx").write_bytes(
        helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()
    )
    (tmp_path / "model.toml").write_text(f"labels = {labels}\ntop_k = 1\n")
    (answer,) = answers(load_model("onnx", str(tmp_path), 1), [[0.25, 0.75]])
    assert answer == [{"label": best, "score": 0.75}]
