# `idunno infer`, `results`, `jobs`: what jobs print and write, and how they end.
from __future__ import annotations

import json
from pathlib import Path

import pytest

from idunno.models import options
from idunno.scheduler.api.calls import OutputInfo, TaskCounts
from tests.support.fake_cluster import job_info, model
from tests.support.fake_jobs import part
from tests.unit.cli.support import Terminal, finishing


@pytest.fixture
def images(tmp_path: Path) -> Path:
    (tmp_path / "images").mkdir()
    (tmp_path / "images" / "1.png").write_bytes(b"png")
    return tmp_path / "images"


def test_infer_waits_and_writes_the_results(idunno: Terminal, images: Path, tmp_path: Path) -> None:
    finishing(idunno, "success", 3, 3, errors=1)
    output = tmp_path / "out.jsonl"
    outcome = idunno.ok("infer", "digits", str(images), "--output", str(output), "--json", "--max-errors", "1")
    document = outcome.json
    assert list(document)[:8] == ["job", "model", "queries", "tasks", "succeeded", "failed", "seconds", "output"]
    counts = {name: document[name] for name in ("queries", "tasks", "succeeded", "failed", "output")}
    assert counts == {"queries": 3, "tasks": 1, "succeeded": 2, "failed": 1, "output": str(output)}
    assert [json.loads(line)["query"] for line in output.read_text().splitlines()] == [0, 1, 2]
    assert document["failures"] == [{"queries": 1, "error": "is no image"}]
    assert "1 of 3 rows failed: 1x is no image" in outcome.err


def test_why_queries_failed_is_one_line_that_no_terminal_obeys(idunno: Terminal, images: Path, tmp_path: Path) -> None:
    finishing(idunno, "success", 3, 2, errors=1)
    idunno.fake.world.outputs[""].append(OutputInfo(1, 2, 3, error="\x1b[2Jno\nimage"))
    outcome = idunno.ok("infer", "digits", str(images), "--output", str(tmp_path / "o"), "--max-errors", "1")
    assert outcome.err.splitlines()[-1].endswith("; 1x \\x1b[2Jno image")


def test_a_job_that_failed_still_leaves_what_it_has_and_ends_with_1(
    idunno: Terminal, images: Path, tmp_path: Path
) -> None:
    finishing(idunno, "failed", 5, 3, reason="task 1 failed 3 times: n1: out of memory")
    idunno.fake.world.outputs[""].append(OutputInfo(1, 3, 5, error="out of memory"))
    outcome = idunno("infer", "digits", str(images), "--output", str(tmp_path / "o"), "--json")
    assert outcome.status == 1
    assert (outcome.json["succeeded"], outcome.json["failed"], outcome.json["tasks"]) == (3, 2, 2)
    assert "(3 of 5 rows processed): task 1 failed 3 times: n1: out of memory" in outcome.error
    assert len((tmp_path / "o").read_text().splitlines()) == 5


@pytest.mark.parametrize("name", ["o.csv", "o.parquet", "o.jsonl"])
def test_what_was_written_during_a_job_that_is_cancelled_does_not_appear(
    idunno: Terminal, images: Path, tmp_path: Path, name: str
) -> None:
    finishing(idunno, "cancelled", 5, 3)
    idunno.fake.world.job_story[1:1] = [job_info("", "running", 5, done) for done in (1, 2, 3)]
    (tmp_path / "out").mkdir()
    (output := tmp_path / "out" / name).write_text("yesterday's")
    assert idunno("infer", "digits", str(images), "--output", str(output)).status == 1
    assert [(path, path.read_text()) for path in output.parent.iterdir()] == [(output, "yesterday's")]


@pytest.mark.slow
def test_a_job_that_stands_still_says_why(idunno: Terminal, images: Path) -> None:
    finishing(idunno, "success", 3, 3)
    stands = job_info("", "running", 3, 1, tasks=TaskCounts(ready=2), reason="model digits has failed: n1: no memory")
    works = job_info("", "running", 3, 2, tasks=TaskCounts(ready=1, waiting=1), reason="all 2 workers are busy")
    idunno.fake.world.job_story[1:1] = [stands, stands, works, works]
    told = ["no progress: model digits has failed: n1: no memory"]
    assert idunno.ok("infer", "digits", str(images)).err.splitlines()[1:] == told
    idunno.fake.world.jobs["j"] = job_info("j", "running", 3, 1)
    idunno.fake.world.job_story = [stands, stands, stands, works, job_info("j", "success", 3, 3)]
    assert idunno.ok("results", "j").err.splitlines() == told
    idunno.fake.world.jobs["j"] = job_info("j", "running", 3, 1)
    idunno.fake.world.job_story = [job_info("j", "failed", 3, 3, reason="1 task failed")]
    assert "waits" not in idunno("results", "j").err


