# The most recent requests at this gateway, and where their time went.
#
# Rule 1: a request costs one tuple. Strings and stages are built when the history is read.
# Rule 2: failed and traced requests have their own buffers, because a busy gateway serves
#         KEPT_MAX others within a few milliseconds.
# Rule 3: of a request's content, only its method and path are kept here.
from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec

from idunno.features.dashboard.core.request_filter import RequestFilter
from idunno.gateway.inference.core.request import RoundTrip

KEPT_MAX: Final = 1_000
"""The number of requests in each buffer: successful, failed and traced."""
ERROR_CHARACTERS_MAX: Final = 300
PATH_BYTES_MAX: Final = 200

type Target = tuple[str, bytes]
"""A request's method, and its path without the query."""
NO_TARGET: Final[Target] = "", b""


class Stages(msgspec.Struct, frozen=True):
    """Seconds, in this order. Together they are the time of the request."""

    read: float
    """From the request's first byte until its rows were ready to be queued."""
    wait: float
    """In the queue."""
    way: float
    """In transit to the process and back, with waits at another node or behind a job's chunk."""
    compute: float
    """In the model, for the entire batch."""
    answer: float
    """From the process's response until the client's response was sent."""


class PastRequest(msgspec.Struct, frozen=True, kw_only=True):
    request: str
    """Its id, as in the response's X-Request-Id header."""
    number: int
    """A sequence number that grows with each finished request, also across gateway restarts."""
    at: float
    """When it began, in seconds since 1970."""
    model: str
    version: int
    client: str
    """The user of its key, or else its address."""
    node: str
    """The node that received it."""
    worker: str
    """The node whose process had it; "" if none had, as for a cache hit."""
    status: int
    error: str
    rows: int
    seconds: float
    stages: Stages
    traceparent: str
    """The caller's trace context, if a valid one came (features/tracing/core/propagation.py)."""
    method: str = ""
    path: str = ""
    """These two are known for a web app's requests, and for others that failed over HTTP."""


type Entry = tuple[int, str, int, str, int, str, int, float, float, RoundTrip | None, float, float, int, Target]
"""Number, model, version, client, status, error, rows; when it began and was queued; its trip; when
its outcome was known, and when that was written; the number in its id; its target."""


class History:
    """`clock`: the entries' clock. `salt` makes this gateway's ids differ from those of others."""

    def __init__(self, clock: Callable[[], float], wall_time: Callable[[], float], salt: int) -> None:
        self._clock, self._wall_time = clock, wall_time
        # No gateway ends a request each microsecond, so the next one begins above these numbers.
        self.number = int(wall_time() * 1e6)
        self.prefix = f"{salt & 0xFFFFFFFF:08x}"
        self._id_format = self.prefix.encode() + b"%x"
        self.header = b"x-request-id: %b\r\n" % self._id_format  # with a placeholder for the number
        self.succeeded: deque[Entry] = deque(maxlen=KEPT_MAX)
        self.failed: deque[Entry] = deque(maxlen=KEPT_MAX)
        self._traced: deque[tuple[Entry, str]] = deque(maxlen=KEPT_MAX)

    def next_number(self) -> int:
        self.number += 1
        return self.number

    def request_id(self, number: int) -> str:
        return (self._id_format % number).decode()

    def trace(self, entry: Entry, traceparent: str) -> None:
        self._traced.append((entry, traceparent))

    def last(
        self,
        node: str,
        *,
        after: int = 0,
        limit: int = KEPT_MAX,
        only_traced: bool = False,
        wanted: RequestFilter | None = None,
    ) -> list[PastRequest]:
        """Newest first. `after`: the greatest number that the caller knows."""
        parents = {entry[0]: parent for entry, parent in self._traced}
        entries = [entry for entry, _ in self._traced]
        if not only_traced:
            entries += [*self.succeeded, *self.failed]
        if wanted is not None:
            entries = [entry for entry in entries if wanted.takes(entry[1], entry[3], entry[4])]
        new = {entry[0]: entry for entry in entries if entry[0] > after}
        to_wall_s = self._wall_time() - self._clock()
        numbers = sorted(new, reverse=True)[:limit]
        return [self._to_past_request(new[number], node, to_wall_s, parents.get(number, "")) for number in numbers]

    def _to_past_request(self, entry: Entry, node: str, to_wall_s: float, traceparent: str) -> PastRequest:
        number, model, version, client, status, error, rows = entry[:7]
        began, queued, trip, finished, written, id_number, (method, path) = entry[7:]
        sent = returned = finished
        if trip is not None:
            sent = max(trip.sent, queued)  # it may have joined an equal request
            returned = min(trip.returned or finished, finished)
        compute_s = min(trip.compute_s, returned - sent) if trip is not None else 0.0
        return PastRequest(
            request=self.request_id(id_number),
            number=number,
            at=began + to_wall_s,
            model=model,
            version=version,
            client=client,
            node=node,
            worker="" if trip is None else node if trip.worker is None else trip.worker,
            status=status,
            error=error,
            rows=rows,
            seconds=written - began,
            stages=Stages(queued - began, sent - queued, returned - sent - compute_s, compute_s, written - returned),
            traceparent=traceparent,
            method=method,
            path=path.decode(errors="replace"),
        )
