# Bundles: concurrent requests that differ only in the numbers of their one row. They are routed,
# queued and counted once, as a single request.
#
# Rule 1: the first request, the *leader*, takes the ordinary path until it is submitted. The others
#         have the same head, and the same bytes around the row, so that all that was decided for it
#         holds for them. They join within the same iteration of the loop.
# Rule 2: the leader's protocol finds the row in a body, and encodes the responses of all rows.
# Rule 3: a bundle only ever succeeds or times out as a whole. After any other error, a crash or a
#         note, its requests take the ordinary path, with their deadline and failed attempts.
# Rule 4: only for quick models whose requests may share a call, and only for connections with
#         nothing else in flight. So nobody waits long for the others, or gains a turn.
from __future__ import annotations

import asyncio
from copy import copy
from typing import TYPE_CHECKING, Final

import msgspec

from idunno.base.errors import DeadlineExceeded, IdunnoError
from idunno.features.accuracy.core.segments import Entry
from idunno.features.tracing.core.propagation import TRACE_HEADERS
from idunno.gateway.http.request import JSON, Request, Siblings
from idunno.gateway.inference.core.history import NO_TARGET
from idunno.gateway.inference.core.packing import Packer
from idunno.gateway.inference.core.request import Outputs, PackedRows
from idunno.gateway.inference.service import CROWDING, ClientRequest

if TYPE_CHECKING:
    from idunno.gateway.protocols.common.predictions import HttpPrediction

REQUESTS_MAX: Final = 64
"""A full bundle leaves at once. Smaller ones cost more in round trips than they gain in overlap."""
QUICK_S: Final = 0.002
"""The longest that the model's last batch may have taken."""
PAUSE_S: Final = 1.0
"""How long a model gets no bundle after one whose requests had to run again."""
SPECIAL_HEADERS: Final = frozenset(
    (b"cache-control", b"content-encoding", b"inference-header-content-length", *TRACE_HEADERS)
)
"""They change how the body is read, or what is done for each request."""
_ACCEPTS_JSON: Final = (b"*/*", JSON)


def open_bundle(leader: HttpPrediction) -> bool:
    """Make this request the leader of a bundle, if it can be one. Then the bundle submits it."""
    endpoint, request, content = leader.endpoint, leader.request, leader.content
    signature, packer, trip = endpoint.route.signature, endpoint.packer, endpoint.last_trip
    if request.siblings is None or request.siblings.handler is not None or leader.started < endpoint.unbundled_until:
        return False
    if packer is None or trip is None or trip.compute_s > QUICK_S or not isinstance(content, PackedRows):
        return False
    if signature is None or not (signature.batching.is_batched and signature.batching.merged) or content.rows > 1:
        return False
    if endpoint.route.has_volume:  # rule 3 would repeat its writes
        return False
    if not SPECIAL_HEADERS.isdisjoint(request.headers) or request.headers.get(b"accept", JSON) not in _ACCEPTS_JSON:
        return False
    row = leader.row_text()
    if not row or request.body.count(row) != 1 or packer.pack_row(row) != content.inputs[0]:
        return False
    before, _, after = request.body.partition(row)
    bundle = Bundle(leader, content, request.siblings, packer, before, after)
    request.siblings.handler = bundle.join
    asyncio.get_running_loop().call_soon(bundle.close)
    return True


