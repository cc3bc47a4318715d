# Plans and runs a job whose rows are requests of the OpenAI API, in the model's process
# (docs/internals/decisions/0030-model-apis.md).
#
# Rule 1: each line is a call of its own, and its error is its result. It never fails the task.
# Rule 2: live requests are served between short slices, and while all calls wait.
# Rule 3: a task may take as long as its calls do. The model's timeout applies to each step, and
#         ends the process, so that the agent finds the line that hangs.
from __future__ import annotations

import faulthandler
import math
import os
import time
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from itertools import islice
from typing import IO, Any, Final

import msgspec

from idunno.base.errors import Cancelled, InvalidArgument
from idunno.base.latency import TimingTotal
from idunno.features.batches.core.lines import BOM, LINE_BYTES_MAX, NO_JSON, NOT_JSON, Named, Result, is_blank
from idunno.ipc.calls import Ending
from idunno.ipc.control import RowCount, Run, TaskResult
from idunno.models import plans
from idunno.models.openai import ApiError, Handler
from idunno.runner.interface.calls import CALLS_MAX, Calls, OpenCall, failed
from idunno.runner.jobs.task_output import TaskOutput
from idunno.runner.jobs.time_slicer import TimeSlicer

OPEN_MIN: Final = 32
"""Lines at once, or two for each that the model works on: enough to keep it busy."""
HELD_BYTES_MAX: Final = 64 * 1024 * 1024
"""The limit of open lines, and of results that wait for an earlier line."""
SLICE_S: Final = 0.004
"""What a live request waits at most, beside one step."""
WAIT_S: Final = 0.1
"""How soon a task whose calls all wait notices that it is cancelled."""
TRANSIENT: Final = (429, 502, 503)
RETRY_S: Final = (0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 30.0, 30.0)
"""The pauses before a line's further attempts: two minutes, in which a server can restart."""
PARTS_MAX: Final = 1_000
"""Of the input's index, so that it fits into a plan."""


class _Request(msgspec.Struct):
    body: Any = None


@dataclass(slots=True)
class _Line:
    custom_id: str
    body: Any
    size: int
    call: OpenCall | None = None
    attempts: int = 0
    due_s: float = 0.0


def plan(path: str, rules: str, task_rows: int = 0) -> RowCount:
    """Raises InvalidArgument."""
    rows, offsets, count, size = [0], [0], 0, os.path.getsize(path)
    with open(path, "rb") as file:
        for count, _ in enumerate(_lines(file), 1):
            if (offset := file.tell()) - offsets[-1] > size // PARTS_MAX:
                rows.append(count)
                offsets.append(offset)
    index = plans.Index(rows, offsets, []) if rows[-1] == count else plans.Index([*rows, count], [*offsets, size], [])
    return RowCount(count, rules, plan=plans.encode(plans.Plan(index=index, task_rows=task_rows)))


def _lines(file: IO[bytes]) -> Iterator[bytes]:
    while line := file.readline(LINE_BYTES_MAX + 2):
        if len(line.removesuffix(b"\n")) > LINE_BYTES_MAX:
            raise InvalidArgument(f"a line has more than {LINE_BYTES_MAX >> 20} MiB: split its request")
        if not is_blank(line):
            yield line.removeprefix(BOM)


def _rows(task: Run) -> Generator[tuple[int, bytes], None, None]:
    index, first, offset = plans.decode(task.plan).index, 0, 0
    if index is not None and (parts := index.parts(task.first, task.last)):
        first, offset = index.rows[parts.start], index.offsets[parts.start]
    with open(task.path, "rb") as file:
        file.seek(offset)
        yield from islice(enumerate(_lines(file), first), task.first - first, task.last - first)


