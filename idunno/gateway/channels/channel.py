# The channels to a process that holds a model. A channel sends a batch of requests as one message,
# and delivers each request's part of the response.
#
# Rule 1: a channel has at most one batch in flight. The next one is sent before the outputs of the
#         last are delivered. Steps of web requests pass beside it (web_steps.py).
# Rule 2: a process is not trusted: a response that does not match its batch fails the requests, not
#         the gateway.
# Rule 3: the requests of a stuck batch are retried elsewhere. The first response counts, and the
#         end of the stuck process fails none of them.
from __future__ import annotations

import asyncio
import logging
import math
import random
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from operator import attrgetter
from typing import Final, Protocol

import msgspec

from idunno.base.causes.cause import NO_CAUSE, Cause
from idunno.base.errors import (
    Conflict,
    DeadlineExceeded,
    DecodeError,
    DiskFailed,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    ModelFailed,
    TooLarge,
    from_code,
    received,
)
from idunno.base.safe_logs import kind_of
from idunno.gateway.channels.links import DATA_BYTES_MAX, HEAD_BYTES_MAX
from idunno.gateway.channels.web_steps import WebSteps
from idunno.gateway.control.messages import Predict, Predicted
from idunno.gateway.inference.core.affinity import ProcessSlots
from idunno.gateway.inference.core.packing import ITEM_BYTES
from idunno.gateway.inference.core.queue import Subqueue
from idunno.gateway.inference.core.request import (
    Body,
    Chunk,
    InferenceRequest,
    Outputs,
    PartialOutputs,
    Pin,
    Relayed,
    RoundTrip,
    StreamStep,
    Tensor,
)
from idunno.gateway.inference.core.routing import LatencyTracker, PeakLatency
from idunno.gateway.inference.core.web_calls import WebResponse
from idunno.ipc.inference import (
    BatchRequest,
    BatchResponse,
    BodyRequest,
    Cost,
    Hurry,
    Offer,
    Output,
    RowsRequest,
    StreamRequest,
    TunnelFrame,
    WebEvent,
    WebStep,
    decode_response,
    encode,
)
from idunno.ipc.packets import Bytes, Ended, Packets, close_all

log = logging.getLogger("idunno.gateway")

PROCESS_ERROR_CODES: Final = frozenset(
    cls.code
    for cls in (InvalidArgument, DecodeError, ModelFailed, TooLarge, DeadlineExceeded, DiskFailed, Conflict, Exhausted)
)
"""The errors with which a process may refuse a request."""
LIST_TYPES: Final = ("text", "json")
_DEADLINE, _FILE = attrgetter("deadline"), attrgetter("content.content")
_INPUTS, _ROWS = attrgetter("content.inputs"), attrgetter("content.rows")


type Reply = Callable[[Predicted, Sequence[Bytes]], None]


class RelayedRequest(InferenceRequest):
    """A batch from another node. Its response is returned unchanged."""

    __slots__ = ("_number", "_reply", "pin", "web_step")

    def __init__(self, predict: Predict, content: Relayed, client: Hashable, deadline: float, reply: Reply) -> None:
        super().__init__(predict.model, content, client=client, deadline=deadline, version=predict.version)
        self.values = not content.batch.tensors
        self._number, self._reply = predict.id, reply
        process = content.batch.process if isinstance(content.batch, StreamRequest) else 0
        self.pin = Pin(None, process) if process else None
        self.web_step = content.batch if type(content.batch) is WebStep else None

    def forward(self, response: bytes, data: bytes) -> None:
        self._reply(Predicted(self._number, response, process=self.trip.process if self.trip else 0), [data])

    def failed(self, error: IdunnoError) -> None:
        self._reply(Predicted.of_error(self._number, error, is_unsent=self.trip is None), ())

    def decline(self, cost: Cost) -> None:
        self.finished = True
        self._reply(Predicted(self._number, again=True, cost=cost), ())

    def on_death(self, reason: str, cause: Cause) -> None:
        """The process died. The sender knows the requests, and retries each alone."""
        self._reply(Predicted(self._number, died=True, text=reason, cause=cause), ())


class ChannelOwner(Protocol):
    """Receives a channel's events."""

    clock: Callable[[], float]
    """Finer than the loop's, which counts only milliseconds."""
    rng: random.Random
    node: str
    """The name of this node."""

    def has_volume(self, model: str) -> bool: ...
    def volume_holder(self, model: str) -> str: ...
    def on_idle(self, channel: Channel) -> None: ...
    def on_computed(self, channel: LocalChannel, response: BatchResponse) -> None: ...

    def on_round_trip(self, channel: Channel, trip: RoundTrip) -> None:
        """Records how long the model can take."""
        ...

    def on_death(
        self, channel: Channel, requests: list[InferenceRequest], unread: Sequence[InferenceRequest] = ()
    ) -> None:
        """A process died with these requests in flight. It had not begun the `unread` ones."""
        ...

    def on_retry(self, channel: Channel, requests: list[InferenceRequest]) -> None:
        """Submit these requests again. They did not cause the failure."""
        ...


