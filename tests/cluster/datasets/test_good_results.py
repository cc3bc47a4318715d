"""Many nights with housekeeping between them, against a model of the results that must exist.
IDUNNO_NIGHTS=N tries N seeds."""

from __future__ import annotations

import logging
import os
import random
from collections import Counter
from typing import NamedTuple

import pytest
from deltalake import DeltaTable

from tests.cluster.datasets.housekeeping import DAYS, Files, Table, Texts, copy_back, read_output, vacuum

pytestmark = pytest.mark.cluster

log = logging.getLogger(__name__)  # pytest shows the story of a failure

NIGHTS = 25
MODEL = """import json
def predict(batch: list[{kind}]):
    rows = [json.loads(row) if isinstance(row, str) else row for row in batch]
    return [{{"of": row["id"], "seen": row["x"], "release": {release}}} for row in rows]
"""


class Result(NamedTuple):
    x: int
    release: int  # of the model
    day: int
    night: int


class Nights:
    """One input with its nightly run, and the results that earlier nights have left."""

    def __init__(self, lake, source, options, rng):
        self.lake, self.source, self.options, self.rng = lake, source, options, rng
        self.format, self.model = options["format"], f"nightly-{type(source).__name__.lower()}"
        self.night = self.release = 0
        self.changed: dict[int, int] = {}  # the last night before which each row's file changed
        self.outputs = 0
        self.new_output()
        self.deploy()

    def new_output(self):
        self.outputs += 1
        self.output = self.lake.folder / f"out{self.outputs}"
        self.results: dict[int, Result] = {}
        self.restorable: dict[int, dict[int, Result]] = {}  # by the version of a Delta output
        self.is_vacuumed = self.is_repartitioned = False

    def deploy(self):
        self.release += 1
        kind = "str" if isinstance(self.source, Texts) else "dict"
        (path := self.lake.folder / "model.py").write_text(MODEL.format(kind=kind, release=self.release))
        self.lake.client.deploy(self.model, path)

    def copy_output(self):
        copy_back(self.output)

    def compact_output(self):
        DeltaTable(self.output).optimize.compact()

    def vacuum_output(self):
        vacuum(self.output)
        self.restorable.clear()

    def restore_output(self):
        if older := sorted(one for one in self.restorable if one < DeltaTable(self.output).version()):
            DeltaTable(self.output).restore(version := self.rng.choice(older))
            self.results = dict(self.restorable[version])

    def changes(self):
        own = [self.deploy, self.deploy, self.copy_output]
        if self.format == "delta":
            own += [self.compact_output, self.compact_output, self.vacuum_output, self.restore_output]
        rare = [self.source.repartition] if self.options.get("delete", True) else []  # or rows are there twice
        return [*own, *self.source.changes()] * 3 + rare

    def housekeeping(self):
        self.night += 1
        for change in self.rng.choices(self.changes(), k=self.rng.randint(1, 3)):
            log.warning("night %s: %s", self.night, change.__name__)
            self.changed |= dict.fromkeys(change() or (), self.night)
            self.is_vacuumed |= change.__name__.startswith("vacuum")
            if change.__name__ == "repartition":
                self.is_repartitioned = True
                self.restorable.clear()

    def may_refuse(self, days):
        """Only if there can be results that a run can neither keep nor make again."""
        keeps_more = self.options.get("keep_history") or not self.options.get("delete", True) or days != DAYS
        return keeps_more and (self.is_repartitioned or (self.is_vacuumed and self.has_table()))

    def has_table(self):
        return self.format == "delta" or isinstance(self.source, Table)

    def failing_run(self):
        """A damaged file costs no result. Nor does --all, if it commits nothing."""
        (damaged := self.source.path(1, "damaged.parquet")).write_text("no table")
        assert self.start(DAYS, all=self.format == "delta" and self.rng.random() < 0.5).state == "failed"
        damaged.unlink()
        found, rows = {(row["of"], row["seen"], row["release"]) for row in self.read()}, self.source.rows()
        assert all(
            (one, *old[:2]) in found for one, old in self.results.items() if self.must_stay(one, old, rows, DAYS)
        )

    def start(self, days, **options):
        where = [] if days == DAYS else [f"day={','.join(map(str, days))}"]
        job = self.lake.client.infer(
            self.model,
            f"file://{self.source.folder}/",
            output=f"file://{self.output}/",
            **{"delete": True} | self.options | options | {"where": where},
        )
        info = job.wait(check=False)
        log.warning("run of %s %s: %s %s %s", days, options, info.state, info.reason, job.report().failed_files)
        return info

    def run(self, days=DAYS, **options):
        """Check the run, and follow the advice of a refusal."""
        if (info := self.start(days, **options)).state == "success":
            self.check(days)
            return
        assert self.may_refuse(days), info.reason
        assert self.found() == {one: result[:2] for one, result in self.results.items()}
        assert not options, "the advice has not helped"
        if "--all" in info.reason:
            self.run(all=True, delete=True)
        else:
            assert "another output" in info.reason
            self.new_output()
            self.source.tidy()
            self.run(days)

    def read(self):
        return read_output(self.output, self.format)

    def found(self):
        rows = self.read()
        assert not [row for row in rows if row["error"]]
        assert not [one for one, count in Counter(row["of"] for row in rows).items() if count > 1], "two results"
        return {row["of"]: (row["seen"], row["release"]) for row in rows}

    def check(self, days):
        rows, found = self.source.rows(), self.found()
        for one, result in self.results.items():
            if self.must_stay(one, result, rows, days):
                assert found.get(one) == result[:2], f"the result of {one} is lost: {result}"
        for one, (x, day) in rows.items():
            earlier = self.results.get(one)
            if day in days:
                is_history = self.options.get("keep_history") and earlier and earlier[:2] == found.get(one)
                assert found.get(one) == (x, earlier.release if is_history else self.release), f"row {one}"
        for one in found.keys() - rows.keys():
            assert not self.options.get("delete", True) or self.results[one].day not in days, f"{one} is gone"
        kept = {one: result for one, result in self.results.items() if found.get(one) == result[:2]}
        current = {one for one in found if one in rows and rows[one][1] in days}
        self.results = kept | {one: Result(*found[one], rows[one][1], self.night) for one in found.keys() - kept.keys()}
        self.results |= {one: Result(*found[one], rows[one][1], self.night) for one in current}
        if self.format == "delta" and found:
            self.restorable[DeltaTable(self.output).version()] = dict(self.results)

    def must_stay(self, one, result, rows, days):
        """A result goes only if its input is gone or changed, or the model has changed."""
        if one not in rows and not self.options.get("delete", True):
            return True
        is_changed = self.changed.get(one, 0) > result.night
        if result.day not in days and self.source.key and not isinstance(self.source, Table):
            return True  # only a Delta table tells where rows have moved, so that a run may go beyond --where
        return not is_changed and (self.options.get("keep_history") or result.release == self.release)


