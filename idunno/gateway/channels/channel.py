# The ways to a process that holds a model. They make one question of the
# predictions of a batch, and hand the answer to each.
#
# Rule 1: at most one question is on a way. The next one leaves before the answers of the last are
#         handed on.
# Rule 2: a process is not trusted: an answer that does not fit its question fails the predictions,
#         not the gateway.
# Rule 3: the predictions of a stuck question have their second try elsewhere. The first answer
#         counts, and the end of the stuck process fails nobody.
from __future__ import annotations

import logging
import math
import random
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from operator import attrgetter
from typing import Final, Protocol

import msgspec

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
)
from idunno.base.safe_logs import kind_of
from idunno.gateway.channels.links import DATA_BYTES_MAX, HEAD_BYTES_MAX
from idunno.gateway.inference.core.queue import Line
from idunno.gateway.inference.core.request import (
    Body,
    Chunk,
    InferenceRequest,
    Outputs,
    Pin,
    Relayed,
    StreamStep,
    Tensor,
    Trip,
)
from idunno.gateway.inference.core.routing import Pace, Slowest
from idunno.ipc.inference import (
    BatchRequest,
    BatchResponse,
    BodyRequest,
    Output,
    RowsRequest,
    StreamRequest,
    decode_response,
    encode,
)
from idunno.ipc.packets import Bytes, Ended, Packets, close_all

log = logging.getLogger("idunno.gateway")

REFUSALS: Final = frozenset(
    cls.code
    for cls in (InvalidArgument, DecodeError, ModelFailed, TooLarge, DeadlineExceeded, DiskFailed, Conflict, Exhausted)
)
"""The errors with which a process may refuse a request."""
LISTS: Final = ("text", "json")
ITEM_BYTES: Final = {
    **dict.fromkeys(("bool", "int8", "uint8"), 1),
    **dict.fromkeys(("int16", "uint16", "float16"), 2),
    **dict.fromkeys(("int32", "uint32", "float32"), 4),
    **dict.fromkeys(("int64", "uint64", "float64"), 8),
}
_DEADLINE, _FILE = attrgetter("deadline"), attrgetter("content.content")
_INPUTS, _ROWS = attrgetter("content.inputs"), attrgetter("content.rows")


class RelayedRequest(InferenceRequest):
    """What another node asked. Its answer goes back as it is."""

    __slots__ = ()

    def answered(self, answer: bytes, data: bytes) -> None:
        raise NotImplementedError

    def died(self, how: str) -> None:
        """The process died. Whoever asked knows the requests, and asks each again alone."""
        raise NotImplementedError


class ChannelOwner(Protocol):
    """What a way tells of."""

    clock: Callable[[], float]
    """Finer than the loop's, which counts only milliseconds."""
    rng: random.Random

    def is_idle(self, way: Channel) -> None: ...
    def has_computed(self, channel: LocalChannel, rows: int, took_s: float) -> None: ...

    def has_answered(self, way: Channel, trip: Trip) -> None:
        """So long the model can take."""
        ...

    def has_died(self, way: Channel, asked: list[InferenceRequest]) -> None:
        """A process died while it had these."""
        ...

    def is_to_ask(self, way: Channel, asked: list[InferenceRequest]) -> None:
        """These are to be asked once more. They are not to blame."""
        ...


