"""A held volume's interface to its secondary. worker/secondaries/ implements it."""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import NamedTuple

from idunno.base.ids import NodeId


class Mounting(NamedTuple):
    """What a process needs for its mount. The defaults give it plain folders."""

    sender: int | None = None  # as in VolumeMount
    open_gate: Callable[[], socket.socket] | None = None  # as in ProcessSpec
    earlier: Sequence[str] = ()  # as in VolumeMount


class Protected(NamedTuple):
    """What its protection needs of a held volume."""

    size: Callable[[], int]  # as last measured
    is_running: Callable[[], bool]  # whether it has a process
    kill: Callable[[str], None]  # ends its process, with a reason
    on_change: Callable[[], None]  # `needs_rest` may have changed


class Protection:
    """The default: a volume never has a secondary. All coroutines raise IdunnoError."""

    @property
    def progress(self) -> tuple[int, int]:
        """The files and folders that a new secondary has so far, and all."""
        return 0, 0

    async def open(self) -> None:
        """Call it before anything uses the folder, which may still be that of a secondary."""

    async def needs_rest(self) -> bool:
        """Whether `rest` has something to do, though no process has ended."""
        return False

    async def rest(self) -> None:
        """No process runs, and all files are in the folder. Call it with the folder's lock."""

    def starting(self, *, has_network: bool) -> AbstractAsyncContextManager[Mounting]:
        """The context in which a process gets its loan, and starts. It follows `rest`."""
        return nullcontext(Mounting())

    async def on_loaded(self) -> None:
        """All data that the process writes from now on is kept."""

    async def suspend(self, why: str) -> None:
        """Files are about to change unseen. No secondary exists from now until the next `rest`."""

    async def on_missing(self) -> None:
        """The folder is gone, and its process is killed. A secondary takes over."""

    async def find_successor(self, target: NodeId | None = None) -> bool:
        """Wait for a secondary, if one can be filled. Returns whether there is one. A `target`
        replaces any other, for as long as the volume is to move there."""
        return False

    async def hand_over(self) -> bool:
        """Let the secondary take over, after `rest`. Returns whether it has."""
        return False

    async def sync(self) -> None:
        """The node stops, and no process runs. A reboot must lose no write from now on."""

    def on_change(self) -> None:
        """The record or the roster may have changed."""

    async def close(self) -> None:
        """The holding is over."""
