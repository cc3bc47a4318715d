# Folders in Spark's format, served without Spark. tests/models/sparkml compares with Spark itself.
from __future__ import annotations

import io
import json
import math
import shutil
from decimal import Decimal
from unittest.mock import Mock

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from idunno.base.errors import InvalidArgument
from idunno.models import model_toml
from idunno.models.kinds import find_model
from idunno.plugins.runtimes.sparkml import folder, load, patterns, tables, text, trees
from idunno.runtimes.trees import library
from tests.support import python_models
from tests.support.samples import spark_folders as spark
from tests.support.samples.spark_folders import Stage, assembler, feature, indexer, pipeline

serve = python_models.serve
REJECTS = "error: the model rejects this row: "
COLOURS = ["red", "green", "blue", "grey"]


@pytest.fixture
def saved(tmp_path):
    def save(*stages, toml=""):
        path = pipeline(*stages).save(tmp_path / f"saved-{len(list(tmp_path.iterdir()))}")
        (path / "model.toml").write_text(toml)
        return path

    return save


def inputs(model):
    return [str(spec) for spec in model.signature.inputs]


def words(**params):
    return feature("Tokenizer", "text", "words"), feature("HashingTF", "words", "features", binary=False, **params)


def test_a_classifier_takes_named_columns_of_any_format_and_does_not_need_its_label(serve, tmp_path):
    model = serve(spark.logistic_pipeline(tmp_path / "m", {"a": 1.0, "b": -2.0}, 0.5, ["no", "yes"]))
    assert inputs(model) == ["a float64[N]", "b float64[N]"]
    assert (model.signature.labels, model.signature.merged) == (("no", "yes"), True)
    found = model([{"b": 0, "a": 1}, {"b": 1, "a": 1}])
    assert [one["label"] for one in found] == ["yes", "no"]
    assert found[0]["probabilities"] == pytest.approx([1 / (1 + math.exp(1.5)), 1 / (1 + math.exp(-1.5))])
    pq.write_table(pa.table({"b": [0, 1], "id": ["x", "y"], "a": [1.0, 1.0]}), parquet := io.BytesIO())
    assert model("id,b,a\nx,0,1\ny,1,1\n", "csv") == model(parquet.getvalue(), "parquet") == found


@pytest.mark.parametrize(("params", "label"), [({}, 1), ({"threshold": 0.8}, 0), ({"thresholds": [0.1, 0.9]}, 0)])
def test_thresholds_move_the_label(serve, saved, params, label):
    assert serve(saved(assembler(["a"]), spark.logistic([1.0], **params)))([{"a": 1}])[0]["label"] == label


def test_a_forest_keeps_64_bit_thresholds_and_sends_nan_right(serve, saved):
    model = serve(saved(assembler(["a", "b"], "keep"), spark.forest([(1, 0.1, [3, 1], [0, 2]), [1, 1]], 2)))
    found = model([{"a": 0, "b": b} for b in (0.1, math.nextafter(0.1, 1), None)])
    assert [one["probabilities"] for one in found] == [[0.625, 0.375], [0.25, 0.75], [0.25, 0.75]]


@pytest.mark.parametrize("has_kernel", [True, False])
@pytest.mark.parametrize(("left", "of_others"), [([1], 1), ([0, 1, 3], 0)])
@pytest.mark.sampled
def test_what_is_no_category_goes_the_way_of_the_larger_set(serve, saved, monkeypatch, left, of_others, has_kernel):
    if not has_kernel:
        monkeypatch.setattr(trees, "Kernel", Mock(side_effect=library.Missing("it was not built")))
    model = serve(saved(assembler(["a"], "keep"), spark.forest([(0, (left, 4), [1, 0], [0, 1])], 1)))
    labels = [one["label"] for one in model([{"a": a} for a in (0, 1, 2, 3, 4, -1, 1.5, 2.5, None)])]
    assert labels == [int(code not in left) for code in range(4)] + [of_others] * 5


def test_rows_that_spark_would_drop_get_errors_without_a_search_for_them(serve, saved, monkeypatch):
    model = serve(saved(indexer("c", "i", COLOURS, "skip"), assembler(["a", "i"]), spark.linear([1, 10])))
    calls, call = [], load.Pipeline.__call__
    monkeypatch.setattr(load.Pipeline, "__call__", lambda *given: calls.append(1) or call(*given))
    found = model([{"a": 1, "c": "blue"}, {"a": None, "c": "red"}, {"a": 1, "c": "pink"}, {"a": 1, "c": None}] * 100)
    assert found == 100 * [
        21.0,
        f"{REJECTS}a is missing, which Spark's VectorAssembler refuses",
        f"{REJECTS}c is 'pink': not a known category, which Spark's StringIndexer skips",
        f"{REJECTS}c is missing: not a known category, which Spark's StringIndexer skips",
    ]
    assert len(calls) < 100  # a search takes a call for each bad row; the chunks depend on the time


