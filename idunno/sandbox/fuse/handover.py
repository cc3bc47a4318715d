"""How a process's launcher or supervisor hands its mount to the volume's sender. A message is a
packet of JSON on a `SOCK_SEQPACKET` socket: a list of its name and arguments. Some carry a
descriptor."""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

BYTES_MAX: Final = 64 * 1024

MOUNTED: Final = "mounted"
"""With an Offer, and the descriptor of /dev/fuse. The sender serves the mount from then on."""
LENT: Final = "lent"
"""The kept files are in the layer, and the app's code is about to run. The sender echoes it."""

_ENDED: Final = "the helper that serves its mount has ended: see the node's log"


class Offer(NamedTuple):
    """What a mount shows. Paths in the mount are relative to its root."""

    exports: Mapping[str, str]  # the backing folder for each path in the mount
    mount_points: Sequence[str]  # empty, read-only folders, over which others get mounted
    files: str  # where the volume's own folder is in the mount
    layer: str  # where the root of the process's layer is
    has_xattrs: bool = True  # only an overlay needs them, and they slow writes down
    overlaid: Sequence[str] = ()  # the exports that are used only through an overlay


def send(link: socket.socket, *message: object, descriptor: int | None = None) -> None:
    """Raises OSError."""
    socket.send_fds(link, [json.dumps(message).encode()], [] if descriptor is None else [descriptor])


def receive(link: socket.socket) -> tuple[list[Any], int | None]:
    """An empty message means that the other end is closed. Raises OSError and ValueError."""
    data, descriptors, _, _ = socket.recv_fds(link, BYTES_MAX, 1, socket.MSG_CMSG_CLOEXEC)
    return json.loads(data) if data else [], next(iter(descriptors), None)


class Handover:
    """The process's end. The node's limit on a start bounds its waits. Methods raise OSError."""

    def __init__(self, descriptor: int) -> None:
        self._link = socket.socket(fileno=descriptor)
        self._link.setblocking(True)

    def on_mounted(self, device: int, offer: Offer) -> None:
        """It closes the device, or calls on the mount would hang once the sender has ended."""
        try:
            send(self._link, MOUNTED, offer, descriptor=device)
        except ConnectionError:
            raise OSError(_ENDED) from None
        finally:
            os.close(device)

    def on_lent(self) -> None:
        """From its return on, nothing may change the backing folders except through the mount."""
        with self._link:
            try:
                send(self._link, LENT)
                echo, _ = receive(self._link)
            except ConnectionError:
                echo = []
        if echo != [LENT]:
            raise OSError(_ENDED)