def test_the_answer_of_one_query_is_printed(idunno: Terminal, images: Path) -> None:
    image = str(images / "1.png")
    finishing(idunno, "success", 1, 1)
    assert idunno.ok("infer", "digits", image).out == '{"query":0,"output":0}\n'
    finishing(idunno, "success", 1, 1)
    outcome = idunno.ok("infer", "digits", image, "--json")
    assert (outcome.json["answer"], outcome.out.count("\n")) == ({"query": 0, "output": 0}, 1)
    finishing(idunno, "success", 2, 2)
    assert idunno.ok("infer", "digits", image, "--json").json["answer"] is None


def test_results_go_to_standard_output_on_request(idunno: Terminal, images: Path) -> None:
    finishing(idunno, "success", 2, 2)
    outcome = idunno.ok("infer", "digits", str(images), "--output", "-")
    assert [json.loads(line)["output"] for line in outcome.out.splitlines()] == [0, 10]
    assert ": 2 of 2 rows succeeded" in outcome.err
    refused = idunno("infer", "digits", str(images), "--output", "-", "--json")
    assert (refused.status, "both write to standard output" in refused.error) == (2, True)


def test_several_images_are_one_job(idunno: Terminal, images: Path) -> None:
    (images / "2.png").write_bytes(b"png")
    (images / "a.csv").write_text("1,2\n")
    several = [str(images / name) for name in ("2.png", "1.png")]
    idunno.fake.world.models["digits"] = model("digits")
    idunno.ok("infer", "digits", *several, "--no-wait")
    assert idunno.fake.world.submitted[0].input_kind == "zip"
    for other in (str(images), str(images / "a.csv"), "sdfs:a.png"):
        refused = idunno("infer", "digits", *several, other)
        assert (refused.status, f"{other} is not a local image" in refused.error) == (2, True)
    assert idunno("infer", "digits").status == 2


def test_a_job_that_answered_nothing_failed_whatever_its_state_says(idunno: Terminal, images: Path) -> None:
    finishing(idunno, "success", 5, 5, errors=5)
    outcome = idunno("infer", "digits", str(images), "--max-errors", "5")
    assert (outcome.status, "0 of 5 rows succeeded" in outcome.out) == (1, True)
    assert outcome.error.endswith(": 5 of 5 rows failed: 5x is no image")


@pytest.mark.parametrize(("limit", "status"), [([], 1), (["--max-errors", "1"], 1), (["--max-errors", "40%"], 0)])
def test_the_limit_holds_on_a_cluster_that_stores_none(
    idunno: Terminal, images: Path, tmp_path: Path, limit: list[str], status: int
) -> None:
    finishing(idunno, "success", 5, 5, errors=2)
    outcome = idunno("infer", "digits", str(images), "--output", str(tmp_path / "o"), *limit)
    assert (outcome.status, len((tmp_path / "o").read_text().splitlines())) == (status, 5)


def test_how_an_input_was_read_is_said_once(idunno: Terminal, images: Path, tmp_path: Path) -> None:
    note = "the model names no columns: a, b were taken in this order"
    for more in ([], ["--json"], ["--output", str(tmp_path / "o")]):
        finishing(idunno, "success", 3, 3, note=note)
        outcome = idunno.ok("infer", "digits", str(images), *more)
        assert (outcome.err.count(note), outcome.out.count(note)) == (1, more == ["--json"])


def test_an_input_without_queries_is_said_to_be_empty(idunno: Terminal, images: Path) -> None:
    finishing(idunno, "success", 0, 0)
    outcome = idunno("infer", "digits", str(images))
    assert (outcome.status, "no rows" in outcome.err) == (0, True)


def test_results_say_what_failed_and_end_with_1_where_nothing_succeeded(idunno: Terminal, tmp_path: Path) -> None:
    world = idunno.fake.world
    for job, errors, status in (("some", 1, 0), ("none", 2, 1)):
        world.jobs[job] = job_info(job, "success", 2, 2, errors)
        world.outputs[job] = [part(idunno.fake, 0, 0, 2, errors=errors)]
        for more in ([], ["--json"], ["--output", str(tmp_path / "o")]):
            outcome = idunno("results", job, *more)
            assert outcome.status == status
            assert f"job {job}: {errors} of 2 rows failed: {errors}x is no image" in outcome.err
        assert len((tmp_path / "o").read_text().splitlines()) == 2


@pytest.mark.parametrize("done", [1, 0])
def test_results_of_a_cancelled_job_are_what_there_is(idunno: Terminal, done: int) -> None:
    idunno.fake.world.jobs["j"] = job_info("j", "cancelled", 4, done, reason="cancelled by ann")
    outcome = idunno("results", "j")
    assert (outcome.status, len(outcome.out.splitlines())) == (1, 4)
    assert f"job j cancelled ({done} of 4 rows processed): cancelled by ann" in outcome.err


def test_a_job_whose_results_could_not_be_written_is_not_begun(idunno: Terminal, images: Path, tmp_path: Path) -> None:
    for nowhere in (tmp_path / "gone" / "o", tmp_path):
        outcome = idunno("infer", "digits", str(images), "--output", str(nowhere))
        assert outcome.status == 1
        assert outcome.error.startswith(f"error: {nowhere}: ")
    assert idunno.asked == []


