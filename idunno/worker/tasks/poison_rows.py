# Finds the queries of a task that kill the model's process, so
# that the others get their answers.
#
# Rule 1: a process answers the parts of a task one after another. So its death tells which part
#         killed it, and a new process goes on with that one. 4,096 queries are searched with three
#         deaths.
# Rule 2: the worker that finds such queries names them in its report of a failed attempt. The next
#         worker (the same one if it is alone) runs each of them alone in a new process. A query
#         that fails there again gets that error as its answer, if the model answers others
#         afterwards.
# Rule 3: the system kills processes when the machine lacks memory (signal 9), and the agent kills
#         slow ones. Neither says anything about a query.
from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final, Protocol

from idunno.base.errors import ModelFailed
from idunno.ipc.control import Ran
from idunno.worker.hosting.process import ModelDied, Runner

PARTS: Final = 16
"""Into how many parts a deadly part is cut."""
FOUND_MAX: Final = 16
"""In one attempt. Each costs up to four loads of the model."""


class PoisonRows(ModelFailed):
    """These queries fail alone. Another worker has to confirm that."""

    def __init__(self, queries: Collection[int], last: str) -> None:
        numbers = ", ".join(map(str, sorted(queries)))
        them = "one query fails" if len(queries) == 1 else f"{len(queries)} queries fail"
        super().__init__(f"{them} alone, too (numbers from 0: {numbers}): {last}")
        self.queries = sorted(queries)


class Holder(Protocol):
    """The part of Host (model_host.py) that gives processes."""

    async def renew(self, dead: Runner) -> Runner:
        """Another process with the model, in place of a dead one that was acquired. Raises
        NotReady, ModelFailed; then there is none to release."""
        ...


class Run(Protocol):
    async def __call__(self, runner: Runner, first: int, last: int, bad: dict[int, str], timeout_s: float) -> Ran: ...


class Processes:
    """The processes that work for one task, one after another."""

    def __init__(self, host: Holder, runner: Runner, run: Run, clock: Callable[[], float], limit_s: float) -> None:
        self.runner: Runner | None = runner
        self._host, self._run, self._clock, self._ends_s, self._limit_s = host, run, clock, clock() + limit_s, limit_s

    @property
    def alive(self) -> bool:
        return self.runner is not None and self.runner.alive

    @property
    def late(self) -> bool:
        """Whether the task has taken too long, or the present process has."""
        return self._clock() >= self._ends_s or not self.alive

    async def run(self, first: int, last: int, bad: dict[int, str]) -> Ran:
        """Answer queries [first, last), those of `bad` with the errors given there. Raises
        ModelDied and other ModelFailed, NotReady."""
        if self.runner is None:
            raise AssertionError("a task goes on without a process")
        if not self.runner.alive:
            dead, self.runner = self.runner, None
            self.runner = await self._host.renew(dead)
        left_s = self._ends_s - self._clock()
        if left_s <= 0:
            raise ModelFailed(f"the task was not finished within {self._limit_s:g} s, with the search for bad queries")
        return await self._run(self.runner, first, last, bad, left_s)


async def answer(processes: Processes, first: int, last: int, named: Collection[int]) -> Ran:
    """Answer the task [first, last). `named`: its queries that failed alone on another worker.

    Raises DeadlyQueries if there are others of that kind, and ModelFailed.
    """
    bad: dict[int, str] = {}
    for query in named:
        if error := await _fails_alone(processes, query):
            bad[query] = error
    try:
        ran = await processes.run(first, last, bad)
    except ModelDied as death:
        if death.killed:
            raise
        found = await _search(processes, first, last, bad)
        if not found:
            raise
        raise PoisonRows({*bad, *found}, next(iter(found.values()))) from death
    short = set(ran.short) - bad.keys()
    if short:
        raise PoisonRows({*bad, *short}, "there is no memory for them")
    return ran


async def _fails_alone(processes: Processes, query: int) -> str:
    """The error with which the query fails alone in a new process; "" if it does not."""
    while True:
        new = not processes.alive
        try:
            await processes.run(query, query + 1, {})
            return ""
        except ModelDied as death:
            if death.killed:
                raise
            if new:
                return f"the model's process died of this query: {death.how}"
        except ModelFailed as error:
            if processes.late:
                raise
            return str(error)


async def _search(processes: Processes, first: int, last: int, bad: dict[int, str]) -> dict[int, str]:
    """The queries that kill the process, and how, as far as there is time."""
    found: dict[int, str] = {}
    poison = [(first, last)]
    while poison:
        first, last = poison.pop()
        step = -(-(last - first) // PARTS)
        for at in range(first, last, step):
            end = min(at + step, last)
            try:
                await processes.run(at, end, bad)
            except ModelDied as death:
                if death.killed:
                    return found
                if end - at == 1:
                    found[at] = str(death)
                    if len(found) == FOUND_MAX:
                        return found
                else:
                    poison.append((at, end))
            except ModelFailed:
                if processes.late:
                    return found
    return found
