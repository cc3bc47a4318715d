"""Processes and workers follow the requests, on virtual time."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from idunno.base.ids import NodeId
from idunno.scheduler.core.placement import placement
from idunno.scheduler.core.placement.demand import Use
from idunno.scheduler.core.placement.placement import Keep, Move, State, Version, place
from tests.support.seeds import seeds
from tests.unit.scheduler.asking import MB, Asked, Asking, complaints, workers

N0, N1, N2 = (NodeId(f"n{number}") for number in range(3))


def world_of(count: int, slots: int, memory: int, *models: Asked) -> Asking:
    return Asking(workers(count, slots, memory * MB), {one.name: one for one in models})


@pytest.mark.parametrize("seed", [*seeds(40), 110, 128])  # a model regains cores; it loses memory, then cores
@pytest.mark.sampled
def test_load_that_changes_is_answered_and_nothing_goes_to_and_fro(seed: int) -> None:
    assert complaints(seed) == []


@pytest.mark.parametrize(
    ("owner", "name", "mistake", "noticed"),
    [
        (placement, "TARGET_LOAD", 0.95, "to and fro"),
        (placement, "HIGH_LOAD", 1.5, " answers "),
        (placement._Plan, "_claim", lambda *_, **__: True, "more than fits"),
    ],
)
@pytest.mark.sampled
def test_a_planted_mistake_is_noticed(monkeypatch, owner, name: str, mistake, noticed: str) -> None:
    monkeypatch.setattr(owner, name, mistake)
    assert any(noticed in one for seed in range(30) for one in complaints(seed))


def test_a_busy_model_takes_the_cores_of_its_machine_then_another_machine_and_gives_all_back() -> None:
    model = Asked("a", cores=6.0)
    world = world_of(3, 16, 100_000, model)
    world.run(25_000)
    assert (list(model.kept), model.answered) == ([N0], 1.0)
    model.cores = 20.0
    world.run(60_000)
    assert (len(model.kept), model.kept[N0], model.answered) == (2, 16, 1.0)
    model.cores = 0.0
    world.run(150_000)
    assert model.kept == {}


def test_a_new_scheduler_restores_minimums_at_once_and_takes_nothing_away_for_a_window() -> None:
    least, busy, idle = Asked("a", least=2), Asked("b", cores=3.0), Asked("c", kept={N1: 4})
    world = world_of(3, 4, 100_000, least, busy, idle)
    world.run(9_000)
    assert (len(least.kept), busy.kept, idle.kept) == (2, {N0: 4}, {N1: 4})
    world.run(10_000)
    assert idle.kept == {N1: 1}


@pytest.mark.parametrize("rest", [0.0, 0.02])
def test_the_idle_processes_of_another_model_do_not_delay_a_second_one(rest: float) -> None:
    earlier, later = Asked("a", cores=2.0, load_ms=5_000), Asked("b")
    world = world_of(1, 2, 100_000, earlier, later)
    world.run(20_000)
    earlier.cores, later.cores = rest, 2.0
    world.run(23_000)
    assert earlier.kept == later.kept == {N0: 2}


def test_a_model_that_was_just_kept_gets_a_second_process_as_soon_as_requests_queue() -> None:
    model = Asked("a", cores=0.1, load_ms=20_000)
    world = world_of(1, 8, 100_000, model)
    world.run(11_000)
    assert model.kept == {N0: 1}
    model.cores = 4.0
    world.run(13_000)
    assert model.kept == {N0: 2}


def test_no_further_process_is_added_while_the_last_ones_load() -> None:
    use = Use(busy=2.0, peak=2.0, wait_ms=100.0, is_steady=True, processes_max=8)
    version = Version(key=("a", 1), holders={N0}, need=MB, use={N0: use}, kept={N0: 4}, changed_ms=59_000)
    assert place(State(workers(1, 8, 100 * MB), [version], 0), 60_000) == []


def test_one_client_that_asks_a_slow_model_without_a_pause_gets_no_second_process() -> None:
    version = Version(
        key=("a", 1), holders={N0, N1}, need=MB, use={N0: Use(1.0, 1.0, is_steady=True, processes_max=8)}, kept={N0: 1}
    )
    assert place(State(workers(2, 8, 100 * MB), [version], 0), 60_000) == []


@pytest.mark.parametrize(("weight", "expected"), [(1.0, [2, 2]), (3.0, [1, 3])])
def test_models_that_memory_keeps_apart_divide_the_workers_by_weight(weight: float, expected: list[int]) -> None:
    first, second = Asked("a", cores=9.0), Asked("b", weight=weight)
    world = world_of(4, 1, 150, first, second)
    world.run(40_000)
    assert len(first.kept) == 4
    second.cores = 9.0
    world.run(100_000)
    assert [len(first.kept), len(second.kept)] == expected
    assert "more memory" in world.lacks[-1]


def test_a_job_wins_half_of_the_workers_from_requests_that_have_them_all() -> None:
    asked, job = Asked("a", cores=9.0), Asked("b")
    world = world_of(4, 1, 150, asked, job)
    world.run(40_000)
    job.work_s = 1_000.0
    world.run(100_000)
    assert len(asked.kept) == 2
    job.work_s = 0.0
    world.run(120_000)
    assert len(asked.kept) == 4


def test_minimums_that_do_not_fit_together_are_said() -> None:
    world = world_of(2, 1, 150, Asked("a", least=2), Asked("b", least=1))
    world.run(20_000)
    assert world.lacks[-1].startswith("only 0 of 1 workers have 100 MB beside what others keep")


def limited(name: str, node: NodeId, **more) -> Version:
    return Version(key=(name, 1), holders={node}, need=MB, move_targets={N0, N1, N2} - {node}, **more)


def test_of_two_busy_models_that_share_their_only_worker_one_moves_to_that_of_an_idle_model() -> None:
    versions = [
        limited("a", N0, work_s=60.0),
        limited("b", N0, work_s=60.0),
        limited("c", N1, workers_min=1, kept={N1: 1}),
    ]
    assert place(State(workers(3, 1, 100 * MB), versions, 0), 60_000) == [
        Move(("a", 1), N0, N1, "it shares n0 with b, and n1 is idle")
    ]


@pytest.mark.parametrize("more", [{"work_s": 5.0}, {"work_s": 60.0, "changed_ms": 55_000}])
def test_no_model_moves_for_little_work_or_twice_in_a_window(more: dict) -> None:
    versions = [limited("a", N0, **more), limited("b", N0, work_s=2.0)]
    assert place(State(workers(3, 1, 100 * MB), versions, 0), 60_000) == []


def test_a_worker_that_is_paused_keeps_nothing_and_another_takes_its_place() -> None:
    version = Version(key=("a", 1), holders={N1}, need=MB, workers_min=1, kept={N0: 1})
    changes = place(State({N1: workers(2, 1, 100 * MB)[N1]}, [version], 0), 1_000)
    assert [(one.node, one.processes) for one in changes if isinstance(one, Keep)] == [(N0, 0), (N1, 1)]


def in_zones(zones: str) -> dict:
    plain = workers(len(zones), 1, 1000 * MB)
    return {node: replace(plain[node], zone=zone) for node, zone in zip(plain, zones, strict=True)}


@pytest.mark.parametrize("kept", [[], [N0, N1], [N0, N1, N2]])
def test_a_minimum_comes_to_rest_in_different_zones(kept: list[NodeId]) -> None:
    model = Asked("a", least=2, kept=dict.fromkeys(kept, 1))
    world = Asking(in_zones("xxy"), {"a": model})
    for until_ms in range(60_000, 90_000, 5_000):
        world.run(until_ms)
        assert set(model.kept) in ({N0, N2}, {N1, N2})


@pytest.mark.parametrize(("zones", "moves"), [("xyy", 0), ("xyx", 1), ("xyz", 1)])
def test_no_move_puts_all_workers_into_one_zone(zones: str, moves: int) -> None:
    first = Version(key=("a", 1), holders={N0, N1}, need=MB, move_targets={N2}, work_s=60.0)
    second = Version(key=("b", 1), holders={N0}, need=MB, work_s=60.0)
    assert len(place(State(in_zones(zones), [first, second], 0), 60_000)) == moves
