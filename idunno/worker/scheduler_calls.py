"""Repeats a worker's calls to the scheduler until a leader responds."""

from __future__ import annotations

import asyncio
import logging
import math
import random
from typing import Final, Protocol

import msgspec

from idunno.base.disk import Buffer
from idunno.base.errors import Exhausted, IdunnoError, InternalError, NotReady
from idunno.base.tasks import is_set_within
from idunno.wire.attempts import PAUSE_MIN_S, Attempts, pause_s
from idunno.wire.calls import Method

log = logging.getLogger("idunno.worker")

REPORT_S: Final = 10.0
"""The timeout of one attempt to tell the leader something."""
RETRY_MAX_S: Final = 2.0
NEW_LEADER_S: Final = 1.0
"""A new leader refuses calls until its first entry is applied. For this long, retry pauses stay
short, however many attempts failed during the election."""


class CallScheduler(Protocol):
    async def __call__[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, body: Buffer = b"", *, timeout_s: float
    ) -> A:
        """Call the current leader. Raises Unavailable or NotLeader when there is none, and what the
        handler raised."""
        ...


class Retries:
    def __init__(self, call: CallScheduler, rng: random.Random) -> None:
        self._call, self._rng = call, rng
        self._leader_changed, self._leader_since_s = asyncio.Event(), -math.inf

    def leader_changed(self) -> None:
        self._leader_changed.set()
        self._leader_changed, self._leader_since_s = asyncio.Event(), asyncio.get_running_loop().time()

    async def back_off(self, tries: int) -> None:
        """The pause of a caller that makes a new request for each attempt."""
        await self._pause(pause_s(tries, rng=self._rng, longest_s=RETRY_MAX_S))

    async def call[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, body: Buffer = b""
    ) -> A:
        """Repeat a call until it gets a response, across leader changes.

        The request must be idempotent. Raises only errors that a retry cannot fix.
        """
        # The request is idempotent, so a refusal holds for all attempts: hence `changes=False`.
        attempts = Attempts(
            method.name, lambda: math.inf, changes=False, rng=self._rng, pause=self._pause, pause_max_s=RETRY_MAX_S
        )
        async for _ in attempts:
            try:
                return await self._call(method, request, body, timeout_s=REPORT_S)
            except IdunnoError as error:
                # These failures may be transient: no leader, the call may or may not have taken
                # effect, or something is full or not ready yet.
                passes = error.retryable or error.may_have_happened or isinstance(error, (NotReady, Exhausted))
                attempts.failed(error, passes=passes)
                if isinstance(error, InternalError):
                    fields = {"method": method.name, "error": str(error)}
                    log.warning("scheduler failed to handle a report", extra=fields)
        raise attempts.late()

    async def _pause(self, seconds: float) -> None:
        """Wait `seconds`, or until there is a new leader."""
        if asyncio.get_running_loop().time() < self._leader_since_s + NEW_LEADER_S:
            seconds = min(seconds, 2 * PAUSE_MIN_S)
        await is_set_within(self._leader_changed, seconds)
