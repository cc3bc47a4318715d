"""The memory and the deadline of a body that takes more than one read.

Rule 1: a client has PAUSE_S in hand, and earns them back at BODY_BYTES_PER_S.
Rule 2: that clock stops while the gateway does not read.
"""

from __future__ import annotations

from typing import Final

from idunno.base.errors import Exhausted, IdunnoError
from idunno.gateway.http import config
from idunno.gateway.http.errors import TooSlow
from idunno.gateway.http.memory import Speedometer
from idunno.gateway.http.request import Request

WINDOW_S: Final = 3.0
CROWDED_BYTES_PER_S: Final = 100_000
"""A slower upload without a key is dropped when others need its room."""
KEYLESS_WAITING_MAX: Final = 64
"""In one account. Each holds a read's worth of bytes beyond the account's limit."""


def next_deadline(deadline: float, new_bytes: int, now: float) -> float:
    """By when more of a body must arrive."""
    return min(now + config.PAUSE_S, deadline + new_bytes / config.BODY_BYTES_PER_S)


def too_slow() -> TooSlow:
    floor = f"{config.BODY_BYTES_PER_S:,} bytes a second"
    return TooSlow(f"the body has paused for {config.PAUSE_S:g} s, or is slower than {floor}")


class Intake:
    """The incoming body of `request`. Implements Waiter and SlowClient."""

    def __init__(self, request: Request) -> None:
        self._request, self._site = request, request.connection.site
        self.needs = 0  # the reservation that it waits for
        self._received = 0  # at the last check
        self._served = 0  # as its account's, when the deadline of its wait began
        self._deadline = self._site.now + config.PAUSE_S
        self._speed = Speedometer(WINDOW_S, self._site.now, 0)

    @property
    def is_waiting(self) -> bool:
        return self in self._request.account.waiting

    def reserve(self, size: int) -> None:
        """Wait until there is room for the whole body."""
        self.needs = size
        self._wait()
        self._request.account.make_room(size)

    def on_grown(self) -> None:
        """More of a body without a reservation has been counted."""
        request = self._request
        if request.size > config.SMALL_BYTES and request.account is not request.account.share.bodies:
            self.end()
            request.move_to(request.account.share.bodies)
            request.connection.on_room()  # it may have waited in the other account
        account = request.account
        account.growing.setdefault(self)
        if self.is_waiting or account.make_room(0, request.size) or request.is_over:
            return
        is_queue_full = request.is_public and len(account.waiting) >= KEYLESS_WAITING_MAX
        if account.memory.is_exhausted or (is_queue_full and not account.is_oldest(self)):
            self.drop()
        elif not account.is_oldest(self):
            self._wait()

    def on_room(self) -> None:
        self._request.size += self.needs
        self.needs = 0
        self._restart()
        self._request.connection.on_room()

    def drop(self) -> None:
        self._fail(Exhausted("too many request bytes are in flight: try again later"))

    def end(self) -> None:
        """The body is complete or refused, or is no longer buffered."""
        self.needs = 0
        self._request.account.slow.pop(self, None)
        self._request.account.forget(self)

    def check(self, received: int, *, is_read: bool) -> None:
        """Refuse the request if it is overdue. `is_read`: nothing here keeps the client waiting."""
        new_bytes, self._received = received - self._received, received
        if self.is_waiting:
            return self._check_wait()
        if not is_read:
            return self._restart()
        now = self._site.now
        self._deadline = next_deadline(self._deadline, new_bytes, now)
        if now > self._deadline:
            return self._fail(too_slow())
        return self._note_speed(self._speed.measure(now, received))

    def _note_speed(self, bytes_per_s: float) -> None:
        request = self._request
        if request.is_public and request.size and bytes_per_s < CROWDED_BYTES_PER_S:
            request.account.slow[self] = bytes_per_s
        else:
            request.account.slow.pop(self, None)

    def _restart(self) -> None:
        self._deadline = self._site.now + config.PAUSE_S
        self._speed = Speedometer(WINDOW_S, self._site.now, self._received)
        self._request.account.slow.pop(self, None)

    def _wait(self) -> None:
        account = self._request.account
        account.slow.pop(self, None)
        account.wait(self)
        self._deadline, self._served = self._site.now + config.QUEUE_S, account.served
        self._request.connection.on_room()

    def _check_wait(self) -> None:
        account = self._request.account
        if next(iter(account.waiting)) is self:
            account.make_room(self.needs)
        if not self.is_waiting:
            return
        if account.served != self._served:
            self._deadline, self._served = self._site.now + config.QUEUE_S, account.served
        elif self._site.now > self._deadline:
            minutes = config.QUEUE_S / 60
            self._fail(Exhausted(f"earlier uploads have left no room for {minutes:g} minutes: try again later"))

    def _fail(self, error: IdunnoError) -> None:
        self._request.connection.fail(error)
