# The parts of a predictor, without a cluster.
from __future__ import annotations

import asyncio
import itertools
import json
import pickle
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import numpy as np
import pyarrow as pa
import pytest

from idunno.base.causes.cause import Why
from idunno.base.errors import ConnectionLost, Exhausted, InvalidArgument, ModelFailed, NotFound, NotReady, TooLarge
from idunno.client.engines import pieces, requests, scoring
from idunno.client.engines.backends import predictor_error
from idunno.client.engines.predictor import Predictor
from idunno.client.serving.predictions import Prediction, prediction_of
from idunno.formats import forms
from idunno.formats.values import concatenate
from idunno.gateway.channels.channel import _split_output
from idunno.models.batching import Reason
from idunno.models.hosted.config import ModelConfig
from idunno.models.options import NO_OPTIONS
from idunno.models.signature import JSON, TEXT, Signature, TensorSpec
from idunno.runner.encoders.tensors import encode_output
from idunno.runner.interface.outputs import json_rows
from idunno.scheduler.api.calls import OutputTensor
from idunno.scheduler.api.calls import Prediction as Predicted
from tests.support.fake_cluster import model

VALUE = TensorSpec("output", JSON, (None,), 0)
SCORES = TensorSpec("scores", "float32", (None, 3), 0)


def signature(*outputs, kind="python", **more):
    return Signature(kind, (TensorSpec("value", JSON, (None,), 0, "values"),), outputs or (VALUE,), **more)


def plan(of=None, *, error_column=False):
    return requests.Plan("m", 1, of or signature(), NO_OPTIONS, error_column, False, 60.0)


@pytest.mark.parametrize(
    ("declared", "output"),
    [
        (signature(SCORES, kind="onnx"), [0.5, 0.25, 0.25]),
        (signature(SCORES, labels=tuple("abc")), {"scores": [0.5, 0.25, 0.25]}),
        (signature(SCORES, kind="onnx", labels=tuple("abc"), top_k=2), [{"label": "a", "score": 0.5}] * 2),
        (signature(kind="sklearn", labels=("no", "yes")), {"label": "no", "probabilities": [1.0, 0.0]}),
        (signature(kind="sklearn", labels=("0", "1")), {"label": 0, "probabilities": [1.0, 0.0]}),
        (signature(kind="lightgbm"), 0.5),
    ],
)
def test_declared_columns_are_those_of_a_prediction(declared, output):
    labels = () if declared.top_k else declared.labels
    expected = Prediction("m", 1, [output])._with(labels=labels).to_arrow().drop_columns("query")
    for values in ([output], [], [None]):
        found = Predictor(None, plan(declared), None)._table(values, {}, forms.declared(declared), [])
        assert found.schema == expected.schema
        assert found == expected or values != [output]


def test_lists_stay_one_column_whatever_lengths_a_partition_has():
    schema = {"tags": pa.list_(pa.string()), "box": pa.list_(pa.float32(), 2)}
    sample = [{"tags": ["a"], "box": [1, 0.5]}, {"tags": [], "box": [0, 0]}]
    for form in (forms.of_schema(schema), forms.of_sample(sample)):
        found = Predictor(None, plan(), None)._table([{"tags": ["b", "c"], "box": [1, 2]}, {}], {}, form, ["tags"])
        assert found.to_pydict() == {"prediction_tags": [["b", "c"], None], "box_0": [1.0, None], "box_1": [2.0, None]}


@pytest.mark.parametrize(
    ("schema", "output", "text"),
    [
        (int, 0.5, "float64 as 'output', not int64"),
        (float, 2**60, "int64 as 'output', not float64"),
        ({"lable": str}, {"label": "a"}, "'label', which is not among the outputs lable"),
        (pa.list_(pa.int64(), 2), [1, 2, 3], "lists of 3 as 'output', not lists of 2"),
        ("uint64", -1, "does not fit"),
    ],
)
def test_an_output_is_never_changed_to_fit(schema, output, text):
    with pytest.raises(ModelFailed, match=text):
        Predictor(None, plan(), None)._table([output], {}, forms.of_schema(schema), [])


