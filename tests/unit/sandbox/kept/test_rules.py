"""What is kept of stores, loads, declared paths, containers, and the sets of 0.8.0."""

import contextlib
import dbm.dumb
import errno
import json
import mmap
import os
import shutil
import sqlite3

import pytest

from idunno.formats.volume_copies import PLACES_FILE
from idunno.sandbox.containers import volume_helper
from idunno.sandbox.kept import deleted, sets, view
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.large_files import make_private
from tests.unit.sandbox.kept.node import FOLDER, LARGE, files, read, write

CODE = {"app.py": "code"}
LEVELDB = {"db/CURRENT": "1", "db/MANIFEST-000001": "1", "db/000002.ldb": "1"}


def database(path, script):
    with contextlib.closing(sqlite3.connect(path)) as connection:
        connection.executescript(script)
    return path.read_bytes()


def has_data(app):
    return sets.summary(app.folder, app.loaded_ns).has_data


def as_of_0_8_0(app):
    for name in ("layer", "baseline"):
        (app.folder / name).unlink()
    shutil.rmtree(app.folder / "given", ignore_errors=True)
    app.root.rename(app.folder / "files")
    if app.layer.in_container:
        (app.folder / "subordinate").touch()
    return app.exit()


# -- stores ----------------------------------------------------------------------------------------


def test_a_kept_store_gets_no_part_of_a_shipped_one(node):
    node.run(CODE | LEVELDB, {"a.db": "app", "db/000003.log": "app"})
    version = CODE | LEVELDB | {"a.db": "new", "a.db-wal": "new", "db/000009.log": "new", "db/README": "new"}
    assert node.run(version) == CODE | LEVELDB | {"a.db": "app", "db/000003.log": "app", "db/README": "new"}


def test_a_volume_takes_no_journal_for_a_database_of_its_own(node):
    write(node.top, {"a.db": "volume", "d": "volume"})
    app = node.sandbox(CODE, has_loan=False).start()
    write(app.working, {"a.db": "app", "a.db-wal": "app", "d/x": "app", "c": "app"})
    during = app.take_over().node.copy()
    assert app.end().node.stored() == during == {"a.db": "volume", "d": "volume", "c": "app"}
    assert set(sets.summary(app.folder, app.loaded_ns).files) == {"a.db", "d/x"}


def test_a_shipped_database_that_is_only_queried_is_not_kept(node, tmp_path):
    version = CODE | {"a.db": database(tmp_path / "shipped", "create table rows as select 1")}
    app = node.sandbox(version).start()
    database(app.working / "a.db", "pragma journal_mode=wal; select * from rows")
    assert not has_data(app)
    database(app.working / "a.db", "update rows set [1] = 2")
    assert has_data(app)


def test_a_checkpoint_of_a_shipped_database_leaves_its_log_to_the_next_process(node, tmp_path):
    with contextlib.closing(sqlite3.connect(tmp_path / "a.db")) as connection:
        connection.executescript("pragma journal_mode=wal; create table rows as select 1")
        version = {name: (tmp_path / name).read_bytes() for name in ("a.db", "a.db-wal")}
    app = node.sandbox(version).start()
    database(app.working / "a.db", "select * from rows")
    assert not has_data(app)
    app.end()
    assert node.run(version).keys() == version.keys()


def test_a_shelf_that_the_load_has_built_is_kept_only_once_it_is_written(node):
    app = node.sandbox(CODE).lend()
    with dbm.dumb.open(str(app.working / "index")) as index:
        index["a"] = "1"
        app.loaded()
    assert not has_data(app)
    with dbm.dumb.open(str(app.working / "index")) as index:
        index["a"] = "2"
    assert files(app.end().node.stored()).keys() == {"index.dat", "index.dir", "index.bak"}


def test_a_file_that_is_only_named_like_a_journal_is_data(node):
    app = node.sandbox(CODE).start({"trip": "built"})
    write(app.working, {"trip-journal": "day 1"})
    assert app.end().node.stored()["trip-journal"] == "day 1"


# -- changes that stamps miss ----------------------------------------------------------------------


def test_a_write_that_leaves_the_inode_size_and_mtime_counts(node):
    app = node.sandbox({"a": "1"}).start()
    before = (app.working / "a").stat()
    os.utime(write(app.working, {"a": "2"}) / "a", ns=(before.st_atime_ns, before.st_mtime_ns))
    assert app.end().node.stored() == {"a": "2"}


