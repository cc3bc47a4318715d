# What one version records, the next one can read and is judged by.
# ruff: noqa: F811
import base64
import io
import os
from collections import Counter
from types import SimpleNamespace

import numpy as np
import pytest
from PIL import Image

from idunno.base.memory_files import memory_file
from idunno.features.replay.core import PARAMETER, SANDBOX, UNREADABLE, input_changes
from idunno.features.replay.runner import BURST, Recorder, replay
from idunno.ipc import replay_page
from idunno.ipc.replay_page import RECORD_BYTES_MAX, Record, ReplayPage
from tests.support.python_models import Process, serve  # noqa: F401


@pytest.fixture
def page():
    file = memory_file("test")
    os.ftruncate(file, replay_page.OFFSET + replay_page.SIZE)
    page = ReplayPage(file)
    os.close(file)
    yield page
    page.close()


@pytest.fixture
def clock():
    return SimpleNamespace(now_s=1000.0)


@pytest.fixture
def recorded(serve, page, clock):
    def load(*model):
        served = serve(*model)
        served.child.observer = Recorder(page, lambda: clock.now_s).saw
        return served

    return load


@pytest.fixture
def replayed(serve, page):
    def run(*model):
        new, total = serve(*model).child.model(), Counter()
        for record in (record for record in page.records() if record.rows):
            done = replay(new, record.content)
            total += Counter(done.errors, rows=record.rows, labels=done.labels_differ, outputs=done.outputs_differ)
        return dict(total)

    return run


def function(annotation, code):
    return f"def predict(batch: {annotation}):\n    {code}"


def image(size):
    file = io.BytesIO()
    Image.new("RGB", size, "red").save(file, "PNG")
    return {"b64": base64.b64encode(file.getvalue()).decode()}


@pytest.mark.parametrize(
    ("annotation", "code", "toml", "rows"),
    [
        ("list[dict]", "return [row['a'] * 2.0 for row in batch]", "", [{"a": 1}, {"a": float("nan")}]),
        ("list", "return [len(row) for row in batch]", "", [[1, 2], [3]]),
        ("list[str]", "return [text.upper() for text in batch]", "", ["a", "[b]"]),
        ("np.ndarray", "return batch.sum(1)", "shape = [2]", [[1, 2], [3, 4]]),
        ("np.ndarray", "return batch.sum(1)", 'columns = ["a", "b"]', [[1, 2], [3, 4]]),
        ("list[bytes]", "return [len(file) for file in batch]", "", [{"b64": "AAH/"}, "text"]),
        ("list[Image]", "return [one.getpixel((0, 0))[0] for one in batch]", "", [image((8, 8)), image((2000, 1100))]),
        ("pd.DataFrame", "return batch.name.str.len().fillna(0)", "", [{"name": None}, {"name": "x"}]),
        ("pd.DataFrame", "return [len(one) for one in batch.tags]", "", [{"tags": {"a": 1}}, {"tags": {"b": 1}}]),
        ("pd.DataFrame", "return batch[0] + batch[1]", "", [[1, 2], [3, 4]]),
    ],
)
@pytest.mark.sampled
def test_the_same_code_answers_every_recorded_row_alike(recorded, replayed, annotation, code, toml, rows):
    assert "error" not in str(recorded(function(annotation, code), toml)(rows))
    assert replayed(function(annotation, code), toml) == {"rows": 2}


@pytest.mark.parametrize("annotation", ["pd.DataFrame", "list[dict]"])
def test_dates_and_bytes_keep_their_types(recorded, replayed, annotation):
    pandas, file = pytest.importorskip("pandas"), io.BytesIO()
    pandas.DataFrame({"day": pandas.to_datetime(["2024-03-01", "2024-04-01"]), "raw": [b"\xff", b""]}).to_parquet(file)
    code = function(annotation, "import pandas; return [repr(row) for row in pandas.DataFrame(batch).to_numpy()]")
    assert "error" not in str(recorded(code)(file.getvalue(), "parquet"))
    assert replayed(code) == {"rows": 2}


def test_failures_and_other_outputs_are_counted_by_row(recorded, replayed):
    old = recorded(function("list[dict]", "return ['big' if row['a'] > 5 else 'small' for row in batch]"))
    old([*({"a": a} for a in range(20)), {"b": 1}])
    new = function("list[dict]", "return ['big' if 1 / row['a'] < 1 / 7 else 'small' for row in batch]")
    assert replayed(new) == {"rows": 20, "ZeroDivisionError": 1, "labels": 2}
    assert replayed(function("list[dict]", "return [row['aa'] for row in batch]")) == {"rows": 20, "KeyError": 20}
    stopped = function("list[dict]", "batch[0]['a']; raise OSError(1, 'Operation not permitted')")
    assert replayed(stopped) == {"rows": 20, SANDBOX: 20}


