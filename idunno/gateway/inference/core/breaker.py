# The circuit breaker: refuses requests for a model that fails them all, so that no client waits for
# it, and retries the model periodically.
#
# Rule 1: only consecutive failures of the model count, from any client. Bad input does not, nor a
#         request with a short timeout. Nor does a quick failure of a model that has worked before:
#         it delayed no one, and one client's rows must not lock out all others.
# Rule 2: after each pause one request is let through. If it succeeds, all are; else the pause
#         doubles. The longest one is short, because the input of one client may be what fails.
from __future__ import annotations

from typing import Final

from idunno.base.errors import DeadlineExceeded, IdunnoError, ModelFailed, NotReady

FAILURES: Final = 10
PAUSE_S: Final = 1.0
PAUSE_MAX_S: Final = 15.0
SLOW_S: Final = 5.0
"""A shorter timeout shows nothing about the model's health."""
QUICK_S: Final = 0.5


class BreakerOpen(NotReady):
    """The refusal of a request that was not tried."""


class Breaker:
    """The circuit breaker of one model version on this node."""

    __slots__ = ("_failures", "_has_worked", "_open_until", "_pause_s", "_reason", "failed_at", "opened_at")

    def __init__(self) -> None:
        self._failures, self._pause_s, self._open_until, self._reason = 0, PAUSE_S, 0.0, ""
        self._has_worked = False
        self.opened_at = self.failed_at = 0.0

    @property
    def is_open(self) -> bool:
        return self._failures >= FAILURES

    def check(self, model: str, now: float) -> None:
        """Raises NotReady while the breaker is open."""
        if self._failures < FAILURES:
            return
        if now < self._open_until:
            raise BreakerOpen(
                f"model {model} failed the last {self._failures} requests to this node, so it is not tried again for "
                f"{self._open_until - now:.1f} s: {self._reason}"
            )
        self._open_until = now + self._pause_s  # this request is the probe; all others are refused

    def record_success(self) -> None:
        self._has_worked = True
        if self._failures:
            self._failures, self._pause_s = 0, PAUSE_S

    def record_failure(self, error: IdunnoError, took_s: float, now: float) -> bool:
        """Returns whether the breaker is open."""
        if error.code == ModelFailed.code and not (self._has_worked and took_s < QUICK_S):
            # The error's text may contain the client's data.
            self._reason = "it fails on its inputs; admins see the errors in the dashboard, under Requests"
        elif isinstance(error, DeadlineExceeded) and took_s >= SLOW_S:
            self._reason = f"it did not respond within {took_s:.0f} s"
        else:
            return False
        self._failures += 1
        self.failed_at = now
        if self._failures == FAILURES:
            self.opened_at = now
        elif self._failures > FAILURES:
            self._pause_s = min(2 * self._pause_s, PAUSE_MAX_S)
        self._open_until = now + self._pause_s
        return self.is_open
