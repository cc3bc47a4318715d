# Which replica answers soonest.
from __future__ import annotations

import random
from collections import Counter

import pytest

from idunno.gateway.inference.core.request import RoundTrip
from idunno.gateway.inference.core.routing import LatencyTracker, PeakLatency, better_of_two, last_wait_s


def measured(transit_s: float, compute_s: float = 0.01, processes: int = 1, at: float = 100.0) -> LatencyTracker:
    latency = LatencyTracker(processes)
    latency.on_send(at - transit_s - compute_s)
    latency.on_return(RoundTrip(at - transit_s - compute_s, at, compute_s), rows=1)
    return latency


def test_the_wait_is_the_way_and_the_rest_of_what_is_there() -> None:
    latency = measured(transit_s=0.002)
    assert latency.wait_s(100.0) == pytest.approx(0.012)
    latency.on_send(100.0)
    assert latency.wait_s(100.004) == pytest.approx(0.018, rel=0.01)
    assert latency.wait_s(101.0) > 0.9  # it is overdue, and may hang
    two = measured(transit_s=0.002, processes=2)
    two.on_send(100.0)
    assert two.wait_s(100.0) == pytest.approx(0.012)  # its second process is idle


def test_waiting_rows_are_shared_by_the_processes() -> None:
    assert last_wait_s([measured(0), measured(0)], 11, 100.0) == pytest.approx(0.06)


def test_the_slowest_replica_gets_nothing_until_that_is_forgotten() -> None:
    replicas, rng = [measured(0.001), measured(0.002), measured(0.5)], random.Random(1)
    chosen = Counter(replicas.index(better_of_two(replicas, 100.0, rng)) for _ in range(300))
    assert chosen[0] > chosen[1] > 50
    assert chosen[2] == 0
    assert better_of_two([measured(0.001, at=110.0), replicas[2]], 110.0, rng) is replicas[2]


def test_a_replica_gets_one_batch_more_than_it_has_processes() -> None:
    latency, rng = LatencyTracker(2), random.Random(1)
    for _ in range(3):
        assert better_of_two([latency], 0.0, rng) is latency
        latency.on_send(0.0)
    assert better_of_two([latency], 0.0, rng) is None


def test_a_process_in_which_a_batch_is_stuck_does_not_count() -> None:
    one, two = LatencyTracker(1), LatencyTracker(2)
    for latency in (one, two):
        latency.on_send(0.0)
        latency.stuck = latency.reported_stuck = 1  # both gateways have seen the same one
    assert (one.has_room, two.has_room) == (False, True)


def test_patience_goes_by_the_slowest_recent_answer() -> None:
    latency, peak = LatencyTracker(), PeakLatency()
    assert latency.stuck_after_s(peak) == 5.0
    for now, took_s, stuck_after_s in ((1, 0.01, 1), (2, 3, 12), (62, 0.01, 6), (9000, 3, 12), (9600, 0.01, 1)):
        peak.record(took_s, now)
        assert latency.stuck_after_s(peak) == stuck_after_s
