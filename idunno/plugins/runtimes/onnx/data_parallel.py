"""Runs the batches of a long job with other rows in each thread.

onnxruntime divides each operator among its threads. That is best for a request, but the threads
wait for each other after every operator, and all stand still when the node takes one core. A
session's threads are fixed, so this takes a second session, and a second copy of the weights.
"""

from __future__ import annotations

import math
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, TypeAlias

import numpy as np

from idunno.plugins.runtimes.interface.loading import Group

WEIGHT_BYTES_MAX: Final = 64 << 20
"""A larger model is not worth the memory of a second copy."""
PART_S_MIN: Final = 0.005
WEIGHT_BYTES_PER_S: Final = 1e9
"""Each part reads all weights, at about ten times this rate. So a part takes at least as long."""
START_AFTER_S: Final = 0.5
"""A shorter job would not win back the time to open the second session."""
SLOWER_MAX: Final = 1.1
LOSS_S_MAX: Final = 0.2
"""Each part repeats the work that depends on no row, and only a trial shows how much that is. It
ends when batches have taken this much longer than SLOWER_MAX times as long as whole ones."""
CREDIT_S_MAX: Final = 2.0
"""So much of earlier gains counts against a loss, since a machine's speed varies."""
BACKOFF: Final = 8
"""The next trial waits for so many times as long."""

Run: TypeAlias = Callable[[Any, Group], list[Any]]
"""Runs rows in a session. Each output is an array with the rows on its first axis."""


class DataParallel:
    """`session` has `threads`, and `open_single` returns one with a single thread."""

    def __init__(
        self,
        session: Any,
        open_single: Callable[[], Any],
        threads: int,
        weight_bytes: int,
        clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        self._session, self._open_single, self._threads, self._clock = session, open_single, threads, clock
        self._is_on = threads > 1 and weight_bytes <= WEIGHT_BYTES_MAX
        self._part_s = max(PART_S_MIN, weight_bytes / WEIGHT_BYTES_PER_S)
        self._part_rows = math.inf  # that take one thread so long, by the last whole batch
        self._start_after_s = START_AFTER_S
        self._single: tuple[Any, ThreadPoolExecutor] | None = None
        self._whole_rows, self._whole_s = 0, 0.0  # of batches that were large enough to be divided
        self._loss_s = 0.0

    def run(self, run: Run, rows: Group) -> list[Any]:
        """The outputs of rows that do not depend on each other. Raises what `run` raises."""
        is_large = self._is_on and rows.count >= 2 * self._threads * self._part_rows
        if is_large and self._single is None and self._whole_s > self._start_after_s:
            self._open()
        began_s = self._clock()
        if is_large and self._single is not None:
            outputs = self._in_parts(run, rows, *self._single)
            self._judge(rows.count, self._clock() - began_s)
            return outputs
        outputs = run(self._session, rows)
        took_s = max(self._clock() - began_s, 1e-9)
        self._part_rows = math.ceil(self._part_s * rows.count / (took_s * self._threads))
        if is_large:
            self._whole_rows += rows.count
            self._whole_s += took_s
        return outputs

    def free_memory(self) -> None:
        """The model is idle. Its next job starts with whole batches."""
        self._close()
        self._start_after_s = START_AFTER_S

    def _judge(self, rows: int, took_s: float) -> None:
        allowed_s = SLOWER_MAX * rows * self._whole_s / self._whole_rows
        self._loss_s = max(-CREDIT_S_MAX, self._loss_s + took_s - allowed_s)
        if self._loss_s > LOSS_S_MAX or not self._is_on:
            self._close()
            self._start_after_s *= BACKOFF

    def _close(self) -> None:
        if self._single is not None:
            self._single[1].shutdown()
        self._single = None
        self._whole_rows, self._whole_s = 0, 0.0
        self._loss_s = 0.0

    def _open(self) -> None:
        try:
            self._single = self._open_single(), ThreadPoolExecutor(self._threads, "onnx")
        except Exception:  # noqa: BLE001 - no row is to blame, and the first session still works
            traceback.print_exc()
            self._is_on = False

    def _in_parts(self, run: Run, rows: Group, session: Any, pool: ThreadPoolExecutor) -> list[Any]:
        spans = parts_of(rows.count, self._threads, int(self._part_rows))
        by_output = list(zip(*pool.map(lambda span: run(session, rows.slice(*span)), spans), strict=True))
        if all(len({(part.ndim, part.shape[1:]) for part in parts}) == 1 for parts in by_output):
            return list(map(np.concatenate, by_output))
        self._is_on = False  # the model pads its outputs to the longest of a batch, or squeezes them
        return run(self._session, rows)


def parts_of(count: int, threads: int, rows_min: int) -> Iterator[tuple[int, int]]:
    """Guided scheduling: the parts shrink, so that all threads end at about the same time."""
    first = 0
    while first < count:
        last = min(count, first + max(rows_min, math.ceil((count - first) / (1.5 * threads))))
        yield first, last
        first = last
