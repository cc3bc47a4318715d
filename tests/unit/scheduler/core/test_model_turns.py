"""Workers with more models than memory, on virtual time: each model gets its share, no worker
idles, and little time goes into loading. `IDUNNO_LONG=1` searches ten times as many worlds."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.state.attempts import ATTEMPTS_ALLOWED
from idunno.scheduler.core.common.messages import LoadedModel
from idunno.scheduler.core.dispatch import model_turns
from idunno.scheduler.core.dispatch.fairness import FairClock
from idunno.scheduler.core.dispatch.model_turns import ModelSwitching
from tests.support.seeds import seeds
from tests.unit.scheduler.sharing import MB, Model, Sharing, some_models, task_queries
from tests.unit.scheduler.worlds import changes, minutes, slow, turns, worst_spread


@pytest.mark.parametrize("seed", seeds(20))
@pytest.mark.sampled
def test_models_that_fit_have_equal_rates_whatever_their_queries_cost_and_whatever_comes_and_dies(seed: int) -> None:
    assert changes(seed) == []


@pytest.mark.parametrize("seed", [*seeds(25), 363, 472, 487])  # the last ones: a model got far ahead
@pytest.mark.slow
def test_models_that_do_not_fit_take_turns_without_losing_much_time(seed: int) -> None:
    assert turns(seed) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*seeds(10), 25, 59, 472])  # the last ones: a cheap model gains far in a turn
def test_two_models_that_load_within_a_second_have_equal_rates_over_every_minute(seed: int) -> None:
    assert minutes(seed) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(10))
def test_two_models_that_load_slowly_have_equal_rates_over_thirty_times_their_loads(seed: int) -> None:
    assert slow(seed) == []


@pytest.mark.parametrize("seed", seeds(40))
@pytest.mark.sampled
def test_every_query_is_answered_once_whatever_comes_and_dies(seed: int) -> None:
    rng = random.Random(seed)
    world = Sharing(some_models(rng, 6))
    for number in range(4):  # some are of a release that does not say what it has loaded
        world.add_worker(f"n{number}", rng.choice((500, 700, 3_000)) * MB, slots=rng.choice((1, 2)), tells=number != 3)
    victim = rng.choice(list(world.workers.values()))
    world.later(rng.randint(0, 5_000), lambda: world.kill(victim))
    for number in range(40):
        model = world.models[rng.choice("abcdef")]
        submit = (f"job{number}", model.name, rng.randint(1, 20), task_queries(model, 40.0), rng.choice("xyz"))
        world.later(rng.randint(0, 10_000), lambda submit=submit: world.submit(*submit))
    world.run(60_000)
    assert len(world.left) == 40
    assert set(world.left.values()) == {0}
    assert set(world.times_answered.values()) == {1}


# -- mistakes that these tests must find -----------------------------------------------------------


def complaints_of_some() -> Iterator[str]:
    for seed in range(10):
        yield from turns(seed)


@pytest.mark.slow
def test_a_model_that_loses_what_it_is_owed_while_it_waits_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FairClock, "credit", property(lambda self: 0.0, lambda self, value: None), raising=False)
    assert any(" gets " in one for one in complaints_of_some())


@pytest.mark.slow
def test_workers_that_change_models_all_the_time_are_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(model_turns, "residency_ms", lambda load_ms: 0)
    monkeypatch.setattr(model_turns, "lead_max_ms", lambda *_: 0.0)
    assert any(" loads" in one for one in complaints_of_some())


def test_shares_that_count_tasks_instead_of_queries_are_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    charge = FairClock.charge
    monkeypatch.setattr(FairClock, "charge", lambda clock, key, queries: charge(clock, key, 100))
    assert any(" gets " in one for seed in range(10) for one in changes(seed))


@pytest.mark.slow
def test_workers_that_never_change_models_are_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ModelSwitching, "_due_switches", lambda *_: iter(()))
    assert any(" gets 0/s" in one for one in complaints_of_some())


# -- single stories --------------------------------------------------------------------------------


def test_a_hundred_models_asked_one_after_another_are_each_loaded_once_a_round() -> None:
    world = Sharing({f"m{number}": Model(f"m{number}", load_ms=50) for number in range(100)})
    for number in range(3):
        world.add_worker(f"n{number}", 7 * 106 * MB)
    names = iter([f"m{number}" for number in range(100)] * 2)
    began_ms, waits_ms = [0.0], []

    def ask(ended: str = "") -> None:
        if ended:
            waits_ms.append(world.now_ms - began_ms[0])
        name = next(names, None)
        if name is not None:
            began_ms[0] = world.now_ms
            world.submit(f"job{len(waits_ms)}", name, 1, 1)

    world.done = ask
    ask()
    world.run(60_000)
    assert len(waits_ms) == 200
    assert max(waits_ms) < 60  # the load and the ways
    assert sum(worker.loaded for worker in world.workers.values()) <= 200


def test_a_model_that_is_loaded_nowhere_gets_a_worker_at_once_while_all_are_busy() -> None:
    world = Sharing({name: Model(name) for name in "ab"})
    for number in range(2):
        world.add_worker(f"n{number}", 110 * MB)
    world.submit("long", "a", 10_000, 100)
    world.run(20_000)
    world.submit("short", "b", 3, 100)
    world.run(21_000)
    assert world.left["short"] == 0


def test_a_small_job_does_not_wait_until_a_busy_worker_asks_for_more() -> None:
    world = Sharing({name: Model(name) for name in "ab"})
    world.add_worker("n", 1_000 * MB)
    world.submit("first", "b", 1, 1)
    world.submit("long", "a", 10_000, 1_000)
    world.run(5_500)
    world.submit("short", "b", 1, 1)
    assert ("short", 0) in world.dispatch.leases


@pytest.mark.slow
def test_a_gap_between_two_jobs_of_a_client_is_too_short_to_load_another_model() -> None:
    world = Sharing({name: Model(name, load_ms=200) for name in "ab"})
    workers = [world.add_worker(f"n{number}", 110 * MB) for number in range(2)]
    world.submit("long", "a", 10_000, 100)
    world.run(1_000)
    count = [0]

    def again(_: str = "") -> None:
        count[0] += 1
        world.later(10, lambda: world.submit(f"short{count[0]}", "b", 1, 100))

    world.done = again
    again()
    world.run(60_000)
    assert count[0] > 300
    assert sum(worker.loaded for worker in workers) < 30


@pytest.mark.slow
def test_five_models_take_turns_where_there_is_room_for_one() -> None:
    world = Sharing({name: Model(name) for name in "abcde"})
    world.add_worker("n", 110 * MB)
    for name in world.models:
        world.submit(f"job-{name}", name, 10_000, 100)
    world.run(60_000)
    rates = world.rates(10_000, 60_000)
    assert min(rates.values()) > 0.9 * max(rates.values())


@pytest.mark.slow
def test_weights_hold_over_every_minute_of_turns_and_the_turns_are_reported() -> None:
    world = Sharing({"a": Model("a", 1.0, load_ms=900, weight=3.0), "b": Model("b", 4.0, load_ms=400)})
    world.add_worker("n", 110 * MB)
    for name, model in world.models.items():
        world.submit(f"job-{name}", name, 10_000, task_queries(model))
    assert worst_spread(world, 60_000) <= 0.2
    for _ in range(20_000):  # also between the steps of a switch
        world.run(world.now_ms + 0.5)
        assert world.dispatch.switching.taking_turns() == {"a": 900, "b": 400}
    world.carry_out(world.dispatch.close("job-b"))
    assert world.dispatch.switching.taking_turns() == {}


def test_a_single_task_does_not_wait_for_the_residency_of_the_model_that_it_evicts() -> None:
    world = Sharing({name: Model(name, load_ms=900) for name in "ab"})
    world.add_worker("n", 110 * MB)
    world.submit("long", "a", 10_000, 100)
    world.run(2_000)
    world.submit("short", "b", 1, 1)
    world.run(4_000)
    assert world.left["short"] == 0


def test_a_task_that_failed_goes_to_a_busy_worker_that_has_not_loaded_its_model() -> None:
    world = Sharing({name: Model(name) for name in "ab"})
    for number in range(2):
        world.add_worker(f"n{number}", 110 * MB)
    world.submit("long", "a", 10_000, 100)
    world.run(20_000)
    # It failed on n0 under an earlier lease, and only n1 may try it for the last time.
    world.ready.failed["once", 0] = frozenset({NodeId("n0")})
    world.ready.ended["once", 0] = ATTEMPTS_ALLOWED - 1
    world.submit("once", "b", 1, 100)
    world.run(25_000)
    assert world.left["once"] == 0


@pytest.mark.parametrize("memory", [1_000, 110])
@pytest.mark.sampled
def test_a_model_with_cheap_queries_waits_seconds_for_its_next_task_beside_an_expensive_one(memory: int) -> None:
    world = Sharing({"cheap": Model("cheap", query_ms=0.01), "dear": Model("dear", query_ms=10.0)})
    for number in range(2):
        world.add_worker(f"n{number}", memory * MB)
    world.submit("long", "dear", 100_000, 25)
    world.run(4_000)
    world.submit("many", "cheap", 10, 25_000)  # by its share the second task would come after 125 s
    world.run(14_000)
    world.submit("few", "cheap", 1, 10, client="bob")
    world.run(30_000)
    assert world.left["few"] == 0
    assert world.left["many"] <= 8
    world.run(90_000)
    assert world.left["many"] == 0
    assert world.rates(0, 90_000)["dear"] > 0.95 * 200


def test_only_recent_versions_keep_their_measurements(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(model_turns, "MEASURED_MAX", 2)
    switching = ModelSwitching(FairClock(), lambda _: 0, lambda *_: 0)
    for version in (1, 2, 3):
        switching.on_poll(NodeId("n1"), [LoadedModel("a", version, 1, 1, query_us=7)], (), 0, memory=9, room=8)
    assert [switching.query_us("a", version) for version in (1, 2, 3)] == [0, 7, 7]
