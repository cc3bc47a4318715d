# Models and rows: what fits, what is a row's own error, what the model rejects.
from __future__ import annotations

import resource
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from onnx import TensorProto, helper

from idunno.base.errors import ModelFailed
from idunno.base.malloc import give_back_free_memory
from idunno.inputs.common.rows import Bad, Chunk, EncodedImage
from idunno.inputs.common.values import RowError
from idunno.inputs.stored_jobs.tensors import Input, layout, row
from idunno.plugins.runtimes.onnx.load import OnnxModel
from idunno.plugins.runtimes.onnx.memory import free_unused
from idunno.runner.batching.rejections import ALONE_MAX
from idunno.runner.interface.model import Model
from idunno.runner.load import load_model
from idunno.runner.main import summary
from tests.support.samples.onnx_graphs import answers, results_of
from tests.support.worker import EXAMPLES, add_one, png, save_model

RULES = "2:"


def wanted(shape: tuple[int | None, ...], kind: Any = np.float32) -> Input:
    return Input("x", np.dtype(kind), shape)


@pytest.mark.parametrize(
    ("shape", "result"),
    [
        ((1, 4, 6), (1, 4, 6)),
        ((3, 4, 6), (3, 4, 6)),
        ((4, 6, 1), (4, 6, 1)),
        ((4, 6, 3), (4, 6, 3)),
        ((4, 6), (4, 6)),
        ((16,), (16,)),
        ((3, None, None), (3, 8, 8)),
    ],
)
def test_an_image_takes_the_layout_of_the_input(shape: tuple[int | None, ...], result: tuple[int, ...]) -> None:
    made = row(EncodedImage(png(value=51)), wanted(shape))
    assert made.shape == result
    assert made.dtype == np.float32
    assert np.allclose(made, 0.2)


def test_integer_inputs_get_the_pixels_as_they_are() -> None:
    assert row(EncodedImage(png(value=51)), wanted((1, 8, 8), np.uint8)).max() == 51


@pytest.mark.parametrize("shape", [(2, 8, 8), (10,), (1, 1, 8, 8), ()])
def test_an_input_that_is_no_image_says_so(shape: tuple[int, ...]) -> None:
    assert layout(wanted(shape)) is None
    with pytest.raises(RowError, match="is an image, but the model's input is x float32"):
        row(EncodedImage(png()), wanted(shape))


def test_an_image_of_too_many_pixels_is_not_decoded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.inputs.stored_jobs.tensors.PIXELS_MAX", 63)
    with pytest.raises(RowError, match="8 x 8 pixels, more than 63"):
        row(EncodedImage(png()), wanted((1, 8, 8)))


@pytest.mark.parametrize("content", [b"", b"garbage", png()[:40], png()[:-24], b"GIF89a" + b"\xff" * 40])
def test_a_broken_image_is_the_error_of_its_row(content: bytes) -> None:
    with pytest.raises(RowError):
        row(EncodedImage(content), wanted((1, 8, 8)))


def test_numbers_are_fitted_only_where_it_is_no_guess() -> None:
    assert row([[1, 2], [3, 4]], wanted((1, 2, 2))).shape == (1, 2, 2)  # an axis of one is missing
    assert row([1, 2, 3, 4], wanted((1, 2, 2))).tolist() == [[[1, 2], [3, 4]]]  # flat
    assert row([[1, 2], [3, 4]], wanted((4,))).tolist() == [1, 2, 3, 4]
    assert row(5, wanted((1,))).tolist() == [5]
    assert row([1, 2, 3], wanted((None,))).tolist() == [1, 2, 3]
    with pytest.raises(RowError, match=r"has shape \[2, 3\], the model's input is x float32\[N, 3, 2\]"):
        row([[1, 2, 3], [4, 5, 6]], wanted((3, 2)))  # transposed or reshaped? not ours to say
    for value in ([1, 2], [[1], [2, 3]], ["a", "b", "c"], [None, 1, 2], {"a": 1}, "text"):
        with pytest.raises(RowError):
            row(value, wanted((3,)))


