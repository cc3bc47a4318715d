"""Dataset runs in the dashboard and in /metrics."""

from __future__ import annotations

import msgspec
import pytest

from idunno.coordinator.applier import Applier
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import dataset_commands as d
from idunno.coordinator.state_machine.schema.effects import JobChanged, TaskCompleted
from idunno.coordinator.state_machine.schema.records import Receipt
from idunno.features.dashboard.core.snapshot import seen_by
from idunno.features.dashboard.service.datasets import DatasetCounters
from idunno.features.dashboard.service.metrics import of_datasets
from idunno.features.dashboard.service.rows import JOBS_MAX, Rows
from idunno.jobs.datasets.spec import DatasetNote, DatasetReport, DatasetSpec, FailedFile
from idunno.node.services.dataset_warnings import LISTED_MS, dataset_warnings
from idunno.wire.calls import Actor, Role
from tests.browser.scenes import Scene, snapshot
from tests.support.state_machine import ADMIN, ALICE, BOB, N1, READER, SYSTEM, World, timing


@pytest.fixture
def world():
    """With a run that has done one of two splits."""
    world = World.newest()
    world.deployed()
    spec = DatasetSpec(model="digits", input="sdfs:in/", output="sdfs:out/")
    world.do(d.SubmitDataset("run", "digits", spec.output, msgspec.json.encode(spec)))
    world.do(d.PlanDataset("run", N1, "plan", splits=2, files=2, rows=3_000), SYSTEM)
    world.do(d.CompleteSplit("run", N1, 0, Receipt("1", 1_000, 7), 1, 1_000, timing(1_000)), SYSTEM)
    return world


def fail(world):
    report = DatasetReport(scored=1, unchanged=9, failed=1, failed_files=[FailedFile("b.csv", "no column x")])
    world.do(c.FailAttempt("run", 1, N1, 0, "its worker died"), SYSTEM)
    world.do(c.FailAttempt("run", 1, N1, 1, "no column x", fatal=True), SYSTEM)
    for _ in range(2):
        world.do(d.CommitDataset("run", N1, 2, msgspec.json.encode(report), "1 file failed"), SYSTEM)


def metrics(world, since_ms=0):
    """Those that are not 0, on a node that applies the log."""
    applier = Applier(ClusterStateMachine())
    counters = DatasetCounters(applier.machine, since_ms)
    applier.subscribe(counters.follow, JobChanged, TaskCompleted)
    for index, entry in enumerate(world.log, 1):
        applier(index, entry)
    return {
        " ".join([metric.name.removeprefix("idunno_dataset_"), *labels.values()]): value
        for metric in of_datasets(applier.machine, counters)
        for labels, value in metric.samples
        if value
    }


def test_a_run_counts_rows_not_tasks_and_stays_listed_behind_newer_jobs(world):
    (job,), _ = Rows(world.machine).jobs_and_runs({"digits": 100.0}, [], 11.0)
    assert (job.queries, job.done, job.errors, job.rate, job.seconds_left) == (3_000, 1_000, 7, 100, 20)
    fail(world)
    for number in range(JOBS_MAX):
        world.submit(f"job{number}")
    _, (run,) = Rows(world.machine).jobs_and_runs({}, [], 11.0)
    assert (run.dataset.output, run.dataset.failed_files[0].file) == ("sdfs:out/", "b.csv")


def test_metrics_count_each_split_and_run_once_and_not_again_after_a_restart(world):
    done = {"splits_total success": 1, "rows_total success": 993, "rows_total failed": 7}
    assert metrics(world) == done | {"runs_active": 1, "files_waiting": 1, "splits_waiting": 1}
    fail(world)
    files = {"files_total success": 1, "files_total failed": 1, "files_total unchanged": 9}
    assert metrics(world) == done | files | {"splits_total failed": 1, "runs_total failed": 1}
    assert metrics(world, since_ms=world.now_ms + 1) == {}


@pytest.mark.parametrize(
    ("viewer", "sees_runs", "sees_all"),
    [
        (ADMIN, True, True),
        (Actor("ana", Role.USER), True, True),
        (READER, True, False),
        (BOB, False, False),
        (Actor("", Role.READER), False, False),
    ],
)
def test_only_owners_and_admins_see_failed_files_and_schedules(viewer, sees_runs, sees_all):
    shown = seen_by(viewer, snapshot(Scene(), 1.8e9))
    text = msgspec.json.encode(shown).decode()
    assert bool(shown.runs) == sees_runs
    assert ("s3://lake/" in text) == sees_all
    assert ("part-3.csv" in text) == ("is damaged" in text) == bool(shown.schedules) == sees_all


@pytest.mark.parametrize("is_warning", [True, False])
def test_only_a_warning_is_a_problem_for_a_while_and_only_its_user_and_admins_read_it(world, is_warning):
    report = DatasetReport(notes=[DatasetNote(cause="1", text="has 'private'", is_warning=is_warning)])
    world.do(d.CompleteSplit("run", N1, 1, Receipt("1", 1), 1, 1, timing(1)), SYSTEM)
    world.do(d.CommitDataset("run", N1, 2, msgspec.json.encode(report)), SYSTEM)
    for actor in (ALICE, ADMIN, BOB, READER, None):
        problems = dataset_warnings(world.machine.ledger, [], actor, world.now_ms)
        assert ["private" in one.why for one in problems] == [actor in (ALICE, ADMIN)] * is_warning
    assert not dataset_warnings(world.machine.ledger, [], ADMIN, world.now_ms + LISTED_MS)
