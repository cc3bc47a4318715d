# A real cluster is backed up to a real bucket and to a folder, and restored from them alone.
from __future__ import annotations

import json
import random
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import idunno
from idunno.client.admin.archive import Archive
from idunno.coordinator.backup_contents import contents_of
from idunno.node.admin.restore import read_backup
from idunno.node.admin.survivors import blocks_of, small_wanted
from idunno.sdfs.core.block_id import block_id
from tests.cluster.harness import DIGITS, Cluster, CommandFailed, until

pytestmark = pytest.mark.cluster

MIB = 1024 * 1024
FIRST, SECOND, DELETED = (random.Random(size).randbytes(size) for size in (8 * MIB + 10, 50_000, 9_000))


@pytest.fixture(scope="module")
def old():
    with Cluster(1) as cluster, idunno.connect(cluster.directory) as client:
        for content in (FIRST, SECOND, b"small"):
            client.put(content, "data")
        client.put(DELETED, "deleted")
        client.delete("deleted")
        client.deploy("digits", DIGITS / "digits.onnx")
        client.set_application("reader", ["digits"])
        cluster.client, cluster.finished = client, client.infer("digits", DIGITS / "digits.zip").wait()
        yield cluster


def block_path(top, content):
    block = block_id(content)
    return top / "blocks" / block[:2] / block


def restored(old, source, directory, *words):
    command = ("restore", str(source), "--dir", str(directory), "--listen", "127.0.0.1:960", "--json", *words)
    return json.loads(old.look(*command))


def test_a_cluster_is_restored_from_the_bucket_alone(old, s3):
    taken = json.loads(old.look("snapshot", s3.url, "--json"))
    assert taken["copied_bytes"] == taken["block_bytes"] > len(FIRST)
    assert taken["location"].startswith(f"{s3.url}/snapshots/")
    old.client.put(SECOND[::-1], "later")
    assert old.client.snapshot(s3.url).copied_bytes == len(SECOND)

    with Cluster(2) as new:
        new.down()
        assert json.loads(new.look("restore", s3.url, "--json"))["versions_lost"] == 0
        assert all(dict(blocks_of(new.directory / name)) for name in new.names())
        new.up()
        with idunno.connect(new.directory) as client:
            for name, version, content in [("data", 1, FIRST), ("data", 3, b"small"), ("later", 1, SECOND[::-1])]:
                client.get(name, new.directory / "back", version=version)
                assert (new.directory / "back").read_bytes() == content
            client.restore("deleted")
            assert list(client.results(old.finished.job)) == list(old.client.results(old.finished.job))
            until(lambda: client.model("digits").workers, "a worker of the model")
            wanted = old.client.predict("reader", DIGITS / "seven.png").outputs
            assert client.predict("reader", DIGITS / "seven.png").outputs == wanted
        held = [new.directory / name for name in new.names()]
        until(lambda: all(len(dict(blocks_of(node))) > taken["blocks"] for node in held), "all copies")


def test_a_backup_has_the_blocks_that_the_sweep_keeps_and_no_keys(old, tmp_path):
    path = Path(old.client.snapshot(tmp_path / "backups").location)
    backup = read_backup(path, None)
    stored = set(backup.machine.references) - set(small_wanted(backup.machine))
    assert set(contents_of(path).blocks) == set(dict(blocks_of(tmp_path / "backups"))) == stored
    assert not backup.head.keys
    assert not any(found.stat().st_mode & 0o077 for found in [path.parents[1], *path.parents[1].rglob("*")])


def test_an_interrupted_backup_is_none_and_the_next_resumes(old, s3, tmp_path):
    def interrupt(done, total):
        if done == total:
            raise InterruptedError

    with pytest.raises(InterruptedError):
        old.client.snapshot(s3.url, progress=interrupt)
    with pytest.raises(CommandFailed, match="has no complete backup"):
        restored(old, s3.url, tmp_path / "new")
    cut = block_path(Path(), SECOND)
    s3.store.put(str(cut), SECOND[:100])
    assert old.client.snapshot(s3.url).copied_bytes == len(SECOND)


