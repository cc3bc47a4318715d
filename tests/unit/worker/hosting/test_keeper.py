"""A worker keeps the processes that the scheduler wants, and uses its cores."""

from __future__ import annotations

from pathlib import Path

import pytest

from idunno.scheduler.core.common.messages import Kept
from idunno.worker.core.cores import Cores, cores_of
from idunno.worker.core.model_memory import ModelMemory
from idunno.worker.hosting import keeper
from tests.support.worker import held_tasks, until
from tests.unit.worker.core.support import end, serve, start
from tests.unit.worker.hosting.support import full_world, states
from tests.unit.worker.support import Processes


@pytest.fixture(autouse=True)
def hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keeper, "CHECK_S", 0.01)
    monkeypatch.setattr(keeper, "SPARE_MS", 0)
    monkeypatch.setattr("idunno.worker.core.model_memory.ONLINE_MS", 1)
    monkeypatch.setattr("idunno.worker.core.held_model.ONLINE_MS", 1)


@pytest.mark.real_time
async def test_kept_processes_take_the_memory_of_an_idle_model_and_end_when_they_are_not_wanted(tmp_path: Path) -> None:
    processes = Processes()
    async with full_world(tmp_path, processes, "abcd", room_for=3, slots=4) as w:
        w.scheduler.keep(Kept("a", 1, 4))
        await until(lambda: processes.loads.count("a") == 4)  # it was set up before
        assert [name for name, state in states(w).items() if state == "ready"] == ["a"]
        assert processes.spawned - processes.closed == 3
        assert w.scheduler.polls[-1].kept == [Kept("a", 1, 4)]
        w.scheduler.keep(Kept("a", 1, 1))
        await until(lambda: processes.spawned - processes.closed == 1)
        assert states(w)["a"] == "ready"


@pytest.mark.parametrize(("used", "at_once"), [(1.0, 4), (2.1, 2), (3.6, 1)])
@pytest.mark.real_time
async def test_tasks_get_as_many_processes_as_fill_the_cores(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, used: float, at_once: int
) -> None:
    monkeypatch.setattr(keeper, "SPARE_MS", 60_000)  # or a process could end between two tasks
    processes = Processes()
    processes.cores_used, processes.automatic = used, False
    async with full_world(tmp_path, processes, "a", room_for=9, slots=4, threads=0) as w:
        w.scheduler.lend(*(w.lease(task, model="a") for task in range(9)))
        await until(lambda: len(processes.running) == at_once and len(held_tasks(w.agent)) == at_once + 1)
        assert processes.threads == [4] + [round(used)] * (at_once - 1)
        main = processes.runners[-at_once]
        main.task_threads = None
        processes.finish(main, 10)  # its next task runs beside the others
        await until(
            lambda: len(processes.running) == at_once and main.task_threads == (round(used) if at_once > 1 else 0)
        )
        processes.automatic = True  # else the agent waits for its tasks when it stops
        for runner in processes.runners[-at_once:]:
            processes.finish(runner, 10)


def test_a_net_that_leaves_a_third_of_the_cores_idle_gets_a_second_process() -> None:
    cores = Cores(2)
    assert [cores.processes(used) for used in (1.35, 1.6, 1.8)] == [2, 2, 1]
    assert cores.threads_of_next(1.6, is_first=False) == 1


def test_slots_or_threads_in_the_settings_are_not_measured() -> None:
    assert [cores_of(8, *one) for one in ((0, 0), (1, 0), (0, 2), (3, 5))] == [(8, 0), (1, 8), (4, 2), (3, 5)]
    assert (Cores(4, 2).processes(0.0), Cores(4).processes(0.0)) == (4, 1)


def test_a_kept_model_gives_way_to_a_task_by_one_process_and_does_not_push_it_out_again() -> None:
    memory, kept, other = ModelMemory(170_000_000, strict=False), ("a", 1), ("b", 1)
    for key in (kept, other):
        memory.hold(key, 0)
    for _ in range(3):
        start(memory, kept)
    serve(memory, kept, 0, 100)
    memory.keep(kept, 3)
    assert memory.make_room(other, 5_000, 1 << 40).spare == (kept,)
    end(memory, kept, 1)
    assert memory.make_room(other, 5_000, 1 << 40).can_load
    start(memory, other)
    serve(memory, other, 5_100, 100)
    assert memory.begin(other, 5_100)
    assert memory.idle_victims(kept, 60_000, 1 << 40) == ()
    memory.end(other, 60_000)
    assert memory.idle_victims(kept, 62_000, 1 << 40) == (other,)
