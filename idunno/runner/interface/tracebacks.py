"""Prints the exceptions of a model's code, for its log."""

from __future__ import annotations

import importlib
import os
import sys
import time
import traceback
from typing import Final

import idunno
from idunno.runner.interface.causes import report_exception
from idunno.runner.interface.network_errors import network_hint

BURST: Final = 10
KINDS_MAX: Final = 20
WINDOW_S: Final = 10.0
_OWN_FOLDER: Final = os.path.dirname(idunno.__file__) + os.sep
_LEFT_OUT: Final = (_OWN_FOLDER, "<frozen importlib", importlib.__file__)
_STANDARD_LIBRARY: Final = (os.path.dirname(traceback.__file__) + os.sep, "<frozen ")


def print_traceback(error: BaseException) -> None:
    """Without idunno's frames, unless idunno has raised the error itself."""
    shown = traceback.TracebackException.from_exception(error)
    if shown.stack and not shown.stack[-1].filename.startswith(_OWN_FOLDER):
        shown.stack[:] = _frames_of_model(shown.stack) or shown.stack
    sys.stderr.write("".join(shown.format()))
    if hint := network_hint(error):
        sys.stderr.write(f"idunno: {hint}\n")
    report_exception(error)


def _frames_of_model(stack: traceback.StackSummary) -> list[traceback.FrameSummary]:
    """Those from idunno's call of the model on. Its later frames are wrappers of libraries."""
    start = 0
    for at, frame in enumerate(stack):
        if frame.filename.startswith(_OWN_FOLDER):
            start = at + 1
        elif not frame.filename.startswith(_STANDARD_LIBRARY):
            break
    return [frame for frame in stack[start:] if not frame.filename.startswith(_LEFT_OUT)]


def _kind_of(error: BaseException) -> object:
    """Its type, the type of its cause, and its frames."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    frames = [(frame.f_code.co_filename, line) for frame, line in traceback.walk_tb(error.__traceback__)]
    return type(error), type(error.__cause__ or error.__context__), *frames


class Tracebacks:
    """A printer of at most BURST tracebacks in WINDOW_S: one takes milliseconds, and a job may
    have a million bad rows. Beyond that, it prints only new kinds, up to KINDS_MAX."""

    def __init__(self) -> None:
        self._ends_s, self._count, self._has_warned = 0.0, 0, False
        self._kinds: set[object] = set()  # those printed in this window

    def show(self, error: BaseException) -> None:
        if (now_s := time.monotonic()) > self._ends_s:
            self._ends_s, self._count, self._has_warned = now_s + WINDOW_S, 0, False
            self._kinds.clear()
        kind = _kind_of(error)
        is_new = kind not in self._kinds and len(self._kinds) < KINDS_MAX
        if self._count < BURST or is_new:
            self._count += 1
            self._kinds.add(kind)
            print_traceback(error)
        elif not self._has_warned:
            self._has_warned = True
            sys.stderr.write(f"idunno leaves out further tracebacks for {self._ends_s - now_s:.0f} s\n")
