# A session that stays connected to a live node of the cluster. An endpoint is an address or socket
# at which a node can be reached.
#
# Rule 1: a request that only reads, or carries an id that makes it safe to send twice
#         (`Method.may_repeat`), is sent again to the next node after every transient error, until
#         the caller's deadline (wire/attempts.py).
# Rule 2: if no node was ever reached, one round over all endpoints is enough. The user does not
#         wait 30 s to learn that nothing runs.
# Rule 3: code that repeats requests itself gets an `EntryNode`, which sends each of them once.
# Rule 4: once every endpoint has refused us for PATIENCE_S, the nodes have ended and are not being
#         restarted, so no request waits any longer. Silence is not such a sign: the network may
#         recover, so the caller's whole timeout is used.
# Rule 5: no request waits for a frozen node. If an endpoint does not connect at once, the next one
#         is tried in parallel. A node that stops responding is abandoned as soon as the cluster
#         declares it failed (watch.py).
# Rule 6: when a cluster keeps a request waiting, the log `idunno.client` names it and the reason,
#         because some requests wait for a day. Python writes this log to standard error unless told
#         otherwise.
# Rule 7: streams are not repeated here, since their sender has to start again. They only get a live
#         connection.
from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import random
from collections.abc import Awaitable, Callable, Sequence
from types import TracebackType
from typing import Final

import msgspec

from idunno.base.disk import Buffer
from idunno.base.errors import Exhausted, IdunnoError, Unavailable, Unconfirmed
from idunno.client.connection.locate import Endpoint, Place
from idunno.client.connection.watch import Link as Link
from idunno.client.connection.watch import Watch
from idunno.sdfs.client.retry import PATIENCE_S, EntryNode
from idunno.wire.attempts import PAUSE_MAX_S, Attempts, may_pass
from idunno.wire.calls import Actor, Caller, Method, Stream

CONNECT_TIMEOUT_S: Final = 3.0
"""The timeout for connecting to one endpoint. A handshake takes milliseconds, but a machine that is
off would block us for minutes."""
NEXT_ENDPOINT_S: Final = 0.5
"""After this time the next endpoint is tried as well. The kernel of a frozen node still accepts
connections, but the node does not respond on them."""
ATTEMPT_S: Final = 10.0
"""The timeout for one attempt, on top of the time that a long poll waits. After this, a frozen node
is left for another one."""
WAITS_S: Final = 5.0
"""After this long without a response, the cause is more than an election, and the user is told."""
WARN_AGAIN_S: Final = 60.0
ABSENCE_GAP_S: Final = 2 * (PAUSE_MAX_S + CONNECT_TIMEOUT_S)
"""Refusals further apart than this do not count as one absence. The nodes may have run in between,
when no request tried them."""

log = logging.getLogger("idunno.client")


class AllNodesDown(Unavailable):
    """Every node has refused the connection for so long that a retry would not help."""

    retryable = False


Dial = Callable[[Endpoint, float], Awaitable[Link]]
"""Connects to an endpoint within a timeout. Raises Unavailable or DeadlineExceeded if no node
responds."""


