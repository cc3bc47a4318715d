# Kept responses, as a gateway collects them and as they are stored.
#
# Rule 1: a segment is a list of chunks from one gateway and one day. It only grows.
# Rule 2: a request is in the last segment of its gateway whose `first` is not above its number.
#         A shadow's outputs that end up in a later segment are never found.
from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final, NamedTuple

import msgspec

CHUNK_BYTES: Final = 32 * 1024
"""So that a chunk reaches the node in one packet, without a shared file."""
CHUNK_S: Final = 1.0
ENTRY_BYTES: Final = 16
"""What an entry takes beside its outputs."""
RESPONSE_BYTES_MAX: Final = 4 * 1024 * 1024
"""Larger responses are not kept: these are embeddings or masks, which have no single label."""
ROW_BITS: Final = 22
"""A kept response has fewer rows than bytes."""
OTHER_ROW: Final = b""
"""In place of an output: an application has sent this row of the request to another model."""
_REQUEST: Final = re.compile(r"([0-9a-f]{8})([0-9a-f]{1,15})").fullmatch

type Entry = tuple[int, int, bool, Sequence[bytes], Sequence[Any]]
"""The number in the request's id, the version, whether that is a shadow, and the values or the
tensors of its Outputs."""


class Chunk(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive entries of one model."""

    gateway: str  # the prefix of its request ids
    first: int  # the number of the first response; 0: there are only shadows
    low: int  # the range of all numbers
    high: int
    version: int  # the lowest
    entries: bytes
    owner: str = ""  # of an application, which has no versions that tell it from an earlier one


class Segment(NamedTuple):
    at_ms: int
    gateway: str
    first: int

    @property
    def name(self) -> str:
        return f"{self.at_ms}-{self.gateway}-{self.first}"

    @staticmethod
    def named(name: str) -> Segment:
        at_ms, gateway, first = name.split("-")
        return Segment(int(at_ms), gateway, int(first))

    def row_key(self, number: int, row: int) -> int:
        return (number - self.first) << ROW_BITS | row


class Collector:
    """Gathers a gateway's responses into chunks. `later(seconds, call)` sets a timer."""

    def __init__(self, gateway: str, later: Callable[[float, Callable[[], None]], object]) -> None:
        self._gateway, self._later = gateway, later
        self.send: Callable[[str, bytes], None] = lambda model, chunk: None
        """Gets each Chunk, encoded."""
        self._entries: dict[tuple[str, str], list[Entry]] = {}
        self._bytes, self._has_timer = 0, False

    def add(self, model: str, entries: Sequence[Entry], size: int, owner: str = "") -> None:
        """`size`: the bytes of their outputs. `owner`: as in Chunk."""
        if not 0 < size < RESPONSE_BYTES_MAX:
            return
        self._entries.setdefault((model, owner), []).extend(entries)
        self._bytes += size + ENTRY_BYTES * len(entries)
        if self._bytes >= CHUNK_BYTES:
            self.flush()
        elif not self._has_timer:
            self._has_timer = True
            self._later(CHUNK_S, self._on_timer)

    def flush(self) -> None:
        by_model, self._entries, self._bytes = self._entries, {}, 0
        for (model, owner), entries in by_model.items():
            numbers = [entry[0] for entry in entries]
            first = min((entry[0] for entry in entries if not entry[2]), default=0)
            version = min(entry[1] for entry in entries)
            chunk = Chunk(
                self._gateway, first, min(numbers), max(numbers), version, msgspec.msgpack.encode(entries), owner
            )
            self.send(model, msgspec.msgpack.encode(chunk))

    def _on_timer(self) -> None:
        self._has_timer = False
        self.flush()


def locate(requests: Iterable[str], names: Iterable[str]) -> dict[Segment, dict[int, str]]:
    """For each segment the requests that it may have, by their numbers."""
    segments = sorted(map(Segment.named, names), key=lambda one: (one.gateway, one.first))
    starts = [(one.gateway, one.first) for one in segments]
    found: dict[Segment, dict[int, str]] = {}
    for request in requests:
        if (match := _REQUEST(request)) is not None and not match[2].startswith("0"):
            gateway, number = match[1], int(match[2], 16)
            at = bisect_right(starts, (gateway, number)) - 1
            if at >= 0 and segments[at].gateway == gateway:
                found.setdefault(segments[at], {})[number] = request
    return found


def entries_of(content: bytes, numbers: Collection[int]) -> list[Entry]:
    """Those of a segment that have one of these numbers."""
    low, high = min(numbers), max(numbers)
    chunks = msgspec.msgpack.decode(content, type=list[Chunk]) if content else []
    near = (chunk for chunk in chunks if chunk.low <= high and chunk.high >= low)
    return [entry for chunk in near for entry in msgspec.msgpack.decode(chunk.entries) if entry[0] in numbers]