def test_blocks_change_neither_outputs_nor_errors(serve, saved, monkeypatch):
    path, rows = saved(assembler(["a", "b"]), spark.linear([1, 10])), [{"a": a, "b": a % 3 or None} for a in range(20)]
    whole = serve(path)(rows)
    monkeypatch.setattr(load, "BLOCK_CELLS", 20)
    assert serve(path)(rows) == whole


def test_a_forest_reads_sparse_vectors_in_blocks(serve, saved, monkeypatch):
    monkeypatch.setattr(trees, "BLOCK_CELLS", 2)
    forest = spark.forest([(113432, 0.5, [1, 0], (17291, 0.5, [0, 1], [1, 1]))], 2**18)
    found = serve(saved(*words(numFeatures=2**18), forest))(["bad", "good", "good film", "film", "good"])
    assert [one["probabilities"][1] for one in found] == [0, 1, 0.5, 0, 1]


def test_a_kept_new_category_gets_the_extra_index_and_a_note(serve, saved):
    model = serve(saved(indexer("c", "i", COLOURS, "keep")))
    assert model("c\ngreen\nRed\n", "csv") == [1.0, 4.0]
    assert "1 of 2 strings for c are new to the model, such as 'Red'" in model.note


@pytest.mark.parametrize(
    ("labels", "toml", "cells", "codes"),
    [
        (["7", "-1"], "", [7, 7.0, "007", -1, 2, None], [0, 0, 0, 1, 2, 2]),
        (["7", "-1"], '[[inputs]]\nname = "c"\ntype = "text"', [7, "007"], [0, 2]),
        (["1.0E7", "0.1", "NaN"], "", [10_000_000, 0.1, float(np.float32(0.1)), None], [0, 1, 1, 2]),
        (["123456790", "7"], "", [123456790, 123456792], [0, 2]),  # equal as 32-bit floats
        (["1.23456789E8", "1.2345671E8"], "", [123456789, 123456792, 123456712], [0, 2, 2]),
        (["01067", "10115"], "", ["01067", 10115, 1067], [0, 1, 2]),
        (["true", "false"], "", [True, False, "False"], [0, 1, 1]),
    ],
)
@pytest.mark.sampled
def test_an_indexed_column_takes_what_spark_has_cast_to_its_labels(serve, saved, labels, toml, cells, codes):
    assert serve(saved(indexer("c", "i", labels, "keep"), toml=toml))([{"c": cell} for cell in cells]) == codes


def test_decimals_are_numbers_also_beside_text(serve, saved):
    model = serve(saved(indexer("c", "i", COLOURS), assembler(["i", "price"]), spark.linear([1.0, 2.0])))
    pq.write_table(pa.table({"c": ["green"], "price": [Decimal("1.50")]}), parquet := io.BytesIO())
    assert model(parquet.getvalue(), "parquet") == [4.0]


def test_the_mean_of_an_integer_column_loses_its_fraction_once_it_is_declared(serve, saved):
    imputer = feature("ImputerModel", "age", "age", {"age": [29.7]}, missingValue="NaN", strategy="mean")
    with pytest.raises(InvalidArgument, match=r'integers = \["age"\]'):
        find_model(saved(imputer))
    plain, declared = saved(imputer, toml="integers = []"), saved(imputer, toml='integers = ["age"]')
    assert not find_model(declared).notes
    assert (serve(plain)([{"age": None}]), serve(declared)([{"age": None}])) == ([29.7], [29.0])
    with pytest.raises(ValueError, match="integers names years"):
        serve(saved(imputer, toml='integers = ["years"]'))


def test_the_written_model_toml_gives_the_same_model(serve, saved):
    stages = indexer("c", "i", COLOURS), assembler(["i", "v", "n"]), spark.logistic([1] * 5)
    first = serve(saved(*stages, toml='integers = ["n"]')).signature
    again = serve(saved(*stages, toml=model_toml.write(first))).signature
    assert (again.inputs, again.outputs, again.schema) == (first.inputs, first.outputs, first.schema)


def test_the_width_of_a_vector_input_follows_from_the_stages_behind_it(serve, saved, tmp_path):
    assert serve(spark.linear([1, 10], 0.5).save(tmp_path / "alone"))([[1, 2], [3, 4]]) == [21.5, 43.5]
    assert inputs(serve(saved(feature("Normalizer", "v", "features", p=2.0), spark.linear([1, 2])))) == [
        "v float64[N, 2]"
    ]
    stages = assembler(["a", "v"]), spark.linear([1, 10, 100])
    with pytest.raises(ValueError, match="some of a, v are vectors"):
        serve(saved(*stages))
    assert serve(saved(*stages, toml='[[inputs]]\nname = "v"\nshape = [2]'))([{"a": 1, "v": [2, 3]}]) == [321.0]
    hint = Stage("feature.VectorSizeHint", {"inputCol": "v", "size": 2})
    assert inputs(serve(saved(hint, *stages))) == ["a float64[N]", "v float64[N, 2]"]


