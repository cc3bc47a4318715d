"""Ends this process as Python does, but without waiting for threads that would never end."""

from __future__ import annotations

import signal
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from idunno.base.garbage import thread_frames

CHECK_S: Final = 0.1
NOTICE_S: Final = 5.0
"""The time for a loop that sleeps to notice the stop, or to flush once more."""
_GIVE_UP: Final = signal.SIGRTMAX - 1
"""Only a signal interrupts the main thread's wait."""


class Ending:
    """The end of this process."""

    def __init__(self) -> None:
        self.status = 0  # if set, it overrides that of the user's code
        self.folder = ""  # of that code
        self._is_armed = self._is_joining = False
        self._joined = threading.Event()
        self._lines_before: set[tuple[str, int]] = set()

    @contextmanager
    def armed(self) -> Iterator[None]:
        """The context of all that the main thread does. Outside it, `begin` does nothing."""
        self._is_armed = True
        signal.signal(_GIVE_UP, self._give_up)
        try:
            yield
        except KeyboardInterrupt:  # as some handlers of SIGTERM raise
            raise SystemExit(self.status or 128 + signal.SIGTERM) from None
        except SystemExit as error:
            raise SystemExit(self.status or error.code) from None
        raise SystemExit(self.status)

    def note_threads(self) -> None:
        """Call it before any shutdown handler. A loop that begins later belongs to the shutdown."""
        stacks = map(traceback.walk_stack, thread_frames().values())
        self._lines_before = {(frame.f_code.co_filename, line) for stack in stacks for frame, line in stack}

    def begin(self) -> None:
        """Send SIGTERM, if the user's code has a handler. Any thread may call this."""
        if not self._is_armed:
            return
        self._is_armed = False
        # The interpreter calls this before `atexit`, and has no public hook there.
        self._join_all, vars(threading)["_shutdown"] = vars(threading)["_shutdown"], self._join
        threading.Thread(target=self._watch, name="stop", daemon=True).start()
        if callable(signal.getsignal(signal.SIGTERM)):
            _signal_main_thread(signal.SIGTERM)

    def _join(self) -> None:
        with suppress(SystemExit):  # of `_give_up`
            self._is_joining = True
            self._join_all()
        self._joined.set()

    def _watch(self) -> None:
        began_s, was_idle = time.monotonic(), False
        while not self._joined.wait(CHECK_S):
            has_had_notice = time.monotonic() - began_s >= NOTICE_S
            is_idle = (has_had_notice or self._is_joining) and self._is_idle(has_had_notice)
            if is_idle and was_idle:  # at the first look, a thread may be about to wake
                sys.stderr.write("info: idunno does not wait for the remaining threads, which are idle\n")
                _signal_main_thread(_GIVE_UP)
            was_idle = is_idle and not was_idle

    def _is_idle(self, has_had_notice: bool) -> bool:
        """The user's daemon threads count too, since another thread may be waiting for one."""
        from idunno.runner.stop.idle_threads import runs_code_in, state_of  # most processes end sooner

        frames = thread_frames()
        states = {
            state_of(frames[one.ident], self._lines_before)
            for one in threading.enumerate()
            if one.ident in frames and (not one.daemon or runs_code_in(self.folder, frames[one.ident]))
        }
        return "working" not in states and (has_had_notice or "sleeping" not in states)

    def _give_up(self, *_: object) -> None:
        if not self._joined.is_set():
            raise SystemExit


def _signal_main_thread(number: int) -> None:
    signal.pthread_kill(threading.main_thread().ident or 0, number)


ENDING: Final = Ending()
