"""Thirty nights on generated lakes. After each, the output equals scikit-learn on what Polars or
deltalake reads, or the run names the file that is at fault. IDUNNO_NIGHTS=N tries N seeds."""

from __future__ import annotations

import itertools
import json
import os
import random

import joblib
import pandas as pd
import polars as pl
import pytest
from deltalake import DeltaTable, write_deltalake
from sklearn.compose import make_column_transformer
from sklearn.linear_model import LinearRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder

pytestmark = pytest.mark.cluster

NIGHTS = 30
CITIES = ["Köln", "Ulm, Donau", 'the "Bay"']
FEATURES = ["x", "city", "month"]
READERS = {
    "parquet": pl.read_parquet,
    "csv": lambda path: pl.read_csv(path, infer_schema_length=None),
    "jsonl": lambda path: pl.read_ndjson(path, infer_schema_length=None),
}


@pytest.fixture(scope="module")
def model(located):
    client, root = located
    rows = pd.DataFrame(itertools.product([0.5, 2.0], CITIES, [1, 12]), columns=FEATURES)
    columns = make_column_transformer((OneHotEncoder(handle_unknown="ignore"), ["city"]), remainder="passthrough")
    pipeline = make_pipeline(columns, LinearRegression()).fit(rows, rows.index**2)
    joblib.dump(pipeline, root / "nightly.joblib")
    (root / "nightly.requirements.txt").touch()  # the node's own packages
    client.deploy("nightly", root / "nightly.joblib")
    return pipeline


def read_files(folder, kind):
    """The union of all parts by name, with their partition's month."""
    tables = [
        READERS[kind](path).with_columns(month=int(path.parent.name.removeprefix("month=")))
        for path in sorted(folder.rglob(f"*.{kind}"))
    ]
    return pl.concat(tables, how="diagonal_relaxed").to_pandas()


def read(folder, kind):
    table = DeltaTable(folder).to_pandas(engine="datafusion") if kind == "delta" else read_files(folder, kind)
    return table.astype({"id": int}).sort_values("id", ignore_index=True)


class Source:
    """A system that writes a lake. A change returns the word that the run's note must have."""

    def __init__(self, folder, kind, seed):
        self.folder, self.kind, self.rng = folder, kind, random.Random(seed)
        self.ids, self.extras = itertools.count(), []
        self.write(12, self.rows(40))

    def rows(self, count, cities=CITIES):
        """Added columns have values only in the last rows."""
        rng = self.rng
        columns = {
            "id": list(itertools.islice(self.ids, count)),
            "x": [rng.randrange(40) / 4 for _ in range(count)],
            "city": rng.choices(cities, k=count),
        }
        columns |= {name: [None] * (count - 5) + [f"{name}!"] * 5 for name in self.extras}
        return pl.DataFrame(columns).select(rng.sample(list(columns), len(columns)))

    def new_partition(self):
        self.write(self.rng.randint(1, 12), self.rows(self.rng.choice([20, 1500])))

    def new_column(self):
        self.extras.append(f"extra{next(self.ids)}")
        self.new_partition()

    def dropped_column(self):
        del self.extras[:1]
        self.new_partition()

    def other_spelling(self):
        self.write(self.rng.randint(1, 12), self.rows(60, [city.upper() for city in CITIES]))
        return "city"

    def nothing(self):
        pass

    def changes(self):
        return [self.new_partition, self.new_column, self.dropped_column, self.other_spelling, self.nothing]


class Files(Source):
    def write(self, month, rows):
        self.save(self.folder / f"month={month:0{self.rng.choice([1, 2])}}/p{rows['id'][0]}.{self.kind}", rows)

    def save(self, path, rows):
        path.parent.mkdir(parents=True, exist_ok=True)
        if self.kind == "parquet":
            rows.write_parquet(path)
        elif self.kind == "csv":
            ending, has_bom = self.rng.choice([("\n", False), ("\r\n", True)])
            rows.write_csv(path, line_terminator=ending, include_bom=has_bom)
        else:  # without nulls, as Spark writes it
            objects = ({name: cell for name, cell in row.items() if cell is not None} for row in rows.to_dicts())
            path.write_text("".join(f"{json.dumps(one)}\n" for one in objects))

    def some_file(self):
        return self.rng.choice(sorted(self.folder.rglob(f"*.{self.kind}")))

    def lost_rows(self):
        path = self.some_file()
        self.save(path, READERS[self.kind](path)[3:])

    def lost_file(self):
        self.some_file().unlink()
        self.new_partition()

    def whole_numbers(self):
        self.write(3, self.rows(20).cast({"x": pl.Int64}))

    def half_copied_file(self):
        path = self.some_file()
        path.with_name("b._COPYING_").write_bytes(path.read_bytes()[:200])
        return "b._COPYING_"

    def changes(self):
        return [*super().changes(), self.lost_rows, self.lost_file, self.whole_numbers, self.half_copied_file]


class Table(Source):
    def write(self, month, rows):
        table = rows.with_columns(month=month).to_arrow()
        write_deltalake(self.folder, table, mode="append", partition_by="month", schema_mode="merge")

    def lost_rows(self):
        DeltaTable(self.folder).delete(f"id % 7 = {self.rng.randrange(7)}")

    def updated_rows(self):
        DeltaTable(self.folder).update({"x": "x + 1", "month": "5"}, predicate=f"id % 97 = {self.rng.randrange(97)}")

    def compaction(self):
        DeltaTable(self.folder).optimize.compact()
        DeltaTable(self.folder).create_checkpoint()

    def vacuum(self):
        DeltaTable(self.folder).vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False)

    def changes(self):
        return [*super().changes(), self.lost_rows, self.updated_rows, self.compaction, self.vacuum]


def assert_scored(rows, scores, model):
    assert list(scores.id) == list(rows.id)
    assert list(scores.output) == pytest.approx(model.predict(rows[FEATURES]), abs=1e-6)
    assert list(scores.x.astype(float)) == list(rows.x)
    for name in rows.columns.difference(["id", "x"]):
        assert list(scores[name].fillna("")) == list(rows[name].fillna("")), name


@pytest.mark.parametrize("seed", range(int(os.environ.get("IDUNNO_NIGHTS", "1"))))
@pytest.mark.parametrize(
    ("kind", "format"),
    [
        pytest.param("parquet", "parquet", marks=pytest.mark.lengthy),
        ("csv", "parquet"),
        pytest.param("jsonl", "delta", marks=pytest.mark.lengthy),
        ("delta", "delta"),
    ],
)
def test_thirty_nights(lake, model, kind, format, seed):
    source = (Table if kind == "delta" else Files)(lake.input, kind, f"{kind} {seed}")
    options = {"keep_all": True, "format": format}
    lake.run("nightly", **options)
    for night, change in enumerate(source.rng.sample(source.changes() * 4, NIGHTS)):
        cause = change()
        report, rows = lake.run("nightly", **options), read(lake.input, kind)
        assert_scored(rows, read(lake.output, format), model)
        assert cause is None or cause in f"{lake.info.note} {report}"
        if isinstance(source, Files) or change in Source.changes(source):
            assert report.scored <= 1  # history is not scored again
        if isinstance(source, Files) and night % 10 == 9:
            path = source.some_file()
            content = path.read_bytes()
            path.write_bytes(source.rng.choice([b"", b"\0\1 no table"]))
            (failed,) = lake.run("nightly", state="failed", **options).failed_files
            assert lake.input / failed.file == path
            assert_scored(rows, read(lake.output, format), model)
            path.write_bytes(content)
            lake.run("nightly", **options)
