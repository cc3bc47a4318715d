"""The messages between a node (host/commands.py) and a supervisor (containers/execution.py).

For each command, the node sends four descriptors: a packet socket of its own, and the command's
standard streams. Each packet on that socket is JSON. The node's shutdown of it kills the command.

    node        Run             signals for the reaper (reaper.py)
    supervisor       STARTED                                              Exit
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

DESCRIPTORS: Final = 4
PACKET_BYTES_MAX: Final = 128 * 1024
STARTED: Final = b'"started"'
"""It carries the master of the command's terminal, if there is one. It is not sent if the runtime
cannot start the program. Standard error then has the reason."""


class Run(NamedTuple):
    """A command. With a `terminal`, which is the value of $TERM, that replaces its streams."""

    words: Sequence[str]
    terminal: str = ""
    rows: int = 0
    columns: int = 0


class Exit(NamedTuple):
    """The end of a command. None of its processes is left, and the container's usage is current."""

    status: int | None  # None: it was killed, or has ended with its container
    left_running: int = 0  # the processes that were killed because they had outlived the first
    error: str = ""  # of the supervisor
