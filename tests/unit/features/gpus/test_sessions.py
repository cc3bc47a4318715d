"""The comparison with the CPU, and the rows that never reach a GPU."""

from __future__ import annotations

import sys
from unittest.mock import Mock

import numpy as np
import pytest

from idunno.base.errors import ModelFailed
from idunno.features.gpus.runner.sessions import GpuSession
from idunno.plugins.runtimes.onnx.files import map_file
from idunno.plugins.runtimes.onnx.lookups import find_lookups
from tests.support.samples.gpus import graph_file

ONES = np.ones(2)


def compared(on_cpu, *on_gpu, tables=()):
    """`on_gpu`: the output or the error of each run."""
    outcomes = [outcome if isinstance(outcome, Exception) else [outcome] for outcome in on_gpu]
    session = GpuSession(
        Mock(run=Mock(side_effect=outcomes)), Mock(run=lambda *_: [on_cpu]), dict(tables), is_comparing=True
    )
    session.run(["y"], {"x": ONES})
    return session


def test_rounding_passes_and_is_reported():
    assert compared(np.array([100, 0, np.nan]), np.array([100, 0.01, 0])).conclude() == pytest.approx(1e-4)


@pytest.mark.parametrize(
    ("on_cpu", "on_gpu", "error"),
    [
        (ONES * 1e-6, ONES * 1.1e-6, "by 10.0%"),
        (ONES, ONES * np.nan, "differ"),
        (ONES, np.ones(3), "differ"),
        (np.array([1000]), np.array([1001]), "differ"),
        ([{"cat": 0.9}], [{"cat": 0.5}], "differ"),
        (ONES, RuntimeError("no kernel"), "fail on the device: no kernel"),
        (np.ones(0), np.ones(0), "no output to compare"),
    ],
)
def test_anything_else_fails(on_cpu, on_gpu, error):
    with pytest.raises(ModelFailed, match=error):
        compared(on_cpu, on_gpu).conclude()


def test_a_lost_device_ends_the_process_but_a_bad_row_does_not(monkeypatch):
    monkeypatch.setattr("os._exit", sys.exit)
    session = compared(ONES, ONES, RuntimeError("bad row"), ONES, RuntimeError("lost"), RuntimeError("lost"))
    session.conclude()
    for error in (RuntimeError, SystemExit):
        with pytest.raises(error):
            session.run(["y"], {"x": ONES})


def test_an_index_outside_its_table_is_rejected(tmp_path):
    graph = """(int32[N] x, int64[N] column) => (float[N, 1] y, float[3, N] z) <float[3, 1] table = {1, 2, 3}>
        {wide = Cast <to = 7> (x) y = Gather(table, wide) z = Gather <axis = 1> (table, column)}"""
    with map_file(graph_file(tmp_path / "model.onnx", graph)) as view:
        tables, others = find_lookups(view, ["x", "column"])
    assert (tables, others) == ({"x": 3}, [""])
    session = compared(ONES, ONES, ONES, tables=tables)
    session.run(["y"], {"x": np.array([-3, 2])})
    for index in (-4, 3):
        with pytest.raises(ValueError, match="table of 3 rows"):
            session.run(["y"], {"x": np.array([index])})
