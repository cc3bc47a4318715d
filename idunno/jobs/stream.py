"""The settings and state of a stream. They are stable: fields may only be added."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from idunno.base.structs import AsDataclass

MAX_FAILURES: Final = 100


class StreamSpec(msgspec.Struct, AsDataclass, frozen=True, kw_only=True):
    """What an admin has asked for. It holds no secrets."""

    name: str
    model: str  # or an application
    source: str
    target: str
    dead_letters: str
    group: str  # the consumer group, which holds the offsets
    start: Literal["earliest", "latest"] = "earliest"  # where a group without offsets begins
    max_failures: int = MAX_FAILURES  # if the model fails on more messages in a row, the stream waits; 0: never


class StreamInfo(StreamSpec, frozen=True, kw_only=True):
    """A stream's settings and its state."""

    state: str  # starting | running | waiting | paused
    node: str = ""  # the name of the one that has it
    lag: int | None = None  # messages that are not committed; None: unknown
    succeeded: int = 0  # since its node took it
    failed: int = 0  # the dead letters since then
    takeovers: int = 0  # how often it has moved, or its node has restarted
    reason: str = ""  # why it waits or is paused, or that it runs but writes only dead letters
    waits_for_model: bool = False  # it waits for its model, and not for a broker or a node

    @property
    def spec(self) -> StreamSpec:
        return StreamSpec(**{name: getattr(self, name) for name in StreamSpec.__struct_fields__})
