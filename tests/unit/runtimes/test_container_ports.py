"""The choice of a container's port, and the measures of its CPU time."""

from itertools import pairwise

import pytest

from idunno.runtimes.web.container.app import SmoothCpu
from idunno.runtimes.web.container.ports import Answer, PortChoice
from idunno.runtimes.web.container.starting import Quiet

READY, METRICS, SILENT, LOADING, OTHER = Answer


@pytest.mark.parametrize(
    ("choice", "answers", "port", "after_s"),
    [
        (PortChoice(given=81, exposed=(80,)), {80: READY, 81: READY}, 81, 0),
        (PortChoice(exposed=(80,)), {80: READY, 8000: READY}, 80, 0),
        (PortChoice(), {8000: READY, 9000: READY}, 8000, 0),
        (PortChoice(exposed=(80, 81), variable=81), {80: READY, 81: READY}, 81, 0),
        (PortChoice(exposed=(8500, 8501)), {8500: OTHER, 8501: READY}, 8501, 0),
        (PortChoice(exposed=(80, 443)), {80: READY, 8000: READY}, 80, 2),
        (PortChoice(exposed=(80,), variable=81), {81: READY}, 81, 2),
        (PortChoice(), {5000: READY, 8000: METRICS, 40000: READY}, 5000, 2),
        (PortChoice(variable=7860), {7860: READY}, 7860, 0),
        (PortChoice(variable=7860), {8000: READY}, 8000, 2),
        (PortChoice(exposed=(80,)), {5000: READY}, 5000, 10),
        (PortChoice(), {9000: READY, 9001: SILENT}, 9000, 30),
        (PortChoice(earlier=9000), {9000: READY, 9001: READY}, 9000, 0),
        (PortChoice(earlier=8000, variable=81), {81: READY}, 81, 0),
        (PortChoice(earlier=81), {8000: READY}, 8000, 0),  # $PORT has been unset
        (PortChoice(earlier=81, exposed=(80,)), {80: READY}, 80, 0),
        (PortChoice(earlier=81, exposed=(80, 81)), {80: READY}, 80, 30),
    ],
)
def test_the_less_a_port_is_expected_the_later_it_is_taken(choice, answers, port, after_s):
    assert [choice.choose(answers, quiet_s) for quiet_s in range(after_s + 1)] == [0] * after_s + [port]


@pytest.mark.parametrize(
    ("choice", "answers", "is_early", "error"),
    [
        (PortChoice(), {}, False, "opened no port"),
        (PortChoice(), {8000: METRICS}, False, "8000 serves metrics"),
        (PortChoice(exposed=(80,)), {80: SILENT, 81: READY}, False, "80 accepts connections"),
        (PortChoice(exposed=(80,)), {80: LOADING, 81: READY}, False, "502 or 503"),
        (PortChoice(given=81), {80: READY}, True, "not listen on port 81, but on 80"),
        (PortChoice(), {81: READY, 82: READY}, True, "name the app's with `--port`"),
        (PortChoice(), {8000: OTHER}, True, "without TLS"),
    ],
)
def test_only_a_container_that_has_finished_its_start_is_refused_early(choice, answers, is_early, error):
    assert not choice.choose(answers, 100)
    assert not choice.is_hopeless(answers, 5)
    assert choice.is_hopeless(answers, 100) == is_early
    assert error in choice.failure(answers, 100, "/")


def test_a_container_is_not_quiet_while_it_computes_or_opens_ports():
    quiet = Quiet(0)
    assert [quiet.seconds({}, cpu_s, now_s) for now_s, cpu_s in enumerate([0, 1, 2, 2, 2.01])] == [0, 0, 0, 1, 2]
    assert quiet.seconds({80: READY}, 2.01, 5) == 0


@pytest.mark.parametrize(("cores", "quiet_s"), [(0.08, 3), (0.15, 3), (0.3, 0)])
def test_a_server_that_only_polls_is_quiet_on_a_slow_cpu(cores, quiet_s):
    quiet = Quiet(0)
    seconds = [quiet.seconds({7860: READY}, cores * now_s, now_s) for now_s in range(4)]
    assert seconds[-1] == quiet_s


@pytest.mark.parametrize("cores", [0.3, 0.9, 4])
def test_reports_of_load_lose_no_cpu_time_that_is_measured_less_often(cores):
    cpu = SmoothCpu(0, 0)
    readings = [cpu.read(tick // 2 * 0.2 * cores, tick / 10) for tick in range(101)]
    busy_s = sum(min(0.1, after - before) for before, after in pairwise(readings))
    assert busy_s == pytest.approx(10 * min(1, cores), abs=0.2)
