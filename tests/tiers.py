"""The pytest plug-in that sorts tests into the tiers of `scripts/test` (CONTRIBUTING.md).

Each test is in exactly one tier, so the three together are the whole suite.
"""

from __future__ import annotations

import math
import os
from collections import defaultdict

import pytest

TIERS = ("fast", "smoke", "slow")
FAST_FOLDERS = ("unit", "integration")
SAMPLED_ONE_IN = 8
OUTSIDE_SAMPLE = pytest.StashKey[bool]()
REPORTED_CPU_S = 1.0
"""Far above the limit of the mark `slow`: machines differ, and a test may be the first to import a
library."""


def folder_of(item: pytest.Item) -> str:
    """The test's folder directly below tests/."""
    return item.nodeid.removeprefix("tests/").partition("/")[0]


def tier_of(item: pytest.Item) -> str:
    if OUTSIDE_SAMPLE in item.stash:
        return "slow"
    if item.get_closest_marker("smoke"):
        return "smoke"
    return "fast" if folder_of(item) in FAST_FOLDERS and not item.get_closest_marker("slow") else "slow"


def sample_of(cases: int) -> set[int]:
    """The positions of the cases that the default run has. They spread from the first to the last,
    because a fixed step would often meet only one value of an inner parameter."""
    size = math.ceil(cases / SAMPLED_ONE_IN)
    return {at * (cases - 1) // max(1, size - 1) for at in range(size)}


def _take_samples(items: list[pytest.Item]) -> None:
    cases_by_test = defaultdict(list)
    for item in items:
        if item.get_closest_marker("sampled") and tier_of(item) != "slow":
            cases_by_test[item.nodeid.partition("[")[0]].append(item)
    for cases in cases_by_test.values():
        for at in set(range(len(cases))) - sample_of(len(cases)):
            cases[at].stash[OUTSIDE_SAMPLE] = True


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", action="append", choices=TIERS, help="run only the tests of this tier; may be repeated")


@pytest.hookimpl(tryfirst=True)  # before `-k` selects, so that it changes no test's tier
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    _take_samples(items)
    if tiers := config.getoption("tier"):
        config.hook.pytest_deselected(items=[item for item in items if tier_of(item) not in tiers])
        items[:] = [item for item in items if tier_of(item) in tiers]


def _cpu_s() -> float:
    """The CPU time of this process, and of its children that have ended."""
    return sum(os.times()[:4])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item):
    before_s = _cpu_s()
    try:
        return (yield)
    finally:
        item.user_properties += [("cpu_s", round(_cpu_s() - before_s, 2)), ("tier", tier_of(item))]


def pytest_terminal_summary(terminalreporter) -> None:
    """List the tests that are too slow for their tier. They do not fail, since times vary."""
    for report in terminalreporter.getreports("passed"):
        found = dict(report.user_properties)
        if found["tier"] == "fast" and found["cpu_s"] >= REPORTED_CPU_S:
            terminalreporter.line(f"{found['cpu_s']:.1f} s of CPU time, and not marked slow: {report.nodeid}")