def test_a_cast_that_would_change_a_number_is_refused() -> None:
    assert row([1.0, 2.0], wanted((2,), np.int64)).dtype == np.int64
    with pytest.raises(RowError, match="numbers that uint8 cannot hold"):
        row([1, 256], wanted((2,), np.uint8))
    with pytest.raises(RowError, match="numbers that int64 cannot hold"):
        row([1.5, 2], wanted((2,), np.int64))


def test_bad_rows_among_good_ones_do_not_fail_the_batch(tmp_path: Path) -> None:
    model = load_model("onnx", str(add_one(tmp_path / "m")), 1)
    found = answers(model, [[1, 2], [1, 2, 3], Bad("is not valid JSON"), [3, 4], "text"])
    assert found[0] == [2.0, 3.0]
    assert found[3] == [4.0, 5.0]
    assert found[1] == "has shape [3], the model's input is x float32[N, 2]"
    assert found[2] == "is not valid JSON"
    assert "holds the text 'text'" in found[4]


def test_an_array_is_one_run_and_a_wrong_one_is_an_error_of_every_row(tmp_path: Path) -> None:
    model = load_model("onnx", str(add_one(tmp_path / "m")), 1)
    good = answers(model, np.array([[1, 2], [3, 4]], np.uint8))
    assert good == [[2.0, 3.0], [4.0, 5.0]]
    wrong = answers(model, np.zeros((2, 5), np.float32))
    assert wrong == ["has shape [5], the model's input is x float32[N, 2]"] * 2


def test_a_fixed_batch_is_cut_and_filled_up(tmp_path: Path) -> None:
    model = load_model("onnx", str(add_one(tmp_path / "m", batch=4)), 1)
    assert model.chunk_rows(model.policy) % 4 == 0
    assert answers(model, [[i, 0] for i in range(6)]) == [[i + 1.0, 1.0] for i in range(6)]


def test_several_inputs_are_given_by_name_and_several_outputs_come_by_name(tmp_path: Path) -> None:
    scalar, floats = ["N", 1], TensorProto.FLOAT
    folder = save_model(
        tmp_path / "m",
        [helper.make_node("Add", ["a", "b"], ["sum"]), helper.make_node("Sub", ["a", "b"], ["rest"])],
        {"a": (floats, scalar), "b": (floats, scalar)},
        {"sum": (floats, scalar), "rest": (floats, scalar)},
    )
    model = load_model("onnx", str(folder), 1)
    found = answers(model, [{"a": 5, "b": [2], "more": "x"}, {"a": 1}, [1, 2]])
    assert found[0] == {"sum": [7.0], "rest": [3.0]}
    assert found[1] == "has fields a; the model's inputs are a, b"
    assert found[2] == {"sum": [3.0], "rest": [-1.0]}


def test_text_goes_to_a_model_of_text(tmp_path: Path) -> None:
    text = (TensorProto.STRING, ["N", 1])
    folder = save_model(tmp_path / "m", [helper.make_node("Identity", ["x"], ["y"])], {"x": text}, {"y": text})
    model = load_model("onnx", str(folder), 1)
    assert answers(model, ["héllo", ["you"], {"x": "named"}, 3]) == [["héllo"], ["you"], ["named"], ["3"]]


def test_a_job_without_rules_is_read_as_the_first_release_reads(tmp_path: Path) -> None:
    text = (TensorProto.STRING, ["N", 1])
    folder = save_model(tmp_path / "m", [helper.make_node("Identity", ["x"], ["y"])], {"x": text}, {"y": text})
    model = load_model("onnx", str(folder), 1)
    refused = "holds something other than text, the model's input is x object[N, 1]"
    assert answers(model, ["a", 3], rules="") == [["a"], refused]
    assert answers(model, ["a", 3]) == [["a"], ["3"]]
    numbers = load_model("onnx", str(add_one(tmp_path / "n")), 1)
    for rows in ([[1, 2], {"a": 3, "b": 4}, [5]], np.array([[1, 2], [3, 4]], np.uint8)):
        assert answers(numbers, rows, rules="")[:2] == [[2.0, 3.0], [4.0, 5.0]]