class Channel:
    """A channel to a process of the model and version in `key`."""

    def __init__(self, key: tuple[str, int], owner: ChannelOwner, latency: LatencyTracker | None = None) -> None:
        self.key, self.latency = key, latency or LatencyTracker()
        self.in_flight: list[InferenceRequest] = []
        self.rows = 0  # in the last batch; a file counts as one row
        self.crash_reason, self.crash_cause = "", NO_CAUSE  # how its process last died, if known
        self.is_stuck = False
        self._is_timed = True  # else its round trip includes a load, and says nothing about the next
        self._is_retried = False  # its requests are being retried elsewhere
        self._owner = owner
        self._batch_id = owner.rng.getrandbits(48)  # differs from the ids of an earlier gateway
        self._subqueue: Subqueue | None = None
        self._trip = RoundTrip(0.0)

    def send(self, batch: list[InferenceRequest], subqueue: Subqueue | None, now: float) -> None:
        """Send the batch. The channel must be idle."""
        self.in_flight, self._subqueue = batch, subqueue
        self._batch_id += 1
        trip = self._trip = RoundTrip(self._owner.clock())
        for request in batch:
            request.trip = trip
        message, data = _batch_request(self._batch_id, batch, now)
        self.rows = sum(message.rows) if isinstance(message, RowsRequest) else len(message.sizes)
        self.latency.on_send(trip.sent)
        self._send(message, data)

    def is_overdue(self, peak: PeakLatency, now: float, allowed_s: float) -> bool:
        """`allowed_s`: how long model.toml allows a call to take."""
        waited_s = now - self._trip.sent - allowed_s
        return bool(self.in_flight) and not self.is_stuck and waited_s > self.latency.stuck_after_s(peak)

    def mark_stuck(self) -> list[InferenceRequest]:
        """Mark the batch as stuck. Returns the requests to retry; another node retries its own."""
        self.is_stuck = True
        self.latency.stuck += 1
        self._is_retried = self._may_retry(self.in_flight[0])  # a retry is sent alone
        return [one for one in self.in_flight if not one.finished] if self._is_retried else []

    def _may_retry(self, request: InferenceRequest) -> bool:
        if self._owner.has_volume(request.model):  # it has no other process
            return False
        # A stream is not opened twice, because nobody would close the slower one.
        return not request.failed_attempts and not isinstance(request.content, StreamStep | Relayed)

    def _send(self, message: BatchRequest, data: Sequence[Bytes]) -> None:
        raise NotImplementedError

    def _is_overtaken(self, requests: list[InferenceRequest]) -> bool:
        """Whether a retry was quicker. Then the process was slow, and not the model."""
        return any(one.trip is not None and one.trip is not self._trip and one.trip.returned for one in requests)

    def _clear_stuck(self) -> None:
        self.latency.stuck -= self.is_stuck
        self.is_stuck = self._is_retried = False

    def _clear_batch(self) -> list[InferenceRequest]:
        """Clear the batch in flight. Returns its requests, unless they are being retried."""
        requests, self.in_flight = self.in_flight, []
        if requests:
            self.latency.on_return(self._trip, 0)
        if self._is_retried:
            requests = []
        self._clear_stuck()
        return requests

    def _fail(self, error: IdunnoError) -> None:
        requests = self._clear_batch()
        self._owner.on_idle(self)
        for request in requests:
            finish(request, error)

    def _on_response(self, response: BatchResponse, head: bytes, data: bytes | memoryview) -> None:
        """Handle the response to the batch in flight. `head`: its encoded form."""
        requests, content = self._end_batch(response), bytes(data)
        if self.is_stuck:  # deliver first, or this process would get the retries
            self._clear_stuck()
            for request in requests:
                request.trip = self._trip
            self._deliver(requests, response, head, content)
            self._owner.on_idle(self)
        else:
            self._owner.on_idle(self)
            self._deliver(requests, response, head, content)

    def _end_batch(self, response: BatchResponse) -> list[InferenceRequest]:
        """Record its times, and return its requests."""
        requests, self.in_flight = self.in_flight, []
        self._trip.returned, self._trip.compute_s = self._owner.clock(), max(response.took_s, 0.0)
        self.latency.on_return(self._trip, self.rows if self._is_timed else 0)
        self.latency.min_s = self.latency.row_s * self.rows / max(self.rows, sum(response.rows))
        if response.web is None and not (self._is_retried and self._is_overtaken(requests)):
            self._owner.on_round_trip(self, self._trip)
        if self._subqueue is not None:  # it counts a file as one row, however many it has
            self._subqueue.sizer.took(max(1, min(self.rows, sum(response.rows))), max(response.took_s, 0.0))
        return requests

    def _deliver(self, requests: list[InferenceRequest], response: BatchResponse, head: bytes, content: bytes) -> None:
        first = requests[0]
        if isinstance(first, RelayedRequest):
            if not first.finished:
                first.finished = True
                first.forward(head, content)
            return
        if first.web_step is not None:
            finish(first, _web_outcome(response, content, self.key[1]))
            return
        try:
            outputs = _split_response(response, content, len(requests), self.key[1])
        except (ValueError, LookupError) as error:
            log.error("model response does not match its batch", extra={"model": self.key[0], "error": kind_of(error)})
            failed = ModelFailed(f"the process of model {self.key[0]} sent a response that does not match the request")
            outputs = [failed] * len(requests)
        for request, output in zip(requests, outputs, strict=True):
            finish(request, output)


