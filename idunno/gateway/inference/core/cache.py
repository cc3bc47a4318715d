# The response cache.
#
# Rule 1: a request specifies how old its response may be. Only such requests are served from the
#         cache, and only their responses are cached.
# Rule 2: concurrent equal requests are merged into one, which ends when the last client has left.
# Rule 3: an entry belongs to one version of a model: a new version starts with an empty cache.
#         A version with a network has none.
from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, NamedTuple

from idunno.base.errors import DeadlineExceeded, IdunnoError
from idunno.gateway.inference.core.request import Backend, InferenceRequest, ModelRoute, Outputs, digest

BYTES_MAX: Final = 64 * 1024 * 1024
ENTRY_BYTES_MAX: Final = BYTES_MAX // 16
OVERHEAD_BYTES: Final = 500
"""The memory that an entry takes in addition to its values."""
_max_age: Final = re.compile(rb"(?:^|[,\s])max-age=(\d{1,9})(?:$|[,\s])", re.IGNORECASE).search


def max_age(header: bytes) -> int:
    """The max-age of a request's Cache-Control header; 0 if it accepts no cached response."""
    found = _max_age(header)
    return 0 if found is None or b"no-" in header.lower() else int(found[1])


class _Entry(NamedTuple):
    outputs: Outputs
    started: float
    size: int


class _MergedRequest(InferenceRequest):
    """Equal requests, sent as one."""

    __slots__ = ("_cache", "key", "members", "started")

    def __init__(self, cache: Cache, key: bytes, first: InferenceRequest, now: float) -> None:
        super().__init__(first.model, first.content, client=first.client, deadline=first.deadline)
        self.version, self.values, self.has_own_deadline = first.version, first.values, first.has_own_deadline
        self._cache, self.key, self.members, self.started = cache, key, [first], now

    def on_postponed(self, since: float, until: float) -> None:
        for member in self.members:
            member.postpone(since, until)

    def done(self, outputs: Outputs) -> None:
        self._cache.on_done(self, outputs)

    def failed(self, error: IdunnoError) -> None:
        self._cache.on_failed(self, error)


class Cache:
    """`clock`: the loop's time."""

    def __init__(self, backend: Backend, clock: Callable[[], float]) -> None:
        self._backend, self._clock = backend, clock
        self._entries: OrderedDict[bytes, _Entry] = OrderedDict()  # least recently used first
        self._size = 0
        self._in_flight: dict[bytes, _MergedRequest] = {}

    def submit(self, request: InferenceRequest, version: int, max_age_s: float) -> None:
        """`version`: the one that serves."""
        route = self._backend.routes.get(request.model)
        route = route and (route.of(version) or route)
        if route is not None and (route.has_network or route.may_vary):
            self._backend.submit(request)
            return
        key, now = digest(request, version), self._clock()
        entry = self._entries.get(key)
        if entry is not None and now - entry.started <= max_age_s:
            self._entries.move_to_end(key)
            request.finished = True
            request.done(entry.outputs)
            return
        merged = self._in_flight.get(key)
        if merged is not None and merged.deadline <= request.deadline and not _may_outlast(merged, request, route):
            merged.members.append(request)
            return
        merged = self._in_flight[key] = _MergedRequest(self, key, request, now)
        self._backend.submit(merged)

    def cancel(self, request: InferenceRequest) -> None:
        """The client left. Its request may have bypassed the cache."""
        self._backend.cancel(request)
        request.finished = True
        for merged in [one for one in self._in_flight.values() if request in one.members]:
            if all(member.finished for member in merged.members):
                self._forget(merged)
                self._backend.cancel(merged)

    def on_done(self, merged: _MergedRequest, outputs: Outputs) -> None:
        self._forget(merged)
        self._store(merged, outputs)
        for member in merged.members:
            if not member.finished:
                member.finished, member.trip = True, merged.trip
                member.done(outputs)

    def on_failed(self, merged: _MergedRequest, error: IdunnoError) -> None:
        """Errors are not cached. A member that has time left is submitted again."""
        self._forget(merged)
        now = self._clock()
        for member in merged.members:
            if member.finished:
                continue
            if isinstance(error, DeadlineExceeded) and member.deadline > max(now, merged.deadline):
                self._backend.submit(member)
            else:
                member.finished, member.trip = True, merged.trip
                member.failed_attempts = merged.failed_attempts
                member.failed(error)

    # -- inside ------------------------------------------------------------------------------------

    def _forget(self, merged: _MergedRequest) -> None:
        if self._in_flight.get(merged.key) is merged:
            del self._in_flight[merged.key]

    def _store(self, merged: _MergedRequest, outputs: Outputs) -> None:
        size = OVERHEAD_BYTES + outputs.size
        if size > ENTRY_BYTES_MAX:
            return
        # A new version may have served it.
        key = digest(merged, outputs.version)
        before = self._entries.pop(key, None)
        self._size += size - (before.size if before is not None else 0)
        self._entries[key] = _Entry(outputs.without_wait(), merged.started, size)
        while self._size > BYTES_MAX:
            _, oldest = self._entries.popitem(last=False)
            self._size -= oldest.size


def _may_outlast(merged: _MergedRequest, request: InferenceRequest, route: ModelRoute | None) -> bool:
    """Whether a wake could postpone the one beyond the deadline of the other."""
    return request.has_own_deadline and not merged.has_own_deadline and route is not None and route.wake_s > 0
