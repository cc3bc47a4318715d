"""What later nights say about their files: notes, row errors and emptied inputs."""

from __future__ import annotations

import gzip

import joblib
import pandas as pd
import pytest
from sklearn.compose import make_column_transformer
from sklearn.linear_model import LinearRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder

import idunno
from idunno.scheduler.api.calls import OUTPUTS, JobRequest, Submit

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def plans(located):
    client, root = located
    for job in client.jobs():  # `status` would sum up the warnings of other modules with ours
        if job.state == "success":
            client.forget(job.job)
    steps = make_column_transformer((OneHotEncoder(handle_unknown="ignore"), ["plan"]), remainder="passthrough")
    known = pd.DataFrame({"x": [1.0, 2.0], "plan": ["free", "paid"]})
    (root / "plans").mkdir()
    (root / "plans/requirements.txt").touch()
    joblib.dump(make_pipeline(steps, LinearRegression()).fit(known, [1, 2]), root / "plans/model.joblib")
    client.deploy("plans", root / "plans")
    client.set_application("offers", ["plans"])


@pytest.mark.parametrize("model", ["plans", "offers"])
def test_late_categories_and_escaped_cells_of_a_later_night_are_counted(lake, plans, model):
    def night(name, cells, key="a"):
        lake.put(name, {"id": key, "x": 1.0, "plan": cells})
        return lake.run(model, keep="id", format="csv").notes

    assert not night("a.parquet", ["free", "paid"])
    lake.put("b.parquet", {"id": "a", "x": 1.0, "plan": ["free"] * 40_000 + ["gold"] * 5})
    new, escaped = night("c.parquet", ["tier; 1", "free"], "=shop")
    assert (new.count, new.examples, new.is_warning) == (6, ["b.parquet", "c.parquet"], True)
    assert (escaped.count, escaped.is_warning, "--no-escape-formulas" in escaped.text) == (2, False, True)
    assert lake.run(model, keep="id", format="csv").notes == [new, escaped]
    assert any("c.parquet" in one.why for one in lake.client.status().attention)
    assert not night("d.parquet", ["free"])
    assert not any("c.parquet" in one.why for one in lake.client.status().attention)
    assert lake.manifest()["notes"].keys() == {new.cause, escaped.cause}


def test_too_many_errors_of_one_night_fail_every_run_until_they_are_corrected(lake):
    lake.put("a.csv", {"x": range(1000), "z": 0})
    lake.run(max_errors=0)
    lake.put("b.csv", b"x,z\n1,0\noops,0\n3,0\n4,0\n")
    for limit in ("10%", "10%", 0):
        report = lake.run(max_errors=limit, state="failed")
        assert (report.row_errors, report.notes[0].examples, "_SUCCESS" in lake.files()) == (1, ["b.csv"], False)
    lake.run(max_errors="25%")
    before = lake.files()
    assert (lake.run(max_errors=0).row_errors, lake.files()) == (1, before)
    (lake.input / "a.csv").unlink()
    assert lake.run(max_errors=0).deleted
    lake.put("b.csv", {"x": [1, 2], "z": 0})
    assert not lake.run(max_errors=0).notes
    assert "_SUCCESS" in lake.files()


@pytest.mark.parametrize(
    ("suffix", "nothing"),
    [("csv", b""), ("csv", b"x,z\n"), ("csv.gz", gzip.compress(b"", mtime=0)), ("parquet", {"x": [], "z": []})],
    ids=["no bytes", "header", "gzip", "footer"],
)
def test_an_emptied_table_keeps_its_results_until_it_is_deleted(lake, suffix, nothing):
    lake.put(f"always-empty.{suffix}", nothing)
    for name in "ab":
        lake.put(f"{name}.{suffix}", {"x": range(4), "z": 0})
    lake.run(batch_size=2)
    lake.put(f"b.{suffix}", nothing)
    for options in ({}, {"batch_size": 1}, {"all": True}):
        assert [one.file for one in lake.run(state="failed", **options).failed_files] == [f"b.{suffix}"]
        assert len(lake.table()) == 8
    (lake.input / f"b.{suffix}").unlink()
    lake.run()
    assert len(lake.table()) == 4


def test_an_emptied_file_of_a_group_keeps_its_row_until_it_is_restored(lake):
    for name in "ab":
        lake.put(f"{name}.txt", b"text")
    lake.run("length")
    before = lake.table()
    lake.put("b.txt", b"")
    for _ in range(2):
        assert "b.txt" in lake.run("length", state="failed").failed_files[0].error
        assert lake.table().equals(before)
    lake.put("b.txt", b"back")
    lake.run("length")


def test_an_ordinary_job_has_the_same_row_errors_with_tasks_of_one_row(lake):
    lake.deploy("inverse")
    info = lake.client.infer("inverse", [{"x": x} for x in (0, 0, 1, 2, 0)], batch_size=1, max_errors=3).wait()
    assert (info.state, info.errors) == ("success", 3)
    assert lake.client.infer("inverse", [{"x": 0}] * 2, batch_size=1).wait(check=False).state == "failed"


def test_a_failed_row_fails_an_ordinary_job_which_keeps_its_results(lake):
    lake.deploy("inverse")
    job, path = lake.client.infer("inverse", [{"x": x} for x in (1, 0, 2)], max_errors="33%"), lake.folder / "out.csv"
    for call in (job.wait, job.to_pandas, job.to_arrow, lambda: list(job.results()), lambda: job.save(path)):
        with pytest.raises(idunno.ModelFailed, match="--max-errors"):
            call()
    assert (job.info().state, len(path.read_text().splitlines())) == ("failed", 4)
    assert list(job.to_pandas(check=False).error.notna()) == [False, True, False]


def test_python_raises_for_failed_rows_if_the_cluster_stores_no_limit(lake, monkeypatch):
    monkeypatch.setattr(
        "idunno.client.jobs.jobs.Submit", lambda *given, max_errors, **more: Submit(*given, **more, max_errors="")
    )
    lake.deploy("inverse")
    job = lake.client.infer("inverse", [{"x": x} for x in (1, 0, 2)])
    for call in (job.wait, job.to_pandas, lambda: list(lake.client.results(job.id))):
        with pytest.raises(idunno.ModelFailed, match="--max-errors"):
            call()
    assert job.info().state == "success"


def test_a_client_of_0_8_0_can_read_the_options_of_a_job_that_keeps_columns(lake):
    lake.deploy("inverse")
    job, client = lake.client.infer("inverse", [{"id": "a", "x": 1}], keep="id"), lake.client
    response = client._thread.run(client._original._call(OUTPUTS, JobRequest(job.id, columnar=True)))
    assert (response.options, list(job.to_pandas().id)) == (b'{"columnar":true,"keep":["id"]}', ["a"])