def test_columns_are_matched_by_name_and_their_order_by_signature(serve, recorded, replayed):
    code = function("pd.DataFrame", "return batch.a * 100.0 + batch.b")
    old = recorded(code, 'columns = ["a", "b"]')
    Process(old.child.model(), old.child.observer).outputs([1, 2], tensors=True)
    assert replayed(code, 'columns = ["b", "a"]') == {"rows": 1}
    assert replayed(code.replace("100", "10"), 'columns = ["a", "b"]') == {"rows": 1, "outputs": 1}
    assert replayed(code, 'columns = ["a", "b", "c"]') == {"rows": 1, UNREADABLE: 1}

    def changes(*columns):
        return input_changes(old.signature, serve(code, f"columns = {list(columns)}").signature)

    assert changes("a", "b") == ""
    assert changes("b", "a").startswith("the columns a, b now come in the order b, a")
    assert changes("a", "c") == "it needs c, and it no longer takes b"


def test_parameters_are_replayed(recorded, replayed):
    code = "def predict(batch: list[dict], *, scale=1.0): return [row['a'] * scale for row in batch]"
    assert recorded(code)([{"a": 2}], params={"scale": 3.0}) == [6.0]
    assert replayed(code) == {"rows": 1}
    assert replayed(code.replace("scale", "factor")) == {"rows": 1, PARAMETER: 1}


@pytest.mark.parametrize("result", ["batch.a.cumsum() * 1.0", "[batch.a.iloc[29] * 1.0] * 3"])
def test_rows_that_belong_together_are_recorded_whole_or_not_at_all(recorded, replayed, page, clock, result):
    model = function("pd.DataFrame", f"return {result}"), 'batch = "request"'
    old = recorded(*model)
    old([{"a": a} for a in range(5000)])
    assert [record.rows for record in page.records()] == [0]
    Process(old.child.model(), old.child.observer)([{"a": a} for a in range(30)])
    assert replayed(*model) == {"rows": 30}


def test_after_a_burst_one_row_a_second_is_recorded(recorded, page, clock):
    old = recorded(function("np.ndarray", "return batch.sum(1)"), "shape = [2]")
    for seconds, total in ((0, BURST), (0.5, BURST), (5, BURST + 5)):
        clock.now_s += seconds
        old([[1, 2]] * 1000)
        assert sum(record.rows for record in page.records()) == total


@pytest.mark.parametrize(("width", "rows"), [(50_000, [1, 1]), (RECORD_BYTES_MAX // 4, [0, 0])])
def test_a_row_that_is_too_large_to_record_is_still_answered(recorded, page, width, rows):
    old, file = recorded(function("np.ndarray", "return batch[:, 0]")), io.BytesIO()
    np.save(file, np.ones((2, width), np.float32))
    assert old(file.getvalue(), "npy") == [1.0] * 2
    assert [record.rows for record in page.records()] == rows


def test_the_ring_keeps_the_newest_records_that_are_intact(page):
    for number in range(1, 12):
        page.put(Record(number, 1, bytes([number]) * 900_000))
    assert [(record.at_s, set(record.content)) for record in page.records()] == [(n, {n}) for n in (11, 10, 9, 8)]


def test_a_renamed_output_differs_and_an_added_one_does_not(recorded, replayed):
    def returning(fields):
        return function("list[dict]", f"return [{fields} for row in batch]")

    old = recorded(returning("{'hi': 'yes'}"))
    Process(old.child.model(), old.child.observer)([{"a": 1}])
    assert replayed(returning("{'high': 'yes'}")) == {"rows": 1, "outputs": 1}
    assert replayed(returning("{'hi': 'yes', 'score': 0.5}")) == {"rows": 1}


@pytest.mark.parametrize("odd", [None, 7])
def test_each_record_of_a_large_frame_has_the_rows_of_its_outputs(recorded, replayed, odd):
    code = function("pd.DataFrame", "return batch.a * 2.0")
    recorded(code, "batch = true")([{"a": a, "name": odd if a == 500 else "x"} for a in range(1000)])
    assert replayed(code, "batch = true") == {"rows": BURST}
