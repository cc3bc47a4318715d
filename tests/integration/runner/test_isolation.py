# A response depends on its request alone, whatever else is in the model's process at that moment.
# ruff: noqa: F811
from __future__ import annotations

import json
from contextlib import nullcontext

import numpy as np
import pandas
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from idunno.ipc.control import Count, Run, Settle
from idunno.ipc.inference import RowsRequest
from idunno.models import plans
from idunno.models.signature import rules_of
from idunno.runner.requests import PASSES_NEEDED
from tests.support.python_models import Process, serve  # noqa: F401
from tests.support.samples.onnx_graphs import made
from tests.support.samples.table_models import MODELS, deterministic, source

CALLS = "CALLS = []\ndef predict(batch: {}):\n    CALLS.append(len(batch))\n    return {}"


def calls_of(served):
    """The sizes of the calls from now on."""
    calls = served.child.model().inner.predictor.predict.__closure__[0].cell_contents.__globals__["CALLS"]
    calls.clear()
    return calls


ROW = st.fixed_dictionaries(
    {"shop": st.sampled_from([7, 8, 9, None])},
    optional={"x": st.none() | st.integers(0, 9) | st.sampled_from([0.5, 2.5, 2000.0])},
)


@pytest.mark.slow
@pytest.mark.parametrize("name", MODELS)
def test_a_request_gets_the_same_response_alone_and_with_others(serve, name):
    model = serve(source(name), MODELS[name].toml).child.model()
    crowded = Process(model)

    @settings(max_examples=10, suppress_health_check=list(HealthCheck))
    @given(st.lists(st.lists(ROW, min_size=1, max_size=4), min_size=2, max_size=5))
    def check(requests):
        alone = [Process(model)(request)[0] for request in requests]
        assert list(map(deterministic, crowded(*requests))) == list(map(deterministic, alone))

    check()


@pytest.mark.parametrize("toml", ["", "batch = true"])
def test_code_is_merged_only_on_its_owners_word(serve, toml):
    served = serve(CALLS.format("np.ndarray", "batch * 2"), f"{toml}\nshape = [1]")
    process, calls = Process(served.child.model()), calls_of(served)
    assert (served.signature.batched, served.signature.merged) == (True, bool(toml))
    assert process([[1], [2]], [3]) == [[[2], [4]], [[6]]]
    packed = process.ask(
        RowsRequest(1, rules_of(served.signature), [2, 1], [24], False, 1e12), np.arange(3.0).tobytes()
    )
    assert [one.values for one in packed] == [(b"[0.0]", b"[2.0]"), (b"[4.0]",)]
    assert calls == ([3, 3] if toml else [2, 1, 2, 1])


def test_only_requests_with_equal_columns_and_types_share_a_call(serve, monkeypatch):
    monkeypatch.setattr("idunno.ipc.chunk_size.ChunkSize.rows", lambda self, seconds: 100)  # it depends on the load
    served = serve(CALLS.format("pd.DataFrame", "batch['shop'].astype(str)"), "batch = true")
    process, calls = Process(served.child.model()), calls_of(served)
    mixed = [{"shop": 7}] * 40 + [{"shop": None}]
    found = process({"shop": 7}, {"shop": 7.5}, {"x": 1}, mixed, {"shop": 8})
    assert found[:3] == [["7"], ["7.5"], "model-failed"]
    assert (found[3][:40], found[4]) == (["7.0"] * 40, ["8"])
    assert sorted(calls) == [1, 2, 42]  # floats share one


def test_a_request_that_the_model_rejects_whole_does_not_fail_a_small_one_beside_it(serve):
    served = serve("def predict(batch): return [1 / int(row[0]) for row in batch]", "batch = true\nshape = [1]")
    process = Process(served.child.model())
    process(*[[[1]] * 500] * 3)  # now it knows that the model is quick
    assert process([[0]] * 3, [2], [[0]] * 1500)[1] == [0.5]


def test_a_tensor_has_its_own_type_and_shape_beside_those_of_other_requests(tmp_path):
    process = Process(made(tmp_path, "g (float[N,M] x) => (float[N,M] y) { y = Relu(x) }"))
    requests = [[1, 2]], "no numbers", [[1, 2, 3], [4, 5, 6]]
    short, refused, long = process.outputs(*requests, tensors=True)
    assert [short, long] == [process.outputs(one, tensors=True)[0] for one in requests[::2]]
    assert (long.tensors[0].type, long.tensors[0].shape, refused.code) == ("float32", (2, 3), "invalid-argument")


