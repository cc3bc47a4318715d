"""A volume's sender, as its node sees it."""

from __future__ import annotations

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from idunno.sandbox.secondary import messages
from idunno.sandbox.volumes.layout import SUBORDINATE
from idunno.worker.secondaries.helper import StreamHelper
from idunno.worker.volumes.protection import Mounting

RESPONSE_S: Final = 600.0
"""A rest may send all files again, to a secondary that is itself watched by the stream."""


class Sender:
    """`marks`: those of the folder at its start. `on_change` is called when its stream has changed,
    and `on_end` with the reason if it ends before `close`. Call `start` first."""

    def __init__(self, marks: list[str], on_change: Callable[[], None], on_end: Callable[[str], None]) -> None:
        self.marks, self._on_change, self._on_end = marks, on_change, on_end
        self.has_ended = self.is_filled = False
        self.has_sent_all = False  # no process has run since a rest at which the secondary had all
        self.progress = 0, 0  # as in FILLING
        self.why_broken = ""
        self._awaited = Counter[str]()  # the responses that are still to come
        self._has_responded = asyncio.Event()

    async def start(self, folder: Path) -> None:
        """Raises DiskFailed."""
        is_subordinate = SUBORDINATE in self.marks
        self._helper = await StreamHelper.start("sender", folder, self._hear, self._end, is_subordinate=is_subordinate)

    async def rest(self) -> None:
        await self._ask(messages.REST, messages.RESTED)

    async def on_loaded(self) -> None:
        await self._ask(messages.LOADED, messages.LOADED)

    @contextmanager
    def mounting(self, *, has_network: bool) -> Iterator[Mounting]:
        """The context in which a process starts. Raises OSError."""
        self.has_sent_all = False
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._helper.send(messages.PROCESS, has_network, link=ours)
            yield Mounting(theirs.fileno(), self._open_gate)

    def pair(self, key: bytes, link: socket.socket) -> None:
        self._helper.send(messages.PAIR, key.hex(), link=link)

    def go_alone(self) -> None:
        """Call it only once the log can get the stream's secondary no more."""
        self.is_filled, self.progress, self.why_broken = False, (0, 0), ""
        self.has_sent_all = False
        self._awaited[messages.ALONE] += 1
        self._helper.send(messages.ALONE)

    async def close(self) -> None:
        self._note_end()
        await self._helper.close()

    def _open_gate(self) -> socket.socket:
        ours, theirs = socket.socketpair()
        self._helper.send(messages.GATE, link=ours)
        return theirs

    async def _ask(self, request: str, response: str) -> None:
        """It also returns if the sender has ended."""
        self._awaited[response] += 1
        self._helper.send(request)
        deadline = asyncio.get_running_loop().call_later(RESPONSE_S, self._helper.kill)
        try:
            while self._awaited[response] and not self.has_ended:
                self._has_responded.clear()
                await self._has_responded.wait()
        finally:
            deadline.cancel()

    def _hear(self, message: list[Any]) -> None:
        if message[0] == messages.RESTED:
            self.has_sent_all = message[1] and not self._awaited[messages.ALONE]
        match message:
            case [messages.RESTED | messages.LOADED | messages.ALONE as response, *_]:
                self._awaited[response] -= 1
                self._has_responded.set()
            case _ if self._awaited[messages.ALONE]:
                pass  # it is about the last stream
            case [messages.FILLING, sent, total]:
                self.progress = sent, total
            case [messages.FILLED]:
                self.is_filled = True
                self._on_change()
            case [messages.BROKEN, why]:
                self.why_broken = why
                self._on_change()

    def _end(self, why: str) -> None:
        self._note_end()
        self._on_end(why)

    def _note_end(self) -> None:
        self.has_ended = True
        self._has_responded.set()
