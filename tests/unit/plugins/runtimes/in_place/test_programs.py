# Generated programs observe the same with and without acceleration.
#
# IDUNNO_PROGRAMS=100 runs that many programs for each kind of model.
from __future__ import annotations

import os

import numpy as np
import pytest
from sklearn.ensemble import RandomForestRegressor
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from threadpoolctl import threadpool_limits

from idunno.plugins.runtimes.in_place.threads import on_all_cores
from tests.support.seeds import seeds
from tests.unit.plugins.runtimes.in_place.observations import accelerated, difference
from tests.unit.plugins.runtimes.in_place.random_models import RECIPES
from tests.unit.plugins.runtimes.in_place.random_programs import Program

pytestmark = pytest.mark.slow

SEEDS = range(int(os.environ.get("IDUNNO_PROGRAMS", "0"))) or seeds(30)


@pytest.fixture(autouse=True, scope="module")
def _one_thread():
    with threadpool_limits(1):
        yield


def compiled_share(programs, rounds) -> float:
    """Run each program both ways, and compare."""
    parts = []
    for recipe, seed in programs:
        expected = Program(recipe, seed).run(rounds)
        with accelerated() as accelerator:
            program = Program(recipe, seed)
            for at, ((_, wanted), (_, seen)) in enumerate(zip(expected, program.run(rounds), strict=True)):
                if found := difference(wanted, seen):
                    statements = [statement for statement, _ in expected[: at + 1]]
                    pytest.fail("\n".join([f"{recipe}, seed {seed}: {program.model}", *statements, found]))
        parts += accelerator.usage.parts()
    return sum(part.compiled_calls for part in parts) / sum(part.calls for part in parts)


def test_short_programs_cannot_tell_that_they_are_accelerated():
    assert compiled_share([(recipe, -1) for recipe in RECIPES], rounds=2) > 0.25


@pytest.mark.parametrize("recipe", RECIPES)
@pytest.mark.lengthy
def test_long_programs_cannot_tell_that_they_are_accelerated(recipe):
    assert compiled_share([(recipe, seed) for seed in SEEDS], rounds=5) > 0.05


def test_blocks_on_several_threads_give_the_same_outputs(monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "3")
    rows = np.random.default_rng(0).normal(size=(40_000, 30))
    model = make_pipeline(StandardScaler(), RandomForestRegressor(5, max_depth=4, random_state=0))
    expected, scaled = model.fit(rows[:200], rows[:200, 0]).predict(rows), model[0].transform(rows)
    with accelerated() as accelerator, on_all_cores():
        assert all(np.array_equal(model.predict(rows), expected) for _ in range(6))
        assert np.array_equal(found := model[0].transform(rows), scaled)
        assert (found.strides, np.shares_memory(found, rows)) == (scaled.strides, False)
    assert sum(part.compiled_calls for part in accelerator.usage.parts())