def test_unknown_types_are_refused():
    with pytest.raises(InvalidArgument, match="sample=, or the types as schema="):
        forms.declared(signature())
    with pytest.raises(InvalidArgument, match="the sample does not tell the type and size of 'why'"):
        forms.of_sample([{"n": 1, "why": None}])
    for schema in ("label string", pa.date32(), [float], {"a": None}):
        with pytest.raises(InvalidArgument, match="is not a type of outputs"):
            forms.of_schema(schema)


def test_models_that_need_their_rows_together_are_told_from_those_run_row_by_row():
    assert requests._why_whole(signature(whole=True, batched=False, why=Reason.INTERACT.value))
    assert requests._why_whole(signature(whole=True, batched=True, missing_apart=True))
    assert "batch = true" in requests._why_whole(signature(whole=True))
    assert not requests._why_whole(signature(batched=False, why=Reason.INTERACT.value))


def backend(answer):
    """It answers with `answer(rows)`, and fails as a process that names only the first bad row."""

    def send(plan, content, kind, tensors):
        try:
            return pieces.Scores(answer(json.loads(content)), {}), ""
        except ModelFailed as error:
            raise predictor_error(error, wants_search=plan.error_column) from None

    return SimpleNamespace(send=send, rows_max=4_096, threads=lambda plan: 1)


def scored(answer, rows, **options):
    """The outputs and errors of the rows 0, 1, ..., and the size of each request."""
    sizes = []

    def send(rows):
        sizes.append(len(rows))
        return answer(rows)

    return *scoring.Scoring(plan(**options), backend(send)).outputs(list(range(rows))), sizes


def test_requests_take_about_a_second_and_stay_below_the_limits(monkeypatch):
    now = SimpleNamespace(s=0.0)
    monkeypatch.setattr(scoring, "time", SimpleNamespace(monotonic=lambda: now.s))

    def slow(rows):
        now.s += len(rows) / 4
        return rows

    def large(rows):
        if len(rows) > 100:
            raise TooLarge("the response is too large")
        return rows

    assert scored(slow, 28)[2] == [16, 4, 4, 4]
    assert max(scored(list, 10_000)[2]) == 4_096
    assert scored(large, 1_000)[0] == list(range(1_000))


@pytest.mark.parametrize("bad", [{0}, {1_999}, set(range(5, 2_000, 97)), set(range(400, 2_000))])
def test_bad_rows_cost_only_themselves(bad):
    def answer(rows):
        if len(rows) > 256 and bad.issuperset(rows):
            raise ModelFailed("no").because(Why.BATCH_REJECTED)
        for at in (at for at, row in enumerate(rows) if row in bad):
            raise ModelFailed.of_row(at, "no") if len(rows) > 1 else ModelFailed("no")
        return rows

    values, errors, sizes = scored(answer, 2_000, error_column=True)
    assert values == [row for row in range(2_000) if row not in bad]
    assert errors == dict.fromkeys(bad, "no")
    assert sum(sizes) < 5 * 2_000


def test_a_bad_row_of_a_later_block_is_named_by_its_place_in_the_partition(monkeypatch):
    def send(rows):
        if 9 in rows:
            raise ModelFailed.of_row(rows.index(9), "no") if len(rows) > 1 else ModelFailed("no")
        return rows

    monkeypatch.setattr(scoring, "BLOCK_ROWS", 4)
    found = scoring.Scoring(plan(error_column=True), backend(send)).blocks(list(range(11)))
    assert list(found) == [([0, 1, 2, 3], {}), ([4, 5, 6, 7], {}), ([8, 10], {1: "no"})]
    with pytest.raises(ModelFailed, match="rejects row 9 of a partition"):
        list(scoring.Scoring(plan(), backend(send)).blocks(list(range(11))))


