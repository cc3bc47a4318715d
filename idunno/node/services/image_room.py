"""Asks all nodes whether their disks have room for an image, before a client uploads it."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from idunno.base.errors import NoRoom
from idunno.base.ids import check_label
from idunno.base.tasks import in_thread
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.schema.records import COPIES_WANTED
from idunno.node.system.context import NodeContext
from idunno.sandbox.host.sandboxes import Sandboxes
from idunno.scheduler.api.containers import CHECK_IMAGE_ROOM, CheckImageRoom
from idunno.scheduler.core.placement.free_cards import present_nodes_for
from idunno.scheduler.core.placement.image_room import DiskRoom, why_no_room
from idunno.wire.calls import Call, Empty, Method, Role, left_s

if TYPE_CHECKING:
    from idunno.worker.images.images import Images

OWN_ROOM: Final = Method("node.image-room", CheckImageRoom, DiskRoom, Role.NODE)
ASK_S: Final = 3.0


class ImageRoom:
    """The handlers of the request, and of each node's part. `images`: None until it has had one."""

    def __init__(self, node: NodeContext, sandboxes: Sandboxes, images: Callable[[], Images | None]) -> None:
        self._node, self._sandboxes, self._images = node, sandboxes, images
        node.server.register(CHECK_IMAGE_ROOM, self._check)
        node.server.register(OWN_ROOM, self._own)

    async def _check(self, call: Call[CheckImageRoom]) -> Empty:
        request, model = call.request, check_label("model", call.request.model)
        machine = await self._node.cluster.read(left_s(call))
        needs = fitting.granted_needs(machine, model, request.needs, call.actor)
        workers = present_nodes_for(machine, fitting.planned(machine, model, needs, call.actor))
        names = {node: machine.roster.name(node) for node in machine.roster.present_nodes()}
        # A node that is silent may have room.
        rooms, _ = await self._node.call_all(names, OWN_ROOM, request, timeout_s=ASK_S)
        disks = {name: rooms.get(node) for node, name in names.items()}
        if why := why_no_room(request.image, disks, [names[node] for node in workers], COPIES_WANTED):
            raise NoRoom(f"the image is not uploaded, because {why}; free some space, or make the image smaller")
        return Empty()

    async def _own(self, call: Call[CheckImageRoom]) -> DiskRoom:
        from idunno.worker.images.images import load_bytes  # it would slow the node's start

        layers, images = call.request.image.layers, self._images()
        present = images.digests() if images else set()
        missing = sum(size for digest, size in layers.items() if digest not in present)
        removable = images.removable_bytes(call.request.model, layers) if images else 0
        disk = await in_thread(os.statvfs, self._sandboxes.directory)
        free, total = disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize
        floor_bytes = self._sandboxes.limits.store_floor_bytes
        return DiskRoom(free, total, floor_bytes, load_bytes(missing) if missing else 0, removable)
