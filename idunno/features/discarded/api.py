"""The RPCs for discarded files. Those of clients are stable: fields may only be added."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.wire.calls import Empty, Method, Role


class DiscardedSet(msgspec.Struct, AsDataclass, frozen=True):
    """The files of one ended process, which its node has kept."""

    name: str  # also that of its subfolder
    version: int
    node: str
    ended: str  # ISO 8601, in UTC
    size: int  # bytes
    files: list[str] = []  # a few that it has changed, and that no volume has; only if `is_readable`
    is_readable: bool = True  # False: its version has a GPU or another user's secrets
    taken_over: list[str] = []  # its paths that the volume has
    is_kept: bool = True  # its files can be fetched
    not_kept: str = ""  # why they are lost; "": they are kept, or the volume has them all


class AskSets(msgspec.Struct, frozen=True):
    model: str
    with_own_paths: bool = False  # that takes a moment


class DiscardedReport(msgspec.Struct, frozen=True):
    sets: list[DiscardedSet] = []  # the oldest first
    running: list[str] = []  # the nodes of the processes that will leave a set
    ending: list[str] = []  # the nodes of those that are about to
    short_of_disk: list[str] = []  # of the running ones
    unknown: list[str] = []  # the nodes that are down, silent or of an earlier release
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
    unknown: list[str] = []  # the nodes that are silent, or of an earlier release


DISCARDED: Final = Method("discarded.list", AskSets, DiscardedReport, Role.USER, provisional=True)
READ_SET: Final = Method("discarded.read", BySet, Empty, Role.USER, provisional=True)
"""Its stream is the set, in the format of a volume's copy."""
NODE_APPS: Final = Method("discarded.apps", ByNode, NodeApps, Role.ADMIN, provisional=True)
