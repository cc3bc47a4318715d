"""The RPC for what deployments take. Fields may be added, but not removed or changed."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.wire.calls import Method, Role


class Footprint(msgspec.Struct, AsDataclass, frozen=True):
    """What all versions of a deployment take, in bytes."""

    memory: dict[str, int] = {}  # of its processes, by node
    memory_unknown: list[str] = []  # its workers that are down or slow
    stored: int = 0  # one copy of its versions and its volume's copies; what they share counts once
    stored_shared: int = 0  # the part of `stored` that other deployments have too
    on_workers: dict[str, int] = {}  # its unpacked images, and its volume at the last copy, by node

    @property
    def disk(self) -> int:
        """`stored` and `on_workers` together."""
        return self.stored + sum(self.on_workers.values())


class AskFootprints(msgspec.Struct, frozen=True):
    model: str = ""  # "": all


class Footprints(msgspec.Struct, frozen=True):
    models: dict[str, Footprint] = {}


FOOTPRINTS: Final = Method("model.footprints", AskFootprints, Footprints, Role.READER)