def test_a_write_to_a_page_that_the_load_has_mapped_counts(node):
    app = node.sandbox(CODE).lend()
    with (write(app.working, {"a": "0"}) / "a").open("r+b") as file, mmap.mmap(file.fileno(), 1) as mapped:
        mapped[:] = b"1"
        app.loaded()
        mapped[:] = b"2"
    assert app.end().node.stored() == {"a": "2"}


def test_a_hard_link_keeps_its_new_name_only(node):
    app = node.sandbox({"a": "1"}).start()
    os.link(app.working / "a", app.working / "b")
    assert node.copy() == app.end().node.stored() == {"b": "1"}


def test_a_large_file_is_kept_once_it_is_written(node):
    app = node.sandbox({"a": LARGE, "b": LARGE}).start()
    for name in "ab":
        make_private(app.working / name, app.root, os.O_RDWR)
    with (app.working / "a").open("a") as file:
        file.write("r")
    assert app.end().node.stored() == {"a": f"{LARGE}r"}


# -- loads -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_loaded", [True, False])
def test_a_kept_file_that_a_load_rotates_stays(node, has_loaded):
    node.run(CODE, {"rows.csv": "old"})
    app = node.sandbox(CODE).lend()
    (app.working / "rows.csv").rename(app.working / "rows-1.csv")
    write(app.working, {"rows.csv": "new", "index": "built"})
    (app.loaded() if has_loaded else app).end()
    assert node.stored() == {"rows-1.csv": "old", "rows.csv": "new"}


@pytest.mark.parametrize("has_loaded", [True, False])
def test_a_shipped_file_that_a_load_has_converted_is_not_converted_again(node, has_loaded):
    version = CODE | {"rows.json": "shipped"}
    node.run(version, {"rows.json": "app"})
    app = node.sandbox(version).lend()
    (write(app.working, {"rows.db": "converted"}) / "rows.json").unlink()
    (app.loaded() if has_loaded else app).end()
    assert node.run(version) == CODE | {"rows.db": "converted"}


def test_a_folder_that_has_only_a_log_stays(node):
    node.run(CODE, {"runs/1/out.log": "text"})
    assert node.stored() == {"runs": FOLDER, "runs/1": FOLDER}


# -- deletions -------------------------------------------------------------------------------------


def test_a_copy_makes_no_passing_deletion_last(node):
    app = node.sandbox({"a": "1"}).start()
    (app.working / "a").rename(app.working / "b")
    assert node.copy() == {"b": "1", ".idunno-deleted": '["a"]'}
    (app.working / "b").rename(app.working / "a")
    assert app.end().node.stored() == {}


def test_a_deleted_file_can_be_written_again_with_its_shipped_content(node):
    deleted.write(node.top, ["a"])
    assert node.run({"a": "1"}, {"a": "1"}) == {}
    assert node.run({"a": "1"}) == {"a": "1"}


def test_a_deletion_ends_with_a_version_that_lacks_the_file_and_loads(node):
    deleted.write(node.top, ["a"])
    node.sandbox(CODE).lend().end()
    assert deleted.read(node.top) == {"a"}
    node.run(CODE)
    assert not deleted.read(node.top)


# -- declared paths --------------------------------------------------------------------------------


def test_the_journal_of_a_declared_database_stays_beside_it(node):
    node.run(CODE, {"a.db": "1", "a.db-wal": "2"})
    node.sandbox(CODE, paths=["a.db"]).start()
    assert files(node.stored()) == {"a.db": "1", "a.db-wal": "2"}


def test_a_declared_file_that_does_not_exist_yet_keeps_its_folder(node):
    node.run(CODE, {"new/a.db": "app"}, paths=["new/a.db"])
    assert files(node.stored()) == {"new/a.db": "app"}


def test_a_declared_file_that_was_deleted_still_gets_its_link(node):
    deleted.write(node.top, ["a.db"])
    node.run({"a.db": "shipped"}, {"a.db": "app"}, paths=["a.db"])
    assert files(node.stored()) == {"a.db": "app"}


