# Many reads share one round to the leader.
#
# Rule 1: A read may only use an index that was requested after the read began (Raft thesis, 6.4).
#         So a read that comes while a round is in progress takes part in the next one.
# Rule 2: If a round fails with a transient error, another one begins for the reads that still wait.
#         Each read waits until its own deadline.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.errors import (
    Exhausted,
    IdunnoError,
    InternalError,
    NoQuorum,
    NotLeader,
    Unavailable,
    Unconfirmed,
    quorum_lost,
)
from idunno.base.ids import Index
from idunno.base.tasks import end

log = logging.getLogger("idunno.coordinator")

READERS_MAX: Final = 10_000
"""How many reads may wait at once on one node."""
ROUND_S: Final = 2.0
"""The longest wait for one round. After that the leader is looked for again: this is the time of
two elections."""
TRANSIENT_ERRORS: Final = (NotLeader, NoQuorum, Unavailable, Unconfirmed)
"""Errors after which the next round may succeed."""


class ReadRounds:
    def __init__(self, read_index: Callable[[float], Awaitable[Index]]) -> None:
        """`read_index(timeout_s)` runs one round, wherever the leader is."""
        self._read_index = read_index
        self._waiting: list[asyncio.Future[Index]] = []
        self._round: asyncio.Task[None] | None = None
        self._last_error: IdunnoError | None = None

    async def join(self, timeout_s: float) -> Index:
        """An index at which it is safe to read. Raises NoQuorum on timeout, and Exhausted."""
        if len(self._waiting) >= READERS_MAX:
            raise Exhausted(f"{READERS_MAX} reads are waiting for the leader; try again later")
        response: asyncio.Future[Index] = asyncio.get_running_loop().create_future()
        self._waiting.append(response)
        if self._round is None:
            self._round = asyncio.create_task(self._run(), name="read rounds")
            self._round.add_done_callback(self._on_done)
        try:
            async with asyncio.timeout(timeout_s):
                return await response
        except TimeoutError:
            if isinstance(self._last_error, NoQuorum):
                # Its text says what to do, and its time means more than the last attempt's.
                text = f"no consistent read was possible: {self._last_error}"
                raise NoQuorum(text).because(*self._last_error.cause) from None
            why = str(self._last_error) if self._last_error is not None else "the leader has not responded yet"
            # On a busy machine, less than a round without a response is not a sign of lost voters.
            is_hasty = self._last_error is None and timeout_s < ROUND_S
            text = f"no consistent read was possible within {timeout_s:g} s: {why}; see `idunno status`"
            raise (NoQuorum(f"{text}; give a longer timeout") if is_hasty else quorum_lost(text)) from None

    @property
    def idle(self) -> bool:
        return self._round is None

    async def close(self) -> None:
        await end(self._round)

    async def _run(self) -> None:
        while self._waiting:
            batch, self._waiting = [response for response in self._waiting if not response.done()], []
            if not batch:
                continue
            try:
                index = await self._read_index(ROUND_S)
            except TRANSIENT_ERRORS as error:
                self._last_error = error
                self._waiting = batch + self._waiting
            except IdunnoError as error:
                _fail(batch, error)
            except BaseException:
                self._waiting = batch + self._waiting  # `_on_done` fails them
                raise
            else:
                self._last_error = None
                for response in batch:
                    if not response.done():
                        response.set_result(index)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._round = None
        waiting, self._waiting = self._waiting, []
        if task.cancelled():
            _fail(waiting, Unavailable("this node is stopping; use another one"))
        elif (error := task.exception()) is not None:
            log.error("read round failed", exc_info=error)
            _fail(waiting, InternalError(f"a read round failed: {error!r}"))
        elif waiting:  # they came after `_run` last checked
            self._waiting = waiting
            self._round = asyncio.create_task(self._run(), name="read rounds")
            self._round.add_done_callback(self._on_done)


def _fail(waiting: list[asyncio.Future[Index]], error: IdunnoError) -> None:
    for response in waiting:
        if not response.done():
            response.set_exception(error)
