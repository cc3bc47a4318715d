"""Outputs of releases 0.4.0 and 0.5.0 are continued, before and after `idunno upgrade`."""

from __future__ import annotations

import json

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

import idunno
from tests.cluster.datasets.conftest import Lake
from tests.cluster.datasets.housekeeping import copy_back, read_output
from tests.cluster.harness import TOP
from tests.cluster.membership.old_releases import Mixed, old_release

pytestmark = pytest.mark.cluster

UNTYPED_KEYS_COMMIT = "5eb4f59e046e353c9e367288d37c86a4d3d7a3bb"
"""Release 0.4.0, the last that read boolean and date keys as text."""
NO_DIGESTS_COMMIT = "d084fe5d0305b8439bd72b9f95eb5ee103095d04"
"""Release 0.5.0, the last whose manifests know neither digests nor compaction."""
KEYS = "city=Ulm/month=3/on=2026-03-01/vip=false"
JOBS = [
    ("parquet", "cells", {"keep_all": True}),
    (
        "parquet",
        "cells",
        {"keep": ["id"], "drop": ["id"], "schema": {"vip": "bool", "month": "int64"}, "format": "jsonl"},
    ),
    ("parquet", "named", {"keep_all": True, "format": "csv"}),
    ("csv", "cells", {"keep_all": True}),
    ("csv", "named", {"keep": ["id", "city"], "format": "csv"}),
    ("jsonl", "cells", {"keep_all": True, "format": "jsonl"}),
    ("jsonl", "named", {"keep_all": True}),
]
TABLE = pd.DataFrame({"id": list("abc"), "x": [1, 2, 3], "z": 0.5, "empty": None}, index=[7, 1, 3])


def content(path):
    if path.suffix == ".parquet":
        table = pq.ParquetFile(path).read()
        return table.schema, json.dumps(table.to_pylist())
    return path.read_text()


def test_outputs_are_continued_with_the_same_types_unless_they_were_wrong(tmp_path):
    root = tmp_path.resolve() / "lake"
    root.mkdir()

    def night(client, number):
        """Adds the same rows under another name, so all parts of an output must be equal."""
        for at, (suffix, model, options) in enumerate(JOBS):
            lake = Lake(client, root / str(at))
            lake.put(f"year=2026/{KEYS}/{number}.{suffix}", TABLE)
            report = lake.run(model, **options)
            assert (report.scored, report.unchanged) == (1, number), JOBS[at]
            assert content(lake.output / lake.parts()[-1]) == content(lake.output / lake.parts()[0]), JOBS[at]

    with Mixed(1, old_release(UNTYPED_KEYS_COMMIT)) as cluster:
        with idunno.connect(cluster.directory) as client:
            client.add_location(f"file://{root}/", write=f"file://{root}/")
            night(client, 0)
            nulls = Lake(client, root / "nulls")
            for city in ("NULL", "Ulm"):
                nulls.put(f"city={city}/vip=false/a.parquet", {"x": [1]})
            nulls.run("cells")
            padded = Lake(client, root / "padded")
            padded.put("a.csv", b"month\n07\n")
            padded.run("cells")
        for number, release in enumerate((TOP, cluster.old, TOP), 1):
            cluster.restart("n1", release)
            with idunno.connect(cluster.directory) as client:
                night(client, number)
        cluster.command("upgrade")
        with idunno.connect(cluster.directory) as nulls.client:
            night(nulls.client, 4)
            assert [nulls.run("cells").scored for _ in range(2)] == [1, 0]
            padded.client = nulls.client
            assert ([padded.run("cells").scored for _ in range(2)], padded.table()["output"][0]) == ([1, 0], "[7]")
        assert "NULL" not in nulls.table()["output"][0]
        assert "--schema vip=bool" in nulls.info.note


def test_history_of_0_5_0_survives_the_upgrade_a_restore_and_compaction(tmp_path):
    lake = Lake(None, tmp_path.resolve() / "lake")
    lake.folder.mkdir()

    def night(x):
        """Returns how many files each output has scored."""
        write_deltalake(lake.input, pa.table({"x": [x]}), mode="append")
        with idunno.connect(cluster.directory) as lake.client:
            options = {"keep_all": True, "keep_history": True}
            scored = [lake.run(output=f"{one}/", format=one, **options).scored for one in ("parquet", "delta")]
            lake.deploy("double")
        return scored

    with Mixed(1, old_release(NO_DIGESTS_COMMIT)) as cluster:
        with idunno.connect(cluster.directory) as client:
            client.add_location(f"file://{lake.folder}/", write=f"file://{lake.folder}/")
        assert night(1) == [1, 1]
        for x, release in ((2, TOP), (3, cluster.old), (4, TOP)):
            cluster.restart("n1", release)
            assert night(x) == [1, 1]
        cluster.command("upgrade")
        for name in ("in", "delta"):
            DeltaTable(lake.folder / name).optimize.compact()
        for name in ("in", "parquet", "delta"):
            copy_back(lake.folder / name)
        assert night(5) == [1, 1]
    for one in ("parquet", "delta"):
        found = sorted((row["x"], row["model_version"]) for row in read_output(lake.folder / one, one))
        assert found == [(x, x) for x in range(1, 6)]
