"""Shares, memory and jobs of applications, where models may use only some nodes."""

from __future__ import annotations

from collections import Counter

import pytest

from idunno.scheduler.core.dispatch.fairness import FairClock
from idunno.scheduler.core.placement.companions import Companions, Holding
from idunno.scheduler.core.placement.demand import Use
from idunno.scheduler.core.placement.gpu_budget import GpuBudget
from idunno.scheduler.core.placement.placement import Keep, Shortage, State, Version, place
from tests.unit.scheduler.asking import MB, workers

ASKED = {"n0": Use(0.4, 0.4, is_steady=True)}


def keeps(state: State) -> dict[tuple[str, str], int]:
    return {
        (change.key[0], change.node): change.processes for change in place(state, 60_000) if isinstance(change, Keep)
    }


def test_models_on_one_slow_node_share_it_by_weight_beside_a_fast_one() -> None:
    clock, tasks = FairClock[str](), Counter[str]()
    for model, weight in (("a", 1000), ("b", 3000), ("anywhere", 1000)):
        clock.activate(model, weight)
    for _ in range(400):
        for _ in range(9):
            clock.charge("anywhere", 10)
            next(iter(clock))
        tasks[model := next(iter(clock))] += 1
        clock.charge(model, 10)
    assert tasks == pytest.approx({"a": 100, "b": 300}, abs=2)


def test_a_model_without_workers_gives_newcomers_no_head_start() -> None:
    clock = FairClock[str]()
    clock.activate("stalled")
    clock.activate("running")
    clock.charge("stalled", 1000)
    for _ in range(3000):
        clock.charge("running", 1)
    clock.level({"stalled"})
    clock.activate("new")
    assert clock.lag("new") == 0


@pytest.mark.parametrize("demand", [{"workers_min": 1}, {"use": ASKED}, {"work_s": 60.0}])
@pytest.mark.parametrize("elsewhere", [{"n1"}, set()])
def test_a_model_with_room_elsewhere_yields_the_only_node_of_another(demand, elsewhere) -> None:
    flexible = Version(key=("a", 1), holders={"n0", *elsewhere}, need=80 * MB, workers_min=1, kept={"n0": 1}, use=ASKED)
    confined = Version(key=("b", 1), holders={"n0"}, need=80 * MB, is_confined=True, **demand)
    assert keeps(State(workers(2, 2, 100 * MB), [flexible, confined], 0)).get(("a", "n0")) == (0 if elsewhere else None)


def test_a_minimum_is_restored_away_from_a_confined_job() -> None:
    flexible = Version(key=("a", 1), holders={"n0", "n1"}, need=80 * MB, workers_min=1, use=ASKED)
    confined = Version(key=("b", 1), holders={"n0"}, need=80 * MB, is_confined=True, work_s=60.0)
    assert keeps(State(workers(2, 2, 100 * MB), [flexible, confined], 0)) == {("a", "n1"): 1}


@pytest.mark.parametrize(("devices", "kept"), [([1800], 3), ([900, 900], 2), ([1300, 600], 3), ([900], 1)])
def test_minimums_are_kept_only_as_far_as_each_gpu_has_room(devices, kept) -> None:
    versions = [Version(key=(name, 1), holders={"n0"}, need=MB, workers_min=1, is_confined=True) for name in "abc"]
    state = State(workers(1, 8, 100 * MB), versions, 0, GpuBudget(lambda key: 600, lambda node: devices))
    assert len(keeps(state)) == kept
    assert sum(isinstance(change, Shortage) and "another GPU" in change.why for change in place(state, 0)) == 3 - kept


def test_only_a_model_on_the_gpu_yields_for_its_memory() -> None:
    once = {"n0": Use(0.0, 0.6)}
    idle = [Version(key=(name, 1), holders={"n0"}, need=MB, kept={"n0": 1}, use=once) for name in ("cpu", "idle")]
    asked = Version(key=("asked", 1), holders={"n0"}, need=MB, use=ASKED)
    gpus = GpuBudget(lambda key: 600 * (key[0] != "cpu"), lambda node: [900])
    assert keeps(State(workers(1, 8, 100 * MB), [*idle, asked], 0, gpus)) == {("idle", "n0"): 0, ("asked", "n0"): 1}


def test_three_stages_meet_on_the_one_node_that_fits_all_even_if_it_is_the_scheduler() -> None:
    lead, companions = ("lead", 1), Companions()
    holding = {
        lead: Holding({"n1"}, set(), {"n1", "scheduler"}, {"n1", "scheduler"}),
        ("confined", 1): Holding({"n2"}, set(), {"n2", "scheduler"}, {"n2", "scheduler"}),
        ("flexible", 1): Holding({"n1", "n2"}, set(), {"n1", "n2", "scheduler"}, {"n1", "n2"}),
    }
    companions.add("job", lead, holding)
    holding[lead].workers.update(companions.nodes(lead, holding.__getitem__))
    assert [companions.nodes(key, holding.__getitem__) for key in holding] == [{"scheduler"}] * 3
