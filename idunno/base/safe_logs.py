# What a log may say of a record and its exception.
#
# Rule 1: logs are copied and kept, so they hold no content of a request or response. The
#         text of an exception may quote such content, so a log has only its type and its stack.
from __future__ import annotations

import logging
import os
import re
import traceback

from idunno.base.errors import IdunnoError


def text_of(record: logging.LogRecord) -> str:
    """The message, without the callback arguments and task results that asyncio appends."""
    text = record.getMessage()
    return re.split(r"[(<\n]", text, maxsplit=1)[0] if record.name == "asyncio" else text


def kind_of(error: BaseException) -> str:
    """Its type, and what else cannot be a user's data."""
    name = type(error).__qualname__
    if isinstance(error, IdunnoError):
        return f"{name}: {error.code}"
    return (
        f"{name}: {os.strerror(error.errno)}" if isinstance(error, OSError) and isinstance(error.errno, int) else name
    )


def trace_of(error: BaseException) -> str:
    """A traceback without exception messages. The error comes last, after its causes."""
    chain, seen = [error], {id(error)}
    for one in chain:
        cause = one.__cause__ or (None if one.__suppress_context__ else one.__context__)
        for other in (cause, *(one.exceptions if isinstance(one, BaseExceptionGroup) else ())):
            if other is not None and id(other) not in seen:
                chain.append(other)
                seen.add(id(other))
    return "\n".join(
        f"Traceback (most recent call last):\n{''.join(traceback.format_tb(one.__traceback__))}{kind_of(one)}"
        for one in reversed(chain)
    )
