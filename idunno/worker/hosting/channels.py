# The doors of the models' processes on this node. Through a door the
# gateway asks a process directly, past the agent.
#
# Rule 1: the agent makes a door when it starts a process, and keeps the gateway's end, so that it
#         can hand the same one to the next gateway.
# Rule 2: a door is withdrawn before its process ends. Then no request is lost by that.
from __future__ import annotations

import itertools
import os
import select
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, Protocol

from idunno.base.memory_files import fix_size, memory_file
from idunno.ipc import packets, sample_page
from idunno.ipc.activity import SIZE, Activity
from idunno.ipc.inference import Answered, encode
from idunno.models.signature import Contract

_NUMBERS: Final[Iterator[int]] = itertools.count(1)


class Door:
    """The door of one process, from its start to its end."""

    def __init__(self) -> None:
        self.number = next(_NUMBERS)
        self.model, self.version = "", 0
        self.contract: Contract | None = None
        self.gateways, self._process = packets.pair()
        self._page = memory_file("idunno-activity")
        fix_size(self._page, SIZE + sample_page.SIZE)
        self.activity, self.sample = Activity(self._page), sample_page.SamplePage(self._page)
        self._unread_s: float | None = None

    @property
    def descriptors(self) -> tuple[int, int]:
        """What the process inherits: its end of the socket pair, and the page."""
        return self._process.fileno(), self._page

    def inherited(self) -> None:
        """The process has them. Its end stays open here as well, for `tell_death`."""
        os.close(self._page)

    def unread_since(self, now_s: float, *, is_idle: bool) -> float | None:
        """Since which of these calls a question waits for a process that has nothing else to do,
        as for one that a signal has stopped. None: none does."""
        waiting = select.poll()
        waiting.register(self._process, select.POLLIN)
        if not is_idle or not waiting.poll(0):
            self._unread_s = None
        elif self._unread_s is None or self.activity.last_s > self._unread_s:
            self._unread_s = now_s
        return self._unread_s

    def tell_death(self, how: str) -> None:
        """Tell the gateway how the process has died. It learns that it has when the door is
        closed."""
        with suppress(packets.Ended, OSError):
            packets.Packets(self._process).send(encode(Answered(0, [], 0.0, died=how)))

    def close(self) -> None:
        self._process.close()
        self.gateways.close()
        self.activity.close()
        self.sample.close()


class Listener(Protocol):
    """Hears of the doors of models that are loaded."""

    def door_opened(self, door: Door) -> None:
        """Called again when the contract has changed."""
        ...

    async def door_closes(self, door: Door) -> None:
        """Returns when nobody uses the door any more."""
        ...

    def door_closed(self, door: Door) -> None:
        """The process has ended."""
        ...


class Doors:
    """All open doors. `listener` may come and go."""

    def __init__(self) -> None:
        self.listener: Listener | None = None
        self.last_look: Callable[[Door], None] = lambda door: None
        """Called when a process has ended, before its door is closed."""
        self._open: dict[int, Door] = {}

    def __iter__(self) -> Iterator[Door]:
        return iter(tuple(self._open.values()))

    def opened(self, door: Door, contract: Contract | None) -> None:
        """The process has its model, or another contract."""
        door.contract = contract
        self._open[door.number] = door
        if self.listener is not None:
            self.listener.door_opened(door)

    async def withdraw(self, door: Door) -> None:
        if door.number in self._open and self.listener is not None:
            await self.listener.door_closes(door)

    def ended(self, door: Door) -> None:
        self.last_look(door)
        if self._open.pop(door.number, None) is not None and self.listener is not None:
            self.listener.door_closed(door)
