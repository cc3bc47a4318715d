"""How a task reads its rows, and divides them into calls."""

import json
import re
from pathlib import Path

import numpy as np
import pytest

from idunno.ipc.chunk_size import TaskChunkSize
from idunno.ipc.control import Count, Run
from idunno.runner.jobs.time_slicer import CHUNK_S, SHORT_CHUNK_S, TimeSlicer
from tests.support.python_models import serve  # noqa: F401

SIZES = "def predict(batch):\n    return [len(batch)] * len(batch)\n"


@pytest.fixture
def run(serve, tmp_path, monkeypatch):  # noqa: F811
    """One task, in which 20 rows take the time of a chunk. Returns the size of each row's call."""
    monkeypatch.setattr(TaskChunkSize, "rows", lambda self, seconds: int(20 * seconds / CHUNK_S))
    runner, path = serve(SIZES, 'batch = true\ntype = "float32"\nshape = [4096]').child, str(tmp_path / "rows.npy")

    def sizes(count):
        np.save(path, np.ones((count, 4096)))
        rules = runner.handle(Count(path, "npy", "2")).rules
        ran = runner.handle(Run(path, "npy", 0, count, "", rules, inline=10**6))
        return [json.loads(line)["output"] for line in ran.content.splitlines()]

    return sizes


@pytest.mark.parametrize("calls", [[22], [20, 23], [20, 15]])
def test_a_few_last_rows_get_no_call_of_their_own(run, calls):
    assert run(sum(calls)) == np.repeat(calls, calls).tolist()


def test_rows_of_an_array_leave_the_resident_memory(run, tmp_path):
    run(1_000)  # 32 MB
    mapping = Path("/proc/self/smaps").read_text().partition(str(tmp_path / "rows.npy"))[2]
    assert int(re.search(r"Rss: *(\d+) kB", mapping)[1]) < 8_000


@pytest.mark.parametrize(("requests", "short_until_s"), [([0], 1), ([0, 5], 15), ([0, 5, 30], 31)])
def test_chunks_stay_short_for_longer_if_requests_recur(requests, short_until_s):
    slicer = TimeSlicer()
    for now_s in requests:
        slicer.on_request(now_s)
    assert [slicer.chunk_s(short_until_s + offset) for offset in (-0.1, 0.1)] == [SHORT_CHUNK_S, CHUNK_S]
