"""Inputs and outputs, and what their owners do to them between runs."""

from __future__ import annotations

import functools
import itertools
import json
import os
import shutil

import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable, write_deltalake

from tests.cluster.datasets.delta_tables import query

DAYS = (1, 2, 3)


def copy_back(folder):
    """As a restore from a backup: the same bytes, with new times."""
    backup = folder.rename(folder.with_name("backup"))
    shutil.copytree(backup, folder, copy_function=shutil.copyfile)
    shutil.rmtree(backup)


def vacuum(folder):
    DeltaTable(folder).vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False)


@functools.lru_cache(1_000)  # few files change in a night
def _rows_of(parquet):
    return pq.ParquetFile(pa.BufferReader(parquet)).read().to_pylist()


class Input:
    """Rows with an id, a value `x` and a day. Each change returns the ids whose files it has
    changed or removed."""

    key = "day"  # of the partitions; None: they have another, or none

    def __init__(self, folder, rng):
        self.folder, self.rng, self.ids = folder, rng, itertools.count()

    def tidy(self):
        """Before a first run, which cannot know what the input is."""
        for path in self.folder.rglob("*"):
            if path.name in ("preview.png", "index.csv"):
                path.unlink()

    def new_rows(self, count=3):
        return [{"id": next(self.ids), "x": self.rng.randrange(100)} for _ in range(count)]


class Files(Input):
    """Parquet files in a folder for each day."""

    def path(self, day, name):
        (folder := self.folder / f"{self.key or 'dt'}={day}").mkdir(parents=True, exist_ok=True)
        return folder / name

    def files(self):
        return sorted(self.folder.glob("*=*/part*"))

    def load(self, path):
        return _rows_of(path.read_bytes())

    def save(self, path, rows):
        pq.write_table(pa.Table.from_pylist(rows), path)

    def rows(self):
        return {row["id"]: (row["x"], int(path.parent.name[-1])) for path in self.files() for row in self.load(path)}

    def append(self):
        rows = self.new_rows()
        self.save(self.path(self.rng.choice(DAYS), f"part{rows[0]['id']}.parquet"), rows)

    def update(self):
        rows = self.load(path := self.rng.choice(self.files()))
        next_day = path.stat().st_mtime + 86_400.25  # these nights are shorter than tar's whole seconds
        self.save(path, [row | {"x": row["x"] + 1} for row in rows])
        os.utime(path, (next_day, next_day))
        return [row["id"] for row in rows]

    def expire(self):
        rows = self.load(path := self.rng.choice(self.files()))
        path.unlink()
        self.append()
        return [row["id"] for row in rows]

    def stray_file(self):
        name = self.rng.choice(["preview.png", "SHA256SUMS", "download.sh", "00009.tar.part"])
        self.rng.choice([self.folder / name, self.path(1, name)]).write_text("id,x\n0,0\n")

    def repartition(self):
        self.key = None if self.key else "day"
        for folder in list(self.folder.glob("*=*")):
            folder.rename(self.folder / f"{self.key or 'dt'}={folder.name[-1]}")
        return list(self.rows())

    def restore_from_tar(self):
        for path in self.files():
            seconds = path.stat().st_mtime_ns // 10**9
            os.utime(path, (seconds, seconds))

    def changes(self):
        return [self.append, self.append, self.update, self.expire, self.stray_file, self.restore_from_tar]


class Texts(Files):
    """A text file for each row, so that parts are groups."""

    def load(self, path):
        return [json.loads(path.read_text())]

    def save(self, path, rows):
        for row in rows:
            path.with_name(f"part{row['id']}.txt").write_text(json.dumps(row))


class Table(Input):
    """A Delta table, partitioned by day."""

    def __init__(self, folder, rng):
        super().__init__(folder, rng)
        self.oldest = 0  # version that can be restored

    def rows(self):
        return {row["id"]: (row["x"], row["day"]) for row in query(self.folder).to_pylist()}

    def append(self):
        day = self.rng.choice(DAYS)
        table = pa.Table.from_pylist([row | {"day": day} for row in self.new_rows()])
        write_deltalake(self.folder, table, mode="append", partition_by=self.key)

    def changing(self, change):
        before = set((table := DeltaTable(self.folder)).file_uris())
        change(table)
        removed = before - set(DeltaTable(self.folder).file_uris())
        return [one for path in removed for one in pq.ParquetFile(path).read()["id"].to_pylist()]

    def some_row(self):
        return f"id = {self.rng.choice(sorted(self.rows()))}"

    def update(self):
        return self.changing(lambda table: table.update({"x": "x + 1"}, predicate=self.some_row()))

    def move(self):
        return self.changing(lambda table: table.update({"day": "day % 3 + 1"}, predicate=self.some_row()))

    def expire(self):
        self.append()
        return self.changing(lambda table: table.delete(self.some_row()))

    def restore(self):
        version = self.rng.randint(self.oldest, newest := DeltaTable(self.folder).version())
        return self.changing(lambda table: table.restore(version)) if version < newest else []

    def repartition(self):
        self.key, rows = None if self.key else "day", query(self.folder)
        write_deltalake(self.folder, rows, mode="overwrite", schema_mode="overwrite", partition_by=self.key or [])
        self.oldest = DeltaTable(self.folder).version()
        return rows["id"].to_pylist()

    def compact(self):
        DeltaTable(self.folder).optimize.compact()

    def z_order(self):
        DeltaTable(self.folder).optimize.z_order(["x"])

    def vacuum(self):
        vacuum(self.folder)
        self.oldest = DeltaTable(self.folder).version()

    def copy(self):
        copy_back(self.folder)

    def changes(self):
        data = [self.append, self.append, self.append, self.update, self.move, self.expire, self.restore]
        return [*data, self.compact, self.compact, self.z_order, self.vacuum, self.copy]


def read_output(folder, format):
    """The rows of all results, as a reader of that format sees them."""
    if format == "delta":
        return query(folder).to_pylist() if (folder / "_delta_log").exists() else []
    read = {"parquet": pl.read_parquet, "csv": pl.read_csv, "jsonl": pl.read_ndjson}[format]
    return [row for path in sorted(folder.rglob(f"*.{format}")) for row in read(path).to_dicts()]