def test_runs_and_clusters_share_a_place(old, tmp_path):
    with ThreadPoolExecutor() as pool:  # a node refuses a third backup at once
        runs = list(pool.map(lambda _: old.client.snapshot(tmp_path / "b"), range(2)))
    assert len({run.location for run in runs}) == 2
    newest = max(runs, key=lambda run: (run.index, run.location))
    folder = Path(newest.location).parent
    (folder / f"20990101T000000Z-{newest.cluster[:8]}-1-000000.backup").write_text("older, by a wrong clock")
    assert restored(old, tmp_path / "b", tmp_path / "first")["backup"] == newest.location

    other = folder / "20990101T000000Z-00000000-7-000000.backup"
    other.write_text("of another cluster")
    with pytest.raises(CommandFailed, match=f"backups of 2 clusters, so name one.*{other.name}.*{newest.cluster[:8]}"):
        restored(old, tmp_path / "b", tmp_path / "second")
    assert restored(old, runs[0].location, tmp_path / "second")["versions_lost"] == 0


def test_missing_and_corrupt_blocks_are_named_and_a_second_restore_resumes(old, s3, tmp_path):
    old.client.snapshot(s3.url)
    missing, wrong, cut = (str(block_path(Path(), content)) for content in (SECOND, DELETED, FIRST[8 * MIB :]))
    s3.store.delete(missing)
    s3.store.put(wrong, DELETED[::-1])
    s3.store.put(cut, b"")
    with pytest.raises(CommandFailed, match="lacks 3 of") as failed:
        restored(old, s3.url, tmp_path / "new")
    named = (f"{missing} is missing", f"{wrong} is corrupt", f"{cut} is corrupt", "deleted version 1 in the trash")
    assert all(text in failed.value.error for text in (*named, "data version 1, data version 2"))
    assert not (tmp_path / "new" / "node.toml").exists()

    s3.store.delete(str(block_path(Path(), FIRST[: 8 * MIB])))  # the directory has it
    s3.store.put(cut, FIRST[8 * MIB :])
    model = (DIGITS / "digits.onnx").read_bytes()
    block_path(tmp_path / "new", model).write_bytes(model[::-1])
    done = restored(old, s3.url, tmp_path / "new", "--allow-missing")
    assert [(row["name"], row["version"]) for row in done["lost"]] == [("data", 2)]
    assert sorted(row["fault"] for row in done["blocks_lost"]) == ["corrupt", "missing"]
    assert block_path(tmp_path / "new", model).read_bytes() == model


def test_a_block_that_is_gone_is_left_out_only_if_its_file_is_too(old, tmp_path, monkeypatch):
    monkeypatch.setattr("idunno.sdfs.client.download.PATIENCE_S", 0.0)
    content = random.Random(0).randbytes(5_000)
    old.client.put(content, "brief")
    block_path(old.directory / "n1", content).unlink()
    with pytest.raises(idunno.Unavailable, match="no node gives the content of brief version 1: "):
        old.client.snapshot(tmp_path / "b")
    assert not (tmp_path / "b" / "snapshots").exists()

    lacking = Archive.lacking

    async def after_a_delete(archive, sizes):
        if block_id(content) in sizes:
            old.client.delete("brief")
            old.client.empty_trash("brief")
        return await lacking(archive, sizes)

    monkeypatch.setattr(Archive, "lacking", after_a_delete)
    old.look("snapshot", str(tmp_path / "b"))
    assert restored(old, tmp_path / "b", tmp_path / "new")["versions_lost"] == 0


def test_a_snapshot_that_was_copied_elsewhere_has_only_the_metadata(old, tmp_path):
    alone = shutil.copy(old.client.snapshot(tmp_path / "b").location, tmp_path)
    assert restored(old, alone, tmp_path / "new")["versions_lost"] > 0


def test_wrong_targets_are_refused(old, s3, tmp_path):
    for target, error, text in [
        ("gs://bucket/prefix", idunno.InvalidArgument, "cannot be kept at gs://"),
        ("s3://absent/prefix", idunno.NotFound, "has no bucket absent"),
        (tmp_path / "not-mounted" / "b", FileNotFoundError, "not-mounted"),
    ]:
        with pytest.raises(error, match=text):
            old.client.snapshot(target)
    (tmp_path / "file").touch()
    for target, metadata_only in ((tmp_path, True), (s3.url, True), (tmp_path / "file", False)):
        with pytest.raises(idunno.InvalidArgument):
            old.client.snapshot(target, metadata_only=metadata_only)
