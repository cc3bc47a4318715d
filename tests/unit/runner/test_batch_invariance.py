# Whether rows run together: what synthetic rows prove, and what real ones decide. A query's
# answer is the same whatever its neighbours are.
from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import pytest
from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.ipc.control import Load, Run
from idunno.models.batching import Mode
from idunno.models.signature import Signature, TensorSpec, rules_of
from idunno.runner.batching import synthetic
from idunno.runner.batching.invariance import Check
from idunno.runner.interface.model import CHUNK_BYTES
from idunno.runner.load import load_model
from idunno.runner.main import ModelRunner
from tests.support.samples.onnx_graphs import answers, made, results_of
from tests.support.worker import endless

MODELS = {
    "rows": "g (float[N,4] x) => (float[N,4] y) { y = Relu(x) }",
    "classes first": """g (float[N,4] x) => (float[3,N] y)
        <float[4,3] w = {1,2,3,4,5,6,7,8,9,10,11,12}> { a = MatMul(x, w) y = Transpose(a) }""",
    "detector": """g (float[batch,4] x) => (int64[found,2] y) { n = NonZero(x) y = Transpose(n) }""",
    "detector of one": """g (float[1,4] x) => (int64[found,2] y) { n = NonZero(x) y = Transpose(n) }""",
    "quantized": """g (float[N,4] x) => (float[N,4] y)
        { q, s, z = DynamicQuantizeLinear(x) y = DequantizeLinear(q, s, z) }""",
    "quantized, three a run": """g (float[3,4] x) => (float[3,4] y)
        { q, s, z = DynamicQuantizeLinear(x) y = DequantizeLinear(q, s, z) }""",
    "means": "g (float[N,4] x) => (float[N,4] y) <int64[1] a = {0}> { m = ReduceMean<axes=[0]>(x) y = Sub(x, m) }",
    "loss": "g (float[N,4] x) => (float[N,4] y, float loss) { y = Relu(x) loss = ReduceMean<keepdims=0>(x) }",
    "table": "g (float[N,4] x) => (float[N,4] y, float[2] t) <float[2] c = {1,2}> { y = Relu(x) t = Identity(c) }",
    "one inside": """g (float[N,4] x) => (float[1,4] y) <int64[2] s = {1,4}> { y = Reshape(x, s) }""",
    "random": "g (float[N,4] x) => (float[N,4] y) { r = RandomNormalLike(x) y = Add(x, r) }",
    "scaled": "g (float[N,4] x, float s) => (float[N,4] y) { y = Mul(x, s) }",
    "one picture": "g (float[3,h,w] x) => (float[3,h,w] y) { y = Relu(x) }",
    "time first": """g (float[T,N,1] x) => (float[T,N,1] y) <int64 a = {0}> { y = CumSum(x, a) }""",
    "unnamed steps": """g (float[P,Q,1] x) => (float[R,S,1] y) <int64 a = {0}> { y = CumSum(x, a) }""",
    "unnamed queries": """g (float[P,Q,1] x) => (float[R,S,1] y) <int64 a = {1}> { y = CumSum(x, a) }""",
    "exported": "g (float[N,4] x) => (float[1,4] y) { y = Relu(x) }",  # the exporter wrote what it had tried
}


@pytest.mark.parametrize(
    ("name", "batched", "axes"),
    [
        ("rows", True, [0]),
        ("classes first", True, [1]),
        ("detector", False, [None]),
        ("detector of one", True, [None]),
        ("quantized", False, [0]),
        ("quantized, three a run", False, [0]),
        ("means", False, [0]),
        ("loss", False, [0, None]),
        ("table", True, [0, None]),
        ("one inside", False, [0]),
        ("scaled", True, [0]),
        ("one picture", False, [None]),
        ("time first", True, [1]),
        ("unnamed steps", True, [1]),
        ("unnamed queries", True, [0]),
        ("exported", True, [0]),
    ],
)
@pytest.mark.sampled
def test_synthetic_rows_prove_it_when_a_model_is_loaded(
    tmp_path: Path, name: str, batched: bool, axes: list[int | None]
) -> None:
    signature = made(tmp_path, MODELS[name]).signature
    assert (signature.batched, [port.batch_axis for port in signature.outputs]) == (batched, axes)
    assert signature.why


