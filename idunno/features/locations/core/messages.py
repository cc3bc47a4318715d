"""What a node and its transfer helper send each other: MessagePack, each after its length.

Every request gets exactly one last response, also if it is cancelled.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from idunno.jobs.store import Copy, Entry

PAGE_FILES: Final = 1000
"""The most files or copies in one message."""
SAMPLE_FILES: Final = 8
REQUESTS_MAX: Final = 64
"""In progress at once."""


class InFolder(msgspec.Struct, frozen=True, tag=True):
    folder: str


class List(InFolder, frozen=True):
    pass


class Sample(InFolder, frozen=True):
    pass


class Stat(InFolder, frozen=True):
    name: str


class Fetch(InFolder, frozen=True):
    copies: Sequence[Copy]
    path: str


class Digests(InFolder, frozen=True):
    files: Sequence[Entry]


class Stage(InFolder, frozen=True):
    name: str
    path: str


class Publish(InFolder, frozen=True):
    name: str
    staged: str
    replaces: str


class Discard(InFolder, frozen=True):
    name: str
    staged: str


class Delete(InFolder, frozen=True):
    files: Sequence[Entry]


class ProbeConditions(InFolder, frozen=True):
    pass


Operation = List | Sample | Stat | Fetch | Digests | Stage | Publish | Discard | Delete | ProbeConditions


class Request(msgspec.Struct, frozen=True):
    number: int
    root: str = ""
    operation: Operation | None = None  # None cancels the request with this number


class Response(msgspec.Struct, frozen=True):
    number: int
    files: list[Entry] = []
    text: str = ""  # a handle, a version, digests between spaces, or the error's message
    error: str = ""  # its code
    is_last: bool = True
    has_conditions: bool = False


def encode(message: Request | Response) -> bytes:
    body = msgspec.msgpack.encode(message)
    return len(body).to_bytes(4) + body


async def receive[T](read_exactly: Callable[[int], Awaitable[bytes]], kind: type[T]) -> T:
    size = int.from_bytes(await read_exactly(4))
    return msgspec.msgpack.decode(await read_exactly(size), type=kind)
