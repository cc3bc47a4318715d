"""The RPC for what deployments take. Fields may be added, but not removed or changed."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.wire.calls import Method, Role


class Footprint(msgspec.Struct, AsDataclass, frozen=True):
    """What all versions of a deployment take, in bytes."""

    memory: dict[str, int] = {}  # of its processes, by node
    memory_unknown: list[str] = []  # its workers that are down, slow or of an earlier release
    disk: int = 0  # one copy of its versions and its volume's copies; what they share counts once
    disk_shared: int = 0  # the part of `disk` that other deployments have too


class AskFootprints(msgspec.Struct, frozen=True):
    model: str = ""  # "": all


class Footprints(msgspec.Struct, frozen=True):
    models: dict[str, Footprint] = {}


FOOTPRINTS: Final = Method("model.footprints", AskFootprints, Footprints, Role.READER)
