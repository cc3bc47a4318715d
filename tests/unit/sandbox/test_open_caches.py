"""The limit of cache directories that several containers share."""

import os

import pytest

from idunno.sandbox.caches import opened
from idunno.sandbox.caches.opened import OpenCaches
from idunno.sandbox.caches.plan import CachePlan
from idunno.sandbox.volumes.owners import Owner

LIMIT = 100_000


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Returns the caches of a new container, its folder, and its warnings."""
    monkeypatch.setattr(os, "chown", lambda *arguments: None)
    monkeypatch.setattr(opened, "RELEASE_S", 0.0)
    monkeypatch.setattr(opened, "EXCESS_BYTES_MAX", LIMIT // 2)

    def start(limit_bytes=LIMIT, reserve_bytes=0):
        caches, warnings = OpenCaches(CachePlan({"m.1": "/cache"}, limit_bytes, str(tmp_path), reserve_bytes), 0), []
        caches.enter(Owner(0, 0), warnings.append)
        return caches, caches.files("m.1") / "0", warnings

    return start


def end(caches):
    os.close(caches.locks["m.1"])


@pytest.mark.parametrize(
    ("limits", "fix"), [({}, "--cache-size"), ({"limit_bytes": 10**9, "reserve_bytes": 10**18}, "make room")]
)
def test_only_the_writer_is_charged_and_a_full_cache_is_emptied_once_it_is_unused(start, limits, fix):
    (serving, folder, _), (downloading, _, _) = start(**limits), start(**limits)
    (folder / "weights").write_bytes(os.urandom(2 * LIMIT))
    serving.measure(1_000)
    downloading.measure(2 * LIMIT)
    serving.measure(10 * LIMIT)  # elsewhere
    assert serving.excess_bytes == 1_000
    assert LIMIT < downloading.excess_bytes <= 2 * LIMIT
    end(downloading)
    with pytest.raises(OSError, match=f"still uses the caches.*{fix}"):
        start(**limits)
    end(serving)
    restarted, _, (warning,) = start(**limits)
    assert "has emptied /cache" in warning
    assert not os.listdir(folder)
    end(restarted)


def test_a_cache_below_its_limit_stays_and_links_count_as_links(start, tmp_path):
    first, folder, _ = start()
    (tmp_path / "outside").write_bytes(os.urandom(2 * LIMIT))
    (folder / "link").symlink_to(tmp_path)
    (folder / "weights").write_bytes(os.urandom(LIMIT // 2))
    first.measure(LIMIT)
    end(first)
    second, _, warnings = start()
    assert (first.excess_bytes, warnings, sorted(os.listdir(folder))) == (0, [], ["link", "weights"])
    end(second)


def test_much_growth_is_charged_also_if_no_writer_is_known(start, monkeypatch):
    monkeypatch.setattr(opened, "GROWTH_BYTES_MAX", 3 * LIMIT)
    (caches, folder, _), charged = start(), []
    for name in "ab":
        (folder / name).write_bytes(os.urandom(2 * LIMIT))
        caches.measure(0)
        charged.append(caches.excess_bytes > 3 * LIMIT)
    end(caches)
    assert charged == [False, True]


def test_growth_up_to_the_limit_is_charged_to_nobody(start, monkeypatch):
    monkeypatch.setattr(opened, "GROWTH_BYTES_MAX", 3 * LIMIT)
    serving, folder, _ = start(limit_bytes=10 * LIMIT)
    (folder / "weights").write_bytes(os.urandom(11 * LIMIT))
    serving.measure(0)
    end(serving)
    assert serving.excess_bytes == 0


def test_files_are_counted_again_early_only_if_the_disk_has_lost_enough_room(start, monkeypatch):
    monkeypatch.setattr(opened, "PAUSE_FACTOR", 10**9)
    (caches, folder, _), sizes = start(), []
    for name, free_bytes in (("a", 10 * LIMIT), ("b", 10 * LIMIT - 1), ("c", 9 * LIMIT)):
        (folder / name).touch()
        monkeypatch.setattr(caches, "_free_bytes", lambda free_bytes=free_bytes: free_bytes)
        caches.measure(0)
        sizes.append(caches.size_bytes)
    end(caches)
    assert sizes[0] == sizes[1] < sizes[2]
