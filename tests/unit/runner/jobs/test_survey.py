"""Planning a job from the ends of its input, and the few other bytes that the survey names."""

from __future__ import annotations

import io

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from idunno.inputs.arrays import numpy_files
from idunno.ipc.control import Count, Refused, Run, Survey
from idunno.models import plans
from idunno.runner.jobs import planning
from tests.support.python_models import serve  # noqa: F401
from tests.support.worker import add_one, npy

EDGE_BYTES = 70_000  # pyarrow reads the last 64 KiB
BUFFER_BYTES = 8_192
ROWS = np.random.default_rng(0).random((200_000, 2), np.float32)
CODE = "def predict(batch):\n    return batch[:, 0] * 2\n"
TOML = '[[inputs]]\nname = "x"\ntype = "float32"\nshape = [2]\n'


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(planning, "EDGE_BYTES", EDGE_BYTES)
    monkeypatch.setattr(numpy_files, "PART_BYTES", 10_000)


def parquet(sizes=(0, 1, 700, 0, 299, *[2_000] * 99, 1_000)):
    table, file = pa.table({"a": ROWS[:, 0], "b": ROWS[:, 1]}), io.BytesIO()
    with pq.ParquetWriter(file, table.schema, use_dictionary=False, write_statistics=False) as writer:
        for first, size in zip(np.cumsum([0, *sizes]), sizes, strict=False):
            writer.write_table(table.slice(first, size))
    return file.getvalue()


class Sparse:
    """An input as the worker's cache has it."""

    def __init__(self, path, content):
        self.path, self._content = str(path), content
        path.write_bytes(b"\xff" * len(content))
        self.fetch([(0, EDGE_BYTES), (len(content) - EDGE_BYTES, len(content))])

    def fetch(self, ranges):
        with open(self.path, "r+b") as file:
            for start, end in ranges or [(0, len(self._content))]:
                file.seek(start)
                file.write(self._content[start : end + BUFFER_BYTES])


@pytest.mark.parametrize("kind", ["parquet", "npy"])
@pytest.mark.parametrize("is_code", [False, True])
def test_a_plan_from_the_surveyed_bytes_is_that_of_the_whole_file(serve, tmp_path, kind, is_code):  # noqa: F811
    content = parquet((1, 700, 299, *[2_000] * 99, 1_000)) if kind == "parquet" else npy(ROWS)
    model = add_one(tmp_path / "net") / "model.onnx"
    runner, other = (serve(CODE, TOML).child if is_code else serve(model).child for _ in range(2))
    sparse, whole = Sparse(tmp_path / "sparse", content), tmp_path / "whole"
    whole.write_bytes(content)
    ranges = runner.handle(Survey(sparse.path, kind, "2")).ranges
    assert 0 < sum(end - start for start, end in ranges) < len(content) / (4 if is_code else 20)
    sparse.fetch(ranges)
    counted = runner.handle(Count(sparse.path, kind, "2"))
    assert counted == other.handle(Count(str(whole), kind, "2"))

    rows = 123_456, 125_000
    sparse.fetch(plans.decode(counted.plan).index.ranges(*rows))
    ours, theirs = (
        one.handle(Run(path, kind, *rows, "", counted.rules, inline=10**6, plan=counted.plan)).content
        for one, path in ((runner, sparse.path), (other, str(whole)))
    )
    assert (ours, ours.count(b"output")) == (theirs, 1_544)


@pytest.mark.parametrize(
    "content",
    [
        lambda: npy(np.asfortranarray(ROWS)),
        lambda: parquet()[:-5] + b"\x7fPAR1",
        lambda: parquet()[:-1_000],
        lambda: b"a,b\n" + b"1,2\n" * 100_000,
    ],
    ids=["column-major", "a footer beyond the edge", "truncated", "text"],
)
def test_an_input_without_an_index_is_needed_whole(serve, tmp_path, content):  # noqa: F811
    runner = serve(add_one(tmp_path / "net") / "model.onnx").child
    assert runner.handle(Survey(Sparse(tmp_path / "sparse", content()).path, "parquet", "2")).ranges is None


def test_a_model_of_a_dataframe_needs_all_cells_for_their_types(serve, tmp_path):  # noqa: F811
    runner = serve("import pandas as pd\ndef predict(batch: pd.DataFrame):\n    return batch['a']\n").child
    assert runner.handle(Survey(Sparse(tmp_path / "sparse", parquet()).path, "parquet", "2")).ranges is None


def test_a_damaged_footer_is_refused_as_in_the_whole_file(serve, tmp_path):  # noqa: F811
    runner, content = serve(add_one(tmp_path / "net") / "model.onnx").child, bytearray(parquet())
    content[-3_000:-8] = b"\xff" * 2_992
    (tmp_path / "whole").write_bytes(content)
    refused = runner.handle(Survey(Sparse(tmp_path / "sparse", content).path, "parquet", "2"))
    assert isinstance(refused, Refused)
    assert refused == runner.handle(Count(str(tmp_path / "whole"), "parquet", "2"))


def test_few_of_an_arrays_large_rows_are_fetched_for_its_plan(serve, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setattr(planning, "CELLS_AT_ONCE", 20)
    monkeypatch.setattr(numpy_files, "PART_BYTES", 80)
    runner = serve(add_one(tmp_path / "net") / "model.onnx").child
    ranges = runner.handle(Survey(Sparse(tmp_path / "sparse", npy(ROWS[:10_000])).path, "npy", "2")).ranges
    assert max(end for _, end in ranges) < 1_000
