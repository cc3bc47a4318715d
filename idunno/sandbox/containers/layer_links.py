"""Lets Podman mount an image with more than about 65 layers.

Their paths do not fit into the options of a mount, so Podman 4 uses relative names. It looks for
these only in its writable store, and the node's images are in a read-only one."""

from __future__ import annotations

import os

from idunno.sandbox.containers.enclosure import IMAGES, Enclosure


def link_layers(enclosure: Enclosure, writable_store: str) -> None:
    """Raises OSError."""
    links = enclosure.path(f"{writable_store}/overlay/l")
    links.mkdir()
    os.chown(links, enclosure.users.root_id, enclosure.users.root_id)
    for link in enclosure.path(IMAGES).glob("overlay/l/*"):
        (links / link.name).symlink_to(f"{IMAGES}/overlay/l/{link.name}")
