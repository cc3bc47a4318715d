"""Dataset jobs in the ledger."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from idunno.base.causes.cause import NO_CAUSE, Cause, Why
from idunno.base.errors import Conflict, InvalidArgument
from idunno.coordinator.state_machine.job_changes import GIVEN_UP_MAX
from idunno.coordinator.state_machine.reading import may_read
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import dataset_commands as d
from idunno.coordinator.state_machine.schema.names import SCHEDULES, manifest_file, splits_file
from idunno.coordinator.state_machine.schema.records import Receipt
from idunno.jobs.datasets.notes import CAUSES_MAX, Note
from tests.support.state_machine import ADMIN, ALICE, BOB, N1, READER, SYSTEM, World, machine_from, snapshot_of, timing
from tests.unit.coordinator.state_machine.support import fail

SUBMIT = d.SubmitDataset("run", "digits", "s3://lake/out/", b"{}")
PLAN = d.PlanDataset("run", N1, "plan", splits=2, files=2, rows=20)
COMMIT = d.CommitDataset("run", N1, 2, b"report")
RECEIPT = Receipt("v1", 7, 1)
LOST = "worker n2 failed"


def split(task, receipt=RECEIPT):
    return d.CompleteSplit("run", N1, task, receipt, 1, 10, timing(7))


def after(*reports):
    world = World.newest()
    world.deployed()
    world.do(SUBMIT)
    for report in reports:
        world.do(report, SYSTEM)
    return world


def job_of(world):
    return world.machine.ledger.job("run")


@pytest.mark.parametrize("output", ["s3://lake/out/", "s3://lake/", "s3://lake/out/day=1/"])
def test_an_overlapping_output_is_refused_until_the_run_has_ended(output):
    world, other = after(), replace(SUBMIT, job="other", output=output)
    with pytest.raises(Conflict, match="idunno cancel run"):
        world.do(other, BOB)
    world.do(c.CancelJob("run"))
    assert world.do(other, BOB).changed


def test_an_output_that_only_shares_its_first_letters_is_accepted():
    assert after().do(replace(SUBMIT, job="other", output="s3://lake/out2/")).changed


def test_only_the_same_submission_is_a_retry_also_after_the_job_is_forgotten():
    world = after()
    assert not world.do(SUBMIT).changed
    for command, actor in ((SUBMIT, BOB), (replace(SUBMIT, spec=b"other"), ALICE)):
        with pytest.raises(Conflict, match="another job"):
            world.do(command, actor)
    world.do(c.CancelJob("run"))
    world.do(c.ForgetJob("run"))
    assert not world.do(SUBMIT).changed


def test_the_first_report_counts_and_corrects_the_estimate():
    world = after(PLAN, replace(PLAN, plan="late"), split(0), split(0, Receipt("late", 9)))
    run, ledger = job_of(world).dataset, world.machine.ledger
    assert (run.plan, run.rows, run.rows_done, run.row_errors, run.files_done) == ("plan", 17, 7, 1, 1)
    assert (ledger.task("run", 0).receipt, ledger.pending_rows("digits")) == (RECEIPT, 10)


@pytest.mark.parametrize(
    "end",
    [
        [c.CancelJob("run")],
        [c.CancelJob("run"), c.ForgetJob("run")],
        [fail("run", -1, 0, fatal=True)],
        [PLAN, replace(fail("run", 0, 0), ends_job=True)],
        [PLAN, split(0), split(1), COMMIT],
    ],
)
def test_reports_after_the_end_change_nothing(end):
    world = after(*end)
    before = world.machine.ledger.find("run")
    for report in (PLAN, split(0), fail("run", 1, 0), replace(COMMIT, error="late")):
        assert world.apply(report, SYSTEM).effects == ()
    assert world.machine.ledger.find("run") == before
    assert world.machine.ledger.pending_rows("digits") == 0


def test_a_plan_with_nothing_to_write_ends_the_run():
    assert job_of(after(d.PlanDataset("run", N1, ""))).state == "success"
    with pytest.raises(InvalidArgument, match="no stored plan"):
        after(replace(PLAN, plan=""))


def test_the_commit_waits_for_all_splits_and_ends_the_run():
    world = after(PLAN, split(0))
    with pytest.raises(Conflict, match="before all its splits"):
        world.do(COMMIT, SYSTEM)
    world.do(fail("run", 1, 0, fatal=True), SYSTEM)
    assert job_of(world).state == "running"
    world.do(replace(COMMIT, error="a file failed"), SYSTEM)
    assert (job_of(world).state, job_of(world).reason) == ("failed", "a file failed")


@pytest.mark.parametrize("report", [split(2), split(0, Receipt("v", 1, 2)), split(0, Receipt("v" * 257))])
def test_an_impossible_receipt_is_refused(report):
    with pytest.raises(InvalidArgument):
        after(PLAN, report)


@pytest.mark.parametrize(("end", "kept"), [([], RECEIPT), ([c.CancelJob("run")], RECEIPT), ([COMMIT], None)])
def test_snapshots_have_the_receipts_until_the_commit(end, kept):
    machine = after(PLAN, fail("run", 0, 0), split(0), split(1), *end).machine
    restored = machine_from(snapshot_of(machine))
    assert [restored.ledger.task("run", task).receipt for task in (0, 1)] == [kept, kept]
    assert restored.ledger.counts("run") == machine.ledger.counts("run")
    assert restored.digest() == machine.digest()


def test_a_commit_does_not_change_a_snapshot_that_is_being_written():
    world = after(PLAN, split(0), split(1))
    expected, pieces = snapshot_of(world.machine), world.machine.capture()
    first = next(pieces)
    world.do(COMMIT, SYSTEM)
    assert b"".join([first, *pieces]) == expected


def test_a_run_ends_when_many_splits_in_a_row_use_up_their_attempts():
    world, tasks = after(replace(PLAN, splits=1_000)), iter(range(1_000))

    def give_up(count):
        for task in (next(tasks) for _ in range(count)):
            for attempt in range(3):
                world.do(fail("run", task, attempt, "503"), SYSTEM)

    give_up(GIVEN_UP_MAX - 1)
    world.do(split(next(tasks)), SYSTEM)
    give_up(GIVEN_UP_MAX - 1)
    world.do(fail("run", next(tasks), 0, "a bad file", fatal=True), SYSTEM)
    assert job_of(world).state == "running"
    give_up(1)
    assert job_of(world).reason == "100 splits in a row have failed, the last with: 503"
    assert world.machine.ledger.unfinished_tasks().tasks == 0


@pytest.mark.parametrize("task", [-1, 0])
@pytest.mark.parametrize("errors", [["503"] * 3, ["503", LOST, "503", "503"], [LOST] * 6])
def test_three_lost_workers_cost_no_attempt(task, errors):
    world = after(PLAN) if task >= 0 else after()
    states = [world.do(fail("run", task, *attempt), SYSTEM).state for attempt in enumerate(errors)]
    assert states == ["ready"] * (len(errors) - 1) + ["failed"]


@pytest.mark.parametrize(
    ("error", "cause", "state"), [(LOST, NO_CAUSE, "failed"), ("gone", Cause(Why.WORKER_LOST), "ready")]
)
def test_the_cause_of_an_attempt_counts_and_not_its_words(error, cause, state):
    world = after(PLAN)
    ends = [msgspec.structs.replace(fail("run", 0, attempt, error), cause=cause) for attempt in range(3)]
    assert [world.do(end, SYSTEM).state for end in ends] == ["ready", "ready", state]


@pytest.mark.parametrize("command", [SUBMIT, PLAN, split(0), COMMIT])
def test_the_commands_need_version_7(command):
    world = World()
    world.do(c.RaiseVersion(6), ADMIN)
    world.deployed()
    with pytest.raises(Conflict, match="idunno upgrade"):
        world.do(command, SYSTEM)


@pytest.mark.parametrize("name", [splits_file("run", "plan"), manifest_file("run", "plan"), f"{SCHEDULES}nightly"])
def test_only_admins_and_nodes_read_plans_and_schedules(name):
    world = after(PLAN)
    world.put(name, actor=SYSTEM)
    readers = [actor for actor in (READER, ALICE, BOB, ADMIN, SYSTEM) if may_read(name, actor, world.machine)]
    assert readers == [ADMIN, SYSTEM]


def test_a_run_keeps_few_notes_until_its_commit_and_harmless_ones_displace_no_warning():
    many = {str(number): Note("harmless") for number in range(2 * CAUSES_MAX)}
    world = after(PLAN, replace(split(0), notes=many), replace(split(1), notes={"new": Note("harmful", True)}))
    assert list(job_of(world).dataset.notes) == [*list(many)[:CAUSES_MAX], "new"]
    world.do(COMMIT, SYSTEM)
    assert not job_of(world).dataset.notes
