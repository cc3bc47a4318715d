# Puts the parts of a job's results in order, and reads each as JSON Lines or as blocks of columns,
# whichever way it is stored.
from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import IO, Final

from idunno.base.errors import Corrupt
from idunno.models import results
from idunno.models.results import Block
from idunno.scheduler.api.calls import JobInfo, OutputInfo

BATCH_BYTES: Final = 64 * 1024
"""The size of the batches in which results are handed on. To hand a single one from thread to
thread costs 0.5 ms."""
TABLE_BATCH_BYTES: Final = 1024 * 1024
"""Of the lines that become one block of a table. That many are fewer than BLOCK_ROWS_MAX."""
LINE_BYTES_MAX: Final = 64 * 1024 * 1024
"""The limit for one row's output as JSON. A longer one is refused, because it could fill the
memory."""


def lines_of(part: OutputInfo, file: IO[bytes] | None) -> Iterator[bytes]:
    """The lines of a part, each with its newline."""
    if file is None or results.is_columnar(file):
        for block in blocks_of(part, file):
            for some in results.lines(block):
                yield from some.splitlines(keepends=True)
        return
    while line := file.readline(LINE_BYTES_MAX):
        if len(line) == LINE_BYTES_MAX:
            raise Corrupt(f"{part.name} has a line of more than {LINE_BYTES_MAX} bytes: fetch it with `get`")
        yield line if line.endswith(b"\n") else line + b"\n"


def blocks_of(part: OutputInfo, file: IO[bytes] | None) -> Iterator[Block]:
    if file is None:
        for first in range(part.first, part.last, results.BLOCK_ROWS_MAX):
            count = min(results.BLOCK_ROWS_MAX, part.last - first)
            yield Block(first, count, errors=dict.fromkeys(range(count), part.error))
    elif results.is_columnar(file):
        yield from results.blocks(file)
    else:
        first = part.first
        for lines in in_batches(lines_of(part, file), TABLE_BATCH_BYTES):
            yield results.of_lines(first, lines)
            first += len(lines)


def in_batches(lines: Iterator[bytes], most_bytes: int = BATCH_BYTES) -> Iterator[list[bytes]]:
    """Group the lines. A batch ends with the line that brings it to `most_bytes`."""
    batch: list[bytes] = []
    size = 0
    for line in lines:
        batch.append(line)
        size += len(line)
        if size >= most_bytes:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def run_from(first: int, outputs: Sequence[OutputInfo], finished: JobInfo | None, until: int) -> list[OutputInfo]:
    """The parts that follow from row `first` on without a gap.

    In a `finished` job, each gap up to `until` becomes a part whose error is the job's reason.
    """
    run: list[OutputInfo] = []
    for part in sorted(outputs, key=lambda part: part.first):
        if part.last <= first or not (part.name or part.error):
            continue  # given out before, or not done yet
        if part.first != first:
            if finished is None:
                break
            run.append(_gap(first, part.first, finished))
        run.append(part)
        first = part.last
    if finished is not None and first < until:
        run.append(_gap(first, until, finished))
    return run


def _gap(first: int, last: int, job: JobInfo) -> OutputInfo:
    why = f"job {job.state}: {job.reason}" if job.reason else f"job {job.state}"
    return OutputInfo(task=-1, first=first, last=last, error=why)
