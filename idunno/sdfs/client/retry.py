# Retries an operation's requests through other nodes until it times out (wire/attempts.py).
#
# Rule 1: every request here either only reads or carries the put's id, so it may be sent twice.
# Rule 2: an operation consists of several requests. It remembers for all of them which responses
#         were lost, and says so (DeadlineExceeded) when it gives up, whatever the last attempt
#         said.
from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager
from typing import Final, Protocol

import msgspec

from idunno.base.disk import Buffer
from idunno.base.errors import DeadlineExceeded, IdunnoError, Unavailable, undecided
from idunno.wire.attempts import Attempts, may_pass, pause_s
from idunno.wire.calls import Actor, Method, Stream

ATTEMPT_S: Final = 10.0
"""For one attempt. After this, another node is asked instead of a frozen one."""
PATIENCE_S: Final = 60.0
"""For an operation's first request: a cluster that is being restarted responds within this."""
BLOCK_S: Final = 3_600.0
"""For a block that keeps moving. One that stalls is given up much sooner."""
Waits = Callable[[IdunnoError, float], None]
"""Told why a request or an upload waits, and for how many seconds it has."""


class EntryNode(Protocol):
    """Any living node: the part of a Caller by which files are moved. Each request is sent once."""

    async def call[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, body: Buffer = b"", actor: Actor | None = None
    ) -> A: ...

    def open[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, actor: Actor | None = None
    ) -> AbstractAsyncContextManager[Stream[A]]: ...


class Asker:
    """One operation's way to the cluster: `caller()` gives any living node, a new one each time."""

    def __init__(
        self,
        caller: Callable[[], EntryNode],
        what: str,
        timeout_s: float,
        rng: random.Random,
        waits: Waits = lambda error, waited_s: None,
    ) -> None:
        self.caller, self.what, self.timeout_s, self._waits = caller, what, timeout_s, waits
        self.own_pace = False
        """Whether the program itself gives the content. The time that it takes for that does not
        count."""
        self.handed_on_s = -math.inf  # loop time when the program last took content that it gets
        # The reason why the operation does not go on. The error has it when the time is over.
        self.problem = ""
        self._lost: set[str] = (
            set()
            # Methods that change something and whose response was lost, so that they may have
            # happened, or may still happen.
        )
        self._rng = rng
        self._loop = asyncio.get_running_loop()
        self._end_s = self._loop.time() + timeout_s

    @contextlib.contextmanager
    def standing_still(self) -> Iterator[None]:
        """Within this context no time passes for the operation."""
        left_s, self._end_s = self._end_s - self._loop.time(), math.inf
        try:
            yield
        finally:
            self._end_s = self._loop.time() + left_s

    def left_s(self, waiting_for: str) -> float:
        """Seconds left. Raises DeadlineExceeded when there are none."""
        left_s = self._end_s - self._loop.time()
        if left_s <= 0:
            raise self.late(waiting_for)
        return left_s

    def late(self, waiting_for: str) -> DeadlineExceeded:
        """The error of an operation whose time is over."""
        return DeadlineExceeded(
            f"{self.what} did not finish in {self.timeout_s:g} s, {self.problem or waiting_for}; give a longer timeout"
        )

    def tell(self, cause: str, waited_s: float) -> None:
        """Tell the user why the operation waits. A model's or job's file has a name that the user
        has never seen, so `what` is left out."""
        self._waits(Unavailable(cause), waited_s)

    def new_id(self) -> str:
        """An id by which the cluster knows a repeated request."""
        return f"{self._rng.getrandbits(128):032x}"

    async def pause(self, attempt: int) -> None:
        """Wait before attempt number `attempt` + 1 at something that takes several requests."""
        await asyncio.sleep(min(pause_s(attempt, rng=self._rng), max(0.0, self._end_s - self._loop.time())))

    async def ask[Q: msgspec.Struct, A: msgspec.Struct](
        self,
        method: Method[Q, A],
        request: Q,
        *,
        body: Buffer = b"",
        patience_s: float = math.inf,
        final: bool = True,
    ) -> A:
        """Send a request until it gets a response.

        Raises what the handler raised if a repetition cannot help, otherwise, on timeout, the
        reason of the failure. After a response was lost, a refusal becomes DeadlineExceeded
        (`doubt`), unless `final` is False because the caller goes on.

        `patience_s`: for an operation's first request. A transfer may take an hour, but if nothing
        responds at all the user learns that sooner.
        """
        patient_until_s = self._loop.time() + patience_s
        attempts = Attempts(
            method.name,
            lambda: min(self._end_s, patient_until_s) - self._loop.time(),
            changes=method.changes,
            rng=self._rng,
        )
        async for left_s in attempts:
            try:
                response = await self.caller().call(method, request, timeout_s=min(left_s, ATTEMPT_S), body=body)
            except IdunnoError as error:
                if error.may_have_happened and method.changes:
                    self._lost.add(method.name)
                if not may_pass(error):
                    if final:
                        self.doubt(method, error)
                    raise
                attempts.failed(error, passes=True)
                self._waits(error, attempts.waited_s)
            else:
                # The lost attempt can change nothing that this one has not.
                self._lost.discard(method.name)
                return response
        last = attempts.last
        if last is not None and (last.may_have_happened or not self.lost(method)) and not self.problem:
            raise last
        waiting = f"waiting for {method.name}" + (f" ({last})" if last is not None else "")
        said = f"{self.problem}, then {waiting}" if self.problem else waiting
        raise DeadlineExceeded(
            f"{self.what} did not finish in {min(self.timeout_s, patience_s):g} s, {said}; give a longer timeout"
        ) from last

    def lost[Q: msgspec.Struct, A: msgspec.Struct](self, method: Method[Q, A]) -> bool:
        """Whether a response of this method was lost, and none has come since."""
        return method.name in self._lost

    def doubt[Q: msgspec.Struct, A: msgspec.Struct](self, method: Method[Q, A], error: IdunnoError) -> None:
        """Raises DeadlineExceeded if `error` refuses what may have happened, because a response of
        `method` was lost."""
        if self.lost(method) and undecided(error):
            raise DeadlineExceeded(f"{self.what}: a response was lost, and a retry was refused: {error}") from error
