"""Dataset jobs whose inputs change between their runs."""

from __future__ import annotations

import shutil
import time

import pandas as pd
from deltalake import DeltaTable, write_deltalake

from bench.faults.soak.hosts import until
from bench.faults.soak.journal import expect
from bench.faults.soak.loads import Load

DAYS, ROWS = 5, 2_000


class Schedule(Load):
    """Before each run, a day is added, one is rewritten, and the oldest is deleted. The model is
    slow, so that faults hit the runs. Afterwards the output must have each row once."""

    def set_up(self) -> None:
        lake = self.inputs.folder / "lake"
        self.source, self.target, self.job = lake / "rows", lake / "scores", ""
        self.target.mkdir(parents=True)
        self.written = 0
        for day in range(DAYS):
            self.write(day)
        source, target = f"{self.source.as_uri()}/", f"{self.target.as_uri()}/"
        self.clients.command("location", "add", f"{lake.as_uri()}/", "--write", target)
        options = ["--keep", "id", "--output", target, "--cron", "* * * * *"]
        self.clients.command("schedule", "add", "minutely", "slow", source, *options)

    def write(self, day: int) -> None:
        folder, rows = self.source / f"day={day}", range(self.written, self.written + ROWS)
        folder.mkdir(parents=True, exist_ok=True)
        pd.DataFrame({"id": rows, "x": rows}).to_parquet(folder / "rows.parquet", index=False)
        self.written += ROWS

    def has_new_run(self) -> bool:
        time.sleep(5)  # each command starts a process
        return self.clients.command("schedule", "ls")[0]["job"] != self.job

    def step(self, turn: int) -> None:
        until(self.has_new_run, "a scheduled run", 180)
        # The next run must not meet the check, or a half-changed input.
        self.job = self.clients.command("schedule", "pause", "minutely")["job"]
        try:
            self.clients.command("results", self.job, timeout_s=400)
            self.check()
            shutil.rmtree(self.source / f"day={turn}")
            self.write(turn + DAYS - 1)
            self.write(turn + DAYS)
        finally:
            self.clients.command("schedule", "resume", "minutely")

    def check(self) -> None:
        expect((self.target / "_SUCCESS").exists(), True, job=self.job)
        rows, scores = (pd.read_parquet(folder).sort_values("id") for folder in (self.source, self.target))
        for column, wanted in (("id", rows["id"]), ("day", rows["day"]), ("output", 3 * rows["x"])):
            expect(scores[column].tolist(), wanted.tolist(), job=self.job, column=column)


class DeltaRuns(Load):
    """A Delta table gains and loses rows. Each run must publish its scores in one commit."""

    pause_s = 15

    def set_up(self) -> None:
        lake = self.inputs.folder / "delta"
        self.source, self.target = lake / "rows", lake / "scores"
        self.target.mkdir(parents=True)
        self.clients.command("location", "add", f"{lake.as_uri()}/", "--write", f"{self.target.as_uri()}/")

    def step(self, turn: int) -> None:
        new = range(turn * ROWS, (turn + 1) * ROWS)
        write_deltalake(self.source, pd.DataFrame({"id": new, "x": new}), mode="append")
        DeltaTable(self.source).delete(f"id < {turn * ROWS // 2}")
        options = ["--keep", "id", "--format", "delta", "--output", f"{self.target.as_uri()}/"]
        job = self.clients.command("infer", "slow", f"{self.source.as_uri()}/", *options, timeout_s=400)["job"]
        rows, scores = (
            DeltaTable(table).to_pandas(engine="datafusion").sort_values("id") for table in (self.source, self.target)
        )
        expect(scores["output"].tolist(), (3 * rows["x"]).tolist(), job=job)
        expect(DeltaTable(self.target).version(), turn, job=job)
