# Finds the rows of a task that kill the model's process, so that the other rows get their outputs.
#
# Rule 1: a process runs the parts of a task one after another. So its death shows which part killed
# it, and a new process continues with that part. Searching 4,096 rows costs three deaths.
# Rule 2: the worker that finds such rows names them in its report of a failed attempt. The next
# worker (the same one if it is alone) runs each of them alone in a new process. A row that fails
# there again gets that error as its result, if the model handles other rows afterwards.
# Rule 3: the kernel kills processes when the machine lacks memory (signal 9), and the agent kills
# slow ones. Neither is blamed on a row.
from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.ipc.control import Run, TaskResult
from idunno.worker.hosting.process_queue import ProcessQueue
from idunno.worker.processes.runner import ModelDied, NextTurn, Runner

PARTS: Final = 16
"""The number of parts into which a part with poison rows is split."""
POISON_ROWS_MAX: Final = 16
"""The most poison rows that one attempt searches for. Each costs up to four loads of the model."""


class PoisonRows(ModelFailed):
    """These rows fail when run alone. Another worker has to confirm that."""

    def __init__(self, queries: Collection[int], last: str) -> None:
        numbers = ", ".join(map(str, sorted(queries)))
        them = "one row also fails" if len(queries) == 1 else f"{len(queries)} rows also fail"
        super().__init__(f"{them} alone (numbered from 0: {numbers}): {last}")
        self.queries, self.last = sorted(queries), last


class Processes:
    """The processes that work for one task, one after another."""

    def __init__(self, queue: ProcessQueue, runner: Runner, clock: Callable[[], float], limit_s: float) -> None:
        self.runner: Runner | None = runner
        self.limit_s = limit_s
        self.next_turn: NextTurn | None = None  # set for a split
        self._queue, self._clock, self._began_s = queue, clock, clock()

    @property
    def alive(self) -> bool:
        return self.runner is not None and self.runner.alive

    @property
    def timed_out(self) -> bool:
        """Whether the task has taken too long, or the present process has."""
        return self._clock() >= self._began_s + self.limit_s or not self.alive

    async def living(self) -> Runner:
        """The present process, or a new one if that has died."""
        if self.runner is None:
            raise AssertionError("a task goes on without a process")
        if not self.runner.alive:
            dead, self.runner = self.runner, None
            try:
                self.runner = await self._queue.renew(dead)
            except ModelDied as death:
                if death.killed:
                    raise
                raise ModelFailed(str(death)) from death  # it died in its load, and so of no row
        return self.runner

    async def run(self, request: Run) -> TaskResult:
        """Run rows in the time that is left. Raises ModelDied and other ModelFailed, NotReady."""
        runner = await self.living()
        left_s = self._began_s + self.limit_s - self._clock()
        if left_s <= 0:
            raise ModelFailed(
                f"the task was not finished within {self.limit_s:g} s, including the search for poison rows"
            )
        if self.next_turn is None:
            return await runner.run(request, timeout_s=left_s)
        return await runner.run_in_turns(request, self.next_turn, timeout_s=left_s)


async def run_task(processes: Processes, request: Run, suspects: Collection[int]) -> TaskResult:
    """Run a task. `suspects`: its rows that failed alone on another worker.

    Raises PoisonRows if there are others of that kind, and ModelFailed.
    """
    bad: dict[int, str] = {}
    for row in suspects:
        if error := await _fails_alone(processes, replace(request, first=row, last=row + 1, has_neighbours=False)):
            bad[row] = error
    try:
        ran = await processes.run(replace(request, bad=bad))
    except ModelDied as death:
        if death.killed:
            raise
        found = await _search(processes, replace(request, bad=bad, more=[], has_neighbours=False))
        if not found:
            raise
        raise PoisonRows({*bad, *found}, next(iter(found.values()))) from death
    short = set(ran.short) - bad.keys()
    if short:
        raise PoisonRows({*bad, *short}, "there is not enough memory for them")
    return ran


async def _fails_alone(processes: Processes, request: Run) -> str:
    """The error with which a request's only row fails in a new process; "" if it does not."""
    while True:
        new = not processes.alive
        try:
            await processes.run(request)
            return ""
        except ModelDied as death:
            if death.killed:
                raise
            if new:
                return f"the model's process died of this row: {death.exit_reason}"
        except ModelFailed as error:
            if processes.timed_out:
                raise
            return str(error)


async def _search(processes: Processes, request: Run) -> dict[int, str]:
    """The rows that kill the process, with their errors, as far as time allows."""
    found: dict[int, str] = {}
    poison = [(request.first, request.last)]
    while poison:
        first, last = poison.pop()
        step = -(-(last - first) // PARTS)
        for at in range(first, last, step):
            end = min(at + step, last)
            try:
                await processes.run(replace(request, first=at, last=end))
            except ModelDied as death:
                if death.killed:
                    return found
                if end - at == 1:
                    found[at] = str(death)
                    if len(found) == POISON_ROWS_MAX:
                        return found
                else:
                    poison.append((at, end))
            except ModelFailed:
                if processes.timed_out:
                    return found
    return found