def test_one_callers_rows_that_pass_by_chance_decide_nothing_for_the_next(serve):
    process = Process(
        serve("def predict(batch: list[dict]): return sorted(batch, key=lambda row: row['day'] or 0)").child.model()
    )
    process([{"day": 1, "shop": 7}, {"day": 1, "shop": 8}])
    (response,) = process.outputs([{"day": 2}, {"day": 1}])
    assert response.values == (b'{"day":2}', b'{"day":1}')
    assert response.note


@pytest.mark.parametrize(
    ("returned", "response"),
    [
        ("x.rolling(2, min_periods=1).mean()", [6, 4, 3]),
        ("x - x.mean()", [2, -2, 0]),
        ("x.sort_values()", [6, 2, 4]),
        ("x.mean() + np.arange(len(x))", [4, 5, 6]),
        ("x.sort_values().cumsum()", [12, 2, 6]),
        ("x.set_axis(x // 2 - 1)", [6, 2, 4]),  # as a lookup, whose index has the keys
    ],
)
@pytest.mark.sampled
def test_table_code_gets_its_rows_whole_and_each_output_belongs_to_its_row(serve, returned, response):
    served = serve(f"def predict(batch: pd.DataFrame):\n    x = batch['x']\n    return {returned}")
    process, rows = Process(served.child.model()), [{"x": 6}, {"x": 2}, {"x": 4}]
    assert process(rows, rows) == [response] * 2
    assert served(rows) == response
    assert process(rows) == [response]
    (tensor,) = process.outputs(rows, tensors=True)[0].tensors
    assert np.frombuffer(tensor.data, tensor.type).tolist() == response


@pytest.mark.parametrize(
    ("toml", "outputs"), [("", None), ("batch = false", [6, 2, 4]), ('batch = "request"', [2, 4, 6])]
)
def test_outputs_in_another_order_are_refused_until_the_owner_has_decided(serve, toml, outputs):
    served, rows = (
        serve("def predict(batch: pd.DataFrame): return np.sort(batch.x)", toml),
        [{"x": x} for x in (6, 2, 4)],
    )
    process = Process(served.child.model())
    for _ in range(PASSES_NEEDED + 1):  # rows in the model's order are answered, and prove nothing
        assert process([{"x": 1}, {"x": 2}]) == [[1, 2]]
    assert process(rows) == [outputs or "model-failed"]
    with nullcontext() if outputs else pytest.raises(ValueError, match="batch = false"):
        assert served(rows) == outputs


def test_rows_that_fail_together_change_nothing_for_the_next_caller(serve):
    code = """
        def predict(batch: pd.DataFrame):
            assert batch["unit"].nunique() == 1
            return batch["x"].cumsum()
    """
    served = serve(code)
    process, mixed = Process(served.child.model()), [{"unit": "m", "x": 1}, {"unit": "ft", "x": 2}]
    assert process(mixed) == ["model-failed"]
    with pytest.raises(ValueError, match="AssertionError"):
        served(mixed)
    assert process([{"unit": "m", "x": 1}, {"unit": "m", "x": 2}]) == [[1, 3]]


def test_outputs_whose_width_depends_on_the_batch_can_be_compared(serve):
    served = serve("import pandas\ndef predict(batch: pd.DataFrame): return pandas.get_dummies(batch).to_numpy(float)")
    assert served([{"x": 1, "c": "a"}, {"x": 2, "c": "b"}]) == [[1, 1, 0], [2, 0, 1]]


def test_a_request_brings_no_missing_value_that_its_caller_did_not_send(serve):
    served = serve("CALLS = []\ndef predict(batch: list[dict]):\n    CALLS.extend(batch)\n    return batch")
    seen, rows = calls_of(served), [{"x": 1}, {"x": 2}]
    assert Process(served.child.model())(rows) == [rows]
    assert len(seen) > 2  # it was checked
    assert all(row in rows for row in seen)


def test_a_model_with_state_gets_no_synthetic_missing_value(serve):
    code = "SUM = [0]\ndef predict(batch):\n    SUM[0] += batch.sum()\n    return {'x': batch, 'sum': batch + SUM[0]}"
    assert serve(code, "shape = [1]")([1])[0]["sum"] != [None]


