"""What a deployer sees while a worker sets up packages."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from typing import Final

from idunno.ipc.last_lines import LastLines
from idunno.models.requirements.indexes import CUDA_NOTICE
from idunno.sandbox.host.limits import megabytes
from idunno.worker.environments.preferences import CUDA_FOUND
from idunno.worker.environments.wheel_lists import Wheel

log = logging.getLogger("idunno.worker")

RESOLVING: Final = "resolving requirements.txt"
DETAIL_S: Final = 20.0
"""How often a long step says where it is: enough to show that it does not hang."""


class Progress:
    """The current step of setting up an environment, for display.

    Users get a line whenever the text changes. So only a long step names its detail, which is a
    package or a line of pip, and at most one in DETAIL_S.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self.lines = LastLines()
        self.notices: list[str] = []
        self.lines.on_lines = self._keep_notice
        self.begin("")

    def begin(self, step: str) -> None:
        self._step, self._detail = step, ""
        self._text, self._changed_s = step, self._now_s()

    def each_wheel(self, verb: str, wheels: list[Wheel]) -> Iterator[Wheel]:
        """The wheels, one by one, as a single step."""
        self.begin(f"{verb} {len(wheels)} {'package' if len(wheels) == 1 else 'packages'}")
        for number, wheel in enumerate(wheels, 1):
            size = f", {megabytes(wheel.size)}" if wheel.size >= 10**6 else ""
            self._detail = f"{wheel.pin} (number {number}{size})"
            yield wheel

    def _keep_notice(self, lines: list[str]) -> None:
        if CUDA_FOUND in lines and not self.notices:
            self.notices.append(CUDA_NOTICE)
            log.warning("downloading CUDA libraries", extra={"notice": CUDA_NOTICE})

    def __str__(self) -> str:
        detail = self.lines.newest().partition(" (from ")[0] if self._step == RESOLVING else self._detail
        if detail and self._now_s() - self._changed_s >= DETAIL_S:
            self._text, self._changed_s = f"{self._step}: {detail}", self._now_s()
        return self._text
