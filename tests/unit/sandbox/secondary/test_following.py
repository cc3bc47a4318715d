"""Whatever an app does, its secondary has what its volume would keep if the process ended now."""

import os
import random
import shutil
import sqlite3
from contextlib import ExitStack, closing, suppress

import pytest

from idunno.sandbox.kept import unchanged, view
from tests.unit.sandbox.fuse.mounts import private_mounts
from tests.unit.sandbox.kept.node import Node, files, read, write
from tests.unit.sandbox.secondary.pair import Pair

SHIPPED = {
    "app.py": "code",
    "a.json": "shipped a",
    "weights": "large weights",
    "data/b.csv": "shipped b",
    "data/deep/c.txt": "shipped c",
    "store/chroma.sqlite3": "shipped store",
    "store/0a1b2c3d-0a1b-0a1b-0a1b-0a1b2c3d4e5f/header.bin": "shipped index",
    "notes.db": "shipped notes",
}
FOLDERS = ["data", "data/deep", "new", "new/inner", "other", "store", "__pycache__"]
NAMES = ["a.json", "b.csv", "c.txt", "weights", "x.tmp", "app.log", "notes.db", "notes.db-wal", "chroma.sqlite3"]


@pytest.fixture
def pair(tmp_path):
    with private_mounts(), ExitStack() as held:
        yield Pair(Node(tmp_path), held)


def start(pair, in_container, version=SHIPPED):
    if in_container:
        app = pair.node.container({f"app/{name}": text for name, text in version.items()})
        return app, pair.start_container(app)
    app = pair.node.sandbox(version)
    return app, pair.start_sandbox(app)


def end(pair, app):
    pair.unmount()
    app.end()
    pair.rest()


def change(chance, working):
    """One random change, which may be impossible."""

    def path():
        return working / chance.choice(["", "", *FOLDERS]) / chance.choice(NAMES)

    def folder():
        return working / chance.choice(FOLDERS)

    def written(mode):
        if not (file := path()).is_symlink():
            with file.open(mode) as opened:
                opened.seek(0 if mode == "w" else chance.choice([0, 5, 300_000]))
                opened.write(f"{chance.random()}" * chance.choice([1, 1, 1, 30_000]))

    def truncated():
        if not (file := path()).is_symlink():
            os.truncate(file, chance.choice([1, 3, 400_000]))

    steps = [
        *[lambda: written("w"), lambda: written("a"), lambda: written("r+")] * 2,
        *[lambda: path().replace(path())] * 3,
        *[lambda: folder().mkdir()] * 2,
        truncated,
        lambda: path().unlink(),
        lambda: os.link(path(), path(), follow_symlinks=False),
        lambda: path().symlink_to(f"nowhere-{chance.random()}"),
        lambda: folder().replace(folder()),
        lambda: chance.random() < 0.3 and shutil.rmtree(folder()),
    ]
    with suppress(OSError):
        chance.choice(steps)()


def promoted(pair):
    """The files that the secondary would start with."""
    volume = pair.node.directory / "promoted"
    shutil.rmtree(volume, ignore_errors=True)
    shutil.copytree(pair.secondary, volume / "files", symlinks=True)
    unchanged.drop(volume)
    return files(read(volume / "files"))


def assert_promotion_keeps(pair, kept):
    started = promoted(pair)
    assert [name for name in kept if started.get(name, SHIPPED.get(name)) != kept[name]] == []


def assert_secondary_is_current(pair, working):
    tree, listed = pair.stored()
    secondary, kept, seen = files(tree), files(pair.node.copy()), files(read(working, follows_given=True))
    kept = {name: text for name, text in kept.items() if text or not name.endswith("-wal")}
    assert [name for name in kept if secondary.get(name) != kept[name]] == []
    assert [name for name in secondary if secondary[name] != seen.get(name)] == []
    assert_promotion_keeps(pair, kept)
    with view.lent_by(pair.node.volume) as lent:
        assert lent.deletions(pair.node.top) - tree.keys() <= listed
    assert not listed.intersection(seen) - tree.keys()


@pytest.mark.parametrize("in_container", [False, True])
@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "3"))))
def test_the_secondary_has_all_that_is_kept_after_random_changes(pair, in_container, seed):
    chance = random.Random(seed)
    pair.begin_fill()
    for _ in range(3):
        app, working = start(pair, in_container)
        pair.loaded(app)
        for _ in range(3):
            if chance.random() < 0.3:
                pair.begin_fill()
            for _ in range(40):
                change(chance, working)
            assert_secondary_is_current(pair, working)
        end(pair, app)
        pair.await_fill()
        assert pair.rest() == [True]
        assert read(pair.secondary) == read(pair.node.top)


@pytest.mark.parametrize("in_container", [False, True])
def test_what_only_the_load_writes_or_a_request_reads_is_not_sent(pair, in_container):
    pair.begin_fill()
    app, working = start(pair, in_container)
    write(working, {"index/part": "built"})
    pair.loaded(app)
    (working / "notes.db").open("r+").close()
    write(working, {"notes.db-wal": "", "notes.db-shm": "locks", "app.log": "a line", "upload": "new"})
    write(pair.declared, {"photo": "new", "photo-shm": "no database's"})
    assert files(pair.stored()[0]).keys() == {"upload", "photo", "photo-shm"}


@pytest.mark.parametrize("in_container", [False, True])
def test_a_load_that_converts_a_kept_file_sends_the_new_one_with_the_removal(pair, in_container):
    write(pair.node.top, {"old.json": "rows"})
    pair.rest()
    pair.begin_fill()
    _, working = start(pair, in_container)
    write(working, {"new.db": "converted rows"})
    assert "new.db" not in pair.stored()[0]
    (working / "old.json").unlink()
    assert files(pair.stored()[0]).keys() == {"new.db"}


@pytest.mark.parametrize("has_new_row", [False, True])
def test_an_index_of_the_load_outlasts_a_promotion_only_if_its_content_has_changed(pair, has_new_row):
    pair.begin_fill()
    app, working = start(pair, in_container=False, version={"app.py": "code"})
    write(working, {"db/0a1b2c3d-0a1b-0a1b-0a1b-0a1b2c3d4e5f/header.bin": "index"})
    with closing(sqlite3.connect(working / "db/chroma.sqlite3", autocommit=True)) as database:
        database.executescript("pragma journal_mode=wal; create table rows (n); insert into rows values (1)")
        pair.loaded(app)
        if has_new_row:
            database.execute("insert into rows values (2)")
    write(working, {"upload": "new"})

    assert len(files(pair.stored()[0])) == 3  # the checkpoint has written the database
    assert promoted(pair).keys() == files(pair.node.copy()).keys()
    assert len(promoted(pair)) == (3 if has_new_row else 1)
