"""What a volume's sender hears and says, beside its stream. The format of a message, and those from
a process's launcher or supervisor, are in fuse/handover.py."""

from __future__ import annotations

from typing import Final

from idunno.sandbox.fuse.handover import BYTES_MAX as BYTES_MAX
from idunno.sandbox.fuse.handover import LENT as LENT
from idunno.sandbox.fuse.handover import MOUNTED as MOUNTED
from idunno.sandbox.fuse.handover import Offer as Offer
from idunno.sandbox.fuse.handover import receive as receive
from idunno.sandbox.fuse.handover import send as send

# From the node.
PAIR: Final = "pair"
"""With the stream's key as hex, and a connected socket: fill a new secondary. Only while alone."""
ALONE: Final = "alone"
"""The log has no secondary, and cannot get this one any more. End the stream, and open the gate."""
GATE: Final = "gate"
"""With a socket, whose other end is for `ipc.gate.GateQueue`."""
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
