"""When a disk is fast enough that its syncs are waited for on the loop."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from idunno.base.errors import DiskFailed
from idunno.node.system.disk import RealDisk, ThreadOffload
from idunno.node.system.sync_latency import BYTES_MAX, FAST_MIN, FAST_S, LOOK_BACK, RESTS, SLOW_S, SyncLatency


class Clock:
    now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


def look(latency: SyncLatency, seconds: float = FAST_S / 2) -> None:
    for _ in range(LOOK_BACK):
        latency.took(seconds, on_loop=False)


def test_a_disk_is_prompt_once_it_has_shown_it() -> None:
    latency = SyncLatency(Clock())
    for _ in range(LOOK_BACK):
        assert not latency.is_fast()
        latency.took(FAST_S / 2, on_loop=False)
    assert latency.is_fast()
    for _ in range(LOOK_BACK - FAST_MIN):
        latency.took(SLOW_S / 2, on_loop=True)  # the CPU was busy elsewhere
        assert latency.is_fast()
    latency.took(SLOW_S / 2, on_loop=True)
    assert not latency.is_fast()


def test_a_disk_that_took_long_in_a_thread_is_waited_for_again_as_soon_as_it_is_fast() -> None:
    latency = SyncLatency(Clock())
    look(latency)
    latency.took(1.0, on_loop=False)
    for _ in range(LOOK_BACK):
        assert not latency.is_fast()
        latency.took(FAST_S / 2, on_loop=False)
    assert latency.is_fast()


@pytest.mark.slow
def test_the_loop_stands_still_for_a_small_part_of_the_time_however_often_a_disk_takes_long() -> None:
    clock = Clock()
    latency = SyncLatency(clock)
    still_s, began_s = 0.0, clock.now_s
    while clock.now_s < began_s + 1_000:
        look(latency)
        clock.now_s += 0.05
        if latency.is_fast():
            latency.took(0.1, on_loop=True)
            still_s += 0.1
    assert 15 < still_s < 1_000 / RESTS + 0.1


@pytest.mark.real_time
async def test_a_prompt_disk_syncs_on_the_loop_and_what_is_large_or_fails_does_as_ever(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    offload, latency = ThreadOffload(1, "test"), SyncLatency(Clock())
    threads: list[str] = []

    def fdatasync(descriptor: int) -> None:
        threads.append(threading.current_thread().name)

    monkeypatch.setattr("os.fdatasync", fdatasync)

    file = await RealDisk(str(tmp_path), offload, latency).open("a", create=True)
    for at in range(LOOK_BACK + 1):
        await file.write(at, [b"x"], sync=True)
    await file.write(0, [bytes(BYTES_MAX + 1)], sync=True)
    assert [name.startswith("test") for name in threads] == [True] * LOOK_BACK + [False, True]
    monkeypatch.setattr("os.fdatasync", _refuse)
    with pytest.raises(DiskFailed, match="Input/output error"):
        await file.write(0, [b"x"], sync=True)
    assert latency.is_fast()
    monkeypatch.setattr(latency, "clock_s", iter([0.0, 0.0, 1.0, 1.0, 2.0]).__next__)
    with pytest.raises(DiskFailed, match="Input/output error"):
        await file.write(0, [b"x"], sync=True)
    assert not latency.is_fast()  # it held the loop up for a second, and failed
    await file.close()
    offload.close()


def _refuse(descriptor: int) -> None:
    raise OSError(5, "Input/output error")
