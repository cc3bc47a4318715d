"""Puts a container's layer and volume on a mount that only its enclosure sees.

The supervisor mounts it from its own user namespace. So both it and the container may use the
mount, and its ids are those that the sender has.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, NamedTuple

from idunno.sandbox import namespaces
from idunno.sandbox.fuse.handover import Handover, Offer
from idunno.sandbox.fuse.mounting import mount
from idunno.sandbox.volumes.layout import FILES

_LAYER: Final = "layer"


class Folder(NamedTuple):
    """One of the node's, and where the enclosure has it."""

    backing: Path
    inside: str


def cover(sender: int, namespace: str, place: str, upper: Folder, files: Folder) -> None:
    """Call it once the kept files are lent, while the layer is not mounted. `sender`: as in
    VolumeMount. `namespace`: the enclosure's of mounts. `place`: a new folder there. `upper`: the
    root of the layer. Raises OSError."""
    # An overlay needs its work folder, which is beside the upper one, on the same mount.
    covered = {_LAYER: Folder(upper.backing.parent, os.path.dirname(upper.inside)), FILES: files}
    exports = {name: str(folder.backing) for name, folder in covered.items()}
    offer = Offer(exports, [], FILES, f"{_LAYER}/{upper.backing.name}", overlaid=[_LAYER])
    handover = Handover(sender)

    def mount_all() -> None:
        os.mkdir(place)
        handover.on_mounted(mount(place, for_others=True), offer)
        for name, folder in covered.items():
            namespaces.bind(f"{place}/{name}", folder.inside, is_writable=True)

    with open(namespace, "rb") as mounts:
        namespaces.within(mounts.fileno(), mount_all)
    handover.on_lent()
