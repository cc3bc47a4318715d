# What a job's first rows hold that the model was not trained on: the user hears it with the
# count.
from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from onnx import TensorProto, helper

from idunno.ipc.control import Count, Load, RowCount
from idunno.runner.main import ModelRunner
from tests.support.samples.onnx_graphs import encoder


def note(folder: Path, table: str) -> str:
    """The note about a text table for the model in `folder`."""
    child, path = ModelRunner(), folder / "input.csv"
    child.handle(Load(str(folder), "onnx", 1))
    path.write_text(table)
    found = child.handle(Count(str(path), "csv", True))
    assert isinstance(found, RowCount), found
    return found.note


def test_texts_that_are_no_category_are_told(tmp_path: Path) -> None:
    encoder(tmp_path, plz=["01067", "10115", "nan"], sex=["f", "m"])
    assert note(tmp_path, "plz,sex\n01067,f\n,m\n") == ""
    assert note(tmp_path, "plz,sex\n1067,f\n10115,m\n") == (
        "1 of 2 strings for plz are new to the model, such as '1067': it knows '01067', '10115'"
    )
    assert note(tmp_path, "plz,sex\n01067,\n01067,f\n") == (
        "1 of 2 strings for sex are new to the model, such as '': missing = ... in its .toml sets its missing-value marker"
    )
    assert note(tmp_path, "plz, sex\n01067, f\n10115, m\n") == ""


def tree(folder: Path, *, gaps: int, before: str = "") -> None:
    """A tree that asks whether x is at most 1. `gaps`: whether it knows where those without x
    go."""
    answers: dict[str, Any] = {"target_nodeids": [1, 2], "target_weights": [10.0, 20.0]}
    nodes = [
        helper.make_node(
            "TreeEnsembleRegressor",
            ["filled" if before else "x"],
            ["y"],
            domain="ai.onnx.ml",
            n_targets=1,
            nodes_treeids=[0] * 3,
            nodes_nodeids=[0, 1, 2],
            nodes_featureids=[0] * 3,
            nodes_modes=["BRANCH_LEQ", "LEAF", "LEAF"],
            nodes_values=[1.0, 0.0, 0.0],
            nodes_truenodeids=[1, 0, 0],
            nodes_falsenodeids=[2, 0, 0],
            nodes_missing_value_tracks_true=[gaps, 0, 0],
            target_treeids=[0] * 2,
            target_ids=[0] * 2,
            **answers,
        )
    ]
    if before:
        more = {"imputed_value_floats": [0.0], "replaced_value_float": float("nan")}
        nodes.insert(0, helper.make_node(before, ["x"], ["filled"], domain="ai.onnx.ml", **more))
    ports = [helper.make_tensor_value_info(name, TensorProto.FLOAT, ["N", 1]) for name in "xy"]
    graph = helper.make_graph(nodes, "tree", ports[:1], ports[1:])
    opsets = [helper.make_opsetid("", 17), helper.make_opsetid("ai.onnx.ml", 3)]
    model = helper.make_model(graph, opset_imports=opsets, ir_version=8)
    (folder / "model.onnx").write_bytes(model.SerializeToString())


@pytest.mark.parametrize(("gaps", "before", "told"), [(0, "", True), (1, "", False), (0, "Imputer", False)])
def test_missing_values_are_told_where_trees_never_saw_one(tmp_path: Path, gaps: int, before: str, told: bool) -> None:
    tree(tmp_path, gaps=gaps, before=before)
    assert note(tmp_path, "x,z\n0.5,1\n2.5,2\n") == "the model expects one column: x was taken"
    assert ("lack numbers (x)" in note(tmp_path, "x,z\n0.5,1\nNA,2\n")) is told


@pytest.mark.parametrize(
    ("pattern", "word", "told"),
    [("[a-zA-Z0-9_]+", "schön", True), ("[a-zA-Z0-9_]+", "good", False), (r"[\pL\pN_]{2,}", "schön", False)],
)
def test_words_that_the_exported_tokenizer_cuts_are_told(tmp_path: Path, pattern: str, word: str, told: bool) -> None:
    words = {"mark": 0, "mincharnum": 1, "pad_value": "#", "tokenexp": pattern}
    counts = {
        "min_gram_length": 1,
        "max_gram_length": 1,
        "max_skip_count": 0,
        "ngram_counts": [0],
        "ngram_indexes": [0],
    }
    graph = helper.make_graph(
        [
            helper.make_node("Tokenizer", ["text"], ["words"], domain="com.microsoft", **words),
            helper.make_node("TfIdfVectorizer", ["words"], ["y"], mode="TF", pool_strings=[word], **counts),
        ],
        "words",
        [helper.make_tensor_value_info("text", TensorProto.STRING, ["N"])],
        [helper.make_tensor_value_info("y", TensorProto.FLOAT, ["N", 1])],
    )
    opsets = [helper.make_opsetid("", 17), helper.make_opsetid("com.microsoft", 1)]
    model = helper.make_model(graph, opset_imports=opsets, ir_version=8)
    (tmp_path / "model.onnx").write_bytes(model.SerializeToString())
    assert note(tmp_path, "text\nvery good\n") == ""
    assert ("it misses 'schön'" in note(tmp_path, "text\nsehr schön\n")) is told
