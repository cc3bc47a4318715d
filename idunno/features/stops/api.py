"""The RPC for stops and kills of processes. Fields may be added, but not removed or changed."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.wire.calls import Method, Role


class AskStops(msgspec.Struct, frozen=True):
    model: str  # "": all
    within_s: float  # the age of the oldest kill to report
    is_confirmed: bool = False  # each node first catches up with the log


class KilledProcess(msgspec.Struct, frozen=True):
    """A process whose stop has cut it off, or its work."""

    model: str
    version: int
    node: str
    pid: int
    reason: str  # with the remedy
    has_volume: bool


class StopReport(msgspec.Struct, frozen=True):
    killed: list[KilledProcess] = []
    draining: int = 0  # processes that are about to get their signal
    signalled: int = 0
    silent: list[str] = []  # the nodes that are alive, but have sent no report
    down: list[str] = []  # those that have failed, and may only be cut off


STOPS: Final = Method("model.stops", AskStops, StopReport, Role.USER)
