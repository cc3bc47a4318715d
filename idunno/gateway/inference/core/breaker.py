# Refuses requests for a model that fails them all, so that nobody
# waits for it, and tries it again now and then.
#
# Rule 1: only failures of the model count, in a row and whoever asked. Wrong input does not, nor
#         does a request that gave the model little time. Nor does a quick failure of a model that
#         has answered before: it held up nobody, and the rows of one client must not lock out all.
# Rule 2: after each pause one request is let through. If it succeeds, all are; else the pause
#         doubles. The longest one is short, because the input of one client may be what fails.
from __future__ import annotations

from typing import Final

from idunno.base.errors import DeadlineExceeded, IdunnoError, ModelFailed, NotReady

FAILURES: Final = 10
PAUSE_S: Final = 1.0
PAUSE_MAX_S: Final = 15.0
SLOW_S: Final = 5.0
"""Whoever gives a model less time than this learns nothing of its health."""
QUICK_S: Final = 0.5


class Breaker:
    """Of one version of a model, as one node sees it."""

    __slots__ = ("_count", "_has_worked", "_pause_s", "_until", "_why")

    def __init__(self) -> None:
        self._count, self._pause_s, self._until, self._why = 0, PAUSE_S, 0.0, ""
        self._has_worked = False

    def check(self, model: str, now: float) -> None:
        """Raises NotReady while the model is not asked."""
        if self._count < FAILURES:
            return
        if now < self._until:
            raise NotReady(
                f"model {model} failed the last {self._count} requests to this node, so it is asked again only in "
                f"{self._until - now:.1f} s: {self._why}"
            )
        self._until = now + self._pause_s  # for all but this one

    def worked(self) -> None:
        self._has_worked = True
        if self._count:
            self._count, self._pause_s = 0, PAUSE_S

    def failed(self, error: IdunnoError, took_s: float, now: float) -> bool:
        """Whether the model is not asked from now on."""
        if isinstance(error, ModelFailed) and not (self._has_worked and took_s < QUICK_S):
            # Its text may hold data of the one who asked.
            self._why = "it cannot answer what it is asked; admins see the errors in the dashboard, under Requests"
        elif isinstance(error, DeadlineExceeded) and took_s >= SLOW_S:
            self._why = f"it did not answer within {took_s:.0f} s"
        else:
            return False
        self._count += 1
        if self._count > FAILURES:
            self._pause_s = min(2 * self._pause_s, PAUSE_MAX_S)
        self._until = now + self._pause_s
        return self._count >= FAILURES
