"""Which models a worker unloads when another one needs their memory."""

from __future__ import annotations

import pytest

from idunno.base.errors import ModelFailed, NotReady
from idunno.scheduler.core.placement.load_costs import MEMORY_BASE, residency_ms
from idunno.worker.core.model_memory import CALLER_MS, Key, ModelMemory, Step
from tests.unit.worker.core.support import end, serve, start

GB = 10**9
PLENTY = 1 << 60


def key(name: str) -> Key:
    return name, 1


def memory(limit: int, **needs: int) -> ModelMemory:
    made = ModelMemory(limit, strict=True, targets=lambda name: ["api"] if name.startswith("page") else [])
    for name, need in needs.items():
        made.hold(key(name), 0)
        made.models[key(name)].need, made.models[key(name)].is_measured = need, True
    return made


def load(made: ModelMemory, name: str, now_ms: int, load_ms: int = 100) -> None:
    assert made.make_room(key(name), now_ms, PLENTY) == Step(can_load=True)
    start(made, key(name))
    serve(made, key(name), now_ms, load_ms)


def test_the_longest_unused_model_goes_first_and_only_as_many_as_have_to() -> None:
    made = memory(4 * GB, a=GB, b=GB, c=GB, d=GB, e=GB)
    for at, name in enumerate("abcd"):
        load(made, name, at)
    assert made.begin(key("a"), 10)
    made.end(key("a"), 20)
    assert made.make_room(key("e"), 30, PLENTY) == Step(unload=(key("b"),))
    end(made, key("b"), 1)
    assert made.make_room(key("e"), 30, PLENTY) == Step(can_load=True)


def test_a_request_that_has_waited_a_second_cuts_the_stay_of_busy_models_short() -> None:
    made = memory(GB, a=GB, b=GB, c=GB)
    load(made, "a", 0, load_ms=500)
    assert made.begin(key("a"), 0)
    assert made.make_room(key("b"), 100, PLENTY) == Step(again_ms=5_000)
    made.on_request_waiting(key("b"), 100)
    made.on_request_waiting(key("c"), 100)
    assert made.make_room(key("b"), 100, PLENTY) == Step(again_ms=1_100)
    made.end(key("a"), 1_100)
    end(made, key("a"), 1)
    load(made, "b", 1_600, load_ms=500)
    assert made.make_room(key("c"), 1_600, PLENTY) == Step(again_ms=2_100)  # b answers its requests first


def test_a_stepwise_model_stays_while_its_requests_are_polled() -> None:
    made = memory(GB, a=GB, b=GB)
    start(made, key("a"))
    serve(made, key("a"), 0, 100, is_stepwise=True)
    made.on_request_waiting(key("b"), 100)
    made.on_request_served(key("a"), 60_000)
    assert made.make_room(key("b"), 60_020, PLENTY) == Step(again_ms=61_000)
    assert made.make_room(key("b"), 61_000, PLENTY) == Step(unload=(key("a"),))


def test_a_model_with_tasks_stays_ten_loading_times_and_then_takes_no_new_ones() -> None:
    made = memory(GB, a=GB, b=GB)
    load(made, "a", 1_000, load_ms=100)
    assert made.begin(key("a"), 1_000)
    assert made.make_room(key("b"), 1_500, PLENTY) == Step(again_ms=2_000)
    assert made.begin(key("a"), 1_600)
    made.end(key("a"), 1_700)
    assert made.make_room(key("b"), 2_000, PLENTY) == Step(drain=(key("a"),))
    made.drain([key("a")])
    assert not made.begin(key("a"), 2_001)  # this task waits: it is b's turn
    made.end(key("a"), 2_100)
    assert made.make_room(key("b"), 2_100, PLENTY) == Step(unload=(key("a"),))


def test_a_stay_ends_at_once_when_no_task_is_left() -> None:
    made = memory(GB, a=GB, b=GB)
    load(made, "a", 0, load_ms=1_000)
    assert made.begin(key("a"), 0)
    made.end(key("a"), 5)
    assert made.make_room(key("b"), 6, PLENTY) == Step(unload=(key("a"),))


def test_who_waits_no_longer_lets_the_others_go_on() -> None:
    made = memory(GB, a=GB, b=GB)
    load(made, "a", 0)
    assert made.begin(key("a"), 0)
    made.drain([key("a")])
    made.drain((), instead_of=[key("a")])
    assert made.begin(key("a"), 60_001)


def test_slow_models_do_not_spend_their_turn_on_loading() -> None:
    assert [residency_ms(load) for load in (1, 100, 1_000, 3_000, 30_000)] == [10, 1_000, 10_000, 10_000, 90_000]


def test_spare_processes_go_before_any_model_does() -> None:
    made = memory(3 * GB, a=GB, b=GB)
    load(made, "a", 0)
    for _ in range(2):
        assert made.fits(key("a"), PLENTY)
        start(made, key("a"), "serving")
    assert made.begin(key("a"), 1)
    assert made.make_room(key("b"), 2, PLENTY) == Step(spare=(key("a"),))
    end(made, key("a"), 1)
    assert made.make_room(key("b"), 3, PLENTY) == Step(can_load=True)


