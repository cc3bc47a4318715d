"""An app that waits for a core counts as busy."""

import os
from types import SimpleNamespace

import pytest

from idunno.node.gateway.channels.core_waits import CoreWaits, ThreadTimes, read_thread_times
from idunno.scheduler.core.common.messages import Demand

QUEUED = Demand("app", 1, waited_us=1_000_000, calls_us=300_000)


def waits_of(kind, *readings):
    channel = SimpleNamespace(model="app", version=1, pid=7, signature=SimpleNamespace(kind=kind))
    unread = iter(readings)
    return CoreWaits([channel], lambda pid: next(unread))


@pytest.mark.parametrize(("waited", "busy_us"), [(0, 300_000), (600, 900_000), (9_000, 1_000_000)])
def test_waits_for_a_core_add_to_the_load_until_the_process_is_full(waited, busy_us):
    (demand,) = waits_of("web", {"7": ThreadTimes(300, waited)}).added_to([QUEUED])
    assert demand.calls_us == busy_us


def test_only_the_time_since_the_last_report_counts_while_threads_come_and_go():
    first = {"7": ThreadTimes(1_000, 0), "8": ThreadTimes(5_000, 0)}
    second = {"7": ThreadTimes(1_100, 100), "9": ThreadTimes(200, 200)}
    waits = waits_of("web", first, second)
    assert [waits.added_to([QUEUED])[0].calls_us for _ in range(2)] == [300_000, 600_000]


def test_the_load_of_other_models_and_of_an_ended_process_stays():
    assert waits_of("gguf", {"7": ThreadTimes(300, 600)}).added_to([QUEUED]) == [QUEUED]
    assert waits_of("web", {}).added_to([QUEUED]) == [QUEUED]


@pytest.mark.skipif(not os.path.exists("/proc/self/schedstat"), reason="the kernel does not count the times")
def test_the_times_are_read_from_the_kernel():
    assert str(os.getpid()) in read_thread_times(os.getpid())
    assert read_thread_times(0) == {}
