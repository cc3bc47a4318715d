# Long polls that wait for a model or a job to change.
#
# Rule 1: A caller checks, waits, and checks again. A wake-up only signals that something changed,
# never what.
# Rule 2: The number of waiting calls is limited. Beyond `waiters_max` a long poll returns
#         without waiting.
from __future__ import annotations

import asyncio


class Waiters:
    def __init__(self, waiters_max: int) -> None:
        self._max = waiters_max
        self._waiting: dict[str, set[asyncio.Future[None]]] = {}
        self._count = 0

    def notify(self, key: str) -> None:
        """Wake all calls that wait for `key`."""
        for future in self._waiting.pop(key, ()):
            if not future.done():
                future.set_result(None)

    async def wait(self, key: str, timeout_s: float) -> bool:
        """Returns True when `key` was signalled; False on timeout, or when too many calls
        wait already.

        There is no await before the registration here, so no change can come between the caller's
        check and it.
        """
        if timeout_s <= 0 or self._count >= self._max:
            return False
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(key, set()).add(future)
        self._count += 1
        try:
            async with asyncio.timeout(timeout_s):
                await future
        except TimeoutError:
            return False
        finally:
            self._count -= 1
            others = self._waiting.get(key)
            if others is not None:
                others.discard(future)
                if not others:
                    del self._waiting[key]
        return True

    def close(self) -> None:
        """Wake all waiting calls."""
        for key in list(self._waiting):
            self.notify(key)

    def __len__(self) -> int:
        return self._count
