"""What jobs leave on the disks, and models that are deployed from there."""

from __future__ import annotations

import pytest

import idunno
from tests.cluster.harness import Cluster, CommandFailed, free_ports, until

MODEL = "def load(folder):\n    pass\n\ndef predict(batch):\n    return [{} for _ in batch]\n"


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster:
        cluster.command("deploy", "echo", "example:echo")
        yield cluster


@pytest.fixture
def client(cluster):
    with idunno.connect(str(cluster.directory)) as client:
        yield client


@pytest.mark.parametrize("rows", [2_000, 2])
def test_input_leaves_the_disk_and_is_still_protected(cluster, client, tmp_path, rows):
    table = tmp_path / "rows.csv"
    table.write_text("id,text\n" + "".join(f"c{row},{row}\n" for row in range(rows)))
    job = client.infer("echo", table, keep="id", retain="2d")
    assert job.wait().reason == ""
    stored = job.info().stored_bytes
    assert stored == sum(row.size for row in client.ls(f".idunno/jobs/{job.id}/output/"))
    assert cluster.json("status")["stored_bytes"]["jobs"] == cluster.json("jobs")[0]["stored_bytes"] == stored
    assert len(job.to_pandas()["id"]) == rows
    with pytest.raises(idunno.InvalidArgument, match="overwrite the input"):
        client.save_results(job.id, table)
    with pytest.raises(idunno.NotFound, match="was dropped"):
        client.get(f".idunno/jobs/{job.id}/input", tmp_path / "copy")
    if rows > 2:  # a small content has no block that could be freed
        until(lambda: not any(cluster.directory.glob("n1/cache/*/*input.csv")), "the cache drops it")
    assert client.retention(job=job) == 2 * 86_400
    assert client.forget_older_than("1h").jobs == 0
    with pytest.raises(CommandFailed, match="--yes"):
        cluster.command("forget", "--older-than", "1ms", "--all")
    assert cluster.json("forget", "--older-than", "1ms") == {"jobs": 1, "stored_bytes": stored}


def test_runs_of_a_schedule_get_its_retention(client):
    client.put(b"text\n1\n", "in/a.csv")
    client.add_schedule("nightly", "echo", "sdfs:in/", output="sdfs:out/", cron="@yearly", retain="3d")
    assert 'retain = "3d"' in client.export()
    job = client.wait(client.run_schedule("nightly").job).job
    assert client.retention(job=job) == 3 * 86_400
    client.forget(job)


def test_stored_file_or_folder_is_deployed_with_what_it_imports(client):
    client.put(b"ANSWER = 7\n", "m/answers.py")
    client.put(("import answers\n" + MODEL.format("answers.ANSWER")).encode(), "m/model.py")
    for source in ("sdfs:m/model.py", "sdfs:m"):
        assert client.deploy("stored", source).source == source
        assert client.predict("stored", [1]).outputs == [7]
    with pytest.raises(idunno.NotFound, match="no stored file"):
        client.deploy("stored", "sdfs:m/mod")


def test_local_canary_is_neither_restarted_nor_tried_again(cluster, client, tmp_path):
    file = tmp_path / "cluster.toml"
    file.write_text('[models.m]\npath = "m.py"\ncanary = 10\nstrict = true\nrule = "accuracy=2%"\ntrack = "regression"')
    for answer in (1, 2):
        (tmp_path / "m.py").write_text(MODEL.format(answer))
        assert client.apply(file)
    assert cluster.json("apply", str(file))["unchanged"] == ["model m: m.py is in a rollout as version 2"]
    client.rollback("m")
    assert client.apply(file) == []
    assert client.predict("m", [0]).outputs == [1]


def test_backup_needs_no_input_that_is_or_will_be_dropped(cluster, client, tmp_path):
    finished = client.infer("echo", [{"x": row} for row in range(2_000)]).wait()
    cluster.command("pause", "n1")
    waiting = client.infer("echo", [{"y": row} for row in range(2_000)])
    backup = client.snapshot(tmp_path / "backup")
    cluster.command("resume", "n1")
    for job in (finished, waiting.wait()):
        client.forget(job.job)
    assert backup.block_bytes <= finished.stored_bytes
    listen = f"127.0.0.1:{free_ports(1)}"
    restored = cluster.json("restore", backup.location, "--dir", str(tmp_path / "new"), "--listen", listen)
    assert (restored["versions_lost"], restored["jobs_cancelled"]) == (0, 1)
