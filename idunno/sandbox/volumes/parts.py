"""Cuts a copy into parts, which are stored under their digests, so that only changed ones are sent.

Whether a part ends after a chunk depends on the chunk's file and its position in there. So a change
elsewhere does not move that end.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Final, NamedTuple, TypeAlias

from idunno.formats.volume_copies import END, MAGIC, Entry, encoded

USUAL_BYTES_MIN: Final = 8 * 1024**2
BYTES_MAX: Final = 16 * 1024**3
"""Half of what a stored file may have."""
USUAL_COUNT_MAX: Final = 100
SPREAD: Final = 8
"""A part is at most this many times smaller or larger than usual. That bounds their number."""
Content: TypeAlias = Iterable[tuple[Entry, Iterable[tuple[int, bytes]]]]
"""Each entry of a copy, with its pieces."""


class Part(NamedTuple):
    """A run of a copy's bytes."""

    digest: str
    size: int


def usual_bytes(volume_bytes: int) -> int:
    """A power of two, which seldom changes as the volume grows."""
    return max(USUAL_BYTES_MIN, 1 << (volume_bytes // USUAL_COUNT_MAX).bit_length())


def listed(content: Content, usual: int) -> list[Part]:
    parts = []
    for _, its_chunks in groupby(chunks(content, usual), key=lambda one: one[0]):
        digest, size = hashlib.sha256(), 0
        for _, chunk in its_chunks:
            digest.update(chunk)
            size += len(chunk)
        parts.append(Part(digest.hexdigest(), size))
    return parts


def chunks(content: Content, usual: int) -> Iterator[tuple[int, bytes]]:
    """The bytes of the copy, each run with the number of its part."""
    part, size = 0, 0
    yield part, MAGIC
    for entry, pieces in content:
        for position, chunk in enumerate(encoded(entry, pieces)):
            yield part, chunk
            size += len(chunk)
            lot = int.from_bytes(hashlib.sha256(ascii((entry.path, position)).encode()).digest()) % usual
            if size >= min(BYTES_MAX, usual * SPREAD) or (lot < len(chunk) and size >= usual // SPREAD):
                part, size = part + 1, 0
    yield part, END
