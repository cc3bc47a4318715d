"""The budget for the bytes of all requests and responses in flight (decision 112).

Rule 1: an account may hold twice what is then free, so one app leaves a third to the others.
Rule 2: one that holds almost nothing may overdraw the budget with a body, up to twice its size.
Rule 3: a body of known length reserves all its bytes before it is read, since partial reservations
        could deadlock. Of those that are counted as they arrive, the oldest never waits.
"""

from __future__ import annotations

from typing import Protocol
from weakref import WeakValueDictionary


class Waiter(Protocol):
    """A body that waits for room."""

    needs: int

    def on_room(self) -> None:
        """Its account has counted what it `needs`."""


class SlowClient(Protocol):
    """A client without a key, which is dropped if others need its room."""

    def drop(self) -> None:
        """End its request, and free its bytes at once."""


class Memory:
    """The budget of one address. `common` is the share of requests that name no app or model."""

    def __init__(self, bytes_max: int) -> None:
        self.used, self.bytes_max, self.half = 0, bytes_max, bytes_max // 2
        self.common = Share(self)
        self.queues: set[Account] = set()  # those with waiters
        self._shares = WeakValueDictionary[str, Share]()

    @property
    def is_full(self) -> bool:
        return self.used > self.bytes_max

    @property
    def is_exhausted(self) -> bool:
        return self.used > 2 * self.bytes_max

    @property
    def has_room_for_strangers(self) -> bool:
        return self.used < self.bytes_max // 4

    def share(self, name: str) -> Share:
        if (found := self._shares.get(name)) is None:
            found = self._shares[name] = Share(self)
        return found

    def serve_queues(self) -> None:
        for account in sorted(self.queues, key=lambda account: account.used):
            account.serve_queue()


class Share:
    """The accounts of one app or model. Its uploads block neither its forms nor its pages."""

    def __init__(self, memory: Memory) -> None:
        self.small, self.bodies, self.responses = (Account(memory, self) for _ in range(3))


class Account:
    """Some bytes of the budget, and the bodies that wait for more."""

    __slots__ = ("growing", "memory", "served", "share", "slow", "used", "waiting")

    def __init__(self, memory: Memory, share: Share) -> None:
        self.memory, self.share, self.used = memory, share, 0
        self.waiting: dict[Waiter, None] = {}  # in their order
        self.served = 0  # waiters so far
        self.growing: dict[Waiter, None] = {}  # the bodies without a reservation, the oldest first
        self.slow: dict[SlowClient, float] = {}  # with their bytes per second

    def has_room(self, size: int, held: int = 0) -> bool:
        """Whether a request that holds `held` bytes here may get `size` more."""
        memory = self.memory
        if self.used + size <= 2 * (memory.bytes_max - memory.used - size):
            return True
        little = memory.bytes_max // 32
        if self.used - held > little:
            return False
        left_for_small = 0 if held + size <= little else 2 * little
        return memory.used + size <= 2 * memory.bytes_max - left_for_small

    def make_room(self, size: int, held: int = 0) -> bool:
        """As `has_room`, after dropping as many of the slowest clients as that takes."""
        while not (has_room := self.has_room(size, held)) and self.slow:
            slowest = min(self.slow, key=self.slow.__getitem__)
            del self.slow[slowest]
            slowest.drop()
        return has_room

    def take(self, size: int) -> bool:
        """Reserve `size` bytes if there is room, and nobody waits. Returns whether it has."""
        memory = self.memory
        is_crowded = self.waiting or memory.used + size > memory.half
        if is_crowded and size and (self.waiting or not self.has_room(size)):
            return False
        self.used += size
        memory.used += size
        return True

    def add(self, size: int) -> None:
        """Count bytes that are there already."""
        self.used += size
        self.memory.used += size

    def free(self, size: int) -> None:
        memory = self.memory
        self.used -= size
        memory.used -= size
        if memory.queues:
            memory.serve_queues()

    def wait(self, waiter: Waiter) -> None:
        self.waiting[waiter] = None
        self.memory.queues.add(self)

    def forget(self, waiter: Waiter) -> None:
        """It needs no more room."""
        self.waiting.pop(waiter, None)
        self.growing.pop(waiter, None)
        self.serve_queue()

    def is_oldest(self, body: Waiter) -> bool:
        return next(iter(self.growing), None) is body

    def serve_queue(self) -> None:
        while (waiter := self._next_waiter()) is not None:
            del self.waiting[waiter]
            self.served += 1
            self.add(waiter.needs)
            waiter.on_room()
        if not self.waiting:
            self.memory.queues.discard(self)

    def _next_waiter(self) -> Waiter | None:
        oldest, first = next(iter(self.growing), None), next(iter(self.waiting), None)
        if oldest in self.waiting:
            return oldest
        return first if first is not None and self.has_room(first.needs) else None


class Speedometer:
    """A client's speed during the last whole window. It is infinite until then."""

    def __init__(self, window_s: float, now: float, total: int) -> None:
        self._window_s, self._began, self._before = window_s, now, total
        self._bytes_per_s = float("inf")

    def measure(self, now: float, total: int) -> float:
        """`total`: the bytes so far."""
        if now - self._began >= self._window_s:
            self._bytes_per_s = (total - self._before) / (now - self._began)
            self._began, self._before = now, total
        return self._bytes_per_s
