# The search for queries that kill the model's process, with processes that the test plays.
from __future__ import annotations

import random
from typing import Any

import pytest

from idunno.base.errors import ModelFailed
from idunno.base.latency import Timing
from idunno.ipc.control import Run, TaskResult
from idunno.worker.processes.runner import ModelDied
from idunno.worker.tasks.poison_rows import PoisonRows, Processes, run_task

LIMIT_S = 300.0


def rows(first: int, last: int) -> Run:
    return Run("in", "csv", first, last, "out")


class Process:
    """Dies of the queries in `deadly`, or of its `worn`-th request."""

    def __init__(self, host: Host, worn: int = 0) -> None:
        self.host, self.alive, self.left = host, True, worn

    async def run(self, request: Run, *, timeout_s: float) -> TaskResult:
        return await self.host.run(self, request.first, request.last, request.bad, timeout_s)

    async def close(self) -> None:
        self.alive = False


class Host:
    def __init__(self, *poison: int, killed: bool = False, slow: bool = False) -> None:
        self.poison, self.killed, self.slow = set(poison), killed, slow
        self.started, self.now_s, self.short = 0, 0.0, list[int]()

    async def renew(self, dead: Any) -> Any:
        assert not dead.alive
        self.started += 1
        return Process(self)

    async def run(self, runner: Any, first: int, last: int, bad: dict[int, str], timeout_s: float) -> TaskResult:
        assert runner.alive
        assert timeout_s <= LIMIT_S
        self.now_s += 0.1
        if self.slow:
            runner.alive = False
            raise ModelFailed("model m did not finish a task and was killed")
        runner.left -= 1
        if self.poison & set(range(first, last)) - bad.keys() or runner.left == 0:
            runner.alive = False
            raise ModelDied("model m died: signal 11", "signal 11", killed=self.killed)
        errors = len(bad.keys() & set(range(first, last)))
        if errors == last - first:
            raise ModelFailed("all were rejected")
        return TaskResult(last - first - errors, errors, 1, Timing(), None, [at for at in self.short if at not in bad])

    def processes(self, worn: int = 0) -> Processes:
        runner: Any = Process(self, worn)
        return Processes(self, runner, lambda: self.now_s, LIMIT_S)


@pytest.mark.parametrize("seed", range(5))
async def test_queries_that_kill_are_found_by_one_worker_and_answered_with_an_error_by_the_next(seed: int) -> None:
    rng = random.Random(seed)
    poison = sorted(rng.sample(range(5_000, 9_096), seed + 1))
    first = Host(*poison)
    with pytest.raises(PoisonRows, match=r"from 0: .*signal 11") as found:
        await run_task(first.processes(), rows(5_000, 9_096), [])
    assert found.value.queries == poison
    assert first.started <= 1 + 3 * len(poison)

    second = Host(*poison)
    ran = await run_task(second.processes(), rows(5_000, 9_096), found.value.queries)
    assert (ran.done, ran.errors) == (4_096 - len(poison), len(poison))


async def test_a_query_that_another_worker_can_answer_gets_its_answer() -> None:
    ran = await run_task(Host().processes(), rows(0, 100), [7, 8])
    assert (ran.done, ran.errors) == (100, 0)


async def test_a_query_is_not_blamed_for_the_death_of_an_old_process() -> None:
    """The process is worn out by earlier tasks, and dies at the next request."""
    ran = await run_task(Host().processes(worn=1), rows(0, 100), [7])
    assert (ran.done, ran.errors) == (100, 0)


@pytest.mark.parametrize("named", [[], [7]])
async def test_processes_that_the_system_kills_say_nothing_about_queries(named: list[int]) -> None:
    host = Host(7, killed=True)
    with pytest.raises(ModelDied):
        await run_task(host.processes(), rows(0, 100), named)
    assert host.started == 0


@pytest.mark.parametrize("named", [[], [7]])
async def test_a_process_that_is_too_slow_says_nothing_about_queries(named: list[int]) -> None:
    with pytest.raises(ModelFailed, match="did not finish"):
        await run_task(Host(slow=True).processes(), rows(0, 100), named)


async def test_an_error_needs_other_queries_that_succeed() -> None:
    with pytest.raises(ModelFailed, match="all were rejected"):
        await run_task(Host(7).processes(), rows(7, 8), [7])


async def test_a_death_that_no_query_repeats_fails_the_attempt_alone() -> None:
    with pytest.raises(ModelDied):
        await run_task(Host().processes(worn=1), rows(0, 100), [])


async def test_a_search_ends_after_some_queries_and_the_next_worker_goes_on() -> None:
    poison, named = range(0, 4_000, 100), list[int]()
    for known in (16, 32, 40):
        with pytest.raises(PoisonRows) as found:
            await run_task(Host(*poison).processes(), rows(0, 4_000), named)
        named = found.value.queries
        assert len(named) == known
    assert (await run_task(Host(*poison).processes(), rows(0, 4_000), named)).errors == 40


async def test_a_query_without_memory_is_tried_by_another_worker_first() -> None:
    host = Host()
    host.short = [5]
    with pytest.raises(PoisonRows, match="memory") as found:
        await run_task(host.processes(), rows(0, 10), [])
    assert found.value.queries == [5]