class LineRunner:
    """`pause`, `slicer` and `in_thread`: as in Tasks. `step_s`: the model's timeout."""

    def __init__(
        self,
        handler: Handler,
        step_s: float,
        pause: Callable[[], bool],
        slicer: TimeSlicer,
        in_thread: Callable[[Callable[[], Any]], Any],
    ) -> None:
        self._handler, self._step_s = handler, step_s
        self._pause, self._slicer, self._in_thread = pause, slicer, in_thread
        self._calls, self._open, self._results = Calls(), dict[int, _Line](), dict[int, bytes]()
        self._held_bytes = self._errors = 0

    def run(self, task: Run, concurrency: int = 1) -> TaskResult:
        """Call it once. `concurrency`: as in Signature. Raises Cancelled, InvalidArgument."""
        row, took_s, rows = task.first, 0.0, _rows(task)
        try:
            with TaskOutput(task.out_path, task.inline) as out, closing(rows):
                while row < task.last:
                    if self._pause():
                        raise Cancelled("the task was cancelled")
                    began_s = time.monotonic()
                    self._read(rows, task.bad, min(max(OPEN_MIN, 2 * concurrency), CALLS_MAX))
                    if not self._open and not self._results:
                        raise InvalidArgument(f"the input ends before row {row} of the task")
                    has_results = self._advance()
                    self._slicer.on_chunk(time.monotonic() - began_s, time.monotonic())
                    if not has_results and row not in self._results:
                        self._wait()
                    while (result := self._results.pop(row, None)) is not None:
                        out.write(result)
                        row, self._held_bytes = row + 1, self._held_bytes - len(result)
                    took_s += time.monotonic() - began_s
        finally:
            for number in self._open:
                self._calls.close(number)
        count, timing = task.last - task.first, TimingTotal()
        timing.measure(int(took_s * 1e6) // count, count)
        return TaskResult(count - self._errors, self._errors, out.size, timing.record(), content=out.content)

    def _read(self, rows: Iterator[tuple[int, bytes]], bad: Mapping[int, str], open_max: int) -> None:
        while len(self._open) < open_max and self._held_bytes < HELD_BYTES_MAX and (found := next(rows, None)):
            row, content = found
            line = self._open[row] = _Line("", None, len(content))
            self._held_bytes += line.size
            try:
                line.custom_id = msgspec.json.decode(content, type=Named).custom_id
                line.body = msgspec.json.decode(content, type=_Request).body
            except NOT_JSON as error:  # such as a number that is out of range
                self._end(row, failed(ApiError(f"the request is not valid JSON: {error}")))
                continue
            if row in bad:
                self._end(row, failed(ApiError(bad[row], 500)))
            elif isinstance(line.body, dict) and line.body.get("stream"):
                self._end(row, failed(ApiError("a request in a batch cannot stream: remove `stream`", param="stream")))

    def _advance(self) -> bool:
        """Run the calls for one slice. Returns whether a line has ended."""
        now_s, before = time.monotonic(), len(self._open)
        for row, line in self._open.items():
            if line.call is None and line.due_s <= now_s:
                line.call = self._calls.open(row, self._handler, line.body, is_live=False)
        calls = {row: line.call for row, line in self._open.items() if line.call is not None}
        faulthandler.dump_traceback_later(self._step_s, file=2, exit=True)  # as watchdog.py
        try:
            self._calls.advance(calls.values(), 0.0, SLICE_S)
        finally:
            faulthandler.cancel_dump_traceback_later()
        for row, call in calls.items():
            call.events.clear()
            if call.ending is None:
                continue
            self._calls.close(row)
            line, failure = self._open[row], call.ending.failure
            if failure is not None and failure.status in TRANSIENT and line.attempts < len(RETRY_S):
                line.call, line.due_s = None, time.monotonic() + RETRY_S[line.attempts]
                line.attempts += 1
            else:
                self._end(row, call.ending)
        return len(self._open) < before

    def _wait(self) -> None:
        if all(line.call is None or line.call.woken_s == math.inf for line in self._open.values()):
            self._in_thread(lambda: self._calls.wait(WAIT_S))

    def _end(self, row: int, ending: Ending) -> None:
        line = self._open.pop(row)
        if (failure := ending.failure) is not None:
            result = Result(line.custom_id, NO_JSON, failure.message, failure.status, failure.code, failure.param)
        else:
            result = Result(
                line.custom_id, ending.json or msgspec.Raw(msgspec.json.encode(ending.text)), note=ending.note
            )
        # A handler may pass on JSON that another server has indented.
        self._results[row] = msgspec.json.encode(result).replace(b"\n", b" ") + b"\n"
        self._held_bytes += len(self._results[row]) - line.size
        self._errors += failure is not None
