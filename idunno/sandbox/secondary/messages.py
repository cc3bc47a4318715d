"""What a volume's sender hears and says, beside its stream. A message is a packet of JSON on a
`SOCK_SEQPACKET` socket: a list of its name and arguments. Some carry a descriptor."""

from __future__ import annotations

import json
import socket
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

BYTES_MAX: Final = 64 * 1024

# From the node.
PAIR: Final = "pair"
"""With the stream's key as hex, and a connected socket: fill a new secondary. Only while alone."""
ALONE: Final = "alone"
"""The log has no secondary, and cannot get this one any more. End the stream, and open the gate."""
GATE: Final = "gate"
"""With a socket, whose other end is for `ipc.gate.Gate`."""
PROCESS: Final = "process"
"""With whether `fsync` waits for the secondary, and the socket on which the next process sends
MOUNTED. The process may start once it is sent."""
LOADED: Final = "loaded"
"""The process has loaded, so all data that it writes from now on is kept."""
REST: Final = "rest"
"""No process runs, and all files are in the volume's folder. The sender responds with RESTED."""

# To the node.
FILLING: Final = "filling"
"""With the count of files and folders that are sent, and that of all."""
FILLED: Final = "filled"
"""The secondary has everything, and the gate waits for it."""
BROKEN: Final = "broken"
"""With the reason. The stream has ended, and the gate may stay shut until ALONE."""
RESTED: Final = "rested"
"""With whether the secondary has all files as they are now."""

# Between a node and its receiver, which first gets PAIR.
STOP: Final = "stop"
"""From the node: acknowledge nothing more, drop an unfinished transaction, and sync the files. The
response is STOPPED, or else BROKEN, which may also come at any time: the folder is not whole."""
STOPPED: Final = "stopped"
"""With the end of the last lease that it has granted, in ns of CLOCK_BOOTTIME."""
SILENT: Final = "silent"
"""The holder was not heard for a lease, or the connection has ended. The folder is still whole."""
HEARD: Final = "heard"
"""The silence has ended."""

# From a process's launcher or supervisor.
MOUNTED: Final = "mounted"
"""With an Offer, and the descriptor of /dev/fuse. The sender serves the mount from then on."""
LENT: Final = "lent"
"""The kept files are in the layer, and the app's code is about to run. The sender echoes it."""


class Offer(NamedTuple):
    """What a mount shows. Paths in the mount are relative to its root."""

    exports: Mapping[str, str]  # the backing folder for each path in the mount
    mount_points: Sequence[str]  # empty, read-only folders, over which others get mounted
    files: str  # where the volume's own folder is in the mount
    layer: str  # where the root of the process's layer is


def send(link: socket.socket, *message: object, descriptor: int | None = None) -> None:
    """Raises OSError."""
    socket.send_fds(link, [json.dumps(message).encode()], [] if descriptor is None else [descriptor])


def receive(link: socket.socket) -> tuple[list[Any], int | None]:
    """An empty message means that the other end is closed. Raises OSError and ValueError."""
    data, descriptors, _, _ = socket.recv_fds(link, BYTES_MAX, 1, socket.MSG_CMSG_CLOEXEC)
    return json.loads(data) if data else [], next(iter(descriptors), None)