def test_a_graph_with_random_outputs_is_never_merged(tmp_path: Path) -> None:
    partly = "g (float[N,4] x) => (float[N,4] y, float[N,4] r) { y = Relu(x) r = RandomNormalLike(x) }"
    found = [made(tmp_path, text).signature for text in (MODELS["rows"], partly, MODELS["random"])]
    assert [(one.batched, one.merged) for one in found] == [(True, True), (True, False), (False, False)]


ROWS = [[0, 0, 0, 0], [5, 0, 0, 0], [1, 2, 3, 400], [0, 7, 0, 8]]


@pytest.mark.parametrize(
    "name", sorted(set(MODELS) - {"random", "one picture", "scaled", "time first", "unnamed steps", "unnamed queries"})
)
def test_a_row_has_the_same_answer_alone_and_with_others(tmp_path: Path, name: str) -> None:
    model = made(tmp_path, MODELS[name])
    alone = [answers(model, [row])[0] for row in ROWS]
    assert answers(model, ROWS) == alone
    assert answers(model, np.array(ROWS[::-1], np.float32)) == alone[::-1]


def test_outputs_of_each_kind(tmp_path: Path) -> None:
    def said(name: str, rows: Any = ROWS) -> Any:
        return answers(made(tmp_path, MODELS[name]), rows)

    assert said("classes first")[1] == [5, 10, 15]
    assert (
        said("detector")
        == said("detector of one")
        == [[], [[0, 0]], [[0, 0], [0, 1], [0, 2], [0, 3]], [[0, 1], [0, 3]]]
    )
    assert said("loss")[1] == {"y": [5, 0, 0, 0], "loss": 1.25}
    assert said("table")[1] == {"y": [5, 0, 0, 0], "t": [1, 2]}
    assert said("scaled", [{"x": [1, 2, 3, 4], "s": 2}, {"x": [1, 2, 3, 4], "s": 3}]) == [[2, 4, 6, 8], [3, 6, 9, 12]]
    for name in ("time first", "unnamed steps", "unnamed queries"):
        assert said(name, [[[1], [2]], [[3], [4], [5]]]) == [[[1], [3]], [[3], [7], [12]]]
    image = np.ones((3, 2, 4)).tolist()
    assert said("one picture", [image, image]) == [image, image]


@pytest.mark.parametrize(
    ("text", "query", "answer"),
    [
        ("g (float[3] x) => (float y) { y = ReduceSum<keepdims=0>(x) }", [1, 2, 3], 6),
        ("g (float[3] x) => (float[3] y) <int64 a = {0}> { y = CumSum(x, a) }", [1, 2, 3], [1, 3, 6]),
        ("g (int64[3] x) => (int64[3] y) <int64 a = {0}> { y = CumSum(x, a) }", [1, 2, 3], [1, 3, 6]),
        ("g (float[2,2] x) => (float[2,2] y) <int64 a = {0}> { y = CumSum(x, a) }", [[1, 2], [3, 4]], [[1, 2], [4, 6]]),
        ("g (float[2] x) => (float[2] y) <float[2] p = {10,20}> { y = Add(x, p) }", [1, 2], [11, 22]),
    ],
)
def test_rows_of_a_fixed_number_that_hang_together_are_one_row(
    tmp_path: Path, text: str, query: Any, answer: Any
) -> None:
    model = made(tmp_path, text)
    assert (model.signature.batch, [port.batch_axis for port in model.signature.inputs]) == (0, [None])
    assert answers(model, [query, query]) == [answer, answer]
    (refused,) = answers(model, [query[:1]])
    assert "the model's input is x" in refused


def test_rows_of_a_fixed_number_that_do_not_are_rows(tmp_path: Path) -> None:
    for text in ("g (float[3] x) => (float[3] y) { y = Neg(x) }", "g (int64[3] x) => (int64[3] y) { y = Neg(x) }"):
        model = made(tmp_path, text)
        assert model.signature.batch == 3
        assert answers(model, [1, 2, 3, 4]) == [-1, -2, -3, -4]


# -- real rows ----------------------------------------------------------------------------------

PICKY = "<int64[2] s = {-1, 6}> { w = Reshape(x, s) y = %s }"
"""Takes only queries of six numbers, although its input says nothing about that."""


