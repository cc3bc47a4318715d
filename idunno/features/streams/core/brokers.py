# What a stream and a broker's connector hand each other.
from __future__ import annotations

from collections.abc import Sequence

import msgspec

type Headers = Sequence[tuple[str, bytes | None]]


class Message(msgspec.Struct, frozen=True, gc=False):
    value: bytes | None
    """None: a tombstone."""
    key: bytes | None = None
    headers: Headers = ()
    partition: int = 0
    """In the source. A producer chooses its own by this and the key."""
    offset: str = ""
    """In the source."""
    fault: str = ""
    """Why the consumer cannot read it as a request, which makes it a dead letter."""
    partition_count: int = 1
    """Of the source."""