def zeros_and_ones(path: Path) -> Model:
    """A model that takes the whole numbers 0 and 1, and rejects others."""
    numbers = (TensorProto.INT64, ["N", 1])
    table = helper.make_tensor("table", TensorProto.FLOAT, [2], [0.5, 1.5])
    nodes = [helper.make_node("Gather", ["table", "x"], ["y"])]
    return load_model(
        "onnx", str(save_model(path, nodes, {"x": numbers}, {"y": (TensorProto.FLOAT, ["N", 1])}, [table])), 1
    )


def test_a_row_that_the_model_rejects_gets_the_models_own_words_and_costs_no_other(tmp_path: Path) -> None:
    model = zeros_and_ones(tmp_path / "m")
    assert answers(model, [[1]]) == [[1.5]]
    bad = {3, 4, 77}
    found = answers(model, [[7] if at in bad else [at % 2] for at in range(100)])
    assert [answer for at, answer in enumerate(found) if at not in bad] == [
        [at % 2 + 0.5] for at in range(100) if at not in bad
    ]
    for at in bad:
        assert found[at].startswith("the model rejects this row: ")
        assert "out of data bounds" in found[at]
        assert "\n" not in found[at]


def test_a_large_batch_that_is_rejected_all_alike_is_not_searched_row_by_row(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    model = zeros_and_ones(tmp_path / "m")
    tried = []
    run = OnnxModel.run

    def counted(self: OnnxModel, rows: Any, context: Any) -> Any:
        tried.append(rows.count)
        return run(self, rows, context)

    monkeypatch.setattr(OnnxModel, "run", counted)
    with pytest.raises(ModelFailed, match=r"the model rejected a batch of 20000: .*out of data bounds"):
        answers(model, [[7]] * 20_000)
    assert tried == [20_000] + [1] * ALONE_MAX


def test_rows_that_the_model_rejects_do_not_decide_how_others_run(tmp_path: Path) -> None:
    folder = tmp_path / "m"
    zeros_and_ones(folder)
    model = load_model("onnx", str(folder), 1, prove=False)
    assert model.signature.batched is None
    assert model.signature.why == "made-up queries cannot be run: the first process that loaded the model died"
    assert answers(model, [[7], [1], [0], [9]])[1:3] == [[1.5], [0.5]]
    assert results_of(model, [[7], [1], [0], [9]]).policy.is_batched


@pytest.mark.parametrize("content", [b"", b"not a model", b"\x08\x08" * 30])
def test_a_file_that_is_no_model_is_one_clear_line(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "wrong.onnx").write_bytes(content)
    with pytest.raises(ModelFailed, match=r"^wrong.onnx (cannot be loaded|has)|no inputs") as caught:
        load_model("onnx", str(tmp_path), 1)
    assert "\n" not in str(caught.value)


def test_a_folder_must_say_which_file_is_the_model(tmp_path: Path) -> None:
    with pytest.raises(ModelFailed, match=r"has no \.onnx file"):
        load_model("onnx", str(tmp_path), 1)
    shutil.copy(EXAMPLES / "digits.onnx", tmp_path / "a.onnx")
    shutil.copy(EXAMPLES / "digits.onnx", tmp_path / "b.onnx")
    with pytest.raises(ModelFailed, match=r"has 2 \.onnx files: name the one to load model.onnx"):
        load_model("onnx", str(tmp_path), 1)
    shutil.copy(EXAMPLES / "digits.onnx", tmp_path / "model.onnx")
    assert (
        summary(load_model("onnx", str(tmp_path), 1).signature) == "image float32[N, 1, 8, 8] -> label, probabilities"
    )


@pytest.mark.parametrize("inside", [True, False])
def test_weights_beside_the_model_are_read_only_inside_its_folder(tmp_path: Path, inside: bool) -> None:
    folder = tmp_path / "m"
    weights = TensorProto(name="w", data_type=TensorProto.FLOAT, dims=[2], data_location=TensorProto.EXTERNAL)
    entry = weights.external_data.add()
    entry.key, entry.value = "location", "w.bin" if inside else "../w.bin"
    for path in (tmp_path / "w.bin", folder / "w.bin"):
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(np.array([10, 20], np.float32).tobytes())
    floats = (TensorProto.FLOAT, ["N", 2])
    save_model(folder, [helper.make_node("Add", ["x", "w"], ["y"])], {"x": floats}, {"y": floats}, [weights])
    if inside:
        assert answers(load_model("onnx", str(folder), 1), [[1, 2]]) == [[11.0, 22.0]]
    else:
        with pytest.raises(ModelFailed, match="escapes model directory"):
            load_model("onnx", str(folder), 1)


def test_the_reason_a_model_does_not_load_is_the_same_on_every_node_and_comes_first(tmp_path: Path) -> None:
    graph = helper.make_graph(
        [helper.make_node("Frobnicate", ["a"], ["y"])],
        "g",
        [helper.make_tensor_value_info("a", TensorProto.FLOAT, ["N", 4])],
        [helper.make_tensor_value_info("y", TensorProto.FLOAT, ["N", 4])],
    )
    said = set()
    for content in (b"no model", helper.make_model(graph).SerializeToString()):
        for node in ("n1", "n2"):
            folder = tmp_path / node
            folder.mkdir(exist_ok=True)
            (folder / "m.onnx").write_bytes(content)
            with pytest.raises(ModelFailed, match=r"^m\.onnx cannot be loaded: \w") as caught:
                load_model("onnx", str(folder), 1)
            assert str(tmp_path) not in str(caught.value)
            said.add(str(caught.value))
    assert len(said) == 2
    assert "m.onnx cannot be loaded: Protobuf parsing failed. (INVALID_PROTOBUF)" in said


def resident_mb() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize() // 2**20


@pytest.mark.slow
def test_the_memory_of_a_large_batch_is_given_back(tmp_path: Path) -> None:
    """Each row becomes 1 MiB on its way to a sum."""
    wide = helper.make_node("Expand", ["x", "s"], ["wide"])
    total = helper.make_node("ReduceSum", ["wide", "axes"], ["y"], keepdims=1)
    shape = helper.make_tensor("s", TensorProto.INT64, [2], [1, 2**18])
    axes = helper.make_tensor("axes", TensorProto.INT64, [1], [1])
    column = (TensorProto.FLOAT, ["N", 1])
    save_model(tmp_path, [wide, total], {"x": column}, {"y": column}, [shape, axes])
    model = load_model("onnx", str(tmp_path), 1)
    free_unused()  # or the batch would reuse what earlier tests have left
    give_back_free_memory()
    before_mb = resident_mb()
    rows = Chunk(list(range(300)), np.ones((300, 1), np.float32))
    assert answers(model, rows)[-1] == [2**18]
    assert resident_mb() > before_mb + 250
    model.free_memory()
    assert resident_mb() < before_mb + 50
    model.free_memory()  # there is nothing more
    assert answers(model, rows)[0] == [2**18]


def test_text_is_made_small_where_the_system_knows_no_english(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """onnxruntime wants en_US.UTF-8 for that, and containers have only C.UTF-8."""
    monkeypatch.setenv("LOCPATH", str(tmp_path))  # glibc looks for locales here alone
    small = helper.make_node("StringNormalizer", ["x"], ["y"], case_change_action="LOWER", is_case_sensitive=0)
    words = (TensorProto.STRING, ["N"])
    save_model(tmp_path, [small], {"x": words}, {"y": words})
    assert answers(load_model("onnx", str(tmp_path), 1), ["GRÜSSE aus Köln", "ПРИВЕТ"]) == ["grüsse aus köln", "привет"]


def test_the_best_labels_are_named_for_a_row_and_for_each_token(tmp_path: Path) -> None:
    tokens = (TensorProto.FLOAT, ["N", "tokens", 2])
    save_model(tmp_path, [helper.make_node("Identity", ["x"], ["y"])], {"x": tokens}, {"y": tokens})
    (tmp_path / "model.toml").write_text('labels = ["no", "yes"]\ntop_k = 1\n')
    no, yes = {"label": "no", "score": 2.0}, {"label": "yes", "score": 3.0}
    model = load_model("onnx", str(tmp_path), 1)
    assert answers(model, [[[2, 1], [0, 3], [2, 0]], [[0, 3]]]) == [[[no], [yes], [no]], [[yes]]]
