"""A volume at rest is not walked, and every change ends the rest."""

import mmap
import os
import tempfile

import pytest

from idunno.sandbox.kept import baselines, loans, measuring, notifications, view
from idunno.sandbox.kept.layers import Layer
from idunno.sandbox.kept.notifications import Notifications

GB = 10**9


@pytest.fixture
def volume(tmp_path):
    """Its process has loaded, with `old/upload` in its layer."""
    volume, process = tmp_path / "volumes/app.1.1", tmp_path / "sandboxes/app"
    for folder in (volume / "files/declared", process / "own/old"):
        folder.mkdir(parents=True)
    loans.begin_loan(volume, "set", [], keeps=True)
    (process / "set").touch()
    Layer("", "").record(process)
    baselines.before_load(process)
    baselines.after_load(process, volume)
    (process / "own/old/upload").write_text("x")
    return volume


@pytest.fixture
def layer(tmp_path, volume):
    return tmp_path / "sandboxes/app/own"


@pytest.fixture
def watch(volume):
    yield (watch := Notifications(volume))
    watch.close()


def write_mapped(layer, volume):
    with open(layer / "old/upload", "r+b") as file, mmap.mmap(file.fileno(), 1) as mapped:
        mapped[0] = 0


@pytest.mark.parametrize(
    "change",
    [
        lambda layer, volume: (layer / "old/upload").write_text("y"),
        lambda layer, volume: os.truncate(layer / "old/upload", 0),
        lambda layer, volume: (layer / "old/upload").chmod(0o600),
        lambda layer, volume: (layer / "old/upload").unlink(),
        lambda layer, volume: (layer / "old").rename(layer / "new"),
        lambda layer, volume: (layer / "old/new").mkdir(),
        lambda layer, volume: (volume / "files/declared/row").touch(),
        lambda layer, volume: loans.begin_takeover(volume, "set", ["old"], keeps=True),
        write_mapped,
    ],
)
def test_every_change_is_noticed(volume, layer, watch, change):
    watch.begin()
    assert not watch.may_have_changed()
    change(layer, volume)
    assert watch.may_have_changed()
    assert watch.may_have_changed()


def test_reading_and_touching_a_removed_file_are_no_changes(volume, layer, watch):
    descriptor, path = tempfile.mkstemp(dir=layer)
    os.unlink(path)
    with open(descriptor, "wb"):
        watch.begin()
        os.utime(descriptor)
        (layer / "old/upload").read_text()
        view.sizes(volume)
        assert not watch.may_have_changed()


def test_files_that_cannot_be_watched_count_as_changed(watch, monkeypatch):
    monkeypatch.setattr(notifications, "WATCHES_SHARE", 2**40)
    watch.begin()
    assert watch.may_have_changed()


def test_files_count_as_changed_during_the_load(layer, watch):
    baselines.before_load(layer.parent)
    watch.begin()
    assert watch.may_have_changed()


def test_a_volume_is_measured_again_only_after_a_change(volume, layer, monkeypatch):
    for name, value in {"CHECK_S": 0, "REPORT_S": 0, "PAUSE_FACTOR": 0, "REST_FACTOR": 10**9}.items():
        monkeypatch.setattr(measuring, name, value)
    monkeypatch.setattr(measuring, "GROWTH_BYTES", 2**60)  # other tests use the disk too
    reports = measuring.reports(volume, 0, lambda: 0)
    first, *at_rest = (next(reports) for _ in range(3))
    assert first.unchanged_since_s is None
    assert all(one.unchanged_since_s and (one.sizes, one.cost_s) == (first.sizes, first.cost_s) for one in at_rest)
    (layer / "old/upload").write_bytes(os.urandom(100_000))
    grown = next(reports)
    assert grown.unchanged_since_s is None
    assert grown.sizes.volume_bytes > first.sizes.volume_bytes + 90_000
    assert next(reports).unchanged_since_s > at_rest[0].unchanged_since_s
    reports.close()


def test_a_volume_at_rest_is_measured_once_the_disk_has_lost_what_it_may_add(volume, monkeypatch):
    for name, value in {"CHECK_S": 0, "REPORT_S": 0, "REST_FACTOR": 10**9}.items():
        monkeypatch.setattr(measuring, name, value)
    disk = {"free": 100 * GB}
    monkeypatch.setattr(measuring, "_free_bytes", lambda volume: disk["free"])
    reports = measuring.reports(volume, 0, lambda: 10 * GB)
    next(reports)
    disk["free"] -= 9 * GB
    assert next(reports).unchanged_since_s is not None
    disk["free"] -= GB
    assert next(reports).unchanged_since_s is None
    reports.close()
