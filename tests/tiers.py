"""The pytest plug-in that sorts tests into the tiers of `scripts/test` (CONTRIBUTING.md).

Each test is in exactly one tier, so the three together are the whole suite.
"""

from __future__ import annotations

import math
import os
import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

TIERS = ("fast", "smoke", "slow")
FAST_FOLDERS = ("unit", "integration")
SAMPLED_ONE_IN = 8
SAMPLED_IN_CI_ONE_IN = 4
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


def sample_of(cases: int, one_in: int) -> set[int]:
    """The positions of the cases in a sample. They spread from the first to the last, because a
    fixed step would often meet only one value of an inner parameter."""
    size = math.ceil(cases / one_in)
    return {at * (cases - 1) // max(1, size - 1) for at in range(size)}


def _outside_samples(items: Iterable[pytest.Item], one_in: int) -> Iterator[pytest.Item]:
    cases_by_test = defaultdict(list)
    for item in items:
        cases_by_test[item.nodeid.partition("[")[0]].append(item)
    for cases in cases_by_test.values():
        sample = sample_of(len(cases), one_in)
        yield from (case for at, case in enumerate(cases) if at not in sample)


def _take_samples(items: list[pytest.Item]) -> None:
    sampled = [item for item in items if item.get_closest_marker("sampled") and tier_of(item) != "slow"]
    for item in _outside_samples(sampled, SAMPLED_ONE_IN):
        item.stash[OUTSIDE_SAMPLE] = True
    sampled = [item for item in items if item.get_closest_marker("sampled_in_ci") and tier_of(item) == "slow"]
    for item in _outside_samples(sampled, SAMPLED_IN_CI_ONE_IN):
        item.add_marker("lengthy")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", action="append", choices=TIERS, help="run only the tests of this tier; may be repeated")
    parser.addoption(
        "--shard", metavar="K/N", default="1/1", help="collect only the Kth of N parts of the test files, from 1"
    )


def _is_in_shard(path: Path, config: pytest.Config) -> bool:
    number, count = map(int, config.getoption("shard").split("/"))
    return count == 1 or zlib.crc32(os.path.relpath(path, config.rootpath).encode()) % count == number - 1


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return True if collection_path.match("test_*.py") and not _is_in_shard(collection_path, config) else None


@pytest.hookimpl(tryfirst=True)  # before `-k` and `-m` select, so that it changes no test's tier
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    own = {path for path in {item.path for item in items} if _is_in_shard(path, config)}
    items[:] = [item for item in items if item.path in own]  # a file that is named is collected anyway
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
