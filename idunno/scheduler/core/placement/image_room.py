"""Whether the disks of a cluster have room for an image, before its upload.

The needs are lower bounds, so that no deploy is refused that would succeed. A worker checks again
when it loads the image.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from idunno.base.text import some_of
from idunno.scheduler.api.containers import ImageSizes
from idunno.scheduler.core.placement.load_costs import format_size

NODES_SHOWN: Final = 3


class DiskRoom(msgspec.Struct, frozen=True):
    """One node's disk, and what it needs for an image."""

    free_bytes: int
    total_bytes: int
    floor_bytes: int  # what the file store leaves free
    load_bytes: int  # what a load needs
    removable_bytes: int = 0  # of the images that it would remove for that


def why_no_room(image: ImageSizes, disks: Mapping[str, DiskRoom | None], workers: Collection[str], copies: int) -> str:
    """Empty if the image may fit. `disks`: of all present nodes, by name; None: it is not known.
    `workers`: those that would run the image. `copies`: how many the file store makes."""
    known = {name: disk for name, disk in disks.items() if disk is not None}
    if len(known) == len(disks) and (room := sum(map(_store_room, known.values()))) < image.sent_bytes:
        sizes = f"{format_size(image.sent_bytes)}, and the nodes have at most {format_size(room)}"
        return f"its new layers have {sizes} free beyond their reserves"
    shortages = []
    for name in sorted(workers):
        if (disk := known.get(name)) is None:
            return ""
        gets_copy = len(disks) <= copies and _store_room(disk) >= image.sent_bytes
        needed, free = disk.load_bytes + image.sent_bytes * gets_copy, _free_at_load(image, disk)
        if needed <= free:
            return ""
        shortages.append(f"{name} needs {format_size(needed)} of free disk space, and has {format_size(free)}")
    return f"no worker has room to load it: {some_of(shortages, NODES_SHOWN)}" if shortages else ""


def _store_room(disk: DiskRoom) -> int:
    return max(0, disk.free_bytes - disk.floor_bytes)


def _free_at_load(image: ImageSizes, disk: DiskRoom) -> int:
    may_have_export = disk.total_bytes == image.export_disk_bytes  # client and node may share a disk
    return disk.free_bytes + disk.removable_bytes + image.export_bytes * may_have_export
