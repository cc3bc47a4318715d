# What a stream needs of a message broker.
#
# Rule 1: every method blocks for a few seconds at most, and one thread calls them.
# Rule 2: any method may raise Unavailable, with a reason that users can act on and without secrets.
#         The same call is then repeated on the same object, which reconnects by itself.
# Rule 3: a method raises Conflict if the consumer has lost its place: to another node, or with a
#         broker that lost its data. The stream then opens all again, at the committed offsets.
# Rule 4: creating either one also raises InvalidArgument, for settings that cannot work.
from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

# A stream, and what it carries.
from idunno.features.streams.api import BATCH_BYTES, StreamSpec
from idunno.features.streams.core.brokers import Headers, Message

# The URL of a topic.
from idunno.features.streams.core.addresses import Address, parse


def taken_by(stream: str, group: str) -> str:
    """Why a consumer refuses the group of another stream."""
    return (
        f"the group {group} belongs to the stream {stream}: use another group, "
        "or see `idunno docs streams` for how to hand it over"
    )


class Consumer(Protocol):
    """It is created with an `attempt`, which increases with each node that takes the stream."""

    def poll(self, limit: int, wait_s: float) -> list[Message]:
        """The next messages, in order within each partition. It waits only while there is none. The
        first ones are those that an earlier consumer has not committed. Their size is bounded by
        about BATCH_BYTES, or else by the consumer's prefetch."""
        ...

    def commit(self, messages: Sequence[Message]) -> None:
        """Record that these are done. They are the oldest polled ones that are not committed."""
        ...

    def keep_alive(self) -> None:
        """Called about once a second while the stream waits for something else."""
        ...

    def lag(self) -> int:
        """The number of messages that are not committed."""
        ...

    def close(self) -> None:
        """Commits nothing, and raises nothing."""
        ...


class Producer(Protocol):
    def send(self, messages: Sequence[Message]) -> None:
        """Take these for the next `flush`. Raises nothing."""
        ...

    def flush(self) -> dict[int, str]:
        """Return when the broker has acknowledged all that was sent, in order within a partition.
        A repeated call writes no message twice. Returns the messages that the broker will never
        take, such as too large ones: the reason by the index in `send`. A fault that is not the
        message's own, such as a missing permission, raises Unavailable."""
        ...

    def close(self) -> None:
        """Drops what is not acknowledged, and raises nothing."""
        ...
