"""A worker with more models than memory: they are loaded when tasks need them."""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec
import pytest

from idunno.base.errors import ModelFailed, NotReady
from idunno.scheduler.core.common.messages import Lease, LoadedModel
from idunno.worker.hosting import loads, process_queue, recovery
from tests.support.worker import assigned_models, held_tasks, until
from tests.unit.worker.hosting.support import NEED, full_world, states
from tests.unit.worker.support import FakeRunner, Processes, World

pytestmark = pytest.mark.real_time


def loaded(w: World) -> set[str]:
    found = w.scheduler.polls[-1].loaded
    assert found is not None
    return {one.model for one in found}


async def test_each_of_many_models_answers_and_the_longest_unused_ones_are_unloaded(tmp_path: Path) -> None:
    processes = Processes()
    async with full_world(tmp_path, processes, "abcd", room_for=2) as w:
        reports = len(w.scheduler.reports)
        for task, name in enumerate("abcdab"):
            w.scheduler.lend(w.lease(task, model=name))
            await until(lambda task=task: len(w.scheduler.done) == task + 1)
        assert sorted(name for name, state in states(w).items() if state == "ready") == ["a", "b"]
        assert w.scheduler.failed == []
        assert len(w.scheduler.reports) == reports  # of all this the scheduler is told only in polls
        assert {model for model, _ in w.scheduler.polls[-1].ready} == set("abcd")
        assert processes.spawned - processes.closed == 2


async def test_polls_say_what_is_loaded_what_it_costs_and_how_much_room_there_is(tmp_path: Path) -> None:
    processes = Processes()
    async with full_world(tmp_path, processes, "ab", room_for=3) as w:
        w.scheduler.lend(w.lease(0, model="a"))
        await until(lambda: len(w.scheduler.done) == 1 and held_tasks(w.agent) == [])
        w.scheduler.assign(*w.scheduler.assignments)  # so that it polls again
        await until(lambda: w.scheduler.polls[-1].held == [])
        told = w.scheduler.polls[-1]
        assert told.loaded is not None
        [a] = [one for one in told.loaded if one.model == "a"]
        assert a == LoadedModel("a", 1, a.memory, a.load_ms, query_us=5)
        assert NEED <= a.memory < 1.1 * NEED
        assert told.memory == int(NEED * 1.15) * 3
        assert 0 < told.room <= told.memory


async def test_a_version_whose_signature_is_known_is_ready_before_it_is_loaded(tmp_path: Path) -> None:
    processes = Processes()
    async with full_world(tmp_path, processes, "a", room_for=1) as w:
        w.scheduler.assign()
        await until(lambda: states(w) == {})
        processes.load_errors = [ModelFailed("it cannot be loaded now")] * 9
        w.scheduler.assign(w.files.model("a", tmp_path / "a"))
        await until(lambda: w.scheduler.reports[-1].error == "" and len(w.scheduler.reports) == 2)


async def test_a_busy_model_is_unloaded_between_two_tasks_when_another_has_waited_for_its_stay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    processes = Processes()
    async with full_world(tmp_path, processes, "ab", room_for=1) as w:
        processes.automatic = False
        w.scheduler.lend(w.lease(0, model="a"))
        await until(lambda: len(processes.running) == 1)
        w.scheduler.lend(w.lease(1, model="b"))
        await until(lambda: len(held_tasks(w.agent)) == 2)
        for task in range(2, 100):  # the scheduler sends more and more for a
            processes.finish(processes.runners[-1], 10)
            await until(lambda task=task: len(w.scheduler.done) == task - 1 and len(held_tasks(w.agent)) == 1)
            w.scheduler.lend(w.lease(task, model="a"))
            await until(lambda: len(processes.running) == 1)
            if processes.running == [(10, 20)]:
                break
            await asyncio.sleep(0.002)
        assert processes.running == [(10, 20)]
        processes.automatic = True
        processes.finish(processes.runners[-1], 10)
        await until(lambda: len(held_tasks(w.agent)) == 0)
        assert w.scheduler.failed == []


async def test_a_model_that_finds_no_memory_gives_its_task_back_and_is_not_offered_for_a_while(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loads, "ROOM_S", 0.1)
    monkeypatch.setattr(recovery, "BACKOFF_FIRST_S", 0.2)
    processes = Processes()
    async with full_world(tmp_path, processes, "ab", room_for=1) as w:
        processes.automatic = False
        w.scheduler.lend(w.lease(0, model="a"))
        await until(lambda: len(processes.running) == 1)
        w.scheduler.lend(w.lease(1, model="b"))
        await until(lambda: states(w)["b"] == "waiting for memory")
        await until(lambda: w.scheduler.polls[-1].ready == [("a", 1)] and len(w.scheduler.polls[-1].held) == 1)
        await until(lambda: w.scheduler.polls[-1].ready == [("a", 1), ("b", 1)])
        processes.finish(processes.runners[-1], 10)
        assert w.scheduler.failed == []


