# Counts matching lines with `rg`, on machines that have it. That is 4 to 40
# times as fast as Python, and needs no interpreter to start.
#
# Rule 1: `rg` gets only patterns that mean the same to it as to Python. Whatever it cannot do, or
#         fails at, is left to child.py.
# Rule 2: `rg` gets the open files, so a rotation during the search hides nothing.
from __future__ import annotations

import asyncio
import contextlib
import os
import re
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.tasks import kill_process, start_process
from idunno.grep.files import COMPRESSED, open_files
from idunno.grep.messages import NICENESS, Order, Query

CountLines = Callable[[Order], Awaitable[int | None]]
"""The number of matching lines; None if they cannot be counted in this way."""

_LETTER: Final = r"[^\\.^$*+?{}\[\]|()]"
_ESCAPE: Final = r"\\[\\.^$*+?{}\[\]|()dDwWsS]"
_CLASS: Final = r"\[\^?(?:\w-\w|[\w .,/@=\"]|\\[dws])+\]"
_REPEAT: Final = r"(?:[*+?]|\{\d{1,3}(?:,\d{0,3})?\})\??"
_COMMON: Final = re.compile(rf"(?:(?:{_LETTER}|{_ESCAPE}|{_CLASS}|[.)])(?:{_REPEAT})?|\((?:\?:)?|[|^$]|\\b)+")
_OPTIONS: Final = ("-c", "-I", "-a", "-Enone", "-j1")
"""Count, without the names of files, also in binary files, without decoding, on one core."""


def suits(query: Query) -> bool:
    """Whether `rg` gives the same count as Python."""
    pattern = query.pattern
    filters = query.level or query.since_ms is not None or query.until_ms is not None
    is_common = pattern.isascii() and pattern.isprintable() and _COMMON.fullmatch(pattern) is not None
    return query.count_only and not filters and is_common


async def count_lines(order: Order) -> int | None:
    """Raises what `open_files` raises."""
    query = order.query
    if not suits(query):
        return None
    files = await asyncio.to_thread(open_files, order)
    try:
        if not files or any(name.endswith(COMPRESSED) for name, _ in files):
            return None
        descriptors = [handle.fileno() for _, handle in files]
        process = await start_process(
            "rg",
            *_OPTIONS,
            *(["-i"] if query.ignore_case else []),
            *(["-v"] if query.invert else []),
            *("-e", f"(?-u){query.pattern}"),  # classes and case know ASCII only, as in Python
            *(f"/dev/fd/{descriptor}" for descriptor in descriptors),
            stdin=asyncio.subprocess.DEVNULL,
            env={"PATH": os.environ.get("PATH", os.defpath)},  # so it reads no file of settings
            pass_fds=descriptors,
        )
    except OSError:  # it is not installed
        return None
    finally:
        for _, handle in files:
            handle.close()
    try:
        with contextlib.suppress(ProcessLookupError, PermissionError):  # it is done, or nice enough
            os.setpriority(os.PRIO_PROCESS, process.pid, NICENESS)
        counts, _ = await process.communicate()
    finally:
        kill_process(process)
    return sum(map(int, counts.split())) if process.returncode in (0, 1) else None
