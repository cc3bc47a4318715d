"""The order in which a worker gives up processes, for a load and after growth."""

from __future__ import annotations

import pytest

from idunno.base.errors import NotReady
from idunno.worker.core.eviction import WAIT, Step
from idunno.worker.core.model_memory import ModelMemory
from idunno.worker.processes import reasons
from tests.unit.worker.core.support import serve, start

GB, PLENTY, LATER_MS = 10**9, 1 << 50, 10**6
NEW, OLD, NOTES, PLAIN = ("app", 2), ("app", 1), ("notes", 1), ("plain", 1)


def worker(limit, *loaded, strict=True, targets=lambda name: ()):
    """Each model takes a gigabyte. All but PLAIN have state."""
    memory = ModelMemory(limit, strict=strict, targets=targets)
    for key in (NEW, OLD, NOTES, PLAIN):
        memory.hold(key, 0)
        model = memory.models[key]
        model.need, model.is_measured, model.is_single = GB, True, key != PLAIN
    for at_ms, key in enumerate(loaded):
        start(memory, key, measured_bytes=GB)
        serve(memory, key, at_ms, 1)
    return memory


def stop(memory, key):
    (process,) = memory.models[key].records
    process.state, process.reason = "stopping", reasons.UNASSIGNED


def grow(memory, key, size):
    memory.models[key].records[0].measured_bytes = size


@pytest.mark.parametrize(
    ("loaded", "replaces", "victim"),
    [((NOTES, OLD, PLAIN), OLD, PLAIN), ((NOTES, OLD), OLD, OLD), ((NOTES, OLD), None, NOTES)],
    ids=["idle", "replaced", "a canary replaces nothing"],
)
def test_a_deploy_takes_the_least_harm(loaded, replaces, victim):
    memory = worker(len(loaded) * GB, *loaded)
    memory.models[NEW].replaces = replaces
    assert memory.make_room(NEW, LATER_MS, PLENTY) == Step(unload=(victim,))


def test_the_old_version_goes_first_when_the_new_one_turns_out_larger():
    memory = worker(2 * GB, NOTES, OLD, NEW)
    memory.set_replaces(NEW, OLD)
    assert memory.shrink(LATER_MS, PLENTY) == Step(unload=(OLD,))


@pytest.mark.parametrize(("state", "step"), [("waiting", Step(unload=(OLD,))), ("starting", WAIT)])
def test_the_deploy_of_a_fix_takes_the_memory_of_the_version_that_restarts(state, step):
    memory = worker(2 * GB, NOTES)
    start(memory, OLD, state)
    memory.set_replaces(NEW, OLD)
    assert memory.make_room(NEW, LATER_MS, PLENTY) == step


@pytest.mark.parametrize(("has_obstacle", "victim"), [(False, OLD), (True, NOTES)])
def test_an_app_that_would_sleep_goes_before_other_state_unless_something_keeps_it_awake(has_obstacle, victim):
    memory = worker(2 * GB, NOTES, OLD)
    memory.models[OLD].may_sleep, memory.models[OLD].has_obstacle = True, has_obstacle
    assert memory.make_room(PLAIN, LATER_MS, PLENTY) == Step(unload=(victim,))


