# The same cluster for programs without asyncio.
from __future__ import annotations

import copy
import dataclasses
import inspect
import threading
from collections.abc import Coroutine
from io import BytesIO
from typing import Any

import pandas
import pytest

from idunno.base.errors import Conflict, NotFound, Unavailable
from idunno.client import api, sync
from idunno.grep.messages import Line
from tests.support.fake_cluster import FakeCluster, job_info, model
from tests.support.fake_jobs import part


def test_files_and_results_without_asyncio() -> None:
    fake = FakeCluster()
    fake.world.jobs["j"] = job_info("j", "success", 3, 3)
    fake.world.outputs["j"] = [part(fake, 0, 0, 3)]
    with sync._connect(fake.connect) as cluster:
        cluster.put(BytesIO(b"hello"), "a")
        target = BytesIO()
        cluster.get("a", target)
        assert target.getvalue() == b"hello"
        assert [row["output"] for row in cluster.results("j")] == [0, 10, 20]
        with pytest.raises(NotFound):
            cluster.versions("gone")
    assert not [thread for thread in threading.enumerate() if thread.name == "idunno-client"]


def test_a_job_is_followed_from_its_array_to_its_results() -> None:
    fake = FakeCluster()
    fake.world.models["digits"] = model("digits")
    with sync._connect(fake.connect) as cluster:
        job = cluster.infer("digits", [[1.0], [2.0]], batch_size=64)
        fake.world.jobs[job.id] = job_info(job.id, "success", 2, 2)
        fake.world.outputs[job.id] = [part(fake, 0, 0, 2)]
        assert job.wait().state == "success"
        assert [row["query"] for row in job.results()] == [0, 1]
        assert [row["query"] for row in job.wait().results()] == [0, 1]
        assert [row["query"] for row in cluster.wait(job).results()] == [0, 1]
        with pytest.raises(Conflict, match=r"use cluster\.results\("):
            copy.copy(job.wait()).results()
        assert cluster.wait(job).state == cluster.job(job).state == "success"
        assert cluster.forget(job) == job.id  # type: ignore[arg-type]
        assert [asked.job for asked in fake.world.asked("job.forget")] == [job.id]


def test_results_left_half_way_do_not_outlive_the_connection() -> None:
    fake = FakeCluster()
    fake.world.jobs["j"] = job_info("j", "success", 50, 50)
    fake.world.outputs["j"] = [part(fake, i, i, i + 1) for i in range(50)]
    cluster = sync._connect(fake.connect)
    rows = cluster.results("j")
    assert next(rows)["query"] == 0
    cluster.close()
    del rows
    with pytest.raises(RuntimeError, match="closed"):
        cluster.ls()


@pytest.mark.parametrize("of_job", [False, True])
def test_results_do_not_cost_a_turn_of_the_loop_each(monkeypatch: pytest.MonkeyPatch, of_job: bool) -> None:
    fake, turns = FakeCluster(), list[object]()
    fake.world.models["digits"] = model("digits")
    with sync._connect(fake.connect) as cluster:
        job = cluster.infer("digits", [[1.0]])
        fake.world.jobs[job.id] = job_info(job.id, "failed", 5000, 3000)
        fake.world.outputs[job.id] = [part(fake, 0, 0, 3000)]
        run = cluster._thread.run

        def counted(work: Coroutine[Any, Any, Any]) -> Any:
            turns.append(work)
            return run(work)

        monkeypatch.setattr(cluster._thread, "run", counted)
        rows = job.results(check=False) if of_job else cluster.results(job.id, check=False)
        assert [row["query"] for row in rows] == list(range(5000))
    assert len(turns) < 10


def test_a_connection_that_fails_leaves_no_thread() -> None:
    fake = FakeCluster(1)
    fake.world.down = {"n1"}
    with pytest.raises(Unavailable):
        sync._connect(fake.connect)
    assert not [thread for thread in threading.enumerate() if thread.name == "idunno-client"]


@pytest.mark.parametrize(("mirror", "original"), [(sync.Cluster, api.Cluster), (sync.Job, api.Job)])
def test_every_method_is_mirrored_with_the_same_arguments(mirror: type, original: type) -> None:
    for name, method in inspect.getmembers(original, inspect.isfunction):
        if name.startswith("_") or name == "result_lines":  # lines are for the command line
            continue
        twin = getattr(mirror, name)
        assert list(inspect.signature(twin).parameters) == list(inspect.signature(method).parameters), name


def test_a_cluster_and_a_job_say_what_they_are_without_asking() -> None:
    fake = FakeCluster()
    fake.world.models["digits"] = model("digits")
    cluster = sync._connect(fake.connect)
    assert repr(cluster) == "<Cluster 2 nodes>"
    cluster.members()
    assert repr(cluster) == "<Cluster 2 nodes, 1 active, scheduler n1>"
    job = cluster.infer("digits", [[1.0], [2.0]])
    assert repr(job) == f"<Job {job.id[:8]} planning>"
    fake.world.jobs[job.id] = job_info(job.id, "success", 2, 2)
    fake.world.outputs[job.id] = [part(fake, 0, 0, 2)]
    asked = len(fake.world.requests)
    assert repr(job) == f"<Job {job.id[:8]} planning>"
    assert len(fake.world.requests) == asked
    assert len(list(job.results())) == 2
    assert repr(job) == f"<Job {job.id[:8]} success 2/2>"
    cluster.close()
    assert repr(cluster) == "<Cluster closed>"
    assert repr(job) == f"<Job {job.id[:8]} success 2/2>"


def test_what_methods_return_converts_to_tables_and_dicts() -> None:
    fake = FakeCluster()
    fake.world.log_lines = [Line("n1", "node.jsonl", 7, "a leader"), Line("n2", "node.jsonl", 9, "the leader")]
    with sync._connect(fake.connect) as cluster:
        assert list(pandas.DataFrame(cluster.members())["state"]) == ["active", "failed"]
        assert dataclasses.asdict(cluster.status())["scheduler"] == "n1"
        assert list(pandas.DataFrame(cluster.grep("leader"))["text"]) == ["a leader", "the leader"]


def test_a_search_gives_its_lines_unless_somebody_hears_them() -> None:
    fake = FakeCluster()
    fake.world.log_lines = [Line("n1", "node.jsonl", 7, "a leader")]
    with sync._connect(fake.connect) as cluster:
        found = cluster.grep("leader")
        assert [line.text for line in found] == ["a leader"]
        assert (len(found), found.counts, found.unreachable) == (1, {"n1": 1}, {"n2": "no answer within 5 s"})
        heard: list[Line] = []
        assert cluster.grep("leader", heard.extend).counts == {"n1": 1}
        assert heard == found.matches
