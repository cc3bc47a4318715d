"""A held volume's interface to its secondary. worker/secondaries/ implements it."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import NamedTuple

from idunno.base.ids import NodeId


class Fill(NamedTuple):
    """How far a new secondary is filled, in files and folders."""

    node: NodeId
    sent: int = 0
    total: int = 0


class Mounting(NamedTuple):
    """What a process needs for its mount. The defaults give it plain folders."""

    sender: int | None = None  # as in VolumeMount
    open_gate: Callable[[], socket.socket] | None = None  # as in ProcessSpec


class Protected(NamedTuple):
    """What its protection needs of a held volume."""

    size: Callable[[], int]  # as last measured
    kill: Callable[[str], None]  # ends its process, with a reason
    on_change: Callable[[], None]  # `needs_rest` may have changed


class Protection:
    """The default: a volume never has a secondary. All coroutines raise IdunnoError."""

    fill: Fill | None = None

    async def open(self) -> None:
        """Call it before anything uses the folder, which may still be that of a secondary."""

    async def needs_rest(self) -> bool:
        """Whether `rest` has something to do, though no process has ended."""
        return False

    async def rest(self) -> None:
        """No process runs, and all files are in the folder. Call it with the folder's lock."""

    def starting(self, *, in_container: bool, has_network: bool) -> AbstractAsyncContextManager[Mounting]:
        """The context in which a process gets its loan, and starts. It follows `rest`."""
        return nullcontext(Mounting())

    async def on_loaded(self) -> None:
        """All data that the process writes from now on is kept."""

    async def suspend(self, why: str) -> None:
        """Files are about to change unseen. No secondary exists from now until the next `rest`."""

    def on_change(self) -> None:
        """The record or the roster may have changed."""

    async def close(self) -> None:
        """The holding is over."""
