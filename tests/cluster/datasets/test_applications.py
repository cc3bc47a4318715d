"""Jobs, dataset jobs and schedules of applications."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest

from idunno.base.errors import InvalidArgument

pytestmark = pytest.mark.cluster

MODELS = {
    "half": ("def predict(batch: np.ndarray):\n    return batch[:, 0] / 2", "x"),
    "sign": ("def predict(batch: np.ndarray):\n    return (batch[:, 0] > 0).astype(int)", "z"),
    "over": (
        "def predict(batch: list, top: float = 1):\n    return [top / x if x != 99 else os._exit(9) for x in batch]",
        "",
    ),
}
TABLE = pd.DataFrame({"id": [f"c{at}" for at in range(40)], "z": [1, -1] * 20, "x": np.arange(1.0, 41)})


@pytest.fixture(scope="module")
def client(located):
    client, root = located
    for name, (code, column) in MODELS.items():
        (root / name).mkdir()
        (root / name / "model.py").write_text(f"import os\nimport numpy as np\n{code}\n")
        settings = f'type = "float64"\ncolumns = ["{column}"]' if column else 'parameters = ["top"]'
        (root / name / "model.toml").write_text(settings)
        client.deploy(name, root / name)
    return client


def outputs(job):
    return [row.get("output", row.get("error")) for row in job.results()]


@pytest.mark.parametrize("stages", ["half over", "half+sign", "mean:half=3,sign=1 over", "sign 1:half,else:sign"])
def test_job_equals_requests(client, stages):
    client.set_application("app", stages.split())
    job = client.infer("app", TABLE, keep="id", batch_size=16)
    assert outputs(job) == client.predict("app", TABLE.to_dict("records")).outputs
    assert (job.info().model, list(job.to_pandas().id)) == ("app", list(TABLE.id))


def test_row_fails_alone_in_its_stage(client):
    client.set_application("app", ["half", "over"], latency_ms=0.001, default=-1)
    rows = [{"x": x} for x in (2, 4, "oops", 0, 8, 198, 16, 2)]
    found = outputs(client.infer("app", rows, params={"top": 8}, batch_size=4, max_errors=3))
    assert [found[at] for at in (0, 1, 4, 6, 7)] == [8, 4, 2, 1, 8]
    assert [found[at][:14] for at in (2, 3, 5)] == ["stage 1 (half)", "stage 2 (over)", "stage 2 (over)"]
    with pytest.raises(InvalidArgument, match=r"no parameter .*tip"):
        client.infer("app", rows, params={"tip": 8})
    with pytest.raises(InvalidArgument, match=r"stage 2 \(over\).*no contributions"):
        client.infer("app", rows, params={"contributions": True})


def test_split_does_not_depend_on_tasks(client):
    client.set_application("app", ["half=3,sign=1"])
    one, other = (outputs(client.infer("app", TABLE.assign(z=0), batch_size=size)) for size in (7, 40))
    assert one == other
    assert 9 <= one.count(0) <= 11


def test_dataset_is_scored_again_when_a_stage_or_version_changes(client, lake):
    table = pd.DataFrame(np.random.default_rng(0).normal(size=(12_000, 4)), columns=["x", "a", "z", "b"])
    lake.put("a.parquet", table)  # so large that only the needed columns are copied
    lake.put("empty.parquet", table[:0])
    client.set_application("app", ["half+sign"])
    assert lake.run("app").scored == 2
    assert list(lake.table().half) == list(table.x / 2)
    assert list(lake.table().sign) == list(table.z > 0)
    client.set_application("app", ["half+sign"], cache_s=5)
    assert lake.run("app").unchanged == 2
    client.set_application("app", ["sign", "1:half,else:sign"])
    assert lake.run("app").scored == 2
    client.deploy("half", lake.folder.parent / "half")
    assert lake.run("app").scored == 2
    assert list(lake.table().model_version) == list(1 + (table.z > 0))


def test_plain_wrapper_keeps_the_parts_of_its_model(client, lake):
    lake.put("a.csv", TABLE)
    lake.run("half", keep="id")
    client.set_application("half", ["half"], latency_ms=50)
    assert lake.run("app:half", keep="id").unchanged == 1
    client.set_application("half", ["half", "over"])
    assert lake.run("app:half", keep="id").scored == 1
    assert lake.info.model == "app:half"
    assert lake.table()[["id", "output"]].equals(TABLE[["id"]].assign(output=2 / TABLE.x))
    client.remove_application("half")


def test_schedule_is_declared_with_its_application_and_named_by_removals(client, lake):
    lake.put("a.csv", TABLE)
    (file := lake.folder / "cluster.toml").write_text(
        '[applications.both]\nstages = ["half+sign"]\n[schedules.yearly]\nmodel = "both"\ncron = "0 2 29 2 *"\n'
        f'input = "file://{lake.input}/"\noutput = "file://{lake.output}/"\n'
    )
    client.apply(file)
    assert client.wait(client.run_schedule("yearly")).done == 40
    assert client.undeploy("sign", dry_run=True).schedules == ["yearly"]
    assert "\n[schedules.yearly]" in client.export(models=lake.folder / "models")
    client.remove_application("both", told=(told := []).append)
    assert "schedule yearly will now fail" in told[0]
    client.remove_schedule("yearly")


def test_job_of_a_shared_name_runs_the_model(client):
    client.set_application("half", ["half"], latency_ms=500)
    assert "app:half" not in client.infer("half", TABLE).wait().note
    client.set_application("half", ["half", "over"])
    for name, expected in (("half", TABLE.x / 2), ("app:half", 2 / TABLE.x)):
        client.track(name, "regression")
        job = client.infer(name, TABLE, keep="id").wait()
        assert (job.model, outputs(job), "app:half" in job.note) == (name, list(expected), name == "half")
        assert client.feedback(name, TABLE[["id"]].assign(label=1.0)).matched == 40
    with pytest.raises(InvalidArgument, match="ran the application app:half"):
        client.feedback("half", TABLE[["id"]].assign(label=1.0), job=job)
    assert client.predict("app:half", TABLE).outputs == client.predict("half", TABLE).outputs == outputs(job)
    client.remove_application("half")


def test_exported_single_module_is_applied_without_a_change(lake):
    lake.deploy("named")
    lake.client.export(file := lake.folder / "cluster.toml", models=lake.folder / "models")
    assert "named" not in [change.name for change in lake.client.apply(file, dry_run=True)]


def test_schedules_of_a_shared_name_are_told_apart(client, lake):
    client.set_application("half", ["half", "over"])
    for name, model in (("bare", "half"), ("front", "app:half")):
        client.add_schedule(name, model, f"sdfs:{name}/in/", output=f"sdfs:{name}/out/", cron="0 2 29 2 *")
    assert client.undeploy("over", dry_run=True).schedules == ["front"]
    assert "\n[schedules.front]" in client.export(file := lake.folder / "cluster.toml", models=lake.folder / "models")
    client.remove_application("half", told=(told := []).append)
    assert "schedule front will now fail" in told[0]
    client.remove_schedule("front")
    assert "front" in [change.name for change in client.apply(file, dry_run=True)]
    client.remove_schedule("bare")