class Channel:
    """To a process with the model `key[0]` of version `key[1]`."""

    def __init__(self, key: tuple[str, int], owner: ChannelOwner, pace: Pace | None = None) -> None:
        self.key, self.pace = key, pace or Pace()
        self.asked: list[InferenceRequest] = []
        self.rows = 0  # of the last question; a file counts as one
        self.death = ""  # how its process has died last, if that is known
        self.is_stuck = False
        self._is_relieved = False  # its predictions have their second try
        self._owner = owner
        self._id = owner.rng.getrandbits(48)  # no answer to an earlier gateway has one of ours
        self._line: Line | None = None
        self._trip = Trip(0.0)

    def ask(self, batch: list[InferenceRequest], line: Line | None, now: float) -> None:
        """Ask about the batch. The way must be idle."""
        self.asked, self._line = batch, line
        self._id += 1
        trip = self._trip = Trip(self._owner.clock())
        for prediction in batch:
            prediction.trip = trip
        question, data = _question(self._id, batch, now)
        self.rows = sum(question.rows) if isinstance(question, RowsRequest) else len(question.sizes)
        self.pace.left(trip.left)
        self._send(question, data)

    def is_overdue(self, slowest: Slowest, now: float) -> bool:
        return bool(self.asked) and not self.is_stuck and now - self._trip.left > self.pace.patience_s(slowest)

    def stick(self) -> list[InferenceRequest]:
        """The question is stuck. Returns the predictions whose second try is due. Another node sees
        to its own."""
        self.is_stuck = True
        self.pace.stuck += 1
        first = self.asked[0]  # what has its second try is asked alone
        self._is_relieved = not first.deaths and first.pin is None and not isinstance(first, RelayedRequest)
        return [one for one in self.asked if not one.over] if self._is_relieved else []

    def _send(self, question: BatchRequest, data: Sequence[Bytes]) -> None:
        raise NotImplementedError

    def _is_overtaken(self, asked: list[InferenceRequest]) -> bool:
        """Whether a second try was quicker. Then the process was slow, and not the model."""
        return any(one.trip is not None and one.trip is not self._trip and one.trip.back for one in asked)

    def _unstick(self) -> None:
        self.pace.stuck -= self.is_stuck
        self.is_stuck = self._is_relieved = False

    def _unanswered(self) -> list[InferenceRequest]:
        """Take back what is on the way."""
        asked, self.asked = self.asked, []
        if asked:
            self.pace.came(self._trip, 0)
        if self._is_relieved:
            asked = []
        self._unstick()
        return asked

    def _fail(self, error: IdunnoError) -> None:
        asked = self._unanswered()
        self._owner.is_idle(self)
        for prediction in asked:
            end(prediction, error)

    def _answered(self, answered: BatchResponse, head: bytes, data: bytes | memoryview) -> None:
        """The answer to the question on the way. `head`: as it came."""
        asked, self.asked, content = self.asked, [], bytes(data)
        self._trip.back, self._trip.compute_s = self._owner.clock(), max(answered.took_s, 0.0)
        self.pace.came(self._trip, self.rows)
        self.pace.least_s = self.pace.row_s * self.rows / max(self.rows, sum(answered.rows))
        if not (self._is_relieved and self._is_overtaken(asked)):
            self._owner.has_answered(self, self._trip)
        if self._line is not None:  # it counts a file as one row, however many it has
            self._line.speed.took(max(1, min(self.rows, sum(answered.rows))), max(answered.took_s, 0.0))
        if self.is_stuck:  # the answers go first, or this process would get their second tries
            self._unstick()
            for prediction in asked:
                prediction.trip = self._trip
            self._hand_on(asked, answered, head, content)
            self._owner.is_idle(self)
        else:
            self._owner.is_idle(self)
            self._hand_on(asked, answered, head, content)

    def _hand_on(self, asked: list[InferenceRequest], answered: BatchResponse, head: bytes, content: bytes) -> None:
        first = asked[0]
        if isinstance(first, RelayedRequest):
            if not first.over:
                first.over = True
                first.answered(head, content)
            return
        try:
            outputs = _outputs(answered, content, len(asked), self.key[1])
        except (ValueError, LookupError) as error:
            log.error("answer of a model does not fit", extra={"model": self.key[0], "error": kind_of(error)})
            failed = ModelFailed(f"the process of model {self.key[0]} answered something else than was asked")
            outputs = [failed] * len(asked)
        for prediction, output in zip(asked, outputs, strict=True):
            end(prediction, output)


class LocalChannel(Channel):
    """Straight to a process of this node."""

    def __init__(self, number: int, key: tuple[str, int], packets: Packets, owner: ChannelOwner) -> None:
        super().__init__(key, owner)
        self.number = number
        self._packets = packets
        self._has_answered = False  # the last question
        self.steps: deque[InferenceRequest] = deque()  # of streams in this process, waiting for it
        self.was_step = False  # the last request was one of these
        self.has_streams = False

    def fileno(self) -> int:
        return self._packets.fileno()

    def close(self) -> None:
        self._packets.close()

    def readable(self) -> None:
        """Read what has come. The loop calls this."""
        try:
            packet = self._packets.receive(HEAD_BYTES_MAX, DATA_BYTES_MAX)
            if packet is not None:
                if packet.descriptors:
                    close_all(packet.descriptors)
                answered = decode_response(packet.head)
                self.death = answered.died[:1000]
                if answered.id == self._id and self.asked:  # else it is for a gateway that has ended
                    self._has_answered, self.has_streams = True, answered.open_streams > 0
                    self._owner.has_computed(self, sum(answered.rows), answered.took_s)
                    self._answered(answered, packet.head, packet.data)
        except Ended:
            self._owner.has_died(self, self._unanswered())
        except TooLarge:
            if self.asked:
                self._fail(TooLarge(f"the answer is larger than {DATA_BYTES_MAX >> 20} MiB: send fewer rows"))
        except (DecodeError, OSError) as error:  # or its file is none that can be read
            log.error("answer of a model cannot be read", extra={"model": self.key[0], "error": kind_of(error)})
            if self.asked:
                self._fail(ModelFailed(f"the process of model {self.key[0]} broke the protocol"))

    def _send(self, question: BatchRequest, data: Sequence[Bytes]) -> None:
        has_answered, self._has_answered, self._trip.process = self._has_answered, False, self.number
        if type(question) is StreamRequest:
            self.has_streams = True
        try:
            sent = self._packets.send(encode(question), data, all_are_read=has_answered)
        except Ended:
            return  # `readable` will tell
        except OSError as error:
            self._fail(ModelFailed(f"the request cannot be handed to the model: {error.strerror}"))
            return
        if not sent:  # the process has not read what earlier gateways asked
            self._fail(ModelFailed(f"the process of model {self.key[0]} takes no requests now: try again"))


