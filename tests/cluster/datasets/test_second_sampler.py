"""Two workers share the sample of a slow model."""

from __future__ import annotations

import pyarrow as pa
import pytest
from deltalake import write_deltalake

import idunno
from tests.cluster.datasets.conftest import Cluster, Lake

pytestmark = pytest.mark.cluster

ROWS = 40


@pytest.fixture(scope="module")
def located(tmp_path_factory):
    root = tmp_path_factory.mktemp("lake").resolve()
    with Cluster(2) as cluster, idunno.connect(cluster.directory) as client:
        client.add_location(f"file://{root}/", write=f"file://{root}/")
        yield client, root


@pytest.mark.parametrize("suffix", ["parquet", "csv"])
def test_rows_that_interact_only_across_files_are_refused(lake: Lake, suffix):
    for day in (1, 2):
        lake.put(f"{day}.{suffix}", {"x": range(day, day + ROWS), "z": range(ROWS)})
    lake.run("slow-sums", state="failed")
    assert "--per-file" in lake.info.reason
    assert not lake.parts()


def test_rows_that_pass_are_scored(lake: Lake):
    for first in (0, ROWS):
        lake.put(f"{first}.parquet", {"x": range(first, first + ROWS), "z": range(first, first + ROWS)})
    lake.run("slow-sums")
    assert len(lake.table()) == 2 * ROWS


def test_delta_table_is_scored(lake: Lake):
    for rows in (range(ROWS), range(ROWS, 2 * ROWS)):
        write_deltalake(lake.input, pa.table({"x": rows, "z": rows}), mode="append")
    lake.run("slow-sums")
    assert len(lake.table()) == 2 * ROWS
