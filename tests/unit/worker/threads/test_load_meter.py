import pytest

from idunno.scheduler.core.common.messages import Demand
from idunno.worker.processes.runner import CpuTimes
from idunno.worker.threads.load_meter import LoadMeter


@pytest.mark.parametrize(
    ("processes", "rate", "has_rivals", "is_parallel"),
    [
        pytest.param([CpuTimes(1.6, 0)], 900, False, True, id="threads"),
        pytest.param([CpuTimes(1, 0), CpuTimes(1, 0)], 30, True, False, id="two workers"),
        pytest.param([CpuTimes(0.9, 0.8)], 900, False, False, id="threads that share the GIL"),
        pytest.param([CpuTimes(0.9, 0.8)], 900, True, True, id="threads beside a rival"),
        pytest.param([CpuTimes(1, 0.7), CpuTimes(1, 0)], 50, False, True, id="a network beside its second process"),
    ],
)
def test_which_apps_compute_in_several_threads(processes, rate, has_rivals, is_parallel):
    meter = LoadMeter()
    meter.end_period(dict.fromkeys(range(len(processes)), CpuTimes(0, 0)), 1)
    meter.count(Demand("app", 1, calls=[(1000, rate)]))
    assert meter.end_period(dict(enumerate(processes)), 1).is_parallel(has_rivals=has_rivals) == is_parallel


def test_an_app_that_its_neighbours_starve_counts_as_busy_and_parallel():
    meter = LoadMeter()
    meter.end_period({7: CpuTimes(0, 0)}, 1)
    load = meter.end_period({7: CpuTimes(0.2, 0.88)}, 1)
    assert load.cores == 1
    assert load.is_parallel(has_rivals=True)


def test_the_start_of_a_process_is_no_load():
    assert LoadMeter().end_period({7: CpuTimes(20, 0)}, 3).cores == 0


@pytest.mark.parametrize(("busy_us", "requests"), [(1_000_000, 4), (200_000, 0.2)])
def test_waiting_requests_count_only_if_the_app_is_busy(busy_us, requests):
    meter = LoadMeter()
    meter.count(Demand("app", 1, calls_us=busy_us, waited_us=3_000_000))
    assert meter.end_period({}, 1).requests == requests
