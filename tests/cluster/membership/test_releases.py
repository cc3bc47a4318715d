# Two releases in one cluster of real processes: node by node to the new one, one back, each side
# leading; then `idunno upgrade`. A job of the old client is unfinished all that time.
#
# The old releases are taken from the repository's history: the previous one, and 0.3.0 or the
# commit that IDUNNO_OLD_COMMIT names.
from __future__ import annotations

import itertools
import json
import os
import shutil
from pathlib import Path

import pytest

import idunno
from idunno.base.version import OLDEST_PEER, VERSION
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION, STATE_MACHINE_VERSION_FLOOR
from tests.cluster.harness import TOP, listens, until
from tests.cluster.membership.old_releases import PREVIOUS, PREVIOUS_COMMIT, Mixed, old_release

pytestmark = pytest.mark.cluster

FIRST_COMMIT = "c815427"
"""Release 0.1.0, which stored no signatures."""
OLDER_COMMIT = "e2d7df0b92ba45f2e80e6052129584cd559bb794"
"""Release 0.3.0, of state machine version 6."""
assert STATE_MACHINE_VERSION <= 12, "a new machine version: PREVIOUS is another one now"

ROWS = 300 * max(1, (os.cpu_count() or 1) // 3)  # in proportion to the slots of a node
STREAM = """
def predict(batch: list):
    return [1 / row for row in batch]

def stream(row, *, times=1):
    yield from [row] * times
"""
MODEL = "import time\n\ndef predict(batch):\n    time.sleep(0.05)\n    return batch[:, 0] * 2\n"
STAGES = {  # the first returns float32, which the second must get alike from both releases
    "double": (MODEL, 'type = "float32"\ncolumns = ["x", "z"]'),
    "third": ("def predict(batch: list):\n    return [value / 3 for value in batch]\n", ""),
}
DATASET = ("double", "sdfs:rows/", "--output", "sdfs:scores/")


def on_all_nodes(cluster: Mixed, verb: str) -> None:
    with idunno.connect(cluster.directory) as client:
        for name in cluster.names():
            getattr(client, verb)(name)


def begin_job(cluster: Mixed, folder: Path) -> str:
    """By the old client."""
    (folder / "double.py").write_text(MODEL)
    (folder / "rows.csv").write_text("x,z\n" + "".join(f"{row},0\n" for row in range(ROWS)))
    cluster.old_command("deploy", "double", str(folder / "double.py"))
    for name in cluster.names():
        cluster.old_command("pause", name)
    words = ("infer", "double", str(folder / "rows.csv"), "--batch-size", "2", "--no-wait", "--json")
    return json.loads(cluster.old_command(*words))["job"]


def advance(cluster: Mixed, job: str, worker: str) -> None:
    """By a few tasks. Otherwise all nodes are paused, so that it lasts through the upgrade."""
    with idunno.connect(cluster.directory) as client:
        done = client.job(job).done
        client.resume(worker)
        until(lambda: (info := client.job(job)).done > done or info.finished, f"a task on {worker}", timeout_s=60)
        client.pause(worker)
        assert client.job(job).state == "running", client.job(job).reason


def new_commands(lake: Path) -> list[tuple[str, ...]]:
    return [
        ("location", "add", f"file://{lake}/", "--write", f"file://{lake}/"),
        ("schedule", "add", "yearly", *DATASET[:-1], f"file://{lake}/scores/", "--cron", "@yearly"),
        ("infer", *DATASET, "--no-wait"),
    ]


def check_jobs_after_upgrade(cluster: Mixed, lake: Path, job: str) -> None:
    with idunno.connect(cluster.directory, timeout_s=120) as client:
        client.put(lake.parent / "rows.csv", "rows/a.csv")
        for words in new_commands(lake):
            cluster.look(*words)
        client.run_schedule("yearly")
        jobs = [info.job for info in client.jobs()]
        assert [row["job"] for row in json.loads(cluster.old_command("jobs", "--json"))] == jobs
        assert "scheduler" in cluster.old_command("status")
        on_all_nodes(cluster, "resume")
        assert [client.wait(started).state for started in jobs] == ["success"] * 3
        assert cluster.old_command("jobs").count("success") == 3
        assert [row["output"] for row in client.results(job)] == list(range(0, 2 * ROWS, 2))
    assert (lake / "scores" / "_SUCCESS").exists()


def check_both_clients(cluster: Mixed, releases: list[str]) -> None:
    for name in ("n1", "n3"):
        where = str(cluster.directory / name)
        assert [row["version"] for row in cluster.json("members", where=where)] == releases
        assert cluster.json("predict", "double", "[4, 0]", where=where)["outputs"] == [8]
        assert json.loads(cluster.old_command("predict", "double", "[4, 0]", "--json", "--cluster", where))[
            "outputs"
        ] == [8]
        with idunno.connect(where) as client:
            found = {one.check: one.level for one in client.check()}
        assert (found["nodes"], found["versions"]) == ("ok", "warning")


def check_requests_across_releases(cluster: Mixed, folder: Path) -> None:
    """Each model has one worker, so the other gateways must forward to it. Only n3 is old."""
    (folder / "repeat.py").write_text(STREAM)
    with idunno.connect(cluster.directory) as client:
        models = {client.deploy(name, folder / "repeat.py", workers=1).workers[0].node: name for name in "abc"}
    assert {"n3"} < models.keys()
    for gateway in ("n1", "n3"):
        with idunno.connect(cluster.directory / gateway) as client:
            for model in models.values():
                assert list(client.stream(model, "a", params={"times": 3})) == ["a"] * 3
                with pytest.raises(idunno.IdunnoError) as refused:
                    client.predict(model, [1, 0, 2])
                assert refused.value.bad_row[0] == 1


def test_nodes_and_clients_of_the_previous_release_run_beside_this_one(tmp_path: Path) -> None:
    old = old_release(PREVIOUS_COMMIT)
    lake = tmp_path.resolve() / "lake"
    lake.mkdir()
    with Mixed(3, old) as cluster:
        job = begin_job(cluster, tmp_path)
        cluster.restart("n1", TOP)
        cluster.led_by(["n2", "n3"], TOP)
        advance(cluster, job, "n1")
        cluster.restart("n2", TOP)
        cluster.led_by(["n1", "n2"], old)
        advance(cluster, job, "n3")
        check_jobs_after_upgrade(cluster, lake, job)  # both releases have these
        with idunno.connect(
            cluster.directory / "n1"
        ) as client:  # the old node must be able to read this deploy in the log
            client.deploy("double", tmp_path / "double.py", workers=3, must_answer=True)
        check_both_clients(cluster, [VERSION, VERSION, PREVIOUS])
        check_requests_across_releases(cluster, tmp_path)
        cluster.restart("n2", old)  # and back
        cluster.led_by(["n2", "n3"], TOP)
        check_both_clients(cluster, [VERSION, PREVIOUS, PREVIOUS])
        for name in ("n2", "n3"):
            cluster.restart(name, TOP)
        assert cluster.json("upgrade")["version"] == STATE_MACHINE_VERSION
        assert json.loads(cluster.old_command("predict", "double", "[4, 0]", "--json"))["outputs"] == [8]
        (tmp_path / "broken.py").write_text("def predict(batch):\n    return batch[:, 7]\n")
        with idunno.connect(cluster.directory) as client, pytest.raises(idunno.ModelFailed):
            client.deploy("double", tmp_path / "broken.py", must_answer=True)


def run_on(cluster: Mixed, model: str, source: Path, output: Path | None, workers: list[str]) -> object:
    """The results of a job, or with `output` the parts of a dataset job. The first worker plans it
    and runs some tasks, and the last one finishes it."""
    with idunno.connect(cluster.directory, timeout_s=120) as client:
        if output is None:
            job = client.infer(model, source, keep="id", batch_size=15, max_errors=1)
        else:
            job = client.infer(
                model, f"file://{source}", output=f"file://{output}/", keep="id", batch_size=15, max_errors=1
            )
        for worker in workers[:-1]:
            advance(cluster, job.info().job, worker)
        client.resume(workers[-1])
        info = job.wait()
        client.pause(workers[-1])
        assert (info.state, info.done, info.errors) == ("success", ROWS, 1), info.reason
        if output is None:
            return list(job.results())
        return {part.name: part.read_bytes() for part in output.glob("*.parquet")}


def test_workers_of_both_releases_share_all_four_kinds_of_task(tmp_path: Path) -> None:
    old, lake = old_release(PREVIOUS_COMMIT), tmp_path.resolve() / "lake"
    lake.mkdir()
    source, outputs = lake / "rows.csv", (lake / f"out{number}" for number in itertools.count())
    source.write_text("id,x,z\n" + "".join(f"c{row},{'oops' if row == 99 else row / 7},0\n" for row in range(ROWS)))

    def run_all(*workers: str) -> list[object]:
        kinds = [(model, output) for model in ("double", "chain") for output in (None, next(outputs))]
        found = [run_on(cluster, model, source, output, list(workers)) for model, output in kinds]
        assert all(found)
        return found

    with Mixed(3, old) as cluster:
        for name, (code, settings) in STAGES.items():
            (tmp_path / name).mkdir()
            (tmp_path / name / "model.py").write_text(code)
            (tmp_path / name / "model.toml").write_text(f"batch = true\n{settings}")
            cluster.old_command("deploy", name, str(tmp_path / name), "--workers", "3")
        cluster.old_command("app", "set", "chain", *STAGES)
        cluster.old_command(*new_commands(lake)[0])
        on_all_nodes(cluster, "pause")
        expected = run_all("n3")
        cluster.restart("n1", TOP)
        cluster.led_by(["n2", "n3"], TOP)
        assert run_all("n1", "n3") == expected  # an old leader and an old worker get new plans
        cluster.restart("n2", TOP)
        cluster.led_by(["n1", "n2"], old)
        assert run_all("n3", "n1") == expected


def test_an_older_release_is_refused_and_its_cluster_reaches_the_floor_by_itself(tmp_path: Path) -> None:
    lake = tmp_path.resolve() / "lake"
    lake.mkdir()
    (tmp_path / "large").write_bytes(content := os.urandom(3_000_000))
    with Mixed(3, old_release(os.environ.get("IDUNNO_OLD_COMMIT", OLDER_COMMIT))) as cluster:
        cluster.old_command("put", str(tmp_path / "large"), "large")
        with pytest.raises(idunno.Incompatible, match=OLDEST_PEER), idunno.connect(cluster.directory) as client:
            client.ls()

        cluster.stop("n1")
        cluster.start_node("n1", TOP)  # it must not raise the version under the others
        output = cluster.directory / "n1" / "logs" / "stderr.log"
        until(lambda: OLDEST_PEER in output.read_text() and "n1" not in cluster.living(), "its refusal to run")
        cluster.start_node("n1", cluster.old)  # the way back
        until(lambda: listens(cluster.directory / "n1"), "its return")
        job = begin_job(cluster, tmp_path)

        cluster.restart_all(old_release(PREVIOUS_COMMIT))  # and its operator omits `idunno upgrade`
        assert cluster.json("status")["machine_version"] < STATE_MACHINE_VERSION_FLOOR
        follower = min(set(cluster.names()) - {cluster.scheduler()})
        cluster.restart(follower, TOP)
        assert cluster.json("status")["machine_version"] == STATE_MACHINE_VERSION_FLOOR
        with pytest.raises(AssertionError, match=OLDEST_PEER):
            cluster.old_command("ls", "--cluster", str(cluster.directory / follower))

        cluster.old = old_release(PREVIOUS_COMMIT)
        check_jobs_after_upgrade(cluster, lake, job)
        cluster.command("get", "large", str(tmp_path / "back"))
        assert (tmp_path / "back").read_bytes() == content


def test_an_image_model_of_the_first_release_keeps_its_preprocessing_but_a_new_deploy_declares_it(
    tmp_path: Path,
) -> None:
    model, seven = shutil.copy(TOP / "examples/digits/digits.onnx", tmp_path), TOP / "examples/digits/seven.png"
    with Mixed(1, old_release(FIRST_COMMIT)) as cluster:
        cluster.old_command("deploy", "stored", model)
        cluster.restart("n1", TOP)
        with idunno.connect(cluster.directory) as client:
            client.upgrade()
            client.deploy("declared", model, options={"image": "0..1"})
            assert client.predict("stored", seven).outputs == client.predict("declared", seven).outputs
            client.deploy("undeclared", model)
            with pytest.raises(idunno.InvalidArgument):
                client.predict("undeclared", seven)
