"""A long job's batches are divided among threads, and give the outputs of one run."""

import numpy as np
import pytest
from onnx import TensorProto, helper, numpy_helper

from idunno.inputs.tensors.feeds import Group
from idunno.plugins.runtimes.onnx import data_parallel
from idunno.plugins.runtimes.onnx.data_parallel import DataParallel, parts_of
from idunno.runner.load import load_model
from tests.support.samples.onnx_graphs import answers
from tests.support.worker import add_one, save_model

ROWS = Group(range(32), {"x": np.arange(32)}, {})


class Sessions:
    """Each row takes `row_s` on a clock of their own."""

    def __init__(self, row_s=0.01, threads=2, weight_bytes=0, open_single=lambda: "single", compute=np.negative):
        self.calls, self.compute = [], compute
        self.parallel = DataParallel("first", open_single, threads, weight_bytes, lambda: row_s * len(self.calls))

    def run(self, session, rows):
        self.calls.extend([session] * rows.count)
        return [self.compute(rows.rows["x"])]

    def used(self, batches):
        """The session that has answered each batch."""
        found = []
        for _ in range(batches):
            np.testing.assert_array_equal(self.parallel.run(self.run, ROWS), [self.compute(ROWS.rows["x"])])
            found.append(self.calls[-1])
        return found


@pytest.mark.parametrize("threads", [2, 3, 64])
@pytest.mark.parametrize("rows_min", [1, 7])
def test_parts_cover_all_rows_in_order_and_keep_the_threads_level(threads, rows_min):
    for count in range(1, 1000, 13):
        parts, ends = [range(*span) for span in parts_of(count, threads, rows_min)], [0] * threads
        assert [row for part in parts for row in part] == list(range(count))
        assert all(len(part) >= rows_min for part in parts[:-1])
        for part in parts:
            ends[ends.index(min(ends))] += len(part)
        assert max(ends) <= count / threads + rows_min


def test_only_a_long_job_holds_a_second_session():
    sessions = Sessions()
    assert sessions.used(5) == ["first"] * 3 + ["single"] * 2
    sessions.parallel.free_memory()
    assert sessions.used(3) == ["first", "first", "single"]


@pytest.mark.parametrize(
    "case",
    [
        {"row_s": 0.0002},
        {"threads": 1},
        {"threads": 32},
        {"row_s": 0.002, "weight_bytes": 60 << 20},
        {"row_s": 1.0, "weight_bytes": 1 << 30},
        {"open_single": lambda: bytearray(1 << 60)},
        {"compute": lambda x: np.zeros((len(x), x.max()))},
        {"compute": np.squeeze},
    ],
    ids=["cheap", "one core", "few rows", "bound by its weights", "large", "no memory", "padded", "squeezed"],
)
def test_other_batches_stay_whole(case):
    assert set(Sessions(**case).used(100)) == {"first"}


def test_a_graph_whose_time_is_for_each_call_loses_little():
    calls = []
    parallel = DataParallel("first", lambda: "single", 2, 0, lambda: 0.1 * len(calls))
    for _ in range(1_000):
        parallel.run(lambda session, rows: calls.append(session) or [rows.rows["x"]], ROWS)
    assert "single" in calls
    assert len(calls) < 1_030


@pytest.fixture
def divided(monkeypatch):
    """The sizes of the batches that were divided. Any batch is worth it."""
    counts = []
    for name, value in {"START_AFTER_S": 0, "PART_S_MIN": 1e-12, "WEIGHT_BYTES_PER_S": 1e30}.items():
        monkeypatch.setattr(data_parallel, name, value)
    monkeypatch.setattr(data_parallel, "parts_of", lambda count, *more: counts.append(count) or parts_of(count, *more))
    return counts


def test_a_graph_keeps_its_outputs_and_row_errors(tmp_path, divided):
    nodes = [helper.make_node("Gather", ["table", "x"], ["y"]), helper.make_node("Neg", ["x"], ["z"])]
    column, table = (TensorProto.INT64, ["N", 1]), numpy_helper.from_array(np.arange(1000) * 3, "table")
    save_model(tmp_path, nodes, {"x": column}, {"y": column, "z": column}, [table])
    model, rows = load_model("onnx", str(tmp_path), 2, None), np.arange(50).reshape(-1, 1)
    expected = [{"y": [3 * row], "z": [-row]} for row in range(50)]
    assert [answers(model, rows) for _ in range(3)] == [expected] * 3
    model.run(Group(range(50), {"x": rows}, {}), model.context())  # a request
    assert divided == [50]
    rows[20] = 5000
    found = answers(model, rows)
    assert "5000" in found[20]
    assert found[:20] + found[21:] == expected[:20] + expected[21:]


def test_a_fixed_batch_or_another_batch_axis_stays_whole(tmp_path, divided):
    rows, kind = np.arange(64.0).reshape(-1, 2), TensorProto.FLOAT
    nodes = [helper.make_node("Transpose", ["x"], ["y"])]
    save_model(tmp_path / "in", nodes, {"x": (kind, [2, "batch"])}, {"y": (kind, ["batch", 2])})
    save_model(tmp_path / "out", nodes, {"x": (kind, ["batch", 2])}, {"y": (kind, [2, "batch"])})
    add_one(tmp_path / "fixed", batch=16)
    for name, expected in {"in": rows, "out": rows, "fixed": rows + 1}.items():
        model = load_model("onnx", str(tmp_path / name), 2, None)
        assert [answers(model, rows) for _ in range(3)] == [expected.tolist()] * 3
    assert not divided