async def test_a_model_that_cannot_be_loaded_again_is_tried_and_then_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recovery, "BACKOFF_FIRST_S", 0.01)
    processes = Processes()
    async with full_world(tmp_path, processes, "ab", room_for=1) as w:
        w.scheduler.lend(w.lease(0, model="a"))
        await until(lambda: len(w.scheduler.done) == 1)
        processes.load_errors = [ModelFailed("b is damaged")] * 4
        w.scheduler.lend(w.lease(1, model="b"))
        await until(lambda: any(report.error == "b is damaged" for report in w.scheduler.reports))
        w.scheduler.lend(w.lease(2, model="a"))
        await until(lambda: len(w.scheduler.done) == 2)  # the memory is free again


async def test_a_second_process_is_started_only_into_free_memory_else_the_task_waits(tmp_path: Path) -> None:
    processes = Processes()
    async with full_world(tmp_path, processes, "a", room_for=1, slots=2) as w:
        processes.automatic = False
        w.scheduler.lend(w.lease(0, model="a"), w.lease(1, model="a"))
        await until(lambda: len(held_tasks(w.agent)) == 2 and len(processes.running) == 1)
        assert processes.spawned == 1
        processes.finish(processes.runners[-1], 10)
        await until(lambda: processes.running == [(10, 20)])
        processes.finish(processes.runners[-1], 10)
        await until(lambda: len(w.scheduler.done) == 2)


async def test_a_task_that_is_dropped_while_its_model_is_loaded_does_not_disturb_the_others(tmp_path: Path) -> None:
    processes = Processes()
    async with full_world(tmp_path, processes, "ab", room_for=1) as w:
        leases: list[Lease] = [w.lease(task, model="a") for task in range(2)]
        processes.automatic = False
        processes.may_load.clear()
        w.scheduler.lend(*leases)
        await until(lambda: len(held_tasks(w.agent)) == 2 and processes.loads[-1] == "a")
        w.scheduler.void(held_tasks(w.agent)[0])
        await until(lambda: len(held_tasks(w.agent)) == 1)
        processes.may_load.set()
        await until(lambda: processes.running == [(10, 20)])
        processes.finish(processes.runners[-1], 10)
        await until(lambda: len(w.scheduler.done) >= 1)
        assert w.scheduler.done[-1][0].task == 1


async def test_a_model_that_people_ask_directly_is_not_the_longest_unused_one(tmp_path: Path) -> None:
    processes = Processes()
    async with full_world(tmp_path, processes, "abc", room_for=2) as w:
        for task, name in enumerate("cab"):
            w.scheduler.lend(w.lease(task, model=name))
            await until(lambda task=task: len(w.scheduler.done) == task + 1)
            if name == "a":
                asked = processes.runners[-1]
        asked.last_request_s = asyncio.get_running_loop().time() + 0.001
        w.scheduler.lend(w.lease(3, model="c"))
        await until(lambda: len(w.scheduler.done) == 4)
        assert sorted(name for name, state in states(w).items() if state == "ready") == ["a", "c"]


async def test_a_sleeping_model_is_woken_for_a_request(tmp_path: Path) -> None:
    async with full_world(tmp_path, Processes(), "ab", room_for=1) as w:
        for name in "abab":
            await w.agent.wake(name, 1)
            assert states(w)[name] == "ready"
        with pytest.raises(NotReady, match="model a version 7 is not held here"):
            await w.agent.wake("a", 7)


async def test_a_model_that_grows_while_it_works_makes_the_worker_unload_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process_queue, "MEASURE_MS", 0)
    processes = Processes()
    async with full_world(tmp_path, processes, "ab", room_for=2) as w:
        for task, name in enumerate("ab"):
            w.scheduler.lend(w.lease(task, model=name))
            await until(lambda task=task: len(w.scheduler.done) == task + 1)
        assert set(states(w).values()) == {"ready"}
        processes.memory_bytes = 2 * NEED
        w.scheduler.lend(w.lease(2, model="b"))
        await until(lambda: states(w) == {"a": "asleep", "b": "ready"})


