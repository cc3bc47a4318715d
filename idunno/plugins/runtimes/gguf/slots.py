# Gives the engine's slots to requests, and keeps the others waiting.
#
# Rule 1: no request waits inside the engine, where it could neither be overtaken nor cancelled.
# Rule 2: live requests go first, and jobs leave them a slot if there are several.
# Rule 3: a slot is free again only when the engine has let go of its request.
# Rule 4: a conversation returns to its slot, and a new one gets a slot that has long been unused.
#         llama.cpp would pick the most similar: that of another with the same system prompt.
from __future__ import annotations

import itertools
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Final

from idunno.plugins.runtimes.interface.chat import TURNS_MAX, Prefixes, turns_behind
from idunno.plugins.runtimes.interface.endpoints import ApiError, SlotReport

WAITING_MAX: Final = 64
"""The limit of live requests that wait. A job opens only a few rows at a time."""


@dataclass(frozen=True, slots=True, eq=False)
class Work:
    run: Callable[[int], None]
    """Called in a thread, with the number of its slot. It must not raise."""
    is_live: bool
    prefixes: Prefixes = field(default_factory=Prefixes)
    may_continue: bool = True
    """Otherwise its prompt is the first to be replaced."""


@dataclass(slots=True)
class _Slot:
    number: int
    prefixes: Prefixes = field(default_factory=Prefixes)
    used: int = 0  # higher is later
    work: Work | None = None
    is_idle: bool = True  # also while the engine lets go of withdrawn work


class Slots:
    def __init__(self, count: int) -> None:
        self._count, self._lock = count, threading.Lock()
        self._threads = ThreadPoolExecutor(count, "slot")
        self._waiting: list[Work] = []
        self._slots = [_Slot(number) for number in range(count)]
        self._uses = itertools.count(1)

    def report(self) -> SlotReport:
        with self._lock:
            idle = [list(slot.prefixes.kept) for slot in self._slots if slot.is_idle]
            return SlotReport(idle, self._count - len(idle) + sum(work.is_live for work in self._waiting))

    def add(self, work: Work) -> None:
        """Raises ApiError."""
        with self._lock:
            if work.is_live and sum(one.is_live for one in self._waiting) >= WAITING_MAX:
                raise ApiError(
                    f"all {self._count} slots of the model are busy, and {WAITING_MAX} requests wait: try again later",
                    429,
                    code="rate_limit_exceeded",
                )
            self._waiting.append(work)
            self._start_next()

    def withdraw(self, work: Work) -> None:
        """Work that has begun has to end by itself."""
        with self._lock:
            if work in self._waiting:
                self._waiting.remove(work)
            for slot in self._slots:
                slot.is_idle |= slot.work is work

    def _start_next(self) -> None:
        while self._waiting and any(slot.work is None for slot in self._slots):
            work = min(self._waiting, key=lambda one: not one.is_live)
            jobs = sum(slot.work is not None and not slot.work.is_live for slot in self._slots)
            if not work.is_live and jobs >= max(1, self._count - 1):
                return
            own = self._own_slot(work.prefixes)
            slot = own or self._spare_slot(work)
            if slot.work is not None:  # withdrawn work leaves it within a step of the engine
                return
            self._waiting.remove(work)
            slot.work, slot.is_idle = work, False
            slot.prefixes = work.prefixes
            slot.used = next(self._uses) if work.may_continue or own else -1
            self._threads.submit(self._run, work, slot)

    def _own_slot(self, prefixes: Prefixes) -> _Slot | None:
        behind, number = min(
            (turns_behind(prefixes.turns, slot.prefixes.kept), slot.number) for slot in self._slots if slot.is_idle
        )
        return self._slots[number] if behind < TURNS_MAX else None

    def _spare_slot(self, work: Work) -> _Slot:
        """A first turn prefers its system prompt, among the older half of the slots. If later turns
        did, they could evict each other for ever."""
        free = sorted((slot for slot in self._slots if slot.is_idle), key=lambda slot: slot.used)
        if free[0].used <= 0 or len(work.prefixes.turns) > 1:
            return free[0]
        return next((slot for slot in free[: len(free) // 2] if slot.prefixes.head == work.prefixes.head), free[0])

    def _run(self, work: Work, slot: _Slot) -> None:
        try:
            work.run(slot.number)
        finally:
            with self._lock:
                slot.work, slot.is_idle = None, True
                self._start_next()
