# Tells a file that is being closed whether an exception is leaving its `with`.
#
# Most code that holds an open file (pandas, pyarrow, fsspec, contextlib.closing, Python's text
# files) only closes it, whether or not there was an error, and fsspec has no interface that passes
# the error on. So the reason is read from the call stack.
from __future__ import annotations

import contextlib
import dis
import inspect
import os
import sys
import warnings
from types import FrameType
from typing import Final

import fsspec

type Failure = tuple[int, BaseException]
"""The call that got an exception (the id of its frame), and that exception."""

_EXITS: Final = ("__exit__", "__aexit__")
_CALLS_EXIT_WITH_ERROR: Final = dis.opmap["WITH_EXCEPT_START"]
_RESUMABLE: Final = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
_CLEANING_UP: Final = ("fsspec.", "pandas.")
"""Libraries that close a failed file in `except` or `finally`: fsspec if an encoding is unknown,
and pandas in `to_excel`. A user's own `close` there stores the file, which may log the error."""
_CLOSERS: Final = (
    os.path.dirname(__file__) + os.sep,
    os.path.dirname(fsspec.__file__) + os.sep,
    contextlib.__file__.removesuffix(".py"),  # Python matches only a proper prefix of a file's name.
)
"""The code between a user's line and the file that it closes."""


def left_by() -> Failure | None:
    """The failure that ends the innermost `with` that is being left, or None.

    `sys.exit(0)` is not a failure, and neither is the end of a generator that waits for more to
    write.

    An `__exit__` may itself open a file and close it, for example to report the exception. That
    exception must not discard the file. So the caller compares the result with the one from
    when the file was opened.
    """
    frame, handled = inspect.currentframe(), sys.exception()
    while frame is not None:
        if frame.f_code.co_name in _EXITS:
            failure = _first_failure(frame, _errors_of_exit(frame))
            if failure is not None or not _only_closes(frame):
                return failure
        elif frame.f_code.co_code[frame.f_lasti] == _CALLS_EXIT_WITH_ERROR:
            # An `__exit__` in C, such as that of a text file or a pyarrow stream, has no frame.
            return _first_failure(frame, [handled])
        elif _was_caught_in(frame, handled) and frame.f_globals.get("__name__", "").startswith(_CLEANING_UP):
            return _first_failure(frame, [handled])
        frame = frame.f_back
    return None


def why_lost(failure: Failure) -> str:
    """The message that tells the user why a file was not stored."""
    return f"not stored, because {failure[1]!r:.100} left the `with` that closed it; to keep it all the same, close it before"


def warn_user(text: str) -> None:
    """Warn at the line that closed or dropped a file. Python would hide a ResourceWarning."""
    warnings.warn(text, RuntimeWarning, skip_file_prefixes=_CLOSERS)


def _errors_of_exit(frame: FrameType) -> list[object]:
    """The arguments of an `__exit__`, and the errors of the callbacks that an ExitStack has run.

    Such an error may be that of a compressor, whose end is then missing from the file below.
    """
    names, rest, _, values = inspect.getargvalues(frame)
    told = [*(values.get(name) for name in names), *(values.get(rest, ()) if rest else ())][1:]  # without `self`
    if _is_exit_stack(frame):
        told += [value for value in values.values() if _was_caught_in(frame, value)]
    return told


def _only_closes(frame: FrameType) -> bool:
    """Whether this `__exit__` is just a function's way to close several files, as in fsspec.

    It gets no exception even if the function runs because of one, so a `with` further out decides.
    The ExitStack of a generator is different: it may have held its files since before the
    exception, and then the generator has handled that.
    """
    return _is_exit_stack(frame) and frame.f_back is not None and not frame.f_back.f_code.co_flags & _RESUMABLE


def _is_exit_stack(frame: FrameType) -> bool:
    return frame.f_code is contextlib.ExitStack.__exit__.__code__


def _was_caught_in(frame: FrameType, value: object) -> bool:
    trace = value.__traceback__ if isinstance(value, BaseException) else None
    return trace is not None and trace.tb_frame is frame


def _first_failure(frame: FrameType, values: list[object]) -> Failure | None:
    errors = (value for value in values if isinstance(value, BaseException) and _is_failure(value))
    return next(((id(frame), error) for error in errors), None)


def _is_failure(error: BaseException) -> bool:
    return not isinstance(error, GeneratorExit) and not (isinstance(error, SystemExit) and error.code in (None, 0))