@pytest.mark.parametrize("keeps", [True, False])
def test_a_new_declared_path_takes_over_all_that_the_process_has_there(node, keeps):
    version = {"data/same": "1", "data/gone": "1", "data/w": LARGE, "data/a.db": "1", "data/a.db-wal": "1"}
    app = node.sandbox(version, has_loan=False).start({"data/built": "2"})
    write(app.working, {"data/a.db": "3", "data/a.db-journal": "3", "data/x.log": "3", "other": "3"})
    for name in ("gone", "a.db-wal"):
        (app.working / "data" / name).unlink()
    app.exit().take_over(["data"], keeps=keeps).take_back()
    working = node.sandbox(version, paths=["data"], keeps=keeps).start().working
    assert read(working / "data") == {"same": "1", "w": LARGE, "built": "2"} | dict.fromkeys(
        ["a.db", "a.db-journal", "x.log"], "3"
    )
    assert (working / "other").exists() == keeps


def test_the_files_of_an_unset_path_rest_beside_those_that_the_app_writes_there(node):
    node.run(CODE, {"up/db/a": "declared", "up/a": "kept"}, paths=["up/db"])
    assert node.run(CODE, {"up/db/a": "later"}) == CODE | {"up/a": "kept"}
    assert node.run(CODE) == CODE | {"up/a": "kept", "up/db/a": "later"}
    app = node.sandbox(CODE, paths=["up/db"]).start({"index": "built"})
    assert (app.working / "up/db/a").read_text() == "declared"
    app.end()
    assert node.run(CODE) == CODE | {"up/a": "kept", "up/db/a": "later"}


# -- what an app plants ----------------------------------------------------------------------------


def test_neither_a_link_nor_a_forged_record_moves_a_file_outside(node):
    outside = write(node.directory / "discarded/outside", {"data/key": "of the node"})
    app = node.sandbox(CODE).start()
    (app.working / "up").symlink_to(outside)
    (app.working / "given").symlink_to(f"{app.folder}/given/../../../discarded/outside/data/key")
    write(node.top, {PLACES_FILE: json.dumps([{"a": "../../../outside", "b": "up/data"}, {}])})
    during = node.copy()
    app.end()
    assert files(read(outside)) == {"data/key": "of the node"}
    assert "of the node" not in {*during.values(), *node.stored().values()}


def test_a_copy_fails_rather_than_lacks_a_folder_that_is_too_deep(node):
    write(node.sandbox(CODE).start().working, {"d/" * (trees.DEPTH_MAX + 5) + "a": "1"})
    with pytest.raises(OSError, match=rf"\[Errno {errno.ENAMETOOLONG}\]"):
        list(view.walk(node.volume))


@pytest.mark.parametrize("is_lending", [True, False])
def test_a_copy_fails_if_the_files_move_meanwhile(node, is_lending):
    node.run(CODE, {"a": "1", "d/b": "2"})
    app = node.sandbox(CODE) if is_lending else node.sandbox(CODE).start()
    next(walk := view.walk(node.volume))
    app.lend() if is_lending else app.end()
    with pytest.raises(BlockingIOError):
        list(walk)


def test_a_mirror_is_updated_again_if_the_files_move_meanwhile(node, monkeypatch):
    node.run(CODE, {"a": "1", "d/b": "2"})
    starts, walk = [node.sandbox(CODE)], view.walk

    def disturbed(volume):
        for found in walk(volume):
            yield found
            if starts:
                starts.pop().lend()

    monkeypatch.setattr(view, "walk", disturbed)
    monkeypatch.setattr(volume_helper, "CHECK_S", 0)
    jobs = volume_helper.Jobs(node.volume, None)
    assert jobs.mirror([]) == jobs.mirror([])
    assert {"a", "d/b"} <= {entry.path for entry, _ in jobs._content()}


# -- containers ------------------------------------------------------------------------------------


def test_a_container_keeps_its_changes_and_deletions(node):
    image = dict.fromkeys(["app/read", "app/gone", "app/reset/old", "app/was-folder/a", "var/log/a"], "1")
    app = node.container(image).start()
    app.copy_up("app/read")
    marks = {"app/.wh.gone": "", "app/reset/.wh..wh..opq": ""}
    write(app.root, marks | dict.fromkeys(["app/was-folder", "root/h", "srv/s", "var/log/b"], "2"))
    assert node.copy() == app.end().node.stored()
    assert files(node.stored()) == dict.fromkeys(["was-folder", "_home/h", "_root/srv/s"], "2")
    assert "_root/var" not in node.stored()
    assert deleted.read(node.top) == {"gone", "reset", "reset/old", "was-folder/a"}
    assert node.container(image).lend().hidden == ["app/was-folder/a", "app/reset/old", "app/gone"]


