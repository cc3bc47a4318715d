# What a rule decides, and how often that is wrong.
# bench/rollouts/canary_rules.py has many more runs.
from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.features.accuracy.api import Accuracy, AccuracyDay
from idunno.features.canary.core import evidence
from idunno.features.canary.core.pairs import PAIRS_MAX, Pairs, Sample, merged
from idunno.features.canary.core.rules import parse, text_of
from idunno.features.canary.core.sequential import FAILED, PASSED, Bets
from idunno.features.canary.core.verdict import PROMOTED, ROLLED_BACK, UNDECIDED, verdict
from idunno.scheduler.api.canary import CanaryRule
from tests.unit.features.canary.trials import decisions, labels, requests

RULE = CanaryRule(time_s=0)
GOOD, BAD = [(0.01, 0.01)] * PAIRS_MAX, [(None, 0.01)] * PAIRS_MAX


def after(*rounds, rule=RULE):
    known = evidence.decode(b"", rule)
    for pairs in rounds:
        known = evidence.after_round(known, Sample(2, len(pairs), pairs), 1_000)
    return known


def test_a_rule_is_read_as_it_is_written():
    assert parse("latency=50%, time=90") == CanaryRule(0.01, 0.5, None, 90)
    for text in ("errors=0.1%,latency=200%,accuracy=7%,time=2h", "errors=1%,time=0s"):
        assert text_of(parse(text)) == text


@pytest.mark.parametrize(
    "text", ["", "errors=1", "errors=0%", "errors=nan%", "latency=200ms", "time=soon", "p99=1%", "errors=1%,errors=2%"]
)
def test_a_rule_that_could_be_misread_or_never_pass_is_refused(text):
    with pytest.raises(InvalidArgument):
        parse(text)


@pytest.mark.parametrize(
    ("rule", "traffic", "state"),
    [
        ("errors=1%", requests(invalid=0.3), PROMOTED),
        ("errors=1%", requests(fails=0.05, invalid=0.3), ROLLED_BACK),
        ("latency=50%", requests(), PROMOTED),
        ("latency=50%", requests(slower=2), ROLLED_BACK),
        ("latency=50%", requests(tail=0.15), ROLLED_BACK),
        ("accuracy=2%", labels("classification", 0.1, 0.1, rows=400), PROMOTED),
        ("accuracy=2%", labels("classification", 0.16, 0.1), ROLLED_BACK),
        ("accuracy=10%", labels("regression", 1, 1, rows=400), PROMOTED),
        ("accuracy=10%", labels("regression", 1.4, 1), ROLLED_BACK),
    ],
)
def test_a_clear_case_is_decided(rule, traffic, state):
    assert decisions(parse(f"{rule},time=0"), traffic, runs=3, rounds=100) == {state: 3}


@pytest.mark.slow
def test_a_canary_at_its_limit_is_seldom_decided_however_often_it_is_looked_at():
    rng, ends = random.Random(1), []
    for _ in range(200):
        bets = Bets(0.05)
        while bets.rounds < 60 and bets.result not in (PASSED, FAILED):
            bets = bets.after(rng.choices((1, 0, -1), (0.07, 0.91, 0.02), k=40))
        ends.append(bets.result)
    assert ends.count(PASSED) <= 2
    assert ends.count(FAILED) <= 1


def test_a_hiccup_does_not_roll_back_and_a_canary_that_turns_bad_late_is_caught():
    assert verdict(RULE, after(BAD, BAD), "deployed", 1_000).state == UNDECIDED
    assert verdict(RULE, after(BAD, BAD, BAD), "deployed", 1_000).state == ROLLED_BACK
    bets = Bets(0.01)
    for _ in range(2_000):
        bets = bets.after([0] * 10)
    assert bets.result == PASSED
    results = [(bets := bets.after([1] * 10 + [0] * 40)).result for _ in range(10)]
    assert PASSED not in results
    assert results[-1] == FAILED


def test_what_holds_a_promotion_back_is_named():
    good = after(*[GOOD] * 4)
    assert verdict(RULE, good, "deployed", 1_000).state == PROMOTED
    for rule, known, state, why in (
        (RULE, after([]), "deployed", "no request"),
        (RULE, after([(None, None)] * 50), "deployed", "not enough evidence"),
        (RULE, after(), "failed", "not ready"),
        (RULE, good, "undeployed", "not ready"),
        (RULE, replace(good, missing="the requests of n3 are missing"), "deployed", "n3"),
        (RULE, replace(good, unfit=100), "deployed", "other inputs"),
        (CanaryRule(time_s=600), good, "deployed", "its time"),
        (CanaryRule(accuracy=0.02, time_s=0), good, "deployed", "not enough evidence"),
    ):
        found = verdict(rule, known, state, 2_000)
        assert found.state == UNDECIDED
        assert why in found.reason
    assert verdict(RULE, good, "failed", 1_000).state == ROLLED_BACK


def test_a_new_limit_needs_new_evidence():
    stored = evidence.encode(after(*[GOOD] * 4))
    assert evidence.decode(stored, CanaryRule(time_s=5)).errors.result == PASSED
    assert evidence.decode(stored, CanaryRule(errors=0.001)).errors.rounds == 0


def test_accuracy_is_compared_on_the_same_days_and_a_request_counts_once():
    def day(name, version, rows, wrong):
        return AccuracyDay(name, version, rows, rows - wrong, wrong, wrong)

    days = [day("hard", 1, 9_000, 2_700), day("hard", 2, 9_000, 2_700), day("easy", 1, 90_000, 0)]
    known = replace(after(*[GOOD] * 4), losses=evidence.losses_of(Accuracy("m", "classification", online=days), 2, 1))
    rule = CanaryRule(accuracy=0.05, time_s=0)
    assert verdict(rule, replace(known, requests=9_000), "deployed", 1_000).state == PROMOTED
    assert verdict(rule, replace(known, requests=90), "deployed", 1_000).state == UNDECIDED


def test_each_gateway_counts_by_its_traffic():
    busy, quiet = Pairs(2), Pairs(2)
    for number in range(9_000):
        busy.replayed(2, float(number), 0.0)
    for _ in range(1_000):
        quiet.replayed(2, None, 0.0)
    sample = merged([busy.take(), quiet.take(), Sample()], random.Random(1))
    answered = [canary for canary, _ in sample.pairs if canary is not None]
    assert (sample.total, len(sample.pairs)) == (10_000, PAIRS_MAX)
    assert 210 < len(answered) < 240
    assert 4_000 < sum(answered) / len(answered) < 5_000
    assert busy.take().pairs == []
