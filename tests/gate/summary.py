"""The end of a run's output: a table of the steps, and why tests were skipped."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from tests.gate.steps import Result


def summary(results: Mapping[str, Result]) -> str:
    return "\n".join([*_table(results), *_skips(results)])


def _table(results: Mapping[str, Result]) -> list[str]:
    width = max(map(len, results), default=0)
    lines = [f"{'STEP':<{width}}  {'RESULT':<16}  {'TESTS':>6}  {'SKIPPED':>7}  {'SECONDS':>7}"]
    for name, one in results.items():
        figures = f"{one.tests or '':>6}  {sum(one.skipped.values()) or '':>7}  {one.seconds:>7.0f}"
        lines.append(f"{name:<{width}}  {one.outcome:<16}  {figures}  {one.note}".rstrip())
    return lines


def _skips(results: Mapping[str, Result]) -> list[str]:
    counts = sum((Counter(one.skipped) for one in results.values()), Counter())
    return [f"{count} skipped: {reason}" for reason, count in counts.most_common()]