class LocalChannel(Channel):
    """A direct channel to a process of this node."""

    def __init__(self, number: int, key: tuple[str, int], packets: Packets, owner: ChannelOwner) -> None:
        super().__init__(key, owner)
        self.number = number
        self._packets = packets
        self._has_responded = False  # to the last batch
        self.steps: deque[InferenceRequest] = deque()  # stream steps that wait for this process
        self.step_sent: float | None = None  # when the last request was sent, if it was a stream step
        self.queue_until = 0.0  # until then, queued requests go before steps
        self._keep_s = 0.0  # the longest that the process keeps a stream without a poll
        self._streams_until = -math.inf
        self.slots = ProcessSlots()
        self.web = WebSteps(packets, self._batch_id)
        self._last_begun: int | None = None
        self._gathering: asyncio.TimerHandle | None = None

    @property
    def has_streams(self) -> bool:
        """A process closes the streams of a lost gateway by itself, and does not report that."""
        return self._owner.clock() < self._streams_until or bool(self.web.open or self.web.in_flight)

    def held_requests(self) -> Sequence[InferenceRequest]:
        """Those whose responses wait at a gate (gated.py)."""
        return ()

    def pending_offers(self) -> list[Offer]:
        return [offer for step in (*self.in_flight, *self.steps) if (offer := step.offer) is not None]

    def fileno(self) -> int:
        return self._packets.fileno()

    def close(self) -> None:
        if self._gathering is not None:
            self._gathering.cancel()
        self.web.tunnels.on_lost()
        self.web.outbox.clear()
        self._packets.close()

    def on_readable(self) -> None:
        if seconds := self.web.gather_s():
            self._read_after(seconds)
            return
        self._read()
        # A death with unread packets resets the channel. uvloop then drops its reader, so the end
        # behind this packet would never be read.
        if self._packets.has_unread and self.fileno() >= 0:
            self._read_after(0.0)

    def _read_after(self, seconds: float) -> None:
        asyncio.get_running_loop().remove_reader(self.fileno())
        self._gathering = asyncio.get_running_loop().call_later(seconds, self._read_gathered)

    def _read_gathered(self) -> None:
        asyncio.get_running_loop().add_reader(self.fileno(), self.on_readable)
        for _ in range(len(self.web.in_flight) + 1):
            if self.fileno() < 0 or not self._read():
                break
        self.web.on_gathered()

    def _read(self) -> bool:
        """Returns whether there was a packet."""
        packet = None
        try:
            packet = self._packets.receive(HEAD_BYTES_MAX, DATA_BYTES_MAX)
            if packet is not None:
                if packet.descriptors:
                    close_all(packet.descriptors)
                response = decode_response(packet.head)
                self.crash_reason, self.crash_cause = response.died[:1000], response.died_of
                self._last_begun = response.last_begun
                if response.web is not None:
                    self._on_web_response(response, packet.head, bytes(packet.data))
                elif response.id == self._batch_id and self.in_flight:  # else it is for a gateway that has ended
                    self._has_responded = True
                    self._streams_until = self._owner.clock() + self._keep_s if response.open_streams else -math.inf
                    if response.slots is not None:
                        self.slots.on_report(response.slots, self._owner.clock())
                    self._owner.on_computed(self, response)
                    self._on_response(response, packet.head, packet.data)
        except Ended:
            self._on_end()
        except TooLarge:
            if self.in_flight:
                self._fail(TooLarge(f"the response is larger than {DATA_BYTES_MAX >> 20} MiB: send fewer rows"))
        except (DecodeError, OSError) as error:  # or its file cannot be read
            log.error("model response cannot be read", extra={"model": self.key[0], "error": kind_of(error)})
            if self.in_flight:
                self._fail(ModelFailed(f"the process of model {self.key[0]} broke the protocol"))
        return packet is not None

    def _on_end(self) -> None:
        requests = self._clear_batch()
        if self.web.is_used:
            begun, unread = self.web.clear(self._last_begun)
            self._owner.on_death(self, requests + begun, unread)
        elif self._packets.has_unread and all(request.pin is None for request in requests):
            self._owner.on_retry(self, requests)  # it was sent to a process that had died already
        else:
            self._owner.on_death(self, requests)

    def hurry(self) -> None:
        """End the wait of the poll in flight. Only a web app's process reads beside a batch."""
        if self.in_flight:
            self.web.outbox.put(encode(Hurry()), [])

    def send_web(self, step: InferenceRequest) -> None:
        try:
            self.web.send(step, RoundTrip(self._owner.clock(), process=self.number))
        except Exhausted as error:
            finish(step, error)

    def _on_web_response(self, response: BatchResponse, head: bytes, data: bytes) -> None:
        now, self.web.open = self._owner.clock(), response.open_streams
        if response.frame is not None:
            self._on_frame(response.frame, data)
        elif response.calls is not None:
            self.web.tunnels.on_report(has_tunnels=response.has_tunnels)
            self._owner.on_computed(self, msgspec.structs.replace(response, calls=self.web.with_waits(response.calls)))
        if (step := self.web.pop(response.id, now)) is not None:
            if (trip := step.trip) is not None:
                trip.returned, trip.compute_s = now, now - trip.sent
            self._on_step(step, response, head, data)

    def _on_frame(self, frame: TunnelFrame, data: bytes) -> None:
        self.web.tunnels.deliver(frame, data)

    def _on_step(self, step: InferenceRequest, response: BatchResponse, head: bytes, data: bytes) -> None:
        self._deliver([step], response, head, data)

    def _send(self, message: BatchRequest, data: Sequence[Bytes]) -> None:
        has_responded, self._has_responded, self._trip.process = self._has_responded, False, self.number
        if type(message) is StreamRequest:
            self._keep_s = max(self._keep_s, message.keep_s)
            self._streams_until = math.inf
        try:
            sent = self._packets.send(encode(message), data, reuse_file=has_responded)
        except Ended:
            return  # `on_readable` will report it
        except OSError as error:
            self._fail(ModelFailed(f"the request cannot be handed to the model: {error.strerror}"))
            return
        if not sent and self.web.is_used:
            self.web.outbox.put(encode(message), data)
        elif not sent:  # the process has not read what earlier gateways sent
            self._fail(ModelFailed(f"the process of model {self.key[0]} takes no requests now: try again"))