class Bundle(ClientRequest):
    """`before`, `after`: the bytes of each body around its row."""

    __slots__ = ("_after", "_before", "_first", "_leader", "_packer", "_requests", "_rows", "_siblings", "count")

    def __init__(
        self, leader: HttpPrediction, first: PackedRows, siblings: Siblings, packer: Packer, before: bytes, after: bytes
    ) -> None:
        super().__init__(
            leader.service, leader.endpoint, first, object(), "", leader.began, "", leader.version, leader.values
        )
        self.deadline, self._leader, self._first, self._packer = leader.deadline, leader, first, packer
        self.has_own_deadline = leader.has_own_deadline
        self._siblings: Siblings | None = siblings  # None: it is closed
        self._before, self._after = before, after
        self._requests, self._rows = [leader.request], [first.inputs[0]]

    def join(self, request: Request) -> None:
        """The handler of the leader's siblings."""
        body, before, after = request.body, self._before, self._after
        fits = body.startswith(before) and body.endswith(after)
        if fits and (row := self._packer.pack_row(body[len(before) : len(body) - len(after)])):
            self._requests.append(request)
            self._rows.append(row)
            if len(self._rows) == REQUESTS_MAX:
                self.close()
        else:
            assert request.handler is not None
            request.handler(request)

    def close(self) -> None:
        if self._siblings is None:
            return
        self._siblings.handler, self._siblings, self.count = None, None, len(self._rows)
        if self.count == 1:
            self._submit(self._leader)
        else:
            if (key := self._leader.request.key) is not None:
                key.add_bundled(self.count - 1, is_rated=bool(self._leader.request.user))
            self.content = msgspec.structs.replace(self._first, inputs=(b"".join(self._rows),), rows=self.count)
            self.service.submit(self)

    def on_postponed(self, since: float, until: float) -> None:
        super().on_postponed(since, until)
        self._leader.postpone(since, until)

    def done(self, outputs: Outputs) -> None:
        bodies = [] if outputs.note else self._leader.encode_rows(outputs)
        if len(bodies) != self.count:
            self._run_each()
            return
        service, endpoint, trip, requests = self.service, self.endpoint, self.trip, self._requests
        history, now, model, version = service.history, service.clock(), self.model, outputs.version
        numbers = range(history.number + 1, history.number + 1 + self.count)
        history.number, header, user = numbers[-1], history.header, requests[0].user
        for request in requests if self._leader.note else ():
            request.set_note(self._leader.note)
        for number, request, body in zip(numbers, requests, bodies, strict=True):
            request.id_header = header % number
            request.connection.respond(request, 200, body, JSON, b"")
        if endpoint.route.is_tracked:
            self._keep_each(numbers, outputs)
        # The requests were read one after the other, so the middle one has their mean latency.
        endpoint.stats.add(self.count, requests[self.count // 2].began, now, trip, self.count)
        endpoint.breaker.record_success()
        service.health.succeeded(self, version, now - self.started)
        endpoint.crowding, endpoint.last_trip, written = CROWDING, trip, service.clock()
        history.succeeded.extend([
            (
                number, model, version, user or one.connection.client, 200, "", 1,
                one.began, one.began, trip, now, written, number, NO_TARGET,
            )
            for number, one in zip(numbers, requests, strict=True)
        ])  # fmt: skip

    def failed(self, error: IdunnoError) -> None:
        if isinstance(error, DeadlineExceeded):
            for prediction in self._unbundle():
                prediction.finished = True
                prediction.failed(error)
        else:
            self._run_each()

    refuse = turn_away = failed

    def _keep_each(self, numbers: range, outputs: Outputs) -> None:
        version, values, tensors = outputs.version, outputs.values, outputs.tensors
        entries: list[Entry] = [
            (number, version, False, values[at : at + 1], tuple(tensor.row(at) for tensor in tensors))
            for at, number in enumerate(numbers)
        ]
        self.service.kept.add(self.model, entries, sum(map(len, values)) + sum(len(one.data) for one in tensors))

    def _run_each(self) -> None:
        self.endpoint.unbundled_until = self.service.clock() + PAUSE_S
        for prediction in self._unbundle():
            self._submit(prediction)

    def _submit(self, prediction: HttpPrediction) -> None:
        if not prediction.request.is_over:
            prediction.request.siblings = None
            prediction.request.handle(lambda _: prediction.submit())

    def _unbundle(self) -> list[HttpPrediction]:
        """An ordinary prediction for each client that still waits."""
        predictions = []
        for request, row in zip(self._requests, self._rows, strict=True):
            if not request.is_over:
                one, request.user = copy(self._leader), self._leader.request.user
                request.key, request.rights = one.request.key, one.request.rights
                one.request, one.content = request, msgspec.structs.replace(self._first, inputs=(row,))
                one.client, one.caller = request.connection, request.user or request.connection.client
                one.began, one.started = request.began, max(request.began, one.started)
                one.trip, one.failed_attempts = self.trip, self.failed_attempts
                predictions.append(one)
        return predictions
