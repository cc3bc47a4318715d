# A cluster for the tests, and how far its answers are from other
# libraries'.
from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.cluster.harness import Cluster
from tests.models import hub_table

os.environ["MLFLOW_DISABLE_TELEMETRY"] = os.environ["HF_HUB_DISABLE_TELEMETRY"] = "true"
os.environ["OPENAI_AGENTS_DISABLE_TRACING"] = "1"

CLOSE = 1e-4
"""The largest difference of any value."""
TABLE_ROW = "hub model"


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    with Cluster(2) as cluster:
        yield cluster


@pytest.fixture
def folder(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """An empty folder, and the cluster that commands and programs find."""
    monkeypatch.chdir(tmp_path)
    for name, value in cluster.environment().items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("PATH", os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]]))
    yield
    for model in cluster.json("models"):  # the next one has the memory for itself
        if model["state"] == "deployed":
            cluster.command("undeploy", model["model"], "--yes")


def furthest(ours: Any, theirs: Any) -> float:
    ours, theirs = np.asarray(ours, dtype="float64"), np.asarray(theirs, dtype="float64")
    assert ours.shape == theirs.shape
    return float(np.abs(ours - theirs).max())


@pytest.fixture
def compare(record_property: Callable[[str, object], None]):
    """Compare the values of each query. What was found stands below the tests."""

    def compared(what: str, ours: Any, theirs: Any) -> None:
        difference = max(map(furthest, ours, theirs, strict=True))
        record_property(what, f"{len(ours)} queries, largest difference {difference:.1e}")
        assert difference < CLOSE

    return compared


@pytest.fixture
def compared(record_property: Callable[[str, object], None]):
    """Report a model of the hub for the table in the docs. The test itself compares the labels."""

    def report(model: str, task: str, reference: str, largest_difference: float | None) -> None:
        """`largest_difference`: None for a model whose output is text."""
        assert largest_difference is None or largest_difference < CLOSE
        record_property(TABLE_ROW, (model, task, reference, largest_difference))

    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    found = [found for report in terminalreporter.getreports("passed") for found in report.user_properties]
    if rows := [row for what, row in found if what == TABLE_ROW]:
        terminalreporter.write_line(f"{len(rows)} comparisons are in {hub_table.update(rows)}")
    found = [(what, difference) for what, difference in found if what != TABLE_ROW]
    if found:
        terminalreporter.section("beside their own libraries")
    for what, difference in found:
        terminalreporter.write_line(f"{what}: {difference}")
