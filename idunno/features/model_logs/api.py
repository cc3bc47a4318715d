"""The RPC for what a model has printed. Fields may be added, but not removed or changed."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.wire.calls import Method, Role

NO_PROCESS: Final = 0
"""The process of a line that the node has written, as for a failed request."""


class ModelLogLine(msgspec.Struct, AsDataclass, frozen=True):
    """A line that a model's process has printed, or that tells of a failed request."""

    time: str  # by its node's clock
    node: str
    version: int
    process: int  # 0 for a failed request
    text: str  # with control characters escaped
    is_error: bool = False  # it is part of a traceback, a note of idunno or a failed request


class ModelLog(msgspec.Struct, AsDataclass, frozen=True):
    """The recent output of a model's processes, the oldest line first."""

    lines: list[ModelLogLine]
    cursor: dict[str, int]  # pass it as `after`, to get only later lines
    truncated: bool = False  # some earlier lines are no longer kept
    unreachable: dict[str, str] = {}  # by node: why its lines are missing
    has_more: bool = False  # with `oldest_first`: later lines did not fit
    hint: str = ""  # how to get the traceback of a 500, if a container has printed none


class ModelLogQuery(msgspec.Struct, frozen=True):
    model: str
    after: dict[str, int] = {}
    oldest_first: bool = False


MODEL_LOGS: Final = Method("model.logs", ModelLogQuery, ModelLog, Role.READER)
