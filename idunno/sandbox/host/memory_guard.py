# Ends one sandboxed process when the node as a whole is about to run out of memory.
#
# Why: each process is within its own limit, but their sum need not be. Under Kubernetes the kernel
#      then kills every process of the container, the node included.
#
# Rule 1: the system's own count decides when, so pages that processes share count once, and a check
#         costs the same for any number of processes.
# Rule 2: the process that has grown most in the last seconds is ended. If none has, the largest is,
#         unless the memory has gone to other programs. Commands in its container end first.
# Rule 3: the less memory is left, the sooner it is checked again.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, Protocol

from idunno.base import tasks
from idunno.base.tasks import until_beat_s
from idunno.sandbox.host.limits import IDLE_S, MEMORY_BYTES_PER_S, POLL_MIN_S, SizeLimit, megabytes

log = logging.getLogger("idunno.worker")

RESERVE_PERCENT: Final = 10
RESERVE_MAX: Final = 400 * 10**6
"""What stays free: for the code of the processes, and for what one takes between two checks."""
STEADY_BYTES: Final = 10**6
STEADY_S: Final = 0.1
"""The shortest pause after a check that found less than STEADY_BYTES newly taken."""
GROWTH_S: Final = 5.0
"""Growth is measured over one to two times this."""
EXIT_S: Final = 1.0
"""How long a killed process gets to return its memory, before another is chosen."""


class Guarded(Protocol):
    @property
    def memory_bytes(self) -> int:
        """0 once it is exiting."""
        ...

    async def kill_commands_for(self, limit: str) -> bool: ...

    def kill_for(self, kill_reason: str) -> None: ...

    async def exited(self) -> None: ...


def reserve_of(usable: int) -> int:
    """The free bytes below which a process is ended. No load may count on them."""
    return min(RESERVE_MAX, usable * RESERVE_PERCENT // 100)


def choose_victim[P](sizes: Mapping[P, int], before: Mapping[P, int], *, usable: int, growth_min: int) -> P | None:
    """Rule 2. `before`: the sizes some seconds ago."""
    grown = {process: size - before.get(process, 0) for process, size in sizes.items()}
    if max(grown.values(), default=0) >= growth_min:
        return max(grown, key=grown.__getitem__)
    return max(sizes, key=sizes.__getitem__) if sum(sizes.values()) > usable // 2 else None


class MemoryGuard:
    """`usable`: the bytes of the node's machine or container. `left`: those that are not taken."""

    def __init__(self, usable: int, left: Callable[[], int]) -> None:
        self._usable, self._left = usable, left
        self._reserve = reserve_of(usable)
        self._processes: set[Guarded] = set()
        self._watching: asyncio.Task[None] | None = None

    def add(self, process: Guarded) -> None:
        self._processes.add(process)
        self._watching = self._watching or tasks.begin(self._watch(), "memory of all processes")

    def remove(self, process: Guarded) -> None:
        self._processes.discard(process)
        if not self._processes and self._watching is not None:
            self._watching.cancel()
            self._watching = None

    async def _watch(self) -> None:
        now_s, growth_min = asyncio.get_running_loop().time, self._reserve // 4
        older: dict[Guarded, int] = {}
        newer, due_s, left = older, now_s() + GROWTH_S, 0
        while True:
            pause_s = STEADY_S
            try:
                left_before, left = left, self._left()
                if left < self._reserve and await self._end_one(older, left, growth_min):
                    continue
                if now_s() >= due_s:
                    older, newer, due_s = newer, self._sizes(), now_s() + GROWTH_S
                if left >= self._reserve and left_before - left >= STEADY_BYTES:
                    pause_s = POLL_MIN_S
            except OSError as error:  # the node has no descriptor left now
                log.debug("memory not measured", extra={"error": str(error)})
            await asyncio.sleep(min(until_beat_s(IDLE_S), max(pause_s, left / MEMORY_BYTES_PER_S)))

    def _sizes(self) -> dict[Guarded, int]:
        return {process: size for process in self._processes if (size := process.memory_bytes)}

    async def _end_one(self, before: Mapping[Guarded, int], left: int, growth_min: int) -> bool:
        sizes = self._sizes()
        victim = choose_victim(sizes, before, usable=self._usable, growth_min=growth_min)
        if victim is None:
            return False
        grown = max(0, sizes[victim] - before.get(victim, 0))
        reason = SizeLimit(
            f"the node had only {megabytes(left)} of its {megabytes(self._usable)} of memory left, and this "
            f"process took {megabytes(sizes[victim])}, {megabytes(grown)} of it in the last seconds: "
            "give the node more memory, or lower model_memory in node.toml"
        )
        if await victim.kill_commands_for(reason):
            return True
        victim.kill_for(reason)
        with suppress(TimeoutError):
            async with asyncio.timeout(EXIT_S):
                await victim.exited()
        return True
