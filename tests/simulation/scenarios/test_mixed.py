# Worlds in which everything goes wrong, one after another and at once. What must hold is in
# checkers.py and clients.py.
from __future__ import annotations

import os
import secrets

import pytest

from tests.simulation.checks.checkers import COUNTED
from tests.simulation.command import SECONDS, one
from tests.simulation.dose import STAGES, Dose
from tests.simulation.faults import KINDS
from tests.simulation.scenario import Report
from tests.support.seeds import SHARE

FRESH = os.environ.get("IDUNNO_SEEDS", ",,," if SHARE == 1 else "")
"""The default run is deterministic, so it has none."""
NODES = 5


def _world(seed: str) -> Report:
    return one(seed, NODES, SECONDS, None, watch=False)


def test_every_kind_of_fault_and_every_stage() -> None:
    """Over the hundred worlds of a long search, each kind strikes each stage."""
    dose, done = Dose(), set()
    for seed in range(1, 101 if SHARE == 1 else 5):
        report = _world(f"{seed}")
        dose.add(report.dose)
        done |= report.done.keys()
    print("\n".join(dose.table()))  # noqa: T201
    assert {kind for kind, _ in dose.struck} == set(KINDS)
    assert {stage for _, stage in dose.struck} == set(STAGES)
    assert {"application", "trial", "request answered"} <= done
    if SHARE == 1:
        assert dose.below(5) == []
        assert all(dose.happened[what] >= 5 for what in COUNTED), dose.happened


@pytest.mark.lengthy
@pytest.mark.parametrize("seed", FRESH.split(",") if FRESH else [])
def test_a_fresh_seed(seed: str) -> None:
    """Other worlds each time; IDUNNO_SEEDS=SEED,... names them instead."""
    seed = seed or str(secrets.randbelow(10**9))
    print(f"seed {seed}")  # noqa: T201
    _world(seed)
