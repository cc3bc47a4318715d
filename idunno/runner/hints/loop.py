"""Watches an app's event loop for handlers that block it.

A timer runs in the loop while requests arrive. Once it is late, a thread samples the loop's stack
for a while. That thread takes the GIL, so it rests most of the time.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import threading
import time
import traceback
from itertools import dropwhile, takewhile
from types import FrameType
from typing import Final

from idunno.base.garbage import thread_frames
from idunno.runner.hints.board import BOARD, TRAFFIC, file_in
from idunno.runner.hints.stalls import BEAT_S, FOLLOW_S, STALL_S, Beat, Handler, Sample, Stalls
from idunno.runner.patching import checking

QUIET_BEATS_MAX: Final = 500
"""After the last new request. A stream may stay open for hours."""
LATE_S: Final = 0.04
"""A timer that is so late starts the sampling, however many requests are open."""
SAMPLE_S: Final = 0.013
SAMPLES: Final = 150
"""Of one period of sampling. Following a step counts as one."""
REST_S_MIN: Final = 2.0
REST_S_MAX: Final = 60.0
_COROUTINE: Final = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


class LoopWatch:
    """Create it in the running loop. `folder` has the app's code."""

    def __init__(self, folder: str) -> None:
        self._loop, self._folder = asyncio.get_running_loop(), folder
        self._thread, self._stat = threading.get_ident(), f"/proc/self/task/{threading.get_native_id()}/stat"
        self._clock = time.pthread_getcpuclockid(self._thread)
        self._beat: Beat | None = None
        self._begun = self._quiet_beats = 0
        self._stalls, self._has_beats = Stalls(), threading.Event()
        self._is_sampling = False
        self._rest_s, self._rests_until_s = REST_S_MIN, 0.0

    # -- in the loop -------------------------------------------------------------------------------

    def on_request(self) -> None:
        if self._beat is None:
            self._start_timer()
            self._has_beats.set()

    def _start_timer(self) -> None:
        self._beat = Beat(time.monotonic(), time.thread_time(), TRAFFIC.ended, _collections())
        self._loop.call_later(BEAT_S, self._on_timer, self._beat)

    def _on_timer(self, beat: Beat) -> None:
        now_s, requests = time.monotonic(), max(1, TRAFFIC.begun - beat.requests_ended)
        is_late = now_s - beat.wall_s - BEAT_S >= min(LATE_S, STALL_S * requests)
        self._quiet_beats = self._quiet_beats + 1 if TRAFFIC.begun == self._begun else 0
        self._begun = TRAFFIC.begun
        if TRAFFIC.open and self._quiet_beats < QUIET_BEATS_MAX:
            self._start_timer()
        else:
            self._beat = None
            self._has_beats.clear()
        if is_late and not self._is_sampling and now_s >= self._rests_until_s:
            self._is_sampling = True
            threading.Thread(target=self._sample_for_a_while, name="loop watch", daemon=True).start()

    # -- in the sampling thread --------------------------------------------------------------------

    def _sample_for_a_while(self) -> None:
        left = SAMPLES
        while left and self._loop.is_running():
            # Waking up takes the GIL, which a handler may have held until now.
            wait_s = SAMPLE_S if self._has_beats.is_set() else 0.0
            if not self._has_beats.wait(REST_S_MAX):
                break
            unreported = self._stalls.unreported
            first = sample = self._sample_after(wait_s)
            while first and sample and sample.continues(first):
                sample = self._sample_after(FOLLOW_S)
            left = SAMPLES if self._stalls.unreported > unreported else left - 1
        self._add(None)
        if not left:
            self._rests_until_s = time.monotonic() + self._rest_s
            self._rest_s = min(2 * self._rest_s, REST_S_MAX)
        self._is_sampling = False

    def _sample_after(self, wait_s: float) -> Sample | None:
        began_s = time.monotonic()
        if wait_s:
            time.sleep(wait_s)
        self._stalls.sampled_s += time.monotonic() - began_s
        self._add(sample := self._sample())
        return sample

    def _add(self, sample: Sample | None) -> None:
        if (hint := self._stalls.add(sample)) is not None:
            BOARD.show(hint)

    def _sample(self) -> Sample | None:
        beat, now_s = self._beat, time.monotonic()
        if beat is None or now_s < beat.wall_s + BEAT_S or beat.collections != _collections() or checking.is_busy():
            return None
        handler = handler_of(thread_frames().get(self._thread), self._folder, asyncio.current_task(self._loop))
        if handler is None:
            return None
        cpu_s, process_s, begun = time.clock_gettime(self._clock), time.process_time(), TRAFFIC.begun
        return Sample(handler, beat, now_s, cpu_s, process_s, self._is_asleep(), begun)

    def _is_asleep(self) -> bool:
        try:
            with open(self._stat, "rb", buffering=0) as file:
                return file.read(128).rpartition(b") ")[2][:1] in (b"S", b"D")
        except OSError:  # without /proc, only handlers that compute are found
            return False


def _collections() -> int:
    """Counts the full garbage collections, which stall whatever handler happens to run."""
    return int(gc.get_stats()[-1]["collections"])


def handler_of(top: FrameType | None, folder: str, task: object) -> Handler | None:
    """The innermost coroutine of the app's own code, with those that await it directly."""

    def is_own(frame: FrameType) -> bool:
        return bool(frame.f_code.co_flags & _COROUTINE and file_in(folder, frame))

    stack = [frame for frame, _ in traceback.walk_stack(top)] if top else []
    frames = list(takewhile(is_own, dropwhile(lambda frame: not is_own(frame), stack)))
    if not frames:
        return None
    name = " > ".join(frame.f_code.co_name for frame in reversed(frames))
    request = id(frames[-1]), id(task), TRAFFIC.ended  # a later request may get the same addresses
    return Handler(name, file_in(folder, frames[0]), frames[0].f_lineno or 0, request)