def test_a_new_version_is_expected_to_be_as_large_as_the_one_that_it_replaces():
    memory = worker(5 * GB // 2, NOTES, OLD)
    memory.drop(NEW)
    memory.hold(NEW, 0)
    memory.set_replaces(NEW, OLD)
    assert memory.make_room(NEW, LATER_MS, PLENTY) == Step(unload=(OLD,))


def test_a_replaced_version_waits_for_its_successor_to_fail_and_ends_no_state():
    memory = worker(2 * GB, NOTES)
    memory.models[NEW].replaces = OLD
    start(memory, NEW)
    assert memory.make_room(OLD, LATER_MS, PLENTY) == WAIT
    stop(memory, NEW)
    assert memory.make_room(OLD, LATER_MS, PLENTY).can_load


def test_a_version_that_only_finishes_its_tasks_ends_no_state():
    memory = worker(2 * GB, NOTES, NEW)
    memory.models[OLD].is_assigned = False
    with pytest.raises(NotReady):  # at once, since other loads queue behind it
        memory.make_room(OLD, LATER_MS, PLENTY)


@pytest.mark.parametrize(("loaded", "step"), [((PLAIN, NEW), Step(unload=(PLAIN,))), ((), Step(can_load=True))])
def test_a_version_that_only_finishes_its_tasks_loads_where_no_state_is_at_stake(loaded, step):
    memory = worker(max(len(loaded) * GB, GB // 2), *loaded, strict=False)
    memory.models[OLD].is_assigned = False
    assert memory.make_room(OLD, LATER_MS, PLENTY) == step


def test_growth_ends_no_state_for_memory_that_a_loading_stateless_model_will_give():
    memory = worker(3 * GB, NOTES, OLD)
    start(memory, PLAIN, measured_bytes=GB)
    grow(memory, NOTES, 3 * GB // 2)
    assert memory.shrink(LATER_MS, PLENTY) == WAIT
    grow(memory, NOTES, 5 * GB // 2)
    grow(memory, PLAIN, 0)  # what is only reserved for it would not help
    assert memory.shrink(LATER_MS, PLENTY).unload


def test_state_is_not_lost_for_memory_that_a_loading_stateless_model_will_give():
    memory = worker(2 * GB, NOTES)
    start(memory, PLAIN)
    assert memory.make_room(NEW, LATER_MS, PLENTY) == WAIT


@pytest.mark.parametrize(("neighbour", "step"), [(PLAIN, Step(unload=(PLAIN,))), (NOTES, Step(can_load=True))])
def test_room_for_expected_growth_is_made_only_by_stateless_models(neighbour, step):
    memory = worker(2 * GB, neighbour)
    memory.models[NEW].last_bytes = 2 * GB
    assert memory.make_room(NEW, LATER_MS, PLENTY) == step


@pytest.mark.parametrize(
    ("loaded", "strict", "victims"),
    [
        ((NOTES, PLAIN), True, (PLAIN,)),
        ((NOTES, PLAIN), False, (PLAIN,)),
        ((NOTES, OLD), True, (NOTES,)),
        ((NOTES, OLD), False, None),
        ((NOTES,), True, None),
        ((PLAIN,), True, None),
    ],
)
def test_growth_ends_state_only_above_a_users_limit_and_never_a_lone_model(loaded, strict, victims):
    memory = worker(len(loaded) * GB, *loaded, strict=strict)
    grow(memory, loaded[-1], 3 * GB // 2)
    assert memory.shrink(LATER_MS, PLENTY) == (victims and Step(unload=victims))


@pytest.mark.parametrize(("loaded", "step"), [((NOTES, PLAIN), Step(unload=(PLAIN,))), ((NOTES, OLD), None)])
def test_stateless_models_give_way_before_the_machine_runs_out(loaded, step):
    assert worker(10 * GB, *loaded).shrink(LATER_MS, 10**6) == step


def test_a_slow_stop_delays_only_the_load_that_needs_its_memory():
    memory = worker(3 * GB, NOTES, OLD)
    stop(memory, OLD)
    first, second = start(memory, NEW, "waiting"), start(memory, PLAIN, "waiting")
    assert memory.may_start(NEW, first, LATER_MS, PLENTY)
    first.state = "starting"
    assert not memory.may_start(PLAIN, second, LATER_MS, PLENTY)
    assert memory.room(PLENTY) == 0


def test_a_target_does_not_wait_for_the_exit_of_a_caller_that_waits_for_it():
    memory = worker(2 * GB, OLD, NEW, targets=lambda name: ["plain"] if name == "app" else [])
    stop(memory, OLD)
    assert memory.make_room(PLAIN, 5, PLENTY).can_load
    assert memory.may_start(PLAIN, start(memory, PLAIN, "waiting"), 5, PLENTY)


@pytest.mark.parametrize(("neighbour", "step"), [(PLAIN, Step(unload=(PLAIN,))), (NOTES, Step(can_load=True))])
def test_only_stateless_models_give_way_so_that_a_load_leaves_the_machine_a_margin(neighbour, step):
    assert worker(10 * GB, neighbour).make_room(NEW, LATER_MS, GB + 10**6) == step
