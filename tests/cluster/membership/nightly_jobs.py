"""Nightly dataset jobs, which the clients of old releases run too."""

import json
from pathlib import Path

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import write_deltalake

from tests.cluster.datasets.lake import Lake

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


def typed_night(client, root, number):
    """Adds the same rows under another name, so all parts of an output must be equal."""
    for at, (suffix, model, options) in enumerate(JOBS):
        lake = Lake(client, root / str(at))
        lake.put(f"year=2026/{KEYS}/{number}.{suffix}", TABLE)
        # The old release has no `drop`, and gives a model no kept column.
        report = lake.run(model, **{key: value for key, value in options.items() if number or key != "drop"})
        assert (report.scored, report.unchanged) == (1, number), JOBS[at]
        assert content(lake.output / lake.parts()[-1]) == content(lake.output / lake.parts()[0]), JOBS[at]


def first_typed_night(client, folder):
    root = Path(folder)
    client.add_location(f"file://{root}/", write=f"file://{root}/")
    typed_night(client, root, 0)
    nulls, padded = Lake(client, root / "nulls"), Lake(client, root / "padded")
    for city in ("NULL", "Ulm"):
        nulls.put(f"city={city}/vip=false/a.parquet", {"x": [1]})
    nulls.run("cells")
    padded.put("a.csv", b"month\n07\n")
    padded.run("cells")


def history_night(client, root, x):
    """Both outputs score only the new file. Then the model gets its next version."""
    lake, options = Lake(client, root), {"keep_all": True, "keep_history": True}
    write_deltalake(lake.input, pa.table({"x": [x]}), mode="append")
    assert [lake.run(output=f"{one}/", format=one, **options).scored for one in ("parquet", "delta")] == [1, 1]
    lake.deploy("double")


def first_history_night(client, folder):
    client.add_location(f"file://{folder}/", write=f"file://{folder}/")
    history_night(client, Path(folder), 1)