def test_a_process_whose_model_has_kept_a_synthetic_missing_value_ends(serve):
    with pytest.raises(SystemExit):
        serve("SUM = [0]\ndef predict(batch):\n    SUM[0] += batch.sum()\n    return batch + 0 * SUM[0]", "shape = [1]")


def test_the_type_of_a_merged_tensor_is_that_of_its_own_numbers(serve):
    served = serve("def predict(batch: list[list[float]]): return [max(x, 0) for (x,) in batch]", "batch = true")
    found = Process(served.child.model()).outputs([-1], [0.5], tensors=True)
    assert [one.tensors[0].type for one in found] == ["int64", "float64"]


def test_requests_are_not_checked_for_ever_and_table_code_gets_each_whole(serve):
    served = serve(CALLS.format("pd.DataFrame", "batch['x'] * 2"))
    process = Process(served.child.model())
    for _ in range(PASSES_NEEDED):
        process([{"x": 1}, {"x": 2}])
    calls = calls_of(served)
    assert process([{"x": x} for x in range(4000)]) == [list(range(0, 8000, 2))]
    assert calls == [4000]


# -- jobs ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("returned", "batched"),
    [
        ("{'mean': np.sort(x), 'lower': x - np.random.rand(len(x))}", False),
        ("np.c_[np.sort(x), np.random.rand(len(x))]", False),
        ("{'id': x * 1e6, 'share': np.sort(x)}", False),
        ("np.sort(x) + np.random.rand(len(x))", False),
        ("{'time': x * 86400 + 1.7e9, 'share': x / x.sum()}", False),
        ("{'mean': x, 'lower': x - np.random.rand(len(x))}", True),
        ("np.c_[x, np.random.rand(len(x))]", True),
    ],
)
def test_the_check_reverses_rows_and_sees_past_random_fields(serve, returned, batched):
    served = serve(f"def predict(batch: list[float]):\n    x = np.array(batch, float)\n    return {returned}")
    assert planned(served, [10, 20, 30]).batched is batched
    assert (served.signature.batched, served.signature.merged) == (batched or None, False)


NETWORK = "np.tanh(np.outer(x, W[0]).astype('f4') @ W) @ W[:, :2]"


@pytest.mark.parametrize(
    ("returned", "batched"),
    [
        ("x + 1e-8 * x.mean()", False),
        ("x + 1e-7 * x.cumsum()", False),
        ("(x + 5e-4 * x.mean()).astype('f4')", False),
        ("x + 5e-4 * len(x)", False),
        ("x * (1 + 1e-15 * len(x))", True),
        ("x * (1 + 1e-7 * len(x))", True),  # as float32 rounds inside a model
        (NETWORK, True),
        (f"({NETWORK}).tolist()", True),
        (f"({NETWORK}).astype(float) * 100.1", True),
    ],
)
def test_the_check_allows_only_rounding(serve, returned, batched):
    weights = "W = np.random.default_rng(0).normal(size=(256, 256)).astype('f4') / 16"
    served = serve(f"{weights}\ndef predict(batch: list[float]):\n    x = np.array(batch)\n    return {returned}")
    verdict = planned(served, np.random.default_rng(0).normal(size=40).tolist())
    assert (verdict.batched, verdict.whole) == (batched, not batched)


def test_a_request_that_shows_interaction_in_other_table_code_gets_one_call(serve):
    process = Process(serve("def predict(batch: list[float]): return np.cumsum(batch)").child.model())
    assert process([1, 2, 3], [4]) == [[1, 3, 6], [4]]


def test_texts_that_affect_each_other_as_by_padding_run_one_by_one(serve):
    served = serve(
        "def predict(batch: list[str]): return [len(one) / max(map(len, batch)) + ord(one[0]) for one in batch]"
    )
    assert served(["a", "bb", "ccc"]) == [98, 99, 100]


@pytest.mark.parametrize(("toml", "calls"), [("", 3000), ("batch = true", 100)])
def test_only_its_owners_word_splits_a_job_of_dataframe_code(serve, toml, calls):
    served = serve(CALLS.format("pd.DataFrame", "batch.x + 9 * batch.duplicated('x')"), toml)
    sizes, xs = calls_of(served), [*range(2999), 1500]
    assert served([{"x": x} for x in xs], task_rows=100)[-1] == (1500 if toml else 1509)
    assert max(sizes) <= calls