def test_a_container_keeps_the_parts_of_a_store_that_only_its_image_has(node):
    app = node.container({f"app/{name}": text for name, text in (LEVELDB | {"db/000001.ldb": "1"}).items()}).start()
    write(app.working, {"db/000003.log": "2", "db/.wh.000001.ldb": ""})
    assert node.copy() == app.end().node.stored()
    assert files(node.stored()) == LEVELDB | {"db/000003.log": "2"}


def test_a_file_that_a_higher_layer_has_deleted_is_no_original(node):
    app = node.container({"app/.wh.d": ""}, {"app/d/a": "1"}).start()
    write(app.working, {"d/a": "1"})
    assert files(app.end().node.stored()) == {"d/a": "1"}


def test_a_shipped_file_that_replaces_one_of_its_size_and_time_is_kept(node):
    app = node.container({"app/a": "1", "app/b": "2"}).start()
    for name in "ab":
        os.utime(f"{app.layer.lower[0]}/app/{name}", ns=(1, 1))
    app.copy_up("app/b").rename(app.working / "a")
    assert files(app.end().node.stored()) == {"a": "2"}


def test_files_follow_the_working_directory_and_the_home_through_both_runtimes(node):
    node.run(CODE, {"a": "working", "../h": "home"})
    app = node.container({}, working="").start()
    assert files(read(write(app.root, {"root/h": "changed"}))).items() >= {("a", "working"), ("root/h", "changed")}
    app.end()
    app = node.container({}).start()
    write(app.root, {"srv/a": "absolute", "srv/b": "absolute"})
    app.end()
    app = node.container({}, working="srv").start()
    assert files(read(app.working)) == {"a": "working", "b": "absolute"}
    app.end()
    assert node.run({"sub/app.py": ""}, working="idunno-model/sub") == {"app.py": "", "a": "working", "b": "absolute"}
    assert files(node.stored()) == {"a": "working", "b": "absolute", "_root/srv/a": "absolute", "_home/h": "changed"}


# -- sets of 0.8.0 ---------------------------------------------------------------------------------


@pytest.mark.parametrize(("paths", "keeps"), [([], True), (["data"], True), (["data"], False)])
def test_a_volume_takes_a_sandbox_set_of_0_8_0(node, paths, keeps):
    version = CODE | {"data/shipped": "1", "data/w": LARGE}
    app = node.sandbox(version, has_loan=False).start({"index": "built"})
    write(app.working, {"data/a.db": "2", "../tmpab12cd34": "temporary"})
    as_of_0_8_0(app).take_over(paths, keeps=keeps).take_back()
    assert files(node.stored()) == {"_home/idunno-model/data/a.db": "2"}
    assert not has_data(app)
    working = node.sandbox(version, paths=paths, keeps=keeps).start().working
    assert read(working / "data", follows_given=True) == {"shipped": "1", "w": LARGE, "a.db": "2"}


def test_a_store_in_a_container_set_of_0_8_0_still_gets_its_shipped_parts(node):
    image = {f"app/{name}": text for name, text in LEVELDB.items()}
    app = node.container(image, has_loan=False).start()
    write(app.working, {"db/CURRENT": "2", "db/000003.log": "2"})
    as_of_0_8_0(app).take_over().take_back()
    app = node.container(image).start()
    assert not app.hidden
    assert files(app.end().node.stored()) == LEVELDB | {"db/CURRENT": "2", "db/000003.log": "2"}


def test_a_set_keeps_only_the_files_of_its_process_and_what_it_has_renamed(node):
    app = node.sandbox({"w": LARGE, "same": "1"}, has_loan=False).start()
    (write(app.working, {"same": "1", "../output": "rows of a job"}) / "w").rename(app.working / "v")
    leftovers = sets.tidy(app.exit().folder, app.loaded_ns, ["output", "absent"])
    assert set(leftovers) == {app.folder / "given", app.folder / "files/output"}
    shutil.rmtree(app.folder / "given")
    (app.folder / "files/output").unlink()
    assert files(app.take_over().take_back().node.stored()) == {"v": LARGE}
