# Bundles: concurrent requests that differ only in the numbers of their one row. They are routed,
# queued and counted once, as a single request.
#
# Rule 1: the first request, the *leader*, takes the ordinary path until it is submitted. The others
#         have the same head, and the same bytes around the row, so that all that was decided for it
#         holds for them. They join within the same iteration of the loop.
# Rule 2: a response is the one that the leader's protocol writes, with other values.
# Rule 3: a bundle only ever succeeds or times out as a whole. After any other error, a crash or a
#         note, its requests take the ordinary path, with their deadline and failed attempts.
# Rule 4: only for quick models whose requests may share a call, and only for connections with
#         nothing else in flight. So nobody waits long for the others, or gains a turn.
from __future__ import annotations

import asyncio
import re
import struct
from copy import copy
from typing import TYPE_CHECKING, Any, Final

import msgspec

from idunno.base.errors import DeadlineExceeded, IdunnoError
from idunno.features.accuracy.core.segments import Entry
from idunno.features.tracing.core.propagation import TRACE_HEADERS
from idunno.gateway.http.encodings import COMPRESSED_BYTES_MIN
from idunno.gateway.http.request import JSON, Request, Siblings
from idunno.gateway.inference.core.packing import STRUCT_CODES, Packer
from idunno.gateway.inference.core.request import Outputs, PackedRows, Tensor
from idunno.gateway.inference.service import CROWDING, ClientRequest
from idunno.gateway.protocols.common.notes import set_note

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
_VALUE: Final = b'"\\u0000"'
"""Stands for a row's value while the leader's response is recorded."""
_DATA: Final = re.compile(rb'(?<="data":)\[[^\]]*\]')
"""Within a JSON string, the second quote would be escaped."""
_encode_lines: Final = msgspec.json.Encoder().encode_lines


class _Input(msgspec.Struct, gc=False):
    data: msgspec.Raw


class _TensorRequest(msgspec.Struct, gc=False):
    inputs: tuple[_Input]


class _Output(msgspec.Struct, gc=False):
    name: str


class _TensorResponse(msgspec.Struct, gc=False):
    outputs: list[_Output]


_decode_request: Final = msgspec.json.Decoder(_TensorRequest).decode
_decode_response: Final = msgspec.json.Decoder(_TensorResponse).decode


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
    if not SPECIAL_HEADERS.isdisjoint(request.headers) or request.headers.get(b"accept", JSON) not in _ACCEPTS_JSON:
        return False
    row = request.body if leader.values else _tensor_data(request.body)
    if not row or request.body.count(row) != 1 or packer.pack_row(row) != content.inputs[0]:
        return False
    before, _, after = request.body.partition(row)
    bundle = Bundle(leader, content, request.siblings, packer, before, after)
    request.siblings.handler = bundle.join
    asyncio.get_running_loop().call_soon(bundle.close)
    return True