class Session:
    """A connection to a cluster. It works as long as at least one node of `place` is up."""

    def __init__(self, place: Place, dial: Dial, rng: random.Random) -> None:
        self.place = place
        self.changed = False  # whether a request was sent that changes the cluster
        self._dial = dial
        self._rng = rng
        self._now = rng.randrange(len(place.endpoints))  # random, so that clients spread over the nodes
        self._links: dict[int, Link] = {}
        self._reached = False
        self._refused: tuple[float, float] | None = None  # loop times when all endpoints refused: first, last
        self._warned_s = -math.inf  # the loop time when the user was last told that a request waits
        self._lock = asyncio.Lock()
        self._watch = Watch(self._other) if len(place.endpoints) > 1 else None

    @property
    def endpoint(self) -> Endpoint:
        """The one that requests go to now."""
        return self.place.endpoints[self._now]

    def caller(self) -> EntryNode:
        """Sends each request once, for code that repeats requests itself."""
        return _EntryNode(self)

    async def connect(self, timeout_s: float) -> None:
        """Reach one node, so that a wrong WHERE is reported before any work. Raises Unavailable."""
        await self._link(asyncio.get_running_loop().time() + timeout_s)

    async def call[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, body: Buffer = b"", actor: Actor | None = None
    ) -> A:
        """Send a request until it gets a response (rules 1 and 2)."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + timeout_s
        again = method.may_repeat(request)
        longest_s = ATTEMPT_S + getattr(request, "wait_s", 0.0) if again else math.inf
        attempts = Attempts(method.name, lambda: end_s - loop.time(), changes=method.changes, rng=self._rng)
        async for left_s in attempts:
            try:
                return await self._call_once(method, request, min(left_s, longest_s), end_s, body, actor)
            except IdunnoError as error:
                attempts.failed(error, passes=again and self._reached and may_pass(error))
                self.log_waiting(error, attempts.waited_s)
        raise attempts.late()

    async def _call_once[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, timeout_s: float, end_s: float, body: Buffer, actor: Actor | None
    ) -> A:
        """Send a request to one live node, and switch nodes if it fails. Connecting may take until
        `end_s`, in loop time."""
        index = self._now
        try:
            index, link = await self._link(end_s)
            self.changed = self.changed or method.changes
            with self.watched(link):
                return await link.call(method, request, timeout_s=timeout_s, body=body, actor=actor)
        except IdunnoError as error:
            if may_pass(error):
                self._leave(index)
            raise

    def open[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, actor: Actor | None = None
    ) -> _SessionStream[A]:
        return _SessionStream(self, method, request, timeout_s, actor)

    def watched(self, link: Link) -> contextlib.AbstractContextManager[None]:
        """Watch the node of `link`. Enter this for as long as a request waits on `link`."""
        return contextlib.nullcontext() if self._watch is None else self._watch.over(link)

    async def close(self) -> None:
        if self._watch is not None:
            await self._watch.close()
        links, self._links = list(self._links.values()), {}
        for link in links:
            await link.close()

    def log_waiting(self, error: IdunnoError, waited_s: float) -> None:
        """Tell the user why a request waits, if it has waited for long (rule 6)."""
        now_s = asyncio.get_running_loop().time()
        if waited_s >= WAITS_S and now_s - self._warned_s >= WARN_AGAIN_S:
            self._warned_s = now_s
            log.warning("waiting for the cluster: %s", error)

    def _leave(self, index: int) -> None:
        """Go to the next endpoint. The old link stays open for streams that still use it."""
        if index == self._now:
            self._now = (self._now + 1) % len(self.place.endpoints)

    async def _link(self, end_s: float) -> tuple[int, Link]:
        """The index of an endpoint, and a live connection to it.

        Raises Unavailable if no endpoint connects before `end_s`.
        """
        link = self._links.get(self._now)
        if link is not None and not link.closed:
            return self._now, link
        try:
            async with asyncio.timeout_at(end_s), self._lock:
                return await self._open_endpoint()
        except TimeoutError:
            raise Unavailable(f"{self.place.where}: no node was reached in time: {self.place.next_step}") from None

    async def _open_endpoint(self) -> tuple[int, Link]:
        link = self._links.get(self._now)  # another request may have opened it while this one waited for the lock
        if link is not None and not link.closed:
            return self._now, link
        count = len(self.place.endpoints)
        errors: list[IdunnoError] = []
        opened = await self._first_open([(self._now + step) % count for step in range(count)], errors)
        if opened is not None:
            self._now = opened[0]
            self._reached, self._refused = True, None
            return opened
        refused = all(isinstance(error.__cause__, (ConnectionRefusedError, FileNotFoundError)) for error in errors)
        # Any other error says more than silence does.
        last = next((error for error in errors if not isinstance(error, (Unavailable, Unconfirmed))), errors[-1])
        absent_s = self._note_absence(refused)
        if not isinstance(last, (Unavailable, Unconfirmed)):
            raise last
        tried = "its node does not respond" if count == 1 else f"none of its {count} nodes responds"
        if absent_s >= PATIENCE_S:
            tried += f" for {absent_s:.0f} s"
            raise AllNodesDown(f"{self.place.where}: {tried} ({last}): {self.place.next_step}")
        raise Unavailable(f"{self.place.where}: {tried} ({last}): {self.place.next_step}")

    async def _first_open(self, endpoints: Sequence[int], errors: list[IdunnoError]) -> tuple[int, Link] | None:
        """The first of these endpoints that connects. They are tried in this order, but a slow one
        does not hold up the next. If none connects, returns None, and `errors` holds the reason of
        each."""
        waiting = list(endpoints)
        trying: dict[asyncio.Future[Link], int] = {}
        try:
            while waiting or trying:
                if waiting:
                    index = waiting.pop(0)
                    link = self._links.get(index)
                    if link is not None and not link.closed:
                        return index, link
                    trying[asyncio.ensure_future(self._dial(self.place.endpoints[index], CONNECT_TIMEOUT_S))] = index
                await asyncio.wait(
                    trying, timeout=NEXT_ENDPOINT_S if waiting else None, return_when=asyncio.FIRST_COMPLETED
                )
                for task in [task for task in trying if task.done()]:
                    index = trying.pop(task)
                    try:
                        self._links[index] = task.result()
                    except IdunnoError as error:
                        errors.append(error)
                    else:
                        return index, self._links[index]
            return None
        finally:
            for task in trying:
                task.cancel()
            for late in await asyncio.gather(*trying, return_exceptions=True):
                if not isinstance(late, BaseException):  # it opened at the same moment
                    await late.close()

    async def _other(self, than: Link) -> Caller:
        """A connection to a node other than that of `than`."""
        async with self._lock:
            endpoints = [index for index in range(len(self.place.endpoints)) if self._links.get(index) is not than]
            errors: list[IdunnoError] = []
            opened = await self._first_open(endpoints, errors)
        if opened is None:
            raise errors[-1]
        return opened[1]

    def _note_absence(self, refused: bool) -> float:
        """Note the result of a round. Returns for how many seconds all endpoints have refused
        us."""
        now_s = asyncio.get_running_loop().time()
        if not refused:
            self._refused = None
            return 0.0
        since_s, last_s = self._refused or (now_s, now_s)
        if now_s - last_s > ABSENCE_GAP_S:
            since_s = now_s
        self._refused = since_s, now_s
        return now_s - since_s


class _EntryNode:
    """Any live node: each request is sent once."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.open = session.open

    async def call[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, *, timeout_s: float, body: Buffer = b"", actor: Actor | None = None
    ) -> A:
        end_s = asyncio.get_running_loop().time() + timeout_s
        return await self._session._call_once(method, request, timeout_s, end_s, body, actor)


