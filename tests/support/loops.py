# The event loops that tests run on, and how a test ends.
#
# Rule 1: a test has a deadline, and fails when anything went wrong behind its back: a task that
#         died unobserved, a callback.
# Rule 2: on the virtual loop no time passes: it jumps to the next timer. What waits for nothing
#         fails instead of hanging.
# Rule 3: on the ticking loop, which is virtual too, each turn takes TURN_S. Timers fire beside
#         tasks that never rest, as on a real loop, but no timeout depends on the machine's load.
from __future__ import annotations

import asyncio
import math
import selectors
from collections.abc import Callable, Coroutine
from typing import Any, Final, NoReturn

import uvloop

from idunno.node.system.loop_delay import BOUNDS_MS

TURN_S: Final = 50e-6


class _Jump(selectors.SelectSelector):
    """Instead of waiting for a timer, moves the clock to it."""

    def __init__(self, turn_s: float) -> None:
        super().__init__()
        self.now_s = 0.0
        self._turn_s = turn_s

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        assert timeout is not None, "nothing is left to do and nothing will happen any more: the test would hang"
        self.now_s += max(self._turn_s, timeout)
        # The loop's own wake-up pipe needs no system call: its callbacks are queued directly.
        return super().select(0) if len(self.get_map()) > 1 else []


class VirtualLoop(asyncio.SelectorEventLoop):
    def __init__(self, turn_s: float = 0.0) -> None:
        self._jump = _Jump(turn_s)
        super().__init__(self._jump)

    def time(self) -> float:
        return self._jump.now_s

    def stand_still(self, for_s: float) -> None:
        """As when something in it takes so long."""
        self._jump.now_s += for_s


class TickingLoop(VirtualLoop):
    """The loop of unit tests. It refuses sockets and threads: its clock would not wait for them."""

    def __init__(self) -> None:
        super().__init__(TURN_S)
        self._jump.register = self.run_in_executor = self._refuse

    def _refuse(self, *_: object) -> NoReturn:
        message = "this test waits for a socket, a pipe or a thread: mark it `real_time`"
        self.call_exception_handler({"message": message})  # the tested code may catch the error
        raise AssertionError(message)


LOOPS: Final[dict[str, Callable[[], asyncio.AbstractEventLoop]]] = {
    "asyncio": asyncio.new_event_loop,
    "uvloop": uvloop.new_event_loop,
    "virtual": VirtualLoop,
    "ticking": TickingLoop,
}


def run[T](work: Coroutine[Any, Any, T], loop: str = "asyncio", timeout_s: float | None = None) -> T:
    """Run `work` on one of LOOPS."""
    behind: list[dict[str, Any]] = []

    def happened(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        behind.append(context)

    async def guarded() -> T:
        asyncio.get_running_loop().set_exception_handler(happened)
        async with asyncio.timeout(timeout_s or (1e6 if loop == "virtual" else 300)):
            return await work

    with asyncio.Runner(loop_factory=LOOPS[loop]) as runner:
        result = runner.run(guarded())
    assert not behind, behind
    return result


def percentile_ms(counts: dict[str, int], share: float) -> float:
    """The bound at the quantile `share`: infinite beyond the last, 0 without samples."""
    wanted, seen = share * sum(counts.values()), 0
    for bound in BOUNDS_MS:
        seen += counts.get(str(bound), 0)
        if seen >= wanted:
            return float(bound) if wanted else 0.0
    return math.inf
