# The lines of a batch: its requests, and their results as tasks store them.
#
# Rule 1: a stored result is a line of a job's results (models/results.py), whose `query` is the
#         custom_id. So `idunno results` reads a batch as any other job.
# Rule 2: a line without JSON is no request, and has no row number.
from __future__ import annotations

from typing import Annotated, Final

import msgspec

NO_JSON: Final = msgspec.Raw()
BOM: Final = b"\xef\xbb\xbf"
LINE_BYTES_MAX: Final = 16 * 1024 * 1024
"""A line is parsed in one step, which takes about 20 ms at this size."""
NOT_JSON: Final = msgspec.MsgspecError, UnicodeDecodeError, RecursionError


class Named(msgspec.Struct, gc=False):
    custom_id: str


class Result(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """It has `output`, or the error's fields."""

    query: str
    output: msgspec.Raw = NO_JSON
    error: str | None = None
    status: Annotated[int, msgspec.Meta(ge=400, le=599)] = 500
    code: str | None = None
    param: str | None = None


def is_blank(line: bytes) -> bool:
    return not line.removeprefix(BOM).strip()