@pytest.mark.parametrize("seed", range(int(os.environ.get("IDUNNO_NIGHTS", "1"))))
@pytest.mark.parametrize(
    ("kind", "files", "options"),
    [
        (Table, 6, {"format": "delta", "keep_history": True}),
        (Table, 6, {"format": "delta"}),
        (Table, 6, {"format": "parquet", "keep_history": True}),
        (Files, 6, {"format": "delta", "keep_history": True, "delete": False}),
        (Files, 110, {"format": "delta", "keep_history": True}),
        (Files, 110, {"format": "csv", "delete": False}),
        (Texts, 6, {"format": "jsonl", "keep_history": True}),
        (Texts, 6, {"format": "parquet", "delete": False}),
    ],
    ids=lambda value: getattr(value, "__name__", None) or "-".join(value) if not isinstance(value, int) else value,
)
def test_no_good_result_is_lost_unasked(lake, kind, files, options, seed):
    rng = random.Random(f"{kind.__name__} {files} {options} {seed}")
    nights = Nights(lake, kind(lake.input, rng), options, rng)
    for _ in range(files):
        nights.source.append()
    nights.run()
    for _ in range(NIGHTS):
        nights.housekeeping()
        present = {day for _, day in nights.source.rows().values()}
        is_narrowed = nights.source.key and rng.random() < 0.3
        if kind is Files and not is_narrowed and not nights.may_refuse(DAYS) and rng.random() < 0.3:
            nights.failing_run()
        nights.run((rng.choice(sorted(present)),) if is_narrowed else DAYS)
