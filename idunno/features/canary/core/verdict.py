# Decides from a rule and the evidence, and says why.
#
# Rule 1: one failed check rolls back. A promotion needs all checks passed, a canary that is ready,
#         and a last round with nothing missing.
# Rule 2: a reason has no numbers about accuracy, because everybody may read it.
# Rule 3: a canary gains nothing by failing, or returning null, on hard rows. It passes only if it
#         would even if the extra rows that it leaves out were the hardest.
from __future__ import annotations

import math
from typing import Final, NamedTuple

from idunno.base.latency import percentile_s
from idunno.features.accuracy.api import CLASSIFICATION
from idunno.features.canary.core.evidence import PERMILLE, Evidence, Losses
from idunno.features.canary.core.rules import duration
from idunno.features.canary.core.sequential import FAILED, OPEN, PASSED, compare
from idunno.scheduler.api.canary import CanaryCheck, CanaryRule

UNDECIDED, PROMOTED, ROLLED_BACK = "undecided", "promoted", "rolled back"
LABELS_MIN: Final = 100
"""For each version. The mean of fewer is too far from normal."""
FAULTS: Final = {"errors": "it fails more requests", "latency": "it is slower", "accuracy": "it is less accurate"}


class Verdict(NamedTuple):
    state: str
    reason: str
    checks: list[CanaryCheck]


def verdict(rule: CanaryRule, evidence: Evidence, version_state: str, now_ms: int) -> Verdict:
    """`version_state`: that of the canary's record."""
    checks = [_errors(evidence)]
    checks += [_latency(evidence)] if rule.latency is not None else []
    checks += [_accuracy(evidence, rule.accuracy, rule.errors)] if rule.accuracy is not None else []
    checks += [_time(evidence, rule.time_s, now_ms)]
    if faults := [FAULTS[check.name] for check in checks if check.result == FAILED]:
        return Verdict(ROLLED_BACK, f"{' and '.join(faults)} than the rule allows", checks)
    if version_state == "failed" and evidence.requests:  # before that, the deploy reports it
        return Verdict(ROLLED_BACK, "no worker can load it any more", checks)
    waiting = [check.name for check in checks if check.result == OPEN]
    if version_state != "deployed":
        reason = "it is not ready, so it gets no requests"
    elif evidence.missing:
        reason = evidence.missing
    elif evidence.unfit > rule.errors * (evidence.unfit + evidence.requests):
        reason = (
            f"{evidence.unfit:,} requests have skipped it, because it has other inputs or endpoints: decide by hand"
        )
    elif not evidence.requests:
        reason = "it has had no request that could be compared: jobs and requests that name a version do not count"
    elif waiting:
        reason = "its time has not passed" if waiting == ["time"] else "there is not enough evidence yet"
    else:
        return Verdict(PROMOTED, "it has passed all checks", checks)
    return Verdict(UNDECIDED, reason, checks)


def _errors(evidence: Evidence) -> CanaryCheck:
    invalid = f"; {evidence.invalid:,} that both versions failed are left out" if evidence.invalid else ""
    if not (count := evidence.pairs):
        return CanaryCheck("errors", OPEN, f"no requests yet{invalid}")
    canary, stable = evidence.canary_failed, evidence.stable_failed
    text = f"it failed {canary:,} of {count:,} requests, the stable version {stable:,}{invalid}"
    return CanaryCheck("errors", evidence.errors.result, text, count, canary / count, stable / count)


def _latency(evidence: Evidence) -> CanaryCheck:
    if not (count := evidence.canary_times.count):
        return CanaryCheck("latency", OPEN, "no request yet that both versions answered")
    canary, stable = (percentile_s(times, PERMILLE) for times in (evidence.canary_times, evidence.stable_times))
    text = f"p95 {canary * 1000:,.1f} ms in {count:,} requests, the stable version {stable * 1000:,.1f} ms"
    return CanaryCheck("latency", evidence.latency.result, text, count, canary, stable)


def _accuracy(evidence: Evidence, limit: float, errors_limit: float) -> CanaryCheck:
    losses, nulls = evidence.losses, evidence.unanswered or Losses()
    more_nulls = nulls.canary - nulls.stable
    if _compare(evidence, nulls, more_nulls - errors_limit, nulls.canary_variance + nulls.stable_variance) == FAILED:
        text = (
            f"no prediction for {nulls.canary * 100:.1f} % of {nulls.rows:,} labelled rows, "
            f"the stable version for {nulls.stable * 100:.1f} % of {nulls.stable_rows:,}"
        )
        return CanaryCheck("accuracy", FAILED, text, nulls.rows)
    if losses is not None and not losses.task:
        return CanaryCheck("accuracy", OPEN, "the model keeps no predictions: see `idunno track --help`")
    if losses is None or not losses.rows:
        return CanaryCheck("accuracy", OPEN, "no labels yet for both versions: see `idunno feedback --help`")
    if losses.task == CLASSIFICATION:
        canary, stable = 1 - losses.canary, 1 - losses.stable
        excess, variance = losses.canary - losses.stable - limit, losses.canary_variance + losses.stable_variance
        new, old = f"{canary * 100:.1f} %", f"{stable * 100:.1f} %"
    else:
        canary, stable = losses.canary, losses.stable
        excess = canary - (1 + limit) * stable
        variance = losses.canary_variance + (1 + limit) ** 2 * losses.stable_variance
        new, old = f"MAE {canary:.4g}", f"{stable:.4g}"
    text = f"{new} of {losses.rows:,} labelled rows, the stable version {old} of {losses.stable_rows:,}"
    result = _compare(evidence, losses, excess, variance)
    left_out = more_nulls + (evidence.canary_failed - evidence.stable_failed) / max(1, evidence.pairs)
    if result == PASSED and _compare(evidence, losses, excess + _gain(losses, left_out), variance) != PASSED:
        result = OPEN
        text += f"; but it has no prediction for {left_out * 100:.2g} % more of the rows, which may be the hardest"
    elif result == OPEN and evidence.requests < losses.rows / 2:
        text += f"; its rows count only as {evidence.requests:,}, one for each request"
    return CanaryCheck("accuracy", result, text, losses.rows, canary, stable)


def _compare(evidence: Evidence, losses: Losses, excess: float, variance: float) -> str:
    # The rows of a request all go to one version, and may be all alike.
    share = min(1.0, evidence.requests / max(1, losses.rows))
    rows = share * min(losses.rows, losses.stable_rows)
    return compare(excess, variance / share, rows) if rows >= LABELS_MIN else OPEN


def _gain(losses: Losses, left_out: float) -> float:
    """The most by which a mean error can fall when this share of the rows is left out."""
    share = min(max(left_out, 0.0), 0.99)
    if losses.task == CLASSIFICATION:
        return share * (1 - losses.canary)
    return math.sqrt(losses.row_variance * share / (1 - share))  # by the Cauchy-Schwarz inequality


def _time(evidence: Evidence, time_s: float, now_ms: int) -> CanaryCheck:
    if not evidence.requests:
        return CanaryCheck("time", OPEN, "it begins with the first request")
    left_s = math.ceil(time_s - max(0, now_ms - evidence.first_ms) / 1000)
    if left_s <= 0:
        return CanaryCheck("time", PASSED, f"its first request was at least {duration(time_s)} ago")
    return CanaryCheck("time", OPEN, f"{duration(left_s if left_s < 120 else left_s // 60 * 60)} to go")