@pytest.mark.parametrize(("how", "batched"), [("Relu(w)", True), ("Softmax<axis=0>(w)", False)])
def test_real_rows_decide_where_synthetic_ones_do_not_run(tmp_path: Path, how: str, batched: bool) -> None:
    model = made(tmp_path, f"g (float[N,M] x) => (float[A,B] y) {PICKY % how}")
    assert model.signature.batched is None
    assert "made-up queries cannot be run" in model.signature.why
    rows = [[float(n + i) for i in range(6)] for n in range(5)]
    alone = [answers(made(tmp_path, f"g (float[N,M] x) => (float[A,B] y) {PICKY % how}"), [row])[0] for row in rows]
    assert answers(model, rows) == alone
    found = results_of(model, rows).policy
    assert (found.is_decided, found.is_batched) == (True, batched)


def test_answers_that_are_all_alike_decide_nothing(tmp_path: Path) -> None:
    text = "g (float[N,2] x) => (bool[N,2] y) <float t = {500}> { y = Greater(x, t) }"
    model = made(tmp_path, text)
    assert model.signature.batched is None
    assert answers(model, [[1, 2]] * 40) == [[False, False]] * 40
    assert not results_of(model, [[1, 2]] * 40).policy.is_decided
    assert answers(model, [[1, 2]] * 20 + [[1, 600]] * 20) == [[False, False]] * 20 + [[False, True]] * 20
    assert results_of(model, [[1, 2]] * 20 + [[1, 600]] * 20).policy.is_batched
    assert not model.policy.is_decided  # only the caller keeps a verdict


@pytest.mark.slow
def test_a_model_that_never_returns_is_loaded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.runner.batching.synthetic.CHECK_S", 0.2)
    signature = load_model("onnx", str(endless(tmp_path, always=True)), 1).signature
    assert signature.batched is None
    assert "they take too long" in signature.why


def test_a_model_goes_on_by_the_signature_that_is_stored(tmp_path: Path) -> None:
    first = made(tmp_path, MODELS["rows"]).signature
    other = Signature("onnx", first.inputs, first.outputs, batched=False, merged=False, why="another worker found so")
    assert load_model("onnx", str(tmp_path), 1, other).signature == other


def test_synthetic_rows_are_never_large() -> None:
    port = TensorSpec("film", "float32", (None,) * 5, 0)
    sizes = []

    def refuse(rows: Any) -> list[Any]:
        sizes.append(rows.rows["film"].nbytes)
        raise ModelFailed("the model takes other films")

    policy = synthetic.check_synthetic(Signature("onnx", (port,), (port,)), Check((port,), refuse, lambda: 0.0))
    assert not policy.is_decided
    assert "takes other films" in policy.explanation
    assert sizes == [4 * 4**4, 4 * 32**4, 4]
    assert max(sizes) <= CHUNK_BYTES


def test_tasks_that_run_along_do_not_overturn_a_verdict(tmp_path: Path) -> None:
    less_the_least = "<int64[2] s = {-1, 6}> { w = Reshape(x, s) m = ReduceMin<axes=[0]>(w) y = Sub(w, m) }"
    signature = made(tmp_path, f"g (float[N,M] x) => (float[A,B] y) {less_the_least}").signature
    runner, path = ModelRunner(), tmp_path / "rows.json"
    runner.handle(Load(str(tmp_path), "onnx", 1, signature))
    path.write_text(str([[1] * 6] * 2 + [[n] * 6 for n in range(4)]))
    with patch.object(Check, "verdict") as verdict:
        undecided = signature.batching
        verdict.side_effect = [undecided] * 2 + [undecided.interacting("y"), replace(undecided, mode=Mode.TOGETHER)]
        task = Run(str(path), "json", 0, 1, "", rules_of(signature), inline=9999, more=[(1, 2), (2, 4), (4, 6)])
        ran = runner.handle(task)
    assert (len(ran.more), runner.model().policy.mode) == (2, Mode.ALONE)


def test_an_output_may_be_listed_twice(tmp_path: Path) -> None:
    model = made(tmp_path, "g (float[N,2] x) => (float[N,2] y, float[N,2] y) { y = Neg(x) }")
    assert answers(model, [[1, 2]]) == [{"y": [-1, -2]}]
