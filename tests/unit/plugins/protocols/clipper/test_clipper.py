# Clipper's metrics, and which labels make an application one of its versions.
from __future__ import annotations

import math

import pytest

from idunno.plugins.protocols.clipper.admin import MODEL, NUMBER, VERSION, is_version
from idunno.plugins.protocols.clipper.meters import Meter
from idunno.scheduler.api.applications import Application, Stage, Variant


def test_rates_follow_the_queries_and_fade() -> None:
    meter = Meter(0.0)
    for second in range(1, 601):
        meter.add(5, 0.001, second, is_default=second > 540)
    expected = {
        "rate": 5,
        "rate_1min": 5,
        "rate_5min": 5 * (1 - math.exp(-2)),
        "rate_15min": 5 * (1 - math.exp(-2 / 3)),
    }
    assert meter.rates(600) == pytest.approx(expected, rel=0.01)
    assert meter.rates(660)["rate_1min"] == pytest.approx(5 / math.e, rel=0.01)
    assert (meter.count, meter.defaults) == (3_000, 300)


def test_times_have_their_deviation_and_ranks() -> None:
    meter = Meter(0.0)
    assert set(meter.times().values()) == {0}
    for time_us in (9, 4, 2, 4, 5, 4, 7, 5):
        meter.add(1, time_us / 1e6, 1.0, is_default=False)
    assert meter.times() == {"size": 8, "mean": 5, "std_dev": 2, "min": 2, "max": 9, "p50": 4, "p95": 9, "p99": 9}


def test_labels_alone_do_not_let_another_model_answer_for_a_version() -> None:
    def counts(variant, name="iris.a", number="1"):
        return is_version(Application(name, [Stage([variant])], {MODEL: "iris", VERSION: "a", NUMBER: number}))

    assert counts(Variant("iris", 1))
    assert not counts(Variant("mine", 1))
    assert not counts(Variant("iris"), number="0")
    assert not counts(Variant("iris", 1), number="one")
    assert not counts(Variant("iris", 1), name="other")