@pytest.mark.parametrize("rows", [[0.5, 0.25], [float("nan"), float("-inf")]])
def test_tensors_json_and_a_mix_of_both_give_the_same_table(rows):
    """Nodes of release 0.3.0 return JSON."""
    declared = signature(TensorSpec("label", TEXT, (None,), 0), SCORES, kind="xgboost", labels=tuple("abc"))
    outputs = {"label": np.array(["a", 'b"]\n['], object), "scores": np.array([[one, 0.1, 1] for one in rows], "f4")}
    heads, parts = zip(*(encode_output(*pair) for pair in outputs.items()), strict=True)
    parts = [_split_output(head, part, [2])[0].data for head, part in zip(heads, parts, strict=True)]
    tensors = [
        OutputTensor(one.name, one.type, (2, *one.shape), len(part)) for one, part in zip(heads, parts, strict=True)
    ]
    new, _ = pieces.scores_of(prediction_of(Predicted("m", 1, 2, tensors=tensors), b"".join(parts)))
    old, _ = pieces.scores_of(
        prediction_of(Predicted("m", 1, 2), msgspec.json.Encoder().encode_lines(json_rows(outputs)))
    )
    tables = [
        Predictor(None, plan(declared), None)._table(
            concatenate(pair, pieces.as_json), {}, forms.declared(declared), []
        )
        for pair in itertools.product((old, new), repeat=2)
    ]
    assert plan(declared).wants_tensors
    assert tables == [tables[0]] * 4


def test_tensors_are_not_asked_for_where_they_would_mean_something_else():
    labelled = signature(SCORES, kind="onnx", labels=tuple("abc"), top_k=1)
    for declared in (labelled, signature(), signature(SCORES), signature(SCORES, TensorSpec("n", "int64", (None,), 0))):
        assert not plan(declared).wants_tensors


def test_even_one_row_of_a_table_is_sent_as_arrow():
    inputs = (TensorSpec("input", "float64", (None, 2), 0, columns=("a", "b")),)
    table = pa.table({"a": [1.0, 2.0], "b": [None, 4.0]})
    sent = []

    def send(plan, content, kind, tensors):
        sent.append((kind, pa.ipc.open_file(content).read_all()))
        return pieces.Scores([0], {}), ""

    typed = plan(Signature("xgboost", inputs, (SCORES,), typed=True))
    scoring.Scoring(typed, SimpleNamespace(send=send)).outputs(table[1:])
    assert sent == [("arrow", table[1:])]


class Busy:
    _timeout_s, session = None, SimpleNamespace(log_waiting=lambda *_: None)

    def __init__(self, errors):
        self.errors = iter(errors)

    async def _predict(self, request, content, deadline):
        if error := next(self.errors, None):
            raise error
        return request.version

    async def _call(self, method, request):
        return model("m")


@pytest.mark.virtual_time
async def test_overload_and_lost_nodes_are_retried_until_the_deadline():
    passing = [Exhausted("full"), ConnectionLost("killed"), NotReady("loading"), NotFound("this node lags")]
    assert await requests.send(Busy(passing), plan(), b"", "json", False) == 1
    began_s = asyncio.get_running_loop().time()
    with pytest.raises(Exhausted, match="full"):
        await requests.send(Busy(itertools.repeat(Exhausted("full"))), plan(), b"", "json", False)
    assert asyncio.get_running_loop().time() - began_s == pytest.approx(60, abs=1)


@pytest.mark.parametrize(("setting", "expected"), [(0, 7), (200, 200)])
def test_the_request_timeout_of_the_settings_wins(setting, expected, monkeypatch):
    monkeypatch.setattr(requests, "first_model", AsyncMock(return_value=(model("m"), None)))
    monkeypatch.setattr(requests, "stored_signature", AsyncMock(return_value=signature(timeout_s=7)))
    monkeypatch.setattr(requests, "config_of", AsyncMock(return_value=ModelConfig(request_timeout=setting)))
    cluster = SimpleNamespace(_deadline=lambda: None)
    made = asyncio.run(requests.make_plan(cluster, "m", 1, NO_OPTIONS, "fail", False, 300))
    assert made.signature.timeout_s == expected


@pytest.mark.parametrize("release", ["0.3.0", "0.4.0"])
def test_a_predictor_that_a_release_has_pickled_opens(release):
    predictor = pickle.loads((Path(__file__).parent / "data" / f"predictor-{release}.pickle").read_bytes())
    assert (predictor.model, predictor.version, predictor.execution) == ("m", 2, "")
    assert predictor._plan.signature.inputs == (TensorSpec("x", "float32", (None, 3), 0),)
