"""A table that is written while its results arrive."""

from __future__ import annotations

import io
import subprocess
import sys
from contextlib import closing

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from msgspec.structs import replace

from idunno.client.tables.draft import Draft
from idunno.client.tables.result_table import ResultTable
from idunno.formats import arrow_arrays, writers
from idunno.models import block_joiner, results
from idunno.models.results import Block
from tests.unit.client.tables.blocks import kept, of_arrays, of_json, written

IDS = kept(True, id=["1", "22"])
STORIES = {
    "no change": [of_json(1, 2, kept=IDS), of_json(3, 4, kept=IDS), of_json(5, 6, kept=IDS)],
    "a late error": [of_json(1, 2), of_json(3, 4), replace(of_json(5), count=2, errors={0: "bad"})],
    "an early error": [replace(of_json(5), count=2, errors={0: "bad"}), of_json(1, 2), of_json(3, 4)],
    "the first task failed": [Block(0, 2, errors={0: "lost", 1: "lost"}), of_json(1, 2, kept=IDS)],
    "a late float": [of_json(10**15, 10**15), of_json(3, 4), of_json(0.5, 1)],
    "a late key": [of_json({"a": 1}, {"a": 2}), of_json({"a": 1}, {"b": "=1+1"})],
    "a shorter vector": [of_json([1] * 99, [2] * 99), of_json([1], [])],
    "a late leading zero": [of_json(1, 2, kept=IDS), of_json(3, 4, kept=kept(True, id=["3", "007"]))],
    "late text among numbers": [of_json(1, 2, kept=kept(id=[1, 2])), of_json(3, 4, kept=kept(id=["x", "4"]))],
    "a late name": [of_json(1, 2, ids=[5, 6]), of_json(3, 4, ids=["a.png", "b.png"])],
    "no rows": [],
}


@pytest.fixture(autouse=True)
def no_waiting_for_more_rows(monkeypatch):
    monkeypatch.setattr(writers, "GROUP_ROWS", 2)
    monkeypatch.setattr(block_joiner, "COLUMN_BYTES", 0)


@pytest.mark.parametrize("format", ["csv", "parquet"])
@pytest.mark.parametrize("story", STORIES)
@pytest.mark.sampled
def test_the_file_is_the_same_as_one_written_after_the_job(story, format):
    blocks, file = [replace(block, first=2 * at) for at, block in enumerate(STORIES[story])], io.BytesIO()
    with ResultTable() as table, closing(Draft(table, file, format, escape_formulas=True)) as draft:
        table.wants_kept = any(block.kept for block in blocks)
        for block in blocks:
            draft.extend([block])
        draft.finish()
    expected, notes = written(format, *blocks)
    assert (file.getvalue(), table.notes) == (expected.getvalue(), notes)


@pytest.mark.parametrize("format", ["csv", "parquet"])
def test_rows_are_written_once_as_they_arrive(format):
    file, sizes = io.BytesIO(), [0]
    file.truncate = None
    with ResultTable() as table, closing(Draft(table, file, format, escape_formulas=True)) as draft:
        for block in STORIES["no change"]:
            draft.extend([block])
            sizes.append(file.tell())
        draft.finish()
    assert sizes == sorted(set(sizes))


def test_an_unfinished_parquet_file_gets_no_footer():
    file = io.BytesIO()
    with ResultTable() as table, closing(Draft(table, file, "parquet", escape_formulas=True)) as draft:
        draft.extend([of_json(1, 2)])
    with pytest.raises(pa.ArrowInvalid):
        pq.read_table(file)


@pytest.mark.parametrize("dtype", sorted(results.CODES.keys() - {"float16"}))
def test_arrays_from_buffers_are_those_that_pyarrow_makes(dtype):
    values = np.array([0, 1, 1, 0, 1, 0, 0, 1, 1, 1] * 2, dtype)
    if values.dtype.kind == "f":
        values[[2, 18]] = np.nan
    for some in (values, values[::2], values[:0]):
        assert arrow_arrays.of_numbers(some).equals(pa.array(some, from_pandas=True))


@pytest.mark.slow
def test_writing_a_table_does_not_import_pandas():
    scores = of_arrays(label=np.array([1, 0]), scores=np.array([[0.1, np.nan], [0.5, 0.5]]))
    blocks = [scores, replace(scores, kept=kept(True, id=["a", ""], number=["1.5", "-2"]))]
    blocks += [of_json({"label": "é", "n": 1, "score": 0.5, "ok": True}, {"label": None}), of_json(1, "mixed")]
    blocks += [replace(scores, count=3, errors={1: "bad"})]
    script = """
import io, sys
from idunno.client.tables.result_table import ResultTable
from idunno.models import results
for block in results.blocks(io.BytesIO(sys.stdin.buffer.read())):
    for format in ("csv", "parquet"):
        with ResultTable() as table:
            table.extend([block])
            table.write(io.BytesIO(), format)
        print("pandas" in sys.modules)
"""
    content = results.MAGIC + b"".join(map(results.encode, blocks))
    assert subprocess.check_output([sys.executable, "-c", script], input=content).split() == [b"False"] * 10


@pytest.mark.parametrize(
    ("values", "kind"),
    [
        (["a", "", "bc"], pa.string()),
        (["é", None, "\0😀"], pa.string()),
        ([], pa.string()),
        ([2**63 - 1, None, -1], pa.int64()),
        ([float("nan"), None, -0.0], pa.float64()),
        ([1, 0.5], pa.float64()),
        ([True, None, False] * 3, pa.bool_()),
        ([[1], None], pa.list_(pa.int64())),
    ],
)
def test_an_array_that_is_made_without_pandas_is_the_same(values, kind, monkeypatch):
    monkeypatch.setattr(arrow_arrays, "_would_import_pandas", lambda: True)
    made = arrow_arrays.of_values(values, kind)
    made.validate(full=True)
    assert (made.type, repr(made.to_pylist())) == (kind, repr(pa.array(values, kind).to_pylist()))
