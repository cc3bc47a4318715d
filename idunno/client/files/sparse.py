# Writes a fetched file so that long runs of zeros take no space on the
# disk.
#
# Rule 1: use this only for a new file that is written from its beginning to its end. Only there do
#         the parts that are left out read as zeros.
# Why: disk images and databases are mostly holes. In the cluster they take little space, because
#      equal blocks are stored once. Written out in full, they could fill the user's disk.
from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Final

from idunno.base.descriptors import write_direct
from idunno.base.disk import Buffer

STEP_BYTES: Final = 64 * 1024
"""Shorter runs of zeros are written, because such small holes would only split the file into
pieces."""
_ZEROS: Final = bytes(STEP_BYTES)


def write_sparse(descriptor: int, offset: int, content: Buffer) -> None:
    """Write `content` at `offset`, which is the end of the file, with holes for zeros. Raises
    OSError."""
    view = memoryview(content)
    written = 0
    for start, end in data_in(view):
        write_direct(descriptor, offset + start, [view[start:end]])
        written = end
    if written < len(view):
        os.ftruncate(descriptor, offset + len(view))


def data_in(view: memoryview) -> Iterator[tuple[int, int]]:
    """The pieces of `view` between steps that hold only zeros, as (start, end)."""
    start = 0
    for at in range(0, len(view), STEP_BYTES):
        if _is_empty(view[at : at + STEP_BYTES]):
            if start < at:
                yield start, at
            start = at + STEP_BYTES
    if start < len(view):
        yield start, len(view)


def _is_empty(step: memoryview) -> bool:
    # Most content has a first or last byte that is not zero. Only otherwise is the whole step
    # compared.
    return not step[0] and not step[-1] and bytes(step) == _ZEROS[: len(step)]
