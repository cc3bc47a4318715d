# A missing text is what the model calls it. scikit-learn's encoders are exported with their
# categories, and a gap of the training data is one named "nan".
from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from onnx import TensorProto, helper

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.rows import Bad, Budget, Chunk, Table
from idunno.inputs.formats import open_source
from idunno.plugins.runtimes.onnx.categories import categories_known
from idunno.runner.interface.model import Model
from idunno.runner.load import load_model
from tests.support.samples.onnx_graphs import answers, encoder

RULES = "2:"


def codes(model: Model, chunk: Chunk) -> list[Any]:
    return [Bad(one) if isinstance(one, str) else np.ravel(one).tolist() for one in answers(model, chunk)]


def test_a_missing_value_in_a_text_table_is_the_category_that_the_encoder_has_for_it(tmp_path: Path) -> None:
    model = encoder(tmp_path, port=["S", "nan"], deck=["", "A"], sex=["f", "m"], state=["missing", "new"], land=["NA"])
    assert [port.missing for port in model.signature.inputs] == ["nan", "", None, "missing", None]
    (tmp_path / "t.csv").write_text("port,deck,sex,state,land\nS,A,f,,\n,,m,,\nNA,NA,m,,\n")
    source = open_source(str(tmp_path / "t.csv"), "csv", rules=RULES, signature=model.signature)
    outputs = answers(model, source.read(0, 3, Budget()))
    found = [[np.ravel(row[name]).tolist() for name in ("port_code", "deck_code")] for row in outputs]
    assert found == [[[1, 0], [1]], [[0, 1], [0]], [[0, 1], [0]]]


def test_a_missing_value_of_a_program_is_a_missing_value_and_a_text_is_not(tmp_path: Path) -> None:
    model = encoder(tmp_path, port=["S", "nan"])
    assert codes(model, Chunk([0, 1, 2, 3], ["S", None, "", "NA"])) == [[1, 0], [0, 1], [0, 1], [0, 0]]


def test_model_toml_names_a_missing_value_for_one_input_or_for_all(tmp_path: Path) -> None:
    (tmp_path / "model.toml").write_text('missing = "?"\n[[inputs]]\nname = "b"\nmissing = "none"\n')
    model = encoder(tmp_path, a=["x", "nan"], b=["x", "none"])
    assert [port.missing for port in model.signature.inputs] == ["?", "none"]


def test_where_two_categories_may_be_a_missing_value_the_owner_must_choose(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match='missing = "nan"'):
        encoder(tmp_path, port=["", "S", "nan"])
    (tmp_path / "model.toml").write_text('missing = ""')
    assert codes(encoder(tmp_path, port=["", "S", "nan"]), Chunk([0], [None])) == [[1, 0, 0]]


@pytest.mark.parametrize("words", [["1", "2", ""], ["1.0", "2.0", "nan"]])
def test_whole_numbers_are_categories_as_the_model_writes_them(tmp_path: Path, words: list[str]) -> None:
    model = encoder(tmp_path, deck=words)
    right = [[1, 0, 0], [0, 1, 0], [0, 0, 1]]
    for rows in ([1, 2.0, None], ["1", "2.0", ""], ["1.0", "2", None]):
        assert codes(model, Chunk([0, 1, 2], rows)) == right
    assert codes(model, Chunk([0, 1, 2], Table([["1"], ["2.0"], ["NA"]], all_text=True))) == right
    assert codes(model, Chunk([0, 1, 2], Table([["1"], ["2.0"], ["\\N"]], all_text=True))) == right


def test_what_a_table_puts_around_a_category_is_not_part_of_it(tmp_path: Path) -> None:
    rows = [["01067"], [" 01067"], ["01067   "], ['="01067"']]
    assert codes(encoder(tmp_path, plz=["01067"]), Chunk([0, 1, 2, 3], Table(rows, all_text=True))) == [[1]] * 4
    assert codes(encoder(tmp_path, plz=[" 01067"]), Chunk([0, 1], Table(rows[:2], all_text=True))) == [[0], [1]]


@pytest.mark.parametrize("words", [["False", "True"], ["false", "true"]])
def test_true_and_false_are_categories_as_the_model_writes_them(tmp_path: Path, words: list[str]) -> None:
    model = encoder(tmp_path, garden=words)
    for rows in ([False, True], ["FALSE", "TRUE"], ["FALSCH", "WAHR"], ["False", "true"]):
        assert codes(model, Chunk([0, 1], rows)) == [[1, 0], [0, 1]]


def test_an_accent_apart_from_its_letter_is_the_same_category(tmp_path: Path) -> None:
    assert codes(encoder(tmp_path, city=["K\u00f6ln"]), Chunk([0], ["Ko\u0308ln"])) == [[1]]
    assert codes(encoder(tmp_path, city=["Ko\u0308ln"]), Chunk([0], ["Ko\u0308ln"])) == [[1]]


def test_versions_are_no_whole_numbers(tmp_path: Path) -> None:
    assert codes(encoder(tmp_path, release=["1", "1.5"]), Chunk([0, 1], ["1.0", "1"])) == [[0, 0], [1, 0]]


def test_the_names_of_classes_are_no_categories_of_the_text() -> None:
    def encoder_after(operator: str) -> bytes:
        nodes = [
            helper.make_node(operator, ["text"], ["best"]),
            helper.make_node("LabelEncoder", ["best"], ["y"], domain="ai.onnx.ml", keys_strings=["None", "spam"]),
        ]
        return bytes(helper.make_model(helper.make_graph(nodes, "g", [], [])).SerializeToString())

    assert categories_known(encoder_after("SVMClassifier"), ["text"]) == {"text": frozenset()}
    assert categories_known(encoder_after("Reshape"), ["text"]) == {"text": frozenset(("None", "spam"))}


def test_numbers_have_no_word_for_a_missing_value(tmp_path: Path) -> None:
    graph = helper.make_graph(
        [helper.make_node("Relu", ["x"], ["y"])],
        "numbers",
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, ["N", 1])],
        [helper.make_tensor_value_info("y", TensorProto.FLOAT, ["N", 1])],
    )
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    (tmp_path / "model.onnx").write_bytes(model.SerializeToString())
    for toml in ('missing = "nan"', '[[inputs]]\nname = "x"\nmissing = "nan"'):
        (tmp_path / "model.toml").write_text(toml)
        with pytest.raises(InvalidArgument, match="missing is for text inputs"):
            load_model("onnx", str(tmp_path), 1)
