# Long polls that wait for a model or a job to change.
#
# Rule 1: A caller checks, waits, and checks again. A wake-up only signals that something changed,
# never what.
# Rule 2: The number of waiting calls is limited. Beyond `waiters_max` a long poll returns
#         without waiting.
from __future__ import annotations

import asyncio
from weakref import WeakValueDictionary

from idunno.base.tasks import is_set_within


class Waiters:
    def __init__(self, waiters_max: int) -> None:
        self._max = waiters_max
        self._waiting: WeakValueDictionary[str, asyncio.Event] = WeakValueDictionary()  # held by their calls
        self._count = 0

    def notify(self, key: str) -> None:
        """Wake all calls that wait for `key`."""
        if self._count and (event := self._waiting.pop(key, None)) is not None:
            event.set()

    async def wait(self, key: str, timeout_s: float) -> bool:
        """Returns True when `key` was signalled; False on timeout, or when too many calls
        wait already.

        There is no await before the registration here, so no change can come between the caller's
        check and it.
        """
        if timeout_s <= 0 or self._count >= self._max:
            return False
        self._count += 1
        try:
            return await is_set_within(self._waiting.setdefault(key, asyncio.Event()), timeout_s)
        finally:
            self._count -= 1

    def close(self) -> None:
        """Wake all waiting calls."""
        for key in list(self._waiting):
            self.notify(key)

    def __len__(self) -> int:
        return self._count
