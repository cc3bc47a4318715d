"""The RPCs for discarded files. Their messages must stay readable for the last release."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.features.volumes.api import DiscardedSet
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Empty, Method, Role

UNKEPT_DATA: Final = "unkept-data"
"""The kind of problem for data that only a process or a set has."""
STORED_NO_VOLUME: Final = "no-volume"
"""The kind with which a node of 0.8.0 reports a database that is not kept."""
ANY_NODE: Final = "*"


class AskSets(msgspec.Struct, frozen=True):
    model: str


class DiscardedReport(msgspec.Struct, frozen=True):
    sets: list[DiscardedSet] = []  # the oldest first
    running: list[str] = []  # the nodes of the processes that will leave a set
    ending: list[str] = []  # the nodes of those that are about to
    unknown: list[str] = []  # the nodes that are down or silent


class BySet(msgspec.Struct, frozen=True):
    model: str
    name: str


class ByNode(msgspec.Struct, frozen=True):
    node: str = ""  # "": all


class NodeApps(msgspec.Struct, frozen=True):
    """The deployments whose files outside a volume some nodes may have."""

    running: list[str] = []
    with_sets: list[str] = []


class UnkeptData(msgspec.Struct, frozen=True):
    """The data of one process or set, which no volume has."""

    node: str
    files: list[str] = []  # a few, if the caller may read them
    refusal: str = ""  # of a running process whose data should be kept: why it is not


class Settled(msgspec.Struct, frozen=True):
    """Empty unless the caller owns the model, or is an admin."""

    has_volume: bool = False
    may_gain_volume: bool = False  # it has none, and would get one for its first data
    unkept: list[UnkeptData] = []
    unchecked: list[str] = []  # the nodes with a process that they have not checked, or ANY_NODE


DISCARDED: Final = Method("discarded.list", AskSets, DiscardedReport, Role.USER, provisional=True)
READ_SET: Final = Method("discarded.read", BySet, Empty, Role.USER, provisional=True)
"""Its stream is the set, in the format of a volume's copy."""
NODE_APPS: Final = Method("discarded.apps", ByNode, NodeApps, Role.ADMIN, provisional=True)
SETTLE_FILES: Final = Method("discarded.settle", ByModel, Settled, Role.USER, provisional=True)
"""It only hastens what the workers do by themselves."""