def finish(request: InferenceRequest, outcome: Outputs | IdunnoError) -> None:
    """Deliver the outcome, unless the request is finished."""
    if request.finished:
        return
    request.finished = True
    try:
        if isinstance(outcome, Outputs):
            request.done(outcome)
        else:
            request.failed(outcome)
    except Exception:  # one response that cannot be written must not affect the others
        log.exception("response not delivered", extra={"model": request.model})


def _batch_request(number: int, batch: list[InferenceRequest], now: float) -> tuple[BatchRequest, Sequence[Bytes]]:
    first = batch[0]
    left_s = max(map(_DEADLINE, batch)) - now
    content = first.content
    if isinstance(content, Relayed):
        return msgspec.structs.replace(content.batch, id=number, left_s=left_s), [content.data]
    tensors = not first.values
    if isinstance(content, Body):
        if isinstance(content, StreamStep):
            return msgspec.structs.replace(content.message, id=number, left_s=left_s), [content.content]
        files = list(map(_FILE, batch))
        sizes = list(map(len, files))
        return BodyRequest(number, content.kind, sizes, tensors, left_s, content.options, first.row_errors), files
    if len(batch) == 1:
        sizes = list(map(len, content.inputs))
        return RowsRequest(
            number, content.digest, [content.rows], sizes, tensors, left_s, content.options
        ), content.inputs
    columns = list(zip(*map(_INPUTS, batch), strict=True))
    sizes = [sum(map(len, column)) for column in columns]
    rows = list(map(_ROWS, batch))
    return RowsRequest(number, content.digest, rows, sizes, tensors, left_s, content.options), sum(columns, ())