def test_infer_without_waiting_gives_the_job(idunno: Terminal, images: Path) -> None:
    idunno.fake.world.models["digits"] = model("digits")
    document = idunno.ok("infer", "digits", str(images), "--no-wait", "--json", "--batch-size", "8").json
    assert document["job"] == idunno.fake.world.submitted[0].job
    assert document["output"] is None
    assert idunno.fake.world.submitted[0].batch_size == 8
    job = idunno.ok("infer", "digits", str(images), "--no-wait").out.strip()
    assert job == idunno.fake.world.submitted[1].job
    assert idunno("infer", "digits", str(images), "--no-wait", "--output", "x").status == 2


def test_results_print_lines_an_array_or_the_names_of_files(idunno: Terminal, tmp_path: Path) -> None:
    world = idunno.fake.world
    world.jobs["j"] = job_info("j", "success", 4, 4)
    world.outputs["j"] = [part(idunno.fake, 1, 2, 4), part(idunno.fake, 0, 0, 2)]
    assert [json.loads(line)["output"] for line in idunno.ok("results", "j").out.splitlines()] == [0, 10, 20, 30]
    assert [row["query"] for row in idunno.ok("results", "j", "--json").json] == [0, 1, 2, 3]
    names = [".idunno/jobs/j/0", ".idunno/jobs/j/1"]
    assert idunno.ok("results", "j", "--list", "--json").json == names
    assert idunno.ok("results", "j", "--list").out.split() == names
    document = idunno.ok("results", "j", "--output", str(tmp_path / "o"), "--json").json
    assert (document["succeeded"], document["output"]) == (4, str(tmp_path / "o"))
    assert len((tmp_path / "o").read_text().splitlines()) == 4
    world.jobs["empty"], world.outputs["empty"] = job_info("empty", "success"), []
    assert idunno.ok("results", "empty", "--json").json == []


def test_jobs_are_listed_cancelled_and_forgotten(idunno: Terminal) -> None:
    idunno.fake.world.jobs["j"] = job_info("j", "running", 4, 2)
    (row,) = idunno.ok("jobs", "--all", "--json").json
    assert {"job", "client", "model", "state", "queries", "done", "tasks", "submitted", "finished"} <= set(row)
    assert set(row["tasks"]) == {"ready", "waiting", "success", "failed"}
    assert idunno.fake.world.asked("job.ls")[0].all is True
    assert idunno.ok("cancel", "j", "--json").json["state"] == "cancelled"
    idunno.fake.world.jobs["3f0c2a"] = job_info("3f0c2a9e", "success")
    assert idunno.ok("forget", "3f0c2a", "--json").json == {"job": "3f0c2a9e"}


@pytest.mark.parametrize("to_file", [False, True])
def test_a_job_whose_input_is_rejected_shows_only_the_cause(
    idunno: Terminal, images: Path, tmp_path: Path, to_file: bool
) -> None:
    finishing(idunno, "failed", 0, 0, reason="the model takes images")
    outcome = idunno("infer", "digits", str(images), *(["-o", str(tmp_path / "o")] if to_file else []))
    assert (outcome.status, outcome.out) == (1, "")
    assert outcome.error.endswith(" failed: the model takes images")
    assert "0 of 0" not in outcome.err


def test_the_options_of_a_job_reach_the_scheduler(idunno: Terminal, images: Path, tmp_path: Path) -> None:
    finishing(idunno, "success", 3, 3)
    idunno.ok("infer", "digits", str(images), "-o", str(tmp_path / "o.CSV"))
    given = [
        "--keep",
        'a,"b,c"',
        "--drop",
        'a,"b,c"',
        "--param",
        "k=2",
        "--param",
        "mode=a=b",
        "--column",
        "text",
        "--no-wait",
    ]
    idunno.ok("infer", "digits", str(images), *given)
    plain, chosen = idunno.fake.world.asked("job.submit")
    assert options.decode(plain.options) == options.Options(columnar=True)
    kept = ("a", "b,c")
    assert options.decode(chosen.options) == options.Options(
        {"k": 2, "mode": "a=b"}, "text", kept, False, True, drop=kept
    )
    assert (tmp_path / "o.CSV").read_text() == "query,output\n0,0\n1,10\n2,20\n"


def test_a_worker_of_0_8_0_refuses_the_options_unless_it_passes_the_same_columns() -> None:
    released = b'{"keep":["id"]}'
    assert options.decode(released) == options.Options(keep=("id",), drop=("id",))
    assert options.encode(options.decode(released)) == released
    assert options.encode(copying := options.Options(keep=("id",))) == b'{"drop":[],"keep":["id"]}'
    assert options.decode(options.encode(copying)) == copying


@pytest.mark.parametrize(
    "given", [["--keep", "id", "-o", "-"], ["--keep", "id", "--keep-all"], ["--param", "k"], ["--keep", "a,,b"]]
)
def test_options_that_would_be_lost_are_refused(idunno: Terminal, images: Path, given: list[str]) -> None:
    assert idunno("infer", "digits", str(images), *given).status == 2
    assert not idunno.fake.world.submitted
