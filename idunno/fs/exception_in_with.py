# Tells a file that is being closed whether an exception is leaving
# its `with`.
#
# Most code that holds an open file (pandas, pyarrow, fsspec, contextlib.closing, Python's text
# files) only closes it, whether or not there was an error. So the reason is read from the call
# stack: from the arguments of the `__exit__` that got the exception.
from __future__ import annotations

import inspect
import sys
from typing import Final

type Failure = tuple[int, BaseException]
"""The call of `__exit__` (the id of its frame), and the exception that it got."""

_EXITS: Final = ("__exit__", "__aexit__")


def left_by() -> Failure | None:
    """The failure that the innermost `__exit__` on the call stack got, or None.

    `sys.exit(0)` is not a failure, and neither is the end of a generator that waits for more to
    write.

    An `__exit__` may itself open a file and close it, for example to report the exception. That
    exception must not discard the file. So the caller compares the result with the one from
    when the file was opened.
    """
    frame = sys._getframe(1)
    while frame.f_code.co_name not in _EXITS:
        if frame.f_back is None:
            return None
        frame = frame.f_back
    names, rest, _, values = inspect.getargvalues(frame)
    # Without `self`
    told = [*(values.get(name) for name in names), *(values.get(rest, ()) if rest else ())][1:]
    return next(((id(frame), value) for value in told if isinstance(value, BaseException) and _is_failure(value)), None)


def why_lost(failure: Failure) -> str:
    """The message that tells the user why a file was not stored."""
    return f"not stored, because {failure[1]!r:.100} left the `with` that closed it; to keep it all the same, close it before"


def _is_failure(error: BaseException) -> bool:
    return not isinstance(error, GeneratorExit) and not (isinstance(error, SystemExit) and error.code in (None, 0))
