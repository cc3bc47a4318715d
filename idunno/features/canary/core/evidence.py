# What is known about a canary, and how a round of requests or new labels add to it.
#
# Rule 1: a request that both versions fail is the client's fault, and is only counted.
# Rule 2: a bet is placed before its pairs are seen. So the threshold for slow requests comes from
#         earlier rounds, and a new limit starts new bets.
from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.latency import Timing, merge, percentile_s, timing_of
from idunno.features.accuracy.api import CLASSIFICATION, Accuracy, AccuracyDay
from idunno.features.canary.core.pairs import Sample
from idunno.features.canary.core.sequential import Bets
from idunno.scheduler.api.canary import CanaryRule

PERMILLE: Final = 950
NOISE_S: Final = 0.005
"""Added to the limit on latency. A process with few requests, or on another node, may be that
much slower by itself."""
TIMED_MIN: Final = 20
BUCKET: Final = 0.97
"""Moves a percentile to below its bucket, so that at least 5 % of the requests are slower."""


class Losses(msgspec.Struct, frozen=True, array_like=True):
    """The mean errors of the labelled rows, in which a wrong class is 1."""

    task: str = ""  # "": the model keeps no predictions
    rows: int = 0  # of the canary
    stable_rows: int = 0
    canary: float = 0.0
    stable: float = 0.0
    canary_variance: float = 0.0  # of these means
    stable_variance: float = 0.0
    row_variance: float = 0.0  # of a single row's error


class Evidence(msgspec.Struct, frozen=True, omit_defaults=True):
    first_ms: int = 0  # when the first pair was seen
    unfit: int = 0  # as in Sample
    requests: int = 0  # all, of which the following are a sample
    pairs: int = 0  # that one version at least has answered
    invalid: int = 0  # the others
    canary_failed: int = 0
    stable_failed: int = 0
    canary_times: Timing = Timing()  # of the pairs that both have answered
    stable_times: Timing = Timing()
    errors: Bets = Bets()
    latency: Bets = Bets()  # its limit is 0: the rule's is in the threshold
    slowdown: float | None = None  # the rule's limit for `latency`
    losses: Losses | None = None  # None: they were not read yet
    missing: str = ""  # what the last round could not read
    unanswered: Losses | None = None  # the shares of labelled rows without a prediction; None: there are none


def encode(evidence: Evidence) -> bytes:
    return msgspec.msgpack.encode(evidence)


def decode(content: bytes, rule: CanaryRule) -> Evidence:
    """Without the bets that were made for other limits."""
    found = msgspec.msgpack.decode(content, type=Evidence) if content else Evidence()
    if found.errors.limit != rule.errors:
        found = replace(found, errors=Bets(rule.errors))
    return found if found.slowdown == rule.latency else replace(found, latency=Bets(), slowdown=rule.latency)


def after_round(before: Evidence, sample: Sample, now_ms: int) -> Evidence:
    if not sample.pairs:
        return replace(before, unfit=before.unfit + sample.unfit)
    valid = [pair for pair in sample.pairs if pair != (None, None)]
    timed = [(canary, stable) for canary, stable in valid if canary is not None and stable is not None]
    latency = before.latency
    if before.slowdown is not None and before.stable_times.count >= TIMED_MIN:
        # Within the limit, the canary exceeds its threshold no more often than the stable version.
        usual_s = BUCKET * percentile_s(before.stable_times, PERMILLE)
        allowed_s = usual_s * (1 + before.slowdown) + NOISE_S
        latency = latency.after((canary > allowed_s) - (stable > usual_s) for canary, stable in timed)
    return replace(
        before,
        first_ms=min(before.first_ms or now_ms, now_ms),
        requests=before.requests + sample.total,
        unfit=before.unfit + sample.unfit,
        pairs=before.pairs + len(valid),
        invalid=before.invalid + len(sample.pairs) - len(valid),
        canary_failed=before.canary_failed + sum(canary is None for canary, _ in valid),
        stable_failed=before.stable_failed + sum(stable is None for _, stable in valid),
        canary_times=merge(before.canary_times, timing_of((round(canary * 1e6), 1) for canary, _ in timed)),
        stable_times=merge(before.stable_times, timing_of((round(stable * 1e6), 1) for _, stable in timed)),
        errors=before.errors.after((canary is None) - (stable is None) for canary, stable in valid),
        latency=latency,
    )


def losses_of(accuracy: Accuracy, canary: int, stable: int) -> Losses:
    """Some days are harder than others, so the versions are compared day by day."""
    of_stable = {one.day: one for one in accuracy.online if one.version == stable and one.rows}
    days = [(one, of_stable[one.day]) for one in accuracy.online if one.version == canary and one.day in of_stable]
    days = [(new, old) for new, old in days if new.rows]
    if not days:
        return Losses(accuracy.task)
    weights = [new.rows * old.rows / (new.rows + old.rows) for new, old in days]
    weights = [weight / sum(weights) for weight in weights]
    rows, means, scales, variances = list[int](), list[float](), list[float](), list[float]()
    # Few rows may have no wrong class by chance, which does not mean that there is no variance.
    prior = 2 if accuracy.task == CLASSIFICATION else 0
    for side in zip(*days, strict=True):
        rows.append(sum(day.rows for day in side))
        means.append(sum(weight * day.mae for weight, day in zip(weights, side, strict=True)))
        scales.append(sum(weight**2 / day.rows for weight, day in zip(weights, side, strict=True)))
        mean = (sum(day.absolute_error for day in side) + prior) / (rows[-1] + 2 * prior)
        variances.append(
            max(0.0, (sum(day.squared_error for day in side) + prior) / (rows[-1] + 2 * prior) - mean * mean)
        )
    # A small sample misses the rare large errors, so both get the larger variance.
    variance = max(variances)
    return Losses(
        accuracy.task, rows[0], rows[1], means[0], means[1], variance * scales[0], variance * scales[1], variance
    )


def unanswered_of(accuracy: Accuracy, canary: int, stable: int) -> Losses | None:
    """As if it were the task to return a number, and each row without one a mistake."""
    if not any(day.unanswered for day in accuracy.online):
        return None
    days = [
        AccuracyDay(day.day, day.version, day.rows + day.unanswered, day.rows, day.unanswered, day.unanswered)
        for day in accuracy.online
    ]
    return losses_of(Accuracy(accuracy.model, CLASSIFICATION, online=days), canary, stable)
