"""Everything that waits for a secondary: the gates of an app's output (ipc/gate.py), and calls
such as `fsync`."""

from __future__ import annotations

import selectors
import socket
from collections import deque
from collections.abc import Callable
from functools import partial

from idunno.ipc import gate


class Gates:
    """`on_wait` is called when something begins to wait."""

    def __init__(self, selector: selectors.BaseSelector, on_wait: Callable[[], None]) -> None:
        self.page = gate.GatePage()
        self._selector, self._on_wait = selector, on_wait
        self._marks: dict[socket.socket, int] = {}  # the highest of each gate that waits
        self._calls: deque[tuple[int, Callable[[], None]]] = deque()  # the app's threads bound it

    @property
    def is_any_waiting(self) -> bool:
        return bool(self._marks or self._calls)

    def add(self, link: socket.socket) -> None:
        try:
            self.page.offer(link)
        except OSError:  # its process has ended already
            link.close()
        else:
            self._selector.register(link, selectors.EVENT_READ, partial(self._hear, link))

    def call_when_safe(self, mark: int, done: Callable[[], None]) -> None:
        if self.page.may_leave(mark):
            done()
        else:
            self._calls.append((mark, done))
            self._on_wait()

    def set_safe(self, position: int, lease_end_ns: int) -> None:
        """Wakes the gates. Calls wait for `finish_calls`, since they may log."""
        self.page.set_safe(position, lease_end_ns)
        for link, mark in list(self._marks.items()):
            if self.page.may_leave(mark):
                del self._marks[link]
            gate.wake(link)

    def finish_calls(self) -> None:
        while self._calls and self.page.may_leave(self._calls[0][0]):
            self._calls.popleft()[1]()

    def _hear(self, link: socket.socket) -> None:
        mark = gate.receive_mark(link)
        if mark is None:
            self._marks.pop(link, None)
            self._selector.unregister(link)
            link.close()
        elif self.page.may_leave(mark):
            gate.wake(link)
        else:
            self._marks[link] = mark
            self._on_wait()