def _tensor_data(body: bytes) -> bytes:
    """The values of the only input in a request of the Open Inference Protocol, or nothing."""
    try:
        return bytes(_decode_request(body).inputs[0].data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return b""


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
            self.content = msgspec.structs.replace(self._first, inputs=(b"".join(self._rows),), rows=self.count)
            self.service.submit(self)

    def done(self, outputs: Outputs) -> None:
        bodies = None if outputs.note else _responses(self._leader, outputs, self.count)
        if bodies is None:
            self._run_each()
            return
        service, endpoint, trip, requests = self.service, self.endpoint, self.trip, self._requests
        history, now, model, version = service.history, service.clock(), self.model, outputs.version
        numbers = range(history.number + 1, history.number + 1 + self.count)
        history.number, header, user = numbers[-1], history.header, requests[0].user
        for request in requests if self._leader.note else ():
            set_note(request, self._leader.note)
        for number, request, body in zip(numbers, requests, bodies, strict=True):
            request.id_header = header % number
            request.connection.respond(request, 200, body, JSON, b"")
        if endpoint.route.is_tracked:
            self._keep_each(numbers, outputs)
        # The requests were read one after the other, so the middle one has their mean latency.
        endpoint.stats.add(self.count, requests[self.count // 2].began, now, trip, self.count)
        endpoint.breaker.record_success()
        endpoint.crowding, endpoint.last_trip, written = CROWDING, trip, service.clock()
        history.succeeded.extend([
            (number, model, version, user or one.connection.client, 200, "", 1, one.began, one.began, trip, now, written, number)
            for number, one in zip(numbers, requests, strict=True)
        ])  # fmt: skip

    def failed(self, error: IdunnoError) -> None:
        if isinstance(error, DeadlineExceeded):
            for prediction in self._unbundle():
                prediction.finished = True
                prediction.failed(error)
        else:
            self._run_each()

    refuse = failed

    def _keep_each(self, numbers: range, outputs: Outputs) -> None:
        version, values, tensors = outputs.version, outputs.values, outputs.tensors
        entries: list[Entry] = (
            [(number, version, False, (value,), ()) for number, value in zip(numbers, values, strict=True)]
            if values
            else [(number, version, False, (), _row(tensors, at)) for at, number in enumerate(numbers)]
        )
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
                one.request, one.content = request, msgspec.structs.replace(self._first, inputs=(row,))
                one.client, one.caller = request.connection, request.user or request.connection.client
                one.began, one.started = request.began, max(request.began, one.started)
                one.trip, one.failed_attempts = self.trip, self.failed_attempts
                predictions.append(one)
        return predictions


class _Recorder(Request):
    """Keeps the body of a plain response instead of sending it."""

    __slots__ = ()

    def respond(self, body: bytes, status: int = 200, kind: bytes = JSON, headers: bytes = b"") -> None:
        self.body = body if (status, kind, headers) == (200, JSON, b"") else b""


def _responses(leader: HttpPrediction, outputs: Outputs, count: int) -> list[bytes] | None:
    """The body for each of the `count` rows. None: they differ in more than their values."""
    if leader.values:
        parts = _record(leader, Outputs(outputs.version, (_VALUE,), (), leader.note)).split(_VALUE)
        return (
            [value.join(parts) for value in outputs.values] if (len(parts), len(outputs.values)) == (2, count) else None
        )
    if not all(one.type in STRUCT_CODES and one.shape[0] == count and one.data for one in outputs.tensors):
        return None
    body = _record(leader, Outputs(outputs.version, (), _row(outputs.tensors, 0), leader.note))
    if not body or (len(body) >= COMPRESSED_BYTES_MIN and b"accept-encoding" in leader.request.headers):
        return None
    by_name = {one.name: one for one in outputs.tensors}
    wanted = [by_name[one.name] for one in _decode_response(body).outputs if one.name in by_name]
    template, places = _DATA.subn(b"%b", body.replace(b"%", b"%%"))
    if places != len(wanted):
        return None
    return list(map(template.__mod__, zip(*(_json_rows(one, count) for one in wanted), strict=True)))


def _row(tensors: tuple[Tensor, ...], at: int) -> tuple[Tensor, ...]:
    row = []
    for one in tensors:
        size = len(one.data) // one.shape[0]
        row.append(Tensor(one.name, one.type, (1, *one.shape[1:]), one.data[at * size : (at + 1) * size]))
    return tuple(row)


def _record(leader: HttpPrediction, outputs: Outputs) -> bytes:
    """The body that the leader would get for these outputs. Empty: it is not plain JSON."""
    request = leader.request
    recorder = leader.request = _Recorder(request.connection)
    try:
        leader.write(outputs)
    finally:
        leader.request = request
    return recorder.body


def _json_rows(tensor: Tensor, count: int) -> list[bytes]:
    code = STRUCT_CODES[tensor.type]
    width = len(tensor.data) // count // struct.calcsize(f"<{code}")
    rows: list[Any] = list(struct.iter_unpack(f"<{width}{code}", tensor.data))
    return _encode_lines(rows).splitlines()
