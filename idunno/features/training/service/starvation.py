# Tells when a script hardly runs, because everything else on
# its machine goes first.
from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from idunno.features.training.service.output import Printout

LOOK_S: Final = 10.0
"""Also on a very busy machine the script gets a turn in this time, and only then is its wait
counted."""
STARVES_BELOW: Final = 0.25
"""Of the time for which it wants a processor."""


class Times(NamedTuple):
    """Of a thread: on a processor, and waiting for one."""

    ran_s: float
    waited_s: float


def starvation(before: Times, after: Times) -> str:
    """In words; "" if the script has got enough in LOOK_S, or has wanted little."""
    ran_s, waited_s = after.ran_s - before.ran_s, after.waited_s - before.waited_s
    if waited_s < LOOK_S / 2 or (share := ran_s / (ran_s + waited_s)) >= STARVES_BELOW:
        return ""
    return (
        f"it gets only {100 * share:.1f} % of the processor time that it wants, because its machine is busy and a "
        "training comes last: it speeds up when there is less other work"
    )


async def watch(pid: int, printout: Printout) -> None:
    """Keeps `printout.reason` true until it is cancelled. The first one is printed, too."""
    before, has_said = Times(0.0, 0.0), False
    try:
        with suppress(OSError):  # the script has ended, or the kernel does not count
            while True:
                await asyncio.sleep(LOOK_S)
                after = _times(pid)
                printout.reason, before = starvation(before, after), after
                if printout.reason and not has_said:
                    printout.say(printout.reason)
                    has_said = True
    finally:
        printout.reason = ""


def _times(pid: int) -> Times:
    ran_ns, waited_ns, *_ = Path(f"/proc/{pid}/schedstat").read_bytes().split()
    return Times(int(ran_ns) / 1e9, int(waited_ns) / 1e9)
