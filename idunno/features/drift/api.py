# The client RPC for a model's daily input and output statistics. It is stable: fields may be added,
# but not removed or changed.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Method, Role


class ColumnProfile(msgspec.Struct, AsDataclass, frozen=True):
    """Statistics of one column, from a sample of the day's rows."""

    column: str
    side: str  # input | answer
    missing: float  # the share of rows without a value
    low: float | None  # None: it has no numbers
    median: float | None
    high: float | None
    labels: dict[str, float]  # the shares of the most frequent strings or classes


class ColumnDifference(msgspec.Struct, AsDataclass, frozen=True):
    column: str
    side: str  # input | answer
    how: str


class DriftDay(msgspec.Struct, AsDataclass, frozen=True):
    """One day of one model version."""

    day: str  # in UTC
    version: int
    rows: int
    compared: bool  # False: it or the days before it have too few distinct rows
    differences: list[ColumnDifference]  # from the days before, the largest first


class Drift(msgspec.Struct, AsDataclass, frozen=True):
    model: str
    days: list[DriftDay]  # the newest first
    columns: list[ColumnProfile]  # of the newest day
    unreachable: list[str]  # nodes whose rows are missing


QUALITY: Final = Method("model.quality", ByModel, Drift, Role.READER)
"""For the model's owner and for admins, because ranges and labels are users' data."""