def end(prediction: InferenceRequest, outcome: Outputs | IdunnoError) -> None:
    """Tell the prediction, unless it is over."""
    if prediction.over:
        return
    prediction.over = True
    try:
        if isinstance(outcome, Outputs):
            prediction.done(outcome)
        else:
            prediction.failed(outcome)
    except Exception:  # one answer that cannot be written must not cost the others theirs
        log.exception("answer not handed on", extra={"model": prediction.model})


def _question(number: int, batch: list[InferenceRequest], now: float) -> tuple[BatchRequest, Sequence[Bytes]]:
    first = batch[0]
    left_s = max(map(_DEADLINE, batch)) - now
    content = first.content
    if isinstance(content, Relayed):
        return msgspec.structs.replace(content.question, id=number, left_s=left_s), [content.data]
    tensors = not first.values
    if isinstance(content, Body):
        if isinstance(content, StreamStep):
            return _step(number, content, first.pin, left_s), [content.content]
        files = list(map(_FILE, batch))
        return BodyRequest(number, content.kind, list(map(len, files)), tensors, left_s, True), files
    if len(batch) == 1:
        return RowsRequest(
            number, content.digest, [content.rows], list(map(len, content.inputs)), tensors, left_s
        ), content.inputs
    columns = list(zip(*map(_INPUTS, batch), strict=True))
    sizes = [sum(map(len, column)) for column in columns]
    return RowsRequest(number, content.digest, list(map(_ROWS, batch)), sizes, tensors, left_s, True), sum(columns, ())


def _step(number: int, step: StreamStep, pin: Pin | None, left_s: float) -> StreamRequest:
    return StreamRequest(
        *(number, step.kind, [len(step.content)], False, left_s),
        stream=step.stream,
        step=step.step,
        sequence=step.sequence,
        keep_s=step.keep_s,
        process=pin.process if pin else 0,
    )


def _outputs(answered: BatchResponse, data: bytes, count: int, version: int) -> list[Outputs | IdunnoError]:
    """The outcome for each of `count` predictions. Raises ValueError, LookupError for an answer
    that does not fit."""
    rows = answered.rows
    if len(rows) != count:
        raise ValueError(f"{len(rows)} requests were answered, not {count}")
    found: list[Outputs | IdunnoError] = []
    first = 0
    if answered.apart:
        found += _apart(answered, data, version)
    elif answered.outputs:
        columns = []
        for output in answered.outputs:
            columns.append(_tensors(output, data[first : first + output.size], rows))
            first += output.size
        for tensors in zip(*columns, strict=True):
            found.append(Outputs(version, (), tensors))
    else:
        *lines, rest = data.split(b"\n", sum(rows))
        if rest or len(lines) != sum(rows):
            raise ValueError(f"the lines are not those of {sum(rows)} rows")
        kind = Chunk if answered.streamed else Outputs
        for number in rows:
            found.append(kind(version, tuple(lines[first : first + number])))
            first += number
    for request, note in answered.notes.items():
        if isinstance(outputs := found[request], Outputs):
            found[request] = msgspec.structs.replace(outputs, note=note)
    for refusal in answered.refused:
        code = refusal.code if refusal.code in REFUSALS else ModelFailed.code
        found[refusal.request] = from_code(code, refusal.text)
    return found


def _apart(answered: BatchResponse, data: bytes, version: int) -> Iterator[Outputs]:
    """For each request its own outputs. Raises ValueError, LookupError."""
    refused = {refusal.request for refusal in answered.refused}
    each = len(answered.outputs) // max(1, len(answered.rows) - len(refused))
    place = first = 0
    for request, rows in enumerate(answered.rows):
        tensors = []
        for _ in range(0 if request in refused else each):
            output = answered.outputs[place]
            tensors += _tensors(output, data[first : first + output.size], [rows])
            place, first = place + 1, first + output.size
        yield Outputs(version, (), tuple(tensors))


def _tensors(output: Output, data: bytes, rows: list[int]) -> list[Tensor]:
    """Each prediction's part of an output."""
    name, kind, found, first = output.name, output.type, [], 0
    if kind in LISTS:
        lines = data.split(b"\n", sum(rows))
        for count in rows:  # lists without their brackets are one list
            inside = b",".join(filter(None, [line[1:-1] for line in lines[first : first + count]]))
            found.append(Tensor(name, kind, (count, *output.shape), b"[%b]" % inside))
            first += count
        return found
    row_bytes, one = ITEM_BYTES[kind] * math.prod(output.shape), (1, *output.shape)
    if len(data) != row_bytes * sum(rows):
        raise ValueError(f"output {name[:80]} has {len(data)} bytes for {sum(rows)} rows")
    for count in rows:
        last = first + count * row_bytes
        found.append(Tensor(name, kind, one if count == 1 else (count, *output.shape), data[first:last]))
        first = last
    return found
