# Retries a request until it gets a response or times out.
#
# Rule 1: one place decides whether a request is sent again, and what it calls sends it once. A
#         client chooses the node (client/connection/session.py, for files sdfs/client/retry.py),
#         and that node
#         finds the leader (coordinator/coordinator.py).
# Rule 2: a change that may have happened, or may still happen, is never reported as certainly not
#         done. If any attempt was left unconfirmed, a later refusal or a timeout is a
#         DeadlineExceeded: the unconfirmed attempt may still be in flight.
from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.errors import Cancelled, DeadlineExceeded, IdunnoError, Unconfirmed, undecided

LAST_ATTEMPT_S: Final = 0.1
"""With less time than this left there is no further attempt: it could only hide the error that says
why."""
PAUSE_MIN_S: Final = 0.05
PAUSE_MAX_S: Final = 1.0
"""The pause between attempts doubles from the first to the second of these. An election takes about
a second, so a few attempts fall into it."""


class Attempts:
    """The attempts at one request. `async for` gives the seconds that are left for each:

        async for left_s in attempts:
            try:
                return await send(left_s)
            except IdunnoError as error:
                attempts.failed(error, passes=may_pass(error))
        raise attempts.late()

    `changes`: a lost response leaves it open what has happened. `left_s` says how much time is
    left. `pause` may end before the seconds it is given are over.
    """

    def __init__(
        self,
        what: str,
        left_s: Callable[[], float],
        *,
        changes: bool,
        rng: random.Random | None = None,
        pause: Callable[[float], Awaitable[None]] = asyncio.sleep,
        pause_max_s: float = PAUSE_MAX_S,
    ) -> None:
        self.last: IdunnoError | None = None
        """The error of the last attempt that failed."""
        self.unsure = False
        """Whether an attempt may have happened without a response."""
        self._what, self._left_s, self._changes = what, left_s, changes
        self._rng, self._pause, self._pause_max_s = rng, pause, pause_max_s
        self._first_s = round(left_s(), 3)  # users read it
        self._failures, self._must_pause = 0, False

    @property
    def waited_s(self) -> float:
        """How much of its time the request has used."""
        return self._first_s - self._left_s()

    def __aiter__(self) -> Attempts:
        return self

    async def __anext__(self) -> float:
        if self._must_pause:
            self._must_pause = False
            wait_s = pause_s(self._failures - 1, rng=self._rng, longest_s=self._pause_max_s)
            await self._pause(min(wait_s, max(0.0, self._left_s())))
        left_s = self._left_s()
        if left_s <= (LAST_ATTEMPT_S if self._failures else 0):
            raise StopAsyncIteration
        return left_s

    def failed(self, error: IdunnoError, *, passes: bool) -> None:
        """Note that an attempt ended with `error`. Raises it, or what rule 2 makes of it, unless
        another attempt could go well (`passes`)."""
        if not passes:
            if self.unsure and undecided(error):
                raise DeadlineExceeded(
                    f"{self._what} was sent, but its response was lost, and a retry was refused: {error}"
                ) from error
            raise error
        self.last = error
        self.unsure = self.unsure or (error.may_have_happened and self._changes)
        self._failures, self._must_pause = self._failures + 1, True

    def late(self) -> IdunnoError:
        """The error to raise when the request has timed out."""
        if self.last is None:
            return DeadlineExceeded(f"no time left for {self._what}: give a longer timeout")
        if not self.unsure or isinstance(self.last, Unconfirmed):
            return self.last
        late = DeadlineExceeded(f"{self._what} was sent, but no response came within {self._first_s:g} s ({self.last})")
        late.__cause__ = self.last
        return late


def pause_s(attempt: int, *, rng: random.Random | None = None, longest_s: float = PAUSE_MAX_S) -> float:
    """How long to wait before attempt number `attempt` + 1. With an `rng` the time is random, so
    that many clients do not come back at once."""
    seconds = min(PAUSE_MIN_S * 2.0 ** min(attempt, 10), longest_s)
    return seconds if rng is None else seconds * rng.uniform(0.5, 1.0)


def may_pass(error: IdunnoError) -> bool:
    """Whether the same request, which may be sent twice, could go well at another node or a little
    later."""
    # Cancelled: the node that was asked is stopping. (A caller that is cancelled itself does not
    # get here.)
    return error.retryable or isinstance(error, (DeadlineExceeded, Cancelled))
