"""A crash or a full disk at each single step of a loan loses nothing, and invents nothing."""

import errno
import os
import shutil
from contextlib import contextmanager
from itertools import count

import pytest

from idunno.sandbox.kept import sets, taking
from tests.unit.sandbox.kept.node import FOLDER, Node, files, read, write

pytestmark = pytest.mark.slow

STEPS = ("rename", "replace", "mkdir", "rmdir", "unlink", "symlink", "fsync")
VERSION = {"static/logo": "shipped", "static/old": "shipped", "a.db": "shipped", "a.db-wal": "shipped", "w": "large"}
WRITTEN = {"static/upload": "1", "a.db": "2", "a.db-journal": "3", "d/e/f": "4", "_home": "5", "../h": "6"}
NOT_KEPT = {"app.log": "7", "d/app.log": "8"}
FOUND = {"static/logo": "shipped", "renamed": "large"} | {name: WRITTEN[name] for name in WRITTEN.keys() - {"../h"}}


class Crash(BaseException):
    pass


@contextmanager
def failing(step, error, *, has_two_disks):
    """Yields a list, which has an entry afterwards if that step was reached."""
    steps, reached = count(), []

    def wrapped(name, function):
        def call(*arguments, **options):
            if name == "rename" and has_two_disks and len({_is_in_volume(one) for one in options.values()}) > 1:
                raise OSError(errno.EXDEV, "another disk")
            if next(steps) == step or (reached and error is Crash):
                reached.append(name)
                raise error
            return function(*arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for name in STEPS:
            patch.setattr(os, name, wrapped(name, getattr(os, name)))
        try:
            yield reached
        except Crash, OSError:
            if not reached:
                raise


def _is_in_volume(descriptor):
    return descriptor is not None and "/volumes/" in os.readlink(f"/proc/self/fd/{descriptor}")


def used(node):
    app = node.sandbox(VERSION).start({"index/built": "by the load"})
    write(app.working, WRITTEN | NOT_KEPT | {"empty": FOLDER})
    (app.working / "static/old").unlink()
    (app.working / "a.db-wal").unlink()
    (app.working / "w").rename(app.working / "renamed")
    return app.exit()


FAULTS = pytest.mark.parametrize(
    ("error", "has_two_disks"), [(Crash, False), (Crash, True), (OSError(errno.ENOSPC, "full"), True)]
)


@FAULTS
def test_taking_back_can_be_repeated(node, error, has_two_disks):
    used(node).take_back()
    expected = node.stored()
    for step in count():
        other = Node(node.directory / str(step))
        app = used(other)
        with failing(step, error, has_two_disks=has_two_disks) as reached:
            app.take_back()
        with failing(-1, error, has_two_disks=has_two_disks):
            app.take_back()
        assert other.stored() == expected, step
        rest = files(read(app.folder / "files/idunno-model"))
        assert rest.items() >= NOT_KEPT.items(), step
        assert has_two_disks or not sets.summary(app.folder, app.loaded_ns).has_data, step
        if not reached:
            break
    assert step > 20
    assert other.run(VERSION) == FOUND


@FAULTS
def test_an_interrupted_lending_is_undone(node, error, has_two_disks):
    used(node).take_back()
    expected = node.stored()
    for step in count():
        app = node.sandbox(VERSION)
        with failing(step, error, has_two_disks=has_two_disks) as reached:
            app.lend()
        assert node.copy() == expected, step
        app.end()
        assert node.stored() == expected, step
        if not reached:
            break
    assert step > 10
    assert node.run(VERSION) == FOUND


def test_a_container_whose_layer_has_become_empty_still_leaves_its_set(node):
    for step in count():
        app = Node(node.directory / str(step)).container({"app/a.py": ""}).start()
        write(app.exit().folder / "layers/1/diff", {"tmp/report": "rows"})
        with failing(step, Crash, has_two_disks=False) as reached:
            app.take_back()
        assert files(read(app.take_back().folder / "files"))["tmp/report"] == "rows"
        if not reached:
            break


def test_a_loan_ends_only_when_each_folder_that_got_files_is_on_the_disk(node, monkeypatch):
    node.run({"x": ""}, {"d/db/a": "declared", "d/a": "1", "../h": "2"}, paths=["d/db"])
    app, unsynced, rename = node.sandbox({"x": ""}, paths=["d/db"]).start().exit(), set(), os.rename

    def renaming(old, new, **options):
        rename(old, new, **options)
        if _is_in_volume(target := options.get("dst_dir_fd")):
            unsynced.add(os.fstat(target).st_ino)

    def syncing(descriptor):
        if (node.volume / "loan").exists():
            unsynced.discard(os.fstat(descriptor).st_ino)

    monkeypatch.setattr(os, "rename", renaming)
    monkeypatch.setattr(os, "fsync", syncing)
    app.take_back()
    assert files(node.stored()) == {"d/db/a": "declared", "d/a": "1", "_home/h": "2"}
    assert not unsynced


def test_a_loan_whose_folder_is_gone_ends_only_if_nothing_was_lent(node):
    node.run(VERSION, {"a": "1"})
    shutil.rmtree(node.sandbox(VERSION).folder)
    assert taking.end_loan(node.volume, 0)
    shutil.rmtree(node.sandbox(VERSION).lend().folder)
    assert not taking.end_loan(node.volume, 0)
