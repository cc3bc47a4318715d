"""Counts the outcomes of a process's batches and calls, and probes it while its rows fail."""

from __future__ import annotations

import time
import zlib
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from idunno.base.errors import ModelFailed
from idunno.ipc.calls import Ending
from idunno.ipc.inference import BatchRequest, BatchResponse
from idunno.ipc.packets import Bytes
from idunno.models.hosted.routes import ROWS, Route
from idunno.runner.health.streaks import Fingerprint, Streaks

SAMPLE_BYTES_MAX: Final = 4 * 1024 * 1024
CALLS: Final = Route("", "streams and API calls")

RunBatch: TypeAlias = Callable[[BatchRequest, memoryview, float], tuple[BatchResponse, Sequence[Bytes]]]


def fingerprint(message: BatchRequest, data: Bytes) -> Fingerprint:
    return hash((message.options, zlib.crc32(data)))


class BatchWatch:
    """The watch over one channel. `run` runs a probe, whose rows it must not sample."""

    def __init__(self, streaks: Streaks, run: RunBatch) -> None:
        self._streaks, self._run = streaks, run
        self._sample: tuple[BatchRequest, bytes] | None = None

    def saw(self, message: BatchRequest, data: memoryview, response: BatchResponse, now_s: float) -> None:
        if not any(response.rows):
            self._count_failure(message, data, response, now_s)
            if self._sample is not None and self._streaks.take_probe(now_s):
                self._probe(*self._sample)
        elif self._streaks.succeeded(ROWS, now_s):
            self._streaks.remember(ROWS, fingerprint(message, data), now_s)
            if len(data) <= SAMPLE_BYTES_MAX and not self._streaks.may_write:
                self._sample = message, bytes(data)

    def saw_call(self, request: Fingerprint, ending: Ending) -> None:
        now_s, failure = time.monotonic(), ending.failure
        if failure is None:
            if self._streaks.succeeded(CALLS, now_s):
                self._streaks.remember(CALLS, request, now_s)
        elif failure.status in (ModelFailed.http_status, 500, 502):
            self._streaks.failed(CALLS, request, failure.message, now_s)

    def _count_failure(self, message: BatchRequest, data: Bytes, response: BatchResponse, now_s: float) -> None:
        errors = [one.text for one in response.refused if one.code == ModelFailed.code]
        if errors or response.errors_size:
            self._streaks.failed(ROWS, fingerprint(message, data), errors[0] if errors else "", now_s)

    def _probe(self, message: BatchRequest, data: bytes) -> None:
        now_s = time.monotonic()
        response, _ = self._run(message, memoryview(bytearray(data)), now_s)
        if any(response.rows):
            self._streaks.succeeded(ROWS, now_s)
        else:
            self._count_failure(message, data, response, now_s)
