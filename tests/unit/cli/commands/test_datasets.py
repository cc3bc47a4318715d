"""Dataset jobs from the user's side, against fake nodes."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from idunno.base.errors import DeadlineExceeded, InvalidArgument, PermissionDenied
from idunno.features.datasets import client
from idunno.features.datasets.api import DATASET_REPORT, START_DATASET
from idunno.features.datasets.cli import Progress
from idunno.jobs.datasets.spec import DatasetInfo, DatasetReport, DatasetSpec, FailedFile
from idunno.scheduler.api.calls import GET_JOB
from idunno.wire.calls import Empty
from tests.support import loops
from tests.support.fake_cluster import FakeCluster, job_info, model
from tests.unit.cli.support import finishing, serve

INFER = ("infer", "digits", "s3://lake/in/", "--output", "s3://lake/out/")
DATASET = DatasetInfo(input="s3://lake/in/", output="s3://lake/out/", files=3, files_done=1)


@pytest.fixture
def ends(idunno, monkeypatch):
    """Sets how the next run ends."""
    idunno.fake.world.models["digits"] = model("digits")

    def set_end(state="success", *, errors=0, reason="", **report):
        def start(world, call):
            job, dataset = call.request.job, replace(DATASET, dry_run=call.request.spec.dry_run)
            world.jobs[job] = job_info(job, state, 10, 10, errors, reason=reason, dataset=dataset)
            return Empty()

        serve(monkeypatch, (START_DATASET, start), (DATASET_REPORT, lambda world, call: DatasetReport(**report)))

    return set_end


def test_options_reach_the_cluster(idunno, ends):
    ends(scored=3, unchanged=7, deleted=1)
    said = idunno.ok(*INFER).out
    assert "3 files scored, 7 unchanged, 1 part deleted; 10 of 10 rows succeeded; results in s3://lake/out/" in said
    flags = "--per-file --all --retry-errors --no-delete --share-results --no-escape-formulas --no-wait --json"
    values = "--keep id --drop id --format jsonl --schema a=int64,b=float64[3] --param k=2 --batch-size 5 --column c"
    assert idunno.ok(*INFER, *flags.split(), *values.split()).json["output"] == DATASET.output
    plain, full = (request.spec for request in idunno.fake.world.asked(START_DATASET.name))
    assert plain == DatasetSpec(
        model="digits", input=DATASET.input, output=DATASET.output, drop=(), refuses_deletion=True
    )
    assert full == replace(
        plain,
        per_file=True,
        all=True,
        retry_errors=True,
        delete=False,
        refuses_deletion=False,
        drop=("id",),
        share_results=True,
        escape_formulas=False,
        keep=("id",),
        format="jsonl",
        schema={"a": "int64", "b": "float64[3]"},
        params={"k": 2},
        batch_size=5,
        column="c",
    )


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("rows.csv -o sdfs:out/", "cannot reach the local path rows.csv"),
        ("postgresql://ada:secret@localhost/db -o sdfs:out/", "cannot reach postgresql"),
        ("sdfs:a sdfs:b -o sdfs:out/", "one folder or file"),
        ("sdfs:a -o sdfs:out/ --format xlsx", "cannot write xlsx"),
        ("sdfs:a -o sdfs:out/ --schema a", "NAME=TYPE"),
        ("sdfs:a -o sdfs:out/ --schema a=bool,a=string", "twice"),
        ("sdfs:a.csv -o out.csv --dry-run", "--dry-run is only for dataset jobs"),
        ("sdfs:a.csv --no-delete", "--no-delete is only for dataset jobs"),
        ("sdfs:in/ -o sdfs:out", "final slash"),
        ("file:///in/ -o file:///out", "final slash"),
    ],
)
def test_wrong_usage_sends_nothing(idunno, line, error):
    outcome = idunno("infer", "digits", *line.split())
    assert error in outcome.error
    assert "secret" not in outcome.err
    assert not idunno.fake.world.requests


@pytest.mark.parametrize(
    "options",
    [{"dry_run": True}, {"delete": False}, {"output": "out.csv"}, {"output": "sdfs:o/", "schema": {"a": int}}],
)
async def test_python_refuses_options_that_it_cannot_follow(options):
    async with await FakeCluster().connect() as cluster:
        with pytest.raises(InvalidArgument):
            await cluster.infer("digits", "sdfs:a.csv", **options)


def test_a_failed_run_names_its_folder_and_files(idunno, ends):
    ends("failed", reason="2 files failed", scored=1, failed=2, failed_files=[FailedFile("a\x1b.csv", "no column x")])
    first = idunno(*INFER)
    (job,) = idunno.fake.world.jobs
    for outcome in (first, idunno("results", job)):
        assert outcome.status == 1
        assert "incomplete results in s3://lake/out/\nfailed  a\\x1b.csv: no column x\nfailed  ... and 1" in outcome.out
    assert idunno("results", job, "--json").json["report"]["failed"] == 2
    assert DATASET.output in idunno("results", job, "--format", "csv").error


def test_a_dry_run_lists_what_would_happen(idunno, ends):
    ends(scored=1, scored_files=["a.csv"], deleted=1, deleted_parts=["b.parquet"])
    assert idunno.ok(*INFER, "--dry-run").out.startswith("score  a.csv\ndelete  b.parquet\ndry run: 1 file to score")


def test_a_reader_gets_the_folder_without_the_report(idunno, ends):
    ends()
    job = idunno.ok(*INFER, "--no-wait").out.strip()
    idunno.fake.world.trouble = lambda node, method: PermissionDenied("no") if method == DATASET_REPORT.name else None
    assert DATASET.output in idunno.ok("results", job).out


@pytest.mark.parametrize("rows", [1, 100])
def test_only_a_large_ordinary_job_gets_a_note(idunno, monkeypatch, tmp_path, caplog, rows):
    monkeypatch.setattr(client, "LARGE_BYTES", 100)
    finishing(idunno, "success", 2, 2)
    (tmp_path / "rows.csv").write_text("1\n" * rows)
    idunno.ok("infer", "digits", str(tmp_path / "rows.csv"), "--no-wait")
    assert ("A dataset job is faster" in caplog.text) == (rows == 100)


def test_progress_has_files_rows_rate_time_left_and_the_reason():
    bar = Mock()
    progress = Progress(bar)
    for seconds, done in ((1, 0), (50, 0), (55, 1000), (60, 1000)):
        progress.update(replace(job_info("j", "running", 10_000, done, dataset=DATASET), seconds=seconds, reason="why"))
    bar.below.assert_called_with("1/3 files, 1,000/~10,000 rows, 100 rows/s, 0:01:30 left\nwhy")


def wait_for_run(monkeypatch, run_s, timeout_s=None):
    """On a virtual clock. Returns the time that `wait` took, and its polls."""

    async def wait():
        loop = asyncio.get_running_loop()
        began_s = loop.time()

        async def get_job(world, call):
            await asyncio.sleep(min(call.request.wait_s, began_s + run_s - loop.time()))
            age_s = loop.time() - began_s
            return job_info("j", "success" if age_s >= run_s else "running", run_s, int(age_s), dataset=DATASET)

        serve(monkeypatch, (GET_JOB, get_job))
        fake = FakeCluster()
        async with await fake.connect(timeout_s) as cluster:
            await cluster.wait("j")
        return loop.time() - began_s, fake.world.asked(GET_JOB.name)

    return loops.run(wait(), "virtual")


def test_the_end_of_a_short_run_is_noticed_at_once(monkeypatch):
    assert wait_for_run(monkeypatch, 200)[0] == pytest.approx(200, abs=0.01)


def test_waiting_for_days_takes_few_requests(monkeypatch):
    took_s, polls = wait_for_run(monkeypatch, 300_000)
    assert took_s < 300_000 * 1.021
    greetings = sum(poll.wait_s for poll in polls)  # one a second, while a poll is open
    assert len(polls) + greetings < 800  # about 1 kB each, with TLS and TCP


def test_a_given_timeout_ends_the_wait(monkeypatch):
    with pytest.raises(DeadlineExceeded, match=r"after 5000 s, 4999 rows .* keeps running"):
        wait_for_run(monkeypatch, 10_000, 5000)
