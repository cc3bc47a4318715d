# Whether a node can keep its promises in the consensus, and if not, why.
#
# Rule 1: a disk that refuses does not end the node. The node steps aside (Halt), tries the work
#         again, and comes back.
# Rule 2: a node that could not apply an entry, or that met an error of its own, steps aside for
#         good.
# Rule 3: a node that has just started stands aside until others have confirmed that its log is not
#         an old one (log_claims.py).
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from idunno.consensus.core.events import Halt

log = logging.getLogger("idunno.consensus")

DISK_RETRY_S: Final = 1.0
"""The pause between attempts at a disk that refused: short enough for a user who has just freed
space."""
KINDS: Final = ("broken", "write", "read", "unproved")
"""The kinds of problems. If there are several, the first kind in this list is told."""


class Health:
    """`step` hands the core a Halt."""

    def __init__(self, step: Callable[[Halt], None]) -> None:
        self.stuck = False
        """Whether this node has stepped aside for good."""
        self._step = step
        self._problems: dict[str, str] = {}  # by kind: "broken", "write", "read", "unproved"

    @property
    def problem(self) -> str | None:
        """Why this node takes no part at the moment. None: it takes part."""
        return next((self._problems[kind] for kind in KINDS if kind in self._problems), None)

    def disk_refuses(self, doing: str, problem: str, error: BaseException | None) -> None:
        self._begin(doing, problem, error)

    async def pause(self) -> None:
        """Wait before the disk is tried again."""
        await asyncio.sleep(DISK_RETRY_S)

    def disk_works(self, doing: str) -> None:
        if self._problems:
            self._end(doing)

    def broken(self, problem: str, error: BaseException | None) -> None:
        self.stuck = True
        self._begin("broken", problem, error)

    def unproved(self, problem: str) -> None:
        """It is not known yet whether the log holds what this node acknowledged. `proved` says that
        it does. This may be called again with another text."""
        new = "unproved" not in self._problems
        self._problems["unproved"] = problem
        if new and len(self._problems) == 1:
            self._step(Halt(True))

    def proved(self) -> None:
        self._end("unproved")

    def _begin(self, kind: str, problem: str, error: BaseException | None) -> None:
        if kind in self._problems:
            return
        self._problems[kind] = problem
        log.error("node takes no part in consensus", extra={"problem": problem}, exc_info=error)
        if len(self._problems) == 1:
            self._step(Halt(True))

    def _end(self, kind: str) -> None:
        if self._problems.pop(kind, None) is not None and not self._problems:
            log.info("node takes part in consensus")
            self._step(Halt(False))