async def test_a_version_rolls_where_there_is_no_room_for_two(tmp_path: Path) -> None:
    processes = Processes()
    async with full_world(tmp_path, processes, "a", room_for=1) as w:
        w.scheduler.lend(w.lease(0, model="a"))
        await until(lambda: len(w.scheduler.done) == 1)
        old = w.scheduler.assignments[0]
        (tmp_path / "a" / "model.onnx").write_bytes(b"newer")
        new = w.files.model("a", tmp_path / "a", version=2)

        w.scheduler.assign(old, msgspec.structs.replace(new, load=False))  # another worker goes first
        w.scheduler.lend(w.lease(1, model="a"))
        await until(lambda: len(w.scheduler.done) == 2)
        assert sorted(assigned_models(w.agent)) == [("a", 1, "ready"), ("a", 2, "fetching")]

        processes.load_errors = [ModelFailed("no such operator")]
        w.scheduler.assign(old, new)  # now it is this worker's turn: the old version has to go
        await until(lambda: any(report.error == "no such operator" for report in w.scheduler.reports))
        w.scheduler.assign(old)
        w.scheduler.lend(w.lease(2, model="a"))
        await until(lambda: len(w.scheduler.done) == 3)  # and comes back, as it still serves

        w.scheduler.assign(old, new)
        await until(lambda: w.scheduler.polls[-1].ready == [("a", 1), ("a", 2)])
        assert len([state for _, _, state in assigned_models(w.agent) if state == "ready"]) == 1
        assert {one.version for one in w.scheduler.reports if one.displaced_ms} == {2}


async def test_a_model_that_is_taken_away_while_it_unloads_another_leaves_that_one_usable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with full_world(tmp_path, Processes(), "ab", room_for=1) as w:
        await w.agent.wake("b", 1)
        ends, may_end, close = asyncio.Event(), asyncio.Event(), FakeRunner.close

        async def slowly(runner: FakeRunner) -> None:
            ends.set()
            await may_end.wait()
            await close(runner)

        monkeypatch.setattr(FakeRunner, "close", slowly)
        request = asyncio.create_task(w.agent.wake("a", 1))
        await ends.wait()
        w.scheduler.assign(w.scheduler.assignments[1])
        await asyncio.wait([request])
        may_end.set()
        assert isinstance(request.exception(), NotReady)  # so it is asked elsewhere
        await until(lambda: not w.agent.loader.memory.describe_usage())
        await w.agent.wake("b", 1)
        assert states(w) == {"b": "ready"}


@pytest.mark.parametrize(("is_still_untried", "error"), [(True, "its library is gone"), (False, "")])
async def test_a_version_that_comes_back_is_ready_only_when_one_worker_has_loaded_it(
    tmp_path: Path, is_still_untried: bool, error: str
) -> None:
    processes = Processes()
    async with full_world(tmp_path, processes, "a", room_for=2) as w:
        back = msgspec.structs.replace(w.scheduler.assignments[0], is_untried=True)
        w.scheduler.assign()
        await until(lambda: not assigned_models(w.agent))
        w.scheduler.reports.clear()
        processes.load_errors = [ModelFailed("its library is gone")]
        w.scheduler.assign(msgspec.structs.replace(back, load=False))  # another worker goes first
        await until(lambda: states(w) == {"a": "fetching"})
        w.scheduler.assign(msgspec.structs.replace(back, is_untried=is_still_untried))  # it has failed, or it is ready
        await until(lambda: bool(w.scheduler.reports))
        assert w.scheduler.reports[0].error == error


async def test_a_sleeping_model_that_needs_more_than_the_user_allows_is_reported_when_it_is_needed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recovery, "BACKOFF_FIRST_S", 0.01)
    processes = Processes()
    async with full_world(tmp_path, processes, "ab", room_for=1, memory_is_strict=True) as w:
        processes.memory_bytes = 3 * NEED  # unlike on the worker that made its contract
        w.scheduler.lend(w.lease(0, model="a"))
        w.scheduler.lend(w.lease(1, model="b"))
        await until(lambda: any("of memory, and model_memory in" in report.error for report in w.scheduler.reports))


async def test_requests_for_many_models_are_all_answered_and_told_what_they_wait_for(tmp_path: Path) -> None:
    processes = Processes()
    async with full_world(tmp_path, processes, "abc", room_for=1) as w:
        processes.automatic = False
        w.scheduler.lend(w.lease(0, model="c"))
        await until(lambda: bool(processes.running))
        with pytest.raises(NotReady, match=r"for memory, which is in use: c \(1\d\d MB\)"):
            await w.agent.wake("a", 1, 0.02)

        async def ask(name):
            await w.agent.wake(name, 1)
            return states(w)[name]

        asked = asyncio.gather(ask("a"), ask("b"))
        processes.finish(processes.runners[-1], 2)
        assert await asked == ["ready", "ready"]


async def test_tasks_of_many_models_that_wait_at_once_load_each_once(tmp_path: Path) -> None:
    processes = Processes()
    async with full_world(tmp_path, processes, "abc", room_for=1, slots=3) as w:
        before = len(processes.loads)
        w.scheduler.lend(*(w.lease(task, model=name) for task, name in enumerate("cab")))
        await until(lambda: len(w.scheduler.done) == 3)
        assert processes.loads[before:] == ["a", "b"]
