# The client RPCs for streams, and their types. They are stable: fields may only be added.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.jobs.stream import MAX_FAILURES as MAX_FAILURES
from idunno.jobs.stream import StreamInfo as StreamInfo
from idunno.jobs.stream import StreamSpec as StreamSpec
from idunno.wire.calls import Empty, Method, Role

BATCH_MESSAGES_MAX: Final = 2_000
"""The most messages between two commits, and so the most that one takeover repeats."""
BATCH_BYTES: Final = 8 * 1024 * 1024
"""A batch ends with the message that reaches this size."""
LEASE_S: Final = 10.0
"""A stream's process stops this long after its node last confirmed that it has the stream."""
STOP_S: Final = 5.0
"""A stream's process has this long to finish its batch when it is told to stop."""
STREAMS_MAX: Final = 64
"""Each stream is a process, and one node may have to run them all."""


class AddStream(msgspec.Struct, frozen=True):
    spec: StreamSpec


class ByName(msgspec.Struct, frozen=True):
    name: str


class StreamList(msgspec.Struct, frozen=True):
    streams: list[StreamInfo]
    own: list[str] = []  # the names of those that the caller has added


class Stopped(msgspec.Struct, frozen=True):
    silent: str = ""  # the node that has not confirmed the end of the stream's process


class Assignment(msgspec.Struct, frozen=True, kw_only=True):
    """A line from a node to a stream's process, which it sends again with each confirmation."""

    spec: StreamSpec
    attempt: int  # increases with each claim, also beyond the removal of a stream
    owners: list[str]  # the users whose models may see the messages
    until_s: float  # the end of the lease, by time.monotonic


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """A report of a stream's process. The counts are those since it started."""

    succeeded: int = 0
    failed: int = 0  # sent to the dead letters
    lag: int | None = None  # messages that are not committed; None: unknown
    problem: str = ""  # what it waits for
    is_local: bool = False  # it cannot reach a broker, which another node may
    is_of_model: bool = False  # the problem is that its model does not predict
    warning: str = ""  # for the node's log, and in one report only
    draining: str = ""  # says so while all messages become dead letters


class PredictEach(msgspec.Struct, frozen=True):
    """Predict several requests, each by itself. The caller's stream is a list of Input, and the
    response's a list of Outcome, both as MessagePack."""

    model: str
    stream: str
    owners: list[str]


class Input(msgspec.Struct, frozen=True, array_like=True, gc=False):
    content: bytes
    content_type: bytes = b""


class Outcome(msgspec.Struct, frozen=True, array_like=True, gc=False):
    body: bytes
    """As over HTTP; with a `code`, the error's text."""
    code: str = ""


ADD_STREAM: Final = Method("stream.add", AddStream, Empty, Role.ADMIN, known_by="spec")
STREAMS: Final = Method("stream.ls", Empty, StreamList, Role.READER)
PAUSE_STREAM: Final = Method("stream.pause", ByName, Stopped, Role.ADMIN, known_by="name")
RESUME_STREAM: Final = Method("stream.resume", ByName, Empty, Role.ADMIN, known_by="name")
REMOVE_STREAM: Final = Method("stream.remove", ByName, Stopped, Role.ADMIN)
PREDICT_EACH: Final = Method("stream.predict", PredictEach, Empty, Role.ADMIN, provisional=True)
