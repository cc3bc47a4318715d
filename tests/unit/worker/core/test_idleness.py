"""When an app with `sleep-after` counts as idle."""

import pytest

from idunno.worker.core.idleness import Idleness

AFTER_MS = 60_000


def first_idle_s(cores_at):
    """The second at which an app may sleep, if it uses so many cores in each."""
    idleness, cpu_s = Idleness(0), 30.0  # its load has taken that
    for second in range(600):
        cpu_s += cores_at(second)
        idleness.on_cpu({"process": cpu_s}, 1000 * second, AFTER_MS)
        if idleness.is_unused(1000 * second, AFTER_MS) and not idleness.has_computed(1000 * second, AFTER_MS):
            return second
    return None


@pytest.mark.parametrize(
    ("cores_at", "second"),
    [
        (lambda second: 0.0, 60),
        (lambda second: 0.1, 60),
        (lambda second: 0.5 * (second % 10 == 0), 60),
        (lambda second: 1.0 * (50 <= second <= 200), 260),
        (lambda second: 0.5, None),
    ],
    ids=["at rest", "a server that polls", "a costly health check", "a job in the background", "endless work"],
)
def test_the_idle_time_begins_when_it_has_stopped_computing(cores_at, second):
    assert first_idle_s(cores_at) == second