def test_a_task_of_dataframe_code_that_an_earlier_release_has_split_is_refused(serve):
    served = serve("def predict(batch: pd.DataFrame): return batch.x")
    (path := served.work / "rows.csv").write_text("x\n1\n2\n")
    plan = plans.encode(plans.Plan(plans.Verdict(True, whole=True)))
    assert served.child.handle(
        Run(str(path), "csv", 0, 1, f"{path}.out", rules_of(served.signature), plan=plan)
    ).rows_interact


def planned(served, rows):
    """The verdict on a job."""
    (path := served.work / "rows.json").write_text(json.dumps(rows))
    return plans.decode(served.child.handle(Count(str(path), "json", "2")).plan).verdict


def test_a_new_job_is_checked_on_rows_from_across_its_input(serve):
    served = serve("def predict(batch: list[dict]): return sorted(batch, key=lambda row: row['day'])")
    assert planned(served, [{"day": -(at // 100), "shop": at} for at in range(300)]).batched is False


@pytest.mark.parametrize(
    ("returned", "outputs"),
    [
        ("batch['x'].fillna(batch['x'].mean())", [1, 2, 2.5, 3, 4]),
        ("batch['x'].astype(str).fillna('nan')", ["1.0", "2.0", "nan", "3.0", "4.0"]),
    ],
)
def test_a_table_with_missing_values_gets_the_outputs_of_the_whole_table(serve, returned, outputs):
    served = serve(CALLS.format("pd.DataFrame", returned))
    assert served([{"x": 1}, {"x": 2}, {"x": 3}])
    assert served([{"x": x} for x in (1, 2, None, 3, 4)], task_rows=2) == outputs


@pytest.mark.parametrize(
    "returned",
    [
        "batch.x.rolling(3, min_periods=1).mean()",
        "batch.groupby('customer').x.transform('mean')",
        "batch.customer.duplicated()",
        "batch.groupby('customer').x.mean()",
        "batch.sort_values('x').x.cumsum().sort_index()",
        "pandas.to_datetime(batch.day).dt.month",
    ],
)
@pytest.mark.filterwarnings("ignore:Parsing dates")
@pytest.mark.sampled
def test_a_job_whose_rows_belong_together_is_one_call(serve, returned):
    frame = pandas.DataFrame({"customer": np.arange(300) % 251, "x": np.arange(300) * 7 % 300, "day": "03/11/2025"})
    frame.loc[0, "day"] = "25/11/2025"
    served = serve(f"import pandas\ndef predict(batch: pd.DataFrame): return {returned}")
    served([{"customer": n, "x": 0, "day": f"2025-0{n}-01"} for n in (1, 2)])  # another caller's rows may pass
    expected = eval(returned, {"batch": frame, "pandas": pandas}).tolist()  # noqa: S307
    assert served(frame.to_csv(index=False), "csv", task_rows=50) == expected


@pytest.mark.parametrize("returned", ["rolled", "{'output': rolled}"])
def test_outputs_of_groupby_rolling_belong_to_their_rows(serve, returned):
    rolled = "rolled = batch.groupby('k').x.rolling(2, min_periods=1).sum()"
    code = f"def predict(batch: pd.DataFrame):\n    {rolled}\n    return {returned}"
    served, rows = serve(code), [{"k": "b", "x": 1}, {"k": "a", "x": 2}, {"k": "b", "x": 4}]
    expected = [1, 2, 5] if returned == "rolled" else [{"output": x} for x in (1, 2, 5)]
    assert served(rows) == Process(served.child.model())(rows)[0] == expected


def test_no_column_is_kept_beside_outputs_that_are_sorted_without_their_index(serve):
    served = serve("def predict(batch: pd.DataFrame): return batch.x.sort_values().cumsum().to_numpy()")
    assert served("id,x\na,4\nb,1\nc,2\n", "csv") == [1, 3, 7]
    with pytest.raises(ValueError, match="order"):
        served("id,x\na,4\nb,1\nc,2\n", "csv", keep=("id",))


@pytest.mark.slow
def test_a_task_whose_rows_all_fail_ends_early(serve):
    served = serve(CALLS.format("pd.DataFrame", "batch['y']"), "batch = true")
    calls = calls_of(served)
    with pytest.raises(ValueError, match="KeyError"):
        served("id,x\n" + "a,1\n" * 3000, "csv")
    assert len(calls) < 400


def test_large_integers_and_time_zones_survive_in_outputs(serve):
    code = "import pandas\ndef predict(batch: pd.DataFrame): return batch.assign(at=pandas.Timestamp('2026-03-04T00:00+01:00'))"
    first, second = serve(code)([{"id": 2**60 + 1}, {"id": None}])
    assert (first, second["id"]) == ({"id": 2**60 + 1, "at": "2026-03-04T00:00:00+01:00"}, None)


def test_a_job_of_one_call_fails_as_a_whole(serve):
    served = serve("def predict(batch: pd.DataFrame): return batch.x.cumsum()", 'batch = "request"')
    assert served("x,y\n1,1\n2,2\n", "csv") == [1, 3]
    with pytest.raises(ValueError, match="row 1"):
        served("x,y\n1,1\n2,2,2\n3,3\n", "csv")


def test_a_forecast_may_have_more_outputs_than_rows(serve):
    served = serve("def predict(batch: pd.DataFrame): return list(range(batch.start[0], batch.end[0]))")
    process = Process(served.child.model())
    assert process({"start": 5, "end": 8}, {"start": 1, "end": 2}) == [[5, 6, 7], [1]]
    assert process.outputs({"start": 5, "end": 8})[0].note
    assert served([{"start": 5, "end": 8}]) == [5, 6, 7]


def test_a_model_that_drops_rows_shifts_no_output(serve):
    code, rows = "def predict(batch: pd.DataFrame): return batch.dropna().x", [{"x": 1}, {"x": None}, {"x": 3}]
    served = serve(code)
    assert Process(served.child.model())(rows) == ["model-failed"]
    with pytest.raises(ValueError, match="batch = true"):
        served(rows)
    first, error, last = serve(code, "batch = true")(rows)
    assert (first, error[:5], last) == (1, "error", 3)


@pytest.mark.parametrize("returned", ["[batch.x.item() * 2]", "[batch.x.sum() * 2]"])
def test_dataframe_code_runs_row_by_row_only_on_its_owners_word(serve, returned):
    code, rows = f"def predict(batch: pd.DataFrame): return {returned}", [{"x": 1}, {"x": 2}]
    served = serve(code)
    assert "batch = false" in str(Process(served.child.model()).outputs(rows)[0])
    with pytest.raises(ValueError, match="batch = false"):
        served(rows)
    assert serve(code, "batch = false")(rows) == [2, 4]


def test_an_array_model_that_imputes_is_found_at_deploy_and_gets_one_call(serve):
    code = "def predict(batch): return np.where(np.isnan(batch), np.nan_to_num(batch).max(), batch)[:, 0]"
    served, rows = serve(code, "shape = [1]"), [[1], [None]]
    assert Process(served.child.model())(rows)[0] == served(rows, task_rows=1) == [1, 1]


def test_rows_with_equal_outputs_cost_one_call_each_until_one_differs(serve):
    served = serve(CALLS.format("list[dict]", "[row['x'] == 7 for row in batch]"))
    calls = calls_of(served)
    assert served([{"x": x % 5} for x in range(200)]) == [False] * 200
    assert (calls[-200:], served.signature.batched) == ([1] * 200, None)
    assert served([{"x": 1}] * 50 + [{"x": 7}]) == [False] * 50 + [True]
    assert served.signature.batched is True


def test_a_batch_without_memory_is_no_verdict_and_is_tried_only_a_few_times(serve):
    served = serve(CALLS.format("list[dict]", "batch if len(batch) == 1 else bytearray(2**60)"))
    calls, rows = calls_of(served), [{"x": x} for x in range(100)]
    assert served(rows) == rows
    assert (served.signature.batched, sum(size > 1 for size in calls)) == (None, 4)


@pytest.mark.parametrize(("toml", "merged"), [("", False), ("batch = true", True)])
def test_a_signature_of_an_earlier_release_gets_the_merging_rule(serve, toml, merged):
    served = serve("def predict(batch): return batch", f"{toml}\nshape = [1]")
    assert served.child.handle(Settle(replace(served.signature, merged=None))).signature.merged is merged