def test_a_pipeline_of_features_returns_its_unused_columns_or_the_named_ones(serve, saved):
    hot = feature("OneHotEncoderModel", "i", "hot", {"categorySizes": [[4]]}, handleInvalid="error", dropLast=True)
    stages = indexer("y", "label", ["no", "yes"]), indexer("c", "i", COLOURS), hot, assembler(["a", "hot"])
    rows = [{"a": 5, "c": "green"}, {"a": 6, "c": "grey"}]
    assert serve(saved(*stages))(rows) == [[5, 0, 1, 0], [6, 0, 0, 0]]
    named = serve(saved(*stages, toml='[[outputs]]\nname = "i"\n[[outputs]]\nname = "features"'))
    assert named(rows)[0] == {"i": 1, "features": [5, 0, 1, 0]}
    with pytest.raises(ValueError, match="has no output nothing: use features, hot"):
        serve(saved(*stages, toml='[[outputs]]\nname = "nothing"'))


def test_hashed_words_stay_sparse(serve, saved):
    """The indices are Spark's. In a matrix, each of the widest rows would take 16 GB."""
    (found,) = serve(saved(*words(numFeatures=2**18)))(["Good film good"])
    assert found == {"size": 2**18, "indices": [17291, 113432], "values": [1.0, 2.0]}
    assert len(serve(saved(*words(numFeatures=2**31 - 1)))(["a b c"] * 500)) == 500
    assert text.murmur3("abcde", True) != text.murmur3("abcde", False)
    assert text.murmur3("abcd", True) == text.murmur3("abcd", False)


def test_an_input_may_be_lists_of_words(serve, saved):
    model = serve(saved(feature("NGram", "words", "pairs", n=2)))
    assert model([{"words": ["a", "b", "c"]}, {"words": ["a"]}]) == [["a b", "b c"], []]


def test_texts_are_split_and_lower_cased_as_in_java(serve, saved):
    found = serve(saved(words()[0]))([{"text": one} for one in (" A  b ", "", "  ", "a\u00a0b", "ΟΔΟΣ ΑΣ-Α")])
    assert found == [["", "a", "", "b"], [""], [], ["a\u00a0b"], ["οδος", "ασ-α"]]


@pytest.mark.parametrize(
    "pattern",
    [
        r"\bx",
        "^a",
        "a$",
        "(?i)a",
        "(?=a)b",
        "a++",
        "a*",
        "a|",
        "",
        "(a?)+b",
        "[a&&b]",
        "[a[b]]",
        r"[\w-.]",
        r"(a)\1",
        "a{,2}",
        "[z-a]",
        "(a",
        "a)",
        "[a",
        "a\\",
        r"\p{IsLatin}",
        r"\v",
        r"\ud83d",
        "(" * 99,
    ],
)
def test_a_pattern_that_python_might_match_differently_is_refused(pattern):
    with pytest.raises(patterns.Untranslatable):
        patterns.translate(pattern)


def test_patterns_have_javas_classes():
    assert patterns.translate(r"[\w'-]+|\p{Punct}|.").findall("é it's!\r") == ["é", " ", "it's", "!"]


def test_a_model_of_another_kind_may_have_part_files_beside_it(saved):
    (path := saved(assembler(["a"]))).joinpath("model.joblib").write_bytes(b"\x80\x02csklearn.svm\nSVC\n.")
    assert find_model(path).runtime == "sklearn"


def test_wrappers_and_several_part_files_give_the_same_model(serve, tmp_path):
    model = pipeline(pipeline(assembler(["a"])), spark.forest([(0, 1.0, [1, 0], [0, 1]), (0, 3.0, [1, 0], [0, 1])], 1))
    tuned = Stage("tuning.CrossValidatorModel", {}).save(tmp_path / "mlflow" / "sparkml")
    (part,) = model.save(tuned / "bestModel").glob("stages/*/data/part-*")
    nodes = pq.read_table(part)
    pq.write_table(nodes.take([5, 0, 3]), part)
    pq.write_table(nodes.take([4, 1, 2]), part.with_name("part-00001.parquet"))
    part.with_name(f".{part.name}.crc").write_bytes(b"crc")
    (tmp_path / "mlflow" / "MLmodel").write_text("flavors:\n  python_function:\n    loader_module: mlflow.spark\n")
    (tmp_path / "mlflow" / "requirements.txt").write_text("pyspark\n")
    for path in (tuned, tmp_path / "mlflow"):
        assert all("/part-" in file.name for file in find_model(path).files)
        assert find_model(path).listed().startswith("8 files (")
        assert [one["probabilities"][1] for one in serve(path)([{"a": a} for a in (0, 2, 4)])] == [0, 0.5, 1]