def _web_outcome(response: BatchResponse, data: bytes, version: int) -> WebResponse | IdunnoError:
    for refusal in response.refused:
        return from_code(refusal.code if refusal.code in PROCESS_ERROR_CODES else ModelFailed.code, refusal.text[:1000])
    if (event := response.web) is None or (event.status < 200 and not _may_lack_status(event, data)):
        return ModelFailed("the app's process sent a response that does not match the request")
    return WebResponse(
        version,
        status=event.status,
        headers=event.headers,
        body=data,
        is_last=event.is_last,
        waiting=event.waiting,
        app_s=response.app_s,
    )


def _may_lack_status(event: WebEvent, data: bytes) -> bool:
    """Whether it is valid without a final status: it is empty, or accepts a WebSocket."""
    return not data and event.status == (101 if event.is_last else 0)


def _split_response(response: BatchResponse, data: bytes, count: int, version: int) -> list[Outputs | IdunnoError]:
    """The outcome of each of `count` requests. Raises ValueError, LookupError on a mismatch."""
    rows = response.rows
    if len(rows) != count:
        raise ValueError(f"{len(rows)} requests got a response, not {count}")
    outcomes: list[Outputs | IdunnoError] = []
    first, row_errors = 0, b""
    if response.errors_size:
        data, row_errors = data[: -response.errors_size], data[-response.errors_size :]
    if response.apart:
        outcomes += _separate_outputs(response, data, version)
    elif response.outputs:
        columns = []
        for output in response.outputs:
            columns.append(_split_output(output, data[first : first + output.size], rows))
            first += output.size
        for tensors in zip(*columns, strict=True):
            outcomes.append(Outputs(version, (), tensors))
    else:
        *lines, rest = data.split(b"\n", sum(rows))
        if len(rest) != sum(response.blocks.values()) or len(lines) != sum(rows):
            raise ValueError(f"the lines are not those of {sum(rows)} rows")
        kind = Chunk if response.streamed else Outputs
        for number in rows:
            outcomes.append(kind(version, tuple(lines[first : first + number])))
            first += number
        first = 0
        for request, size in response.blocks.items():
            if isinstance(outputs := outcomes[request], Outputs):
                outcomes[request] = Outputs(version, outputs.values, blocks=rest[first : first + size])
            first += size
    if row_errors and isinstance(outcomes[0], Outputs):
        outcomes[0] = PartialOutputs(*msgspec.structs.astuple(outcomes[0]), row_errors=row_errors)
    for request, note in response.notes.items():
        if isinstance(outputs := outcomes[request], Outputs):
            outcomes[request] = msgspec.structs.replace(outputs, note=note)
    for refusal in response.refused:
        code = refusal.code if refusal.code in PROCESS_ERROR_CODES else ModelFailed.code
        outcomes[refusal.request] = received(code, refusal.text, refusal.cause)
    return outcomes


def _separate_outputs(response: BatchResponse, data: bytes, version: int) -> Iterator[Outputs]:
    """Read a response with separate outputs for each request. Raises ValueError, LookupError."""
    refused = {refusal.request for refusal in response.refused}
    per_request = len(response.outputs) // max(1, len(response.rows) - len(refused))
    index = first = 0
    for request, rows in enumerate(response.rows):
        tensors = []
        for _ in range(0 if request in refused else per_request):
            output = response.outputs[index]
            tensors += _split_output(output, data[first : first + output.size], [rows])
            index, first = index + 1, first + output.size
        yield Outputs(version, (), tuple(tensors))


def _split_output(output: Output, data: bytes, rows: list[int]) -> list[Tensor]:
    """Each request's part of an output."""
    name, kind, tensors, first = output.name, output.type, [], 0
    if kind in LIST_TYPES:
        lines = data.split(b"\n", sum(rows))
        for count in rows:  # lists without their brackets are one list
            inside = b",".join(filter(None, [line[1:-1] for line in lines[first : first + count]]))
            tensors.append(Tensor(name, kind, (count, *output.shape), b"[%b]" % inside))
            first += count
        return tensors
    row_bytes, one = ITEM_BYTES[kind] * math.prod(output.shape), (1, *output.shape)
    if len(data) != row_bytes * sum(rows):
        raise ValueError(f"output {name[:80]} has {len(data)} bytes for {sum(rows)} rows")
    for count in rows:
        last = first + count * row_bytes
        tensors.append(Tensor(name, kind, one if count == 1 else (count, *output.shape), data[first:last]))
        first = last
    return tensors
