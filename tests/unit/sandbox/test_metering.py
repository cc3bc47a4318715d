"""When the supervisor measures a container, and the counters that it decides by."""

import os
import subprocess
import sys
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from idunno.sandbox.metering import counters, pace
from idunno.sandbox.metering.pace import Counters, FilesPace, MemoryPace, Storage, Work
from idunno.sandbox.volumes.replaced_links import LinkSaver, WatchedLink

MB = 1024**2
READINGS_PER_S = round(1 / pace.INTERVAL_S)


class Container:
    """A watched container, which has been idle for a while."""

    def __init__(self, files_cost_s=0.001):
        self.counters, self.storage, self.written = Counters(("1",), resident_bytes=50 * MB), Storage(), 0
        self._work, self._memory, self._readings, self._files_cost_s = Work(), MemoryPace(), 0, files_cost_s
        self._files = FilesPace(lambda: self.storage, lambda: self.written)
        self.run(73)

    def add(self, **amounts):
        self.counters = self.counters._replace(
            **{name: getattr(self.counters, name) + amounts[name] for name in amounts}
        )

    def run(self, seconds, **each_reading):
        """Returns the seconds after which memory was measured, and those for files."""
        memory, files = [], []
        for at in range(round(seconds * READINGS_PER_S)):
            self._readings += 1
            now_s = self._readings / READINGS_PER_S
            self.add(**each_reading)
            self._work.add(self.counters.ticks)
            if self._memory.begin_if_due(self.counters, self._work, now_s):
                memory.append(at / READINGS_PER_S)
            if self._files.begin_if_due(self._work, now_s):
                self._files.end(self._files_cost_s, now_s)
                files.append(at / READINGS_PER_S)
        return memory, files


def test_a_server_that_only_ticks_is_seldom_measured():
    container, measurements = Container(), 0
    for _ in range(60):
        container.add(ticks=1, faulted_bytes=4096)
        measurements += sum(map(len, container.run(1)))
    assert 0 < measurements <= 2 * 60 / pace.REST_S


@pytest.mark.parametrize(
    "change",
    [{"resident_bytes": MB}, {"resident_bytes": -MB}, {"faulted_bytes": MB}, {"processes": ("2",)}, {"ticks": 3}],
    ids=["growth", "shrinking", "copied pages", "a fork", "work"],
)
def test_memory_is_measured_at_once_and_until_it_has_settled(change):
    container = Container()
    container.add(**change)
    assert len(container.run(pace.SETTLING_S - 1)[0]) == (pace.SETTLING_S - 1) * READINGS_PER_S
    assert max(container.run(60)[0]) < 3


def test_two_samples_take_no_longer_from_rest_than_at_work():
    memory, intervals = MemoryPace(), []
    for now_s, size in enumerate((0, 9 * MB, 9 * MB), start=100):
        memory.begin_if_due(Counters(resident_bytes=size), Work(), now_s)
        intervals.append(memory.interval_s)
    resting_s, waking_s, working_s = intervals
    assert resting_s > working_s
    assert resting_s + waking_s == pytest.approx(2 * working_s)


def test_slow_growth_adds_up():
    assert Container().run(2, resident_bytes=MB // 4)[0][0] < 1


@pytest.mark.parametrize("storage", [Storage(disk=16 * MB), Storage(memory_files=16 * MB)])
def test_files_that_grow_without_cpu_time_are_measured_at_once(storage):
    container = Container()
    container.storage = storage
    assert container.run(5)[1] == [0]


def test_a_small_write_is_found_within_two_seconds():
    container = Container()
    container.written += 1
    assert len(container.run(2)[1]) == 1


@pytest.mark.parametrize(("cost_s", "pause_s"), [(0.001, pace.FILES_INTERVAL_S), (0.1, pace.FILES_PAUSE_MAX_S)])
def test_the_files_of_a_busy_container_are_measured_at_the_full_pace(cost_s, pause_s):
    _, files = Container(cost_s).run(30, ticks=20)
    assert len(files) >= 30 // (pause_s + pace.INTERVAL_S)


def test_many_files_are_not_measured_for_a_tick_but_after_brief_work():
    container = Container(files_cost_s=0.1)
    container.add(ticks=1)
    assert container.run(30)[1] == []
    container.add(ticks=3)
    assert container.run(pace.FILES_PAUSE_MAX_S)[1]


def test_the_rest_has_a_limit_however_many_files_there_are():
    container = Container(files_cost_s=0.5)
    scans = 0
    for _ in range(240):
        container.add(ticks=1)
        scans += len(container.run(1)[1])
    assert scans == 2


def test_growth_after_a_rest_is_soon_measured_a_second_time():
    first, second, third = Container(files_cost_s=0.1).run(5, ticks=20)[1]
    assert (first, second <= 0.6, third > 3) == (0, True, True)


def test_a_measurement_of_files_does_not_begin_during_another():
    files = FilesPace(Storage, lambda: 0)
    assert [files.begin_if_due(Work(), now_s) for now_s in (100, 200)] == [True, False]


def test_cpu_time_does_not_fall_when_a_process_takes_its_own_along():
    work = Work()
    for ticks in (10, 4, 5):
        work.add(ticks)
    assert work.ticks == 11


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
@pytest.mark.parametrize("held_max", [0, 64])
def test_the_reader_sees_processes_come_and_go(tmp_path, monkeypatch, held_max):
    monkeypatch.setattr(counters, "HELD_MAX", held_max)
    reader = counters.CounterReader(Path("/proc"), str(tmp_path))
    assert str(os.getpid()) in reader.counters().processes
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert str(child.pid) in reader.counters().processes
    assert str(child.pid) not in reader.counters().processes
    assert reader.written_bytes() > 0


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_empty_files_count_on_each_file_system_once(tmp_path, monkeypatch):
    reader = counters.CounterReader(Path("/proc"), str(tmp_path), str(tmp_path), "/proc")
    disk = SimpleNamespace(f_blocks=9, f_bfree=9, f_frsize=512, f_files=5_000, f_ffree=4_000)
    with monkeypatch.context() as patch:
        patch.setattr(os, "statvfs", lambda folder: disk)
        assert reader.storage().disk == 2 * 1_000 * pace.ENTRY_BYTES


def test_a_replaced_link_is_saved_after_a_check(tmp_path):
    link, place, is_saved = tmp_path / "link", tmp_path / "place", threading.Event()
    link.symlink_to(place)
    saver = LinkSaver([WatchedLink(link, place, lambda warning: is_saved.set())])
    threading.Thread(target=saver.save_when_due, daemon=True).start()
    link.unlink()
    link.write_text("new")
    saver.check()
    assert is_saved.wait(30)
    assert place.read_text() == "new"


def test_a_name_with_brackets_does_not_shift_the_fields():
    row = b"7 (a) b) S 1 7 7 0 -1 0 100 9 2 9 1 2 3 4 20 0 5 0 99 4096 30 0\n"
    page = os.sysconf("SC_PAGE_SIZE")
    assert counters.counters_in({"7": row, "8": row}) == Counters(("7", "8"), 20, 10, 60 * page, 204 * page)