class _SessionStream[A: msgspec.Struct]:
    """A stream that gets its connection when it is entered."""

    def __init__[Q: msgspec.Struct](
        self, session: Session, method: Method[Q, A], request: Q, timeout_s: float, actor: Actor | None
    ) -> None:
        self._session = session
        self._open: Callable[[Link], Stream[A]] = lambda link: link.open(
            method, request, timeout_s=timeout_s, actor=actor
        )
        self._read_only = not method.changes
        self._timeout_s = timeout_s
        self._inner: Stream[A] | None = None
        self._index = -1  # the endpoint that the stream uses
        self._watched = contextlib.ExitStack()

    async def __aenter__(self) -> Stream[A]:
        self._index, link = await self._session._link(asyncio.get_running_loop().time() + self._timeout_s)
        self._session.changed = self._session.changed or not self._read_only
        self._inner = self._open(link)
        with contextlib.ExitStack() as watched:
            watched.enter_context(self._session.watched(link))
            entered = await self._inner.__aenter__()
            self._watched = watched.pop_all()
        return entered

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._inner is not None, "left before it was entered"
        self._watched.close()
        if isinstance(error, (Unavailable, Unconfirmed, Exhausted)):
            self._session._leave(self._index)  # a repeated stream gets another node
        await self._inner.__aexit__(kind, error, trace)
