"""The RPCs for discarded files. Those of clients are stable: fields may only be added."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.features.volumes.api import DiscardedSet
from idunno.wire.calls import Empty, Method, Role


class AskSets(msgspec.Struct, frozen=True):
    model: str
    with_own_paths: bool = False  # that takes a moment


class DiscardedReport(msgspec.Struct, frozen=True):
    sets: list[DiscardedSet] = []  # the oldest first
    running: list[str] = []  # the nodes of the processes that will leave a set
    ending: list[str] = []  # the nodes of those that are about to
    short_of_disk: list[str] = []  # of the running ones
    unknown: list[str] = []  # the nodes that are down or silent
    why_no_takeover: str = ""  # "": a new path of a volume would get the app's files
    own_paths: list[str] = []  # those for which its volume has files already, also if they are unset


class BySet(msgspec.Struct, frozen=True):
    model: str
    name: str


class ByNode(msgspec.Struct, frozen=True):
    node: str = ""  # "": all


class NodeApps(msgspec.Struct, frozen=True):
    """The deployments whose files outside a volume some nodes may have."""

    running: list[str] = []
    with_sets: list[str] = []
    unknown: list[str] = []  # the nodes that are silent


DISCARDED: Final = Method("discarded.list", AskSets, DiscardedReport, Role.USER, provisional=True)
READ_SET: Final = Method("discarded.read", BySet, Empty, Role.USER, provisional=True)
"""Its stream is the set, in the format of a volume's copy."""
NODE_APPS: Final = Method("discarded.apps", ByNode, NodeApps, Role.ADMIN, provisional=True)