def test_a_model_that_alone_passes_the_limit_is_refused_with_both_figures() -> None:
    made = memory(4 * GB, a=6 * GB)
    with pytest.raises(ModelFailed, match=r"model a needs 6\.0 GB of memory, and model_memory .* allows 4\.0 GB"):
        made.make_room(key("a"), 0, PLENTY)


def test_without_a_limit_of_the_user_a_model_is_always_tried_alone() -> None:
    made = ModelMemory(4 * GB, strict=False)
    made.hold(key("small"), GB)
    made.hold(key("large"), 6 * GB)
    load(made, "small", 0)
    assert made.make_room(key("large"), 1, PLENTY) == Step(unload=(key("small"),))
    end(made, key("small"), 1)
    assert made.make_room(key("large"), 1, PLENTY) == Step(can_load=True)
    made.record_need(key("large"), 9 * GB)
    made.check_limit(key("large"))


def test_a_guess_too_high_refuses_nothing_even_by_the_limit_of_the_user() -> None:
    made = ModelMemory(GB, strict=True)
    made.hold(key("a"), 2 * GB)
    assert made.make_room(key("a"), 0, PLENTY) == Step(can_load=True)
    made.record_need(key("a"), GB // 2)
    made.check_limit(key("a"))


def test_free_memory_of_the_machine_counts_too_since_other_nodes_may_use_it() -> None:
    made = memory(100 * GB, a=GB, b=GB)
    load(made, "a", 0)
    assert made.make_room(key("b"), 1, GB // 2) == Step(unload=(key("a"),))


def test_a_model_that_is_being_loaded_is_waited_for_and_its_memory_is_not_counted_as_free() -> None:
    made = memory(100 * GB, a=2 * GB, b=2 * GB)
    start(made, key("a"))
    assert made.make_room(key("b"), 0, 3 * GB) == Step()


def test_needs_rise_in_steps_never_fall_and_are_known_when_the_model_comes_again() -> None:
    made = ModelMemory(GB, strict=False)
    made.hold(key("a"), 0)
    assert made.models[key("a")].need == MEMORY_BASE
    made.record_need(key("a"), 30_000_000)
    first = made.models[key("a")].need
    assert 30_000_000 <= first <= 33_000_000
    for size in (20_000_000, 30_100_000):
        made.record_need(key("a"), size)
        assert made.models[key("a")].need == first
    made.drop(key("a"))
    made.hold(key("a"), 10**9)
    assert made.models[key("a")].need == first


def test_room_is_what_is_free() -> None:
    made = memory(4 * GB, a=GB, b=GB)
    load(made, "a", 0)
    assert made.room(PLENTY) == 3 * GB
    assert made.room(2 * GB) == 2 * GB  # others on this machine have the rest


def test_people_count_as_tasks() -> None:
    made = memory(GB, a=GB, b=GB)
    load(made, "a", 0)
    made.on_request_served(key("a"), 500)
    assert made.make_room(key("b"), 600, PLENTY) == Step(again_ms=1_000)
    assert made.make_room(key("b"), 1_000, PLENTY) == Step(unload=(key("a"),))


def test_a_model_that_was_asked_once_does_not_keep_others_waiting_for_its_whole_stay() -> None:
    made = memory(GB, a=GB, b=GB)
    start(made, key("a"))
    serve(made, key("a"), 0, load_ms=1_000)
    for asked_ms, again_ms in ((100, 1_100), (1_000, 2_000), (9_500, 10_000)):
        made.on_request_served(key("a"), asked_ms)
        assert made.make_room(key("b"), asked_ms + 100, PLENTY) == Step(again_ms=again_ms)


def test_only_recent_versions_keep_their_measured_need(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("idunno.worker.core.model_memory.MEASURED_MAX", 2)
    made, keys = memory(PLENTY), [("a", version) for version in (1, 2, 3)]
    for one in keys:
        made.hold(one, 0)
        made.record_need(one, GB)
        made.drop(one)
    for one in keys:
        made.hold(one, 0)
    assert [made.models[one].is_measured for one in keys] == [False, True, True]


def test_a_target_neither_evicts_nor_waits_for_its_callers() -> None:
    made = memory(2 * GB, page1=GB, page2=GB, api=GB)
    load(made, "page1", 0)
    start(made, key("page2"))  # and it calls while it starts
    load(made, "api", 20_000)


def test_a_caller_evicts_its_target_last() -> None:
    made = memory(2 * GB, page=GB, api=GB, other=GB)
    load(made, "api", 0)
    load(made, "other", 1)
    assert made.make_room(key("page"), 2, PLENTY) == Step(unload=(key("other"),))


def test_a_target_that_cannot_fit_beside_its_caller_says_so_until_that_is_idle() -> None:
    made = memory(GB, page=GB, api=GB)
    load(made, "page", 0)
    with pytest.raises(NotReady, match="does not fit beside its caller page"):
        made.make_room(key("api"), 20_000, PLENTY)
    assert made.make_room(key("api"), CALLER_MS, PLENTY) == Step(unload=(key("page"),))