@pytest.mark.parametrize(
    ("stage", "said"),
    [
        (Stage("feature.SQLTransformer", {}), "the stage SQLTransformer .* cannot be served"),
        (Stage("feature.Tokenizer", {}, extra={"class": "my.Tokenizer"}), "the stage my.Tokenizer"),
        (Stage("feature.StringIndexer", {}), "not trained"),
        (feature("Tokenizer", "a", "b", language="de"), "Tokenizer with the parameter language"),
        (Stage("feature.Tokenizer", {}, extra={"sparkVersion": "2.3.4"}), "saved by Spark 2.3.4"),
        (Stage("feature.Tokenizer", {"inputCol": 3, "outputCol": "b"}), "its parameter inputCol"),
        (pipeline(), "has no stages"),
    ],
)
def test_the_client_refuses_a_stage_by_name(saved, stage, said):
    with pytest.raises(InvalidArgument, match=said):
        find_model(saved(stage))


def _forest(**changes):
    nodes = spark.nodes((0, 1.0, [1, 0], (0, 2.0, [1, 0], [0, 1])))
    return spark.forest([[*nodes[:2], nodes[2] | changes, *nodes[3:]]], 1)


@pytest.mark.parametrize(
    ("stage", "said"),
    [
        (feature("RegexTokenizer", "a", "b", pattern=r"\b", minTokenLength=1), r"it has \\b"),
        (feature("StopWordsRemover", "a", "b", caseSensitive=False, locale="tr_TR"), "the locale tr_TR"),
        (indexer("a", "b", COLOURS, "guess"), "handleInvalid = 'guess'"),
        (feature("Normalizer", "a", "b", p=2.0), "how many values the vectors of a have"),
        (feature("IDFModel", "a", "b", {"other": [1]}), "IDFModel .* damaged"),
        (feature("IDFModel", "a", "b", {"idf": [{"size": 2**31 - 1, "indices": [0], "values": [1.0]}]}), "damaged"),
        (feature("IDFModel", "a", "b", {"idf": [{"size": 2, "indices": [5], "values": [1.0]}]}), "damaged"),
        (_forest(leftChild=0), "do not form a tree"),
        (_forest(leftChild=4), "do not form a tree"),
        (_forest(id=7), "nodes are missing"),
        (_forest(rightChild=None), "damaged"),
        (_forest(impurityStats=[1.0]), "damaged"),
        (_forest(split={"featureIndex": 1, "leftCategoriesOrThreshold": [0], "numCategories": -1}), "no feature"),
        (_forest(split={"featureIndex": 0, "leftCategoriesOrThreshold": [0], "numCategories": 2**31 - 1}), "so many"),
    ],
)
@pytest.mark.sampled
def test_a_stage_that_cannot_be_computed_fails_the_load(serve, saved, stage, said):
    with pytest.raises(ValueError, match=said):
        serve(saved(stage))


def test_each_missing_or_truncated_file_is_reported(serve, saved):
    path = saved(indexer("c", "i", COLOURS), assembler(["i"]), _forest())
    for part in path.glob("stages/**/part-*"):
        content = part.read_bytes()
        for damage in (part.unlink, lambda: part.write_bytes(content[:-9])):  # noqa: B023
            damage()
            with pytest.raises((InvalidArgument, ValueError), match="incomplete or damaged"):
                serve(path)
        part.write_bytes(content)


@pytest.mark.slow
def test_sizes_are_checked_before_files_are_read(serve, saved, monkeypatch):
    path = saved(assembler(["a"]), _forest())
    monkeypatch.setattr(tables, "VALUES_MAX", 20)
    with pytest.raises(ValueError, match="more than 20 values"):
        serve(path)
    (stage,) = path.glob("stages/0_*")
    shutil.rmtree(stage)
    stage.symlink_to(path)
    monkeypatch.setattr(folder, "STAGES_MAX", 9)
    with pytest.raises(InvalidArgument, match="more than 9 stages"):
        find_model(path)
    (path / "metadata" / "part-00000").write_text(json.dumps({"class": " " * folder.METADATA_BYTES_MAX}))
    with pytest.raises(InvalidArgument, match="more than 8 MiB"):
        find_model(path)


def test_each_listed_stage_has_a_builder():
    assert load.BUILDERS.keys() == folder.TRANSFORMERS.keys() | folder.PREDICTORS.keys()
