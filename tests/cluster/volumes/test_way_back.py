"""Restores, uploads and the marks of copies, in the sandbox."""

import json
import sqlite3
from contextlib import closing

import idunno
from tests.cluster.harness import TOP, Cluster, free_ports, until
from tests.cluster.membership.old_releases import Mixed, old_release
from tests.cluster.volumes.way_back import WayBack

NO_RESTORES_COMMIT = "d97b52fd"
"""Release 0.6.0, which cannot restore the volume of a running app."""
MODEL = """
import sqlite3
db = sqlite3.connect("app.db", check_same_thread=False, isolation_level=None)
db.execute("create table if not exists notes (note)")

def predict(notes: list[str]) -> list[int]:
    return [db.execute("insert into notes values (?)", [note]).lastrowid for note in notes]
"""


def test_an_owner_gets_earlier_files_back(tmp_path):
    cluster = Cluster(1)
    cluster.configure(http=f"127.0.0.1:{free_ports(1)}")
    with cluster:
        owner = WayBack(cluster, tmp_path)
        owner.undo_a_migration()
        [index] = until(lambda: list(cluster.directory.glob("n1/volumes/*/mirror/index-*[0-9a-f]")), "the mirror")
        index.write_text("damaged")  # its next update fails, as on a full disk
        owner.undo_one_that_the_old_version_cannot_read()
        owner.edit_the_files()
        owner.copy_during_a_request()

        for stop, consistency in ((cluster.down, "clean"), (lambda: cluster.kill("n1"), "killed")):
            owner.post("add")
            stop()
            cluster.until_ports_are_free("n1")
            cluster.up()
            owner.post("add")
            assert owner.fresh_consistency(consistency) == consistency

        newest, *_, oldest = owner.copies()
        owner.post("add")
        cluster.command("snapshot", str(tmp_path / "backup"))
        cluster.command("volume", "delete", "back", "--copy", str(oldest), "--yes")
        assert owner.copies()[0] > newest
        assert oldest not in owner.copies()


def test_a_volume_of_an_older_release_keeps_its_files_and_copies(tmp_path):
    (project := tmp_path / "project").mkdir()

    def add():
        with idunno.connect(cluster.directory, timeout_s=90) as client:
            return client.predict("m", ["note"]).outputs[0]

    def rows_in(copy):
        cluster.command("volume", "get", "m", str(tmp_path / str(copy)), "--copy", str(copy))
        with closing(sqlite3.connect(tmp_path / f"{copy}/app.db")) as db:
            return db.execute("select count(*) from notes").fetchone()[0]

    def old_json(*words):
        return json.loads(cluster.old_command(*words, "--json"))

    def before_rollout():
        return [one["number"] for one in old_json("volume", "show", "m")["copies"] if one.get("precedes_rollout")]

    with Mixed(2, old_release(NO_RESTORES_COMMIT)) as cluster:
        cluster.old_command("config", "m", "--volume", "app.db")
        for version in (1, 2):
            (project / "model.py").write_text(f"{MODEL}# {version}")
            cluster.old_command("deploy", "m", str(project))
            assert old_json("predict", "m", '"note"')["outputs"] == [version]
        [first] = until(before_rollout, "the copy before the rollout")
        cluster.restart_all(TOP)
        assert add() == 3
        assert rows_in(first) == 1
        cluster.command("volume", "restore", "m", "--copy", str(first), "--yes")
        assert add() == 2
