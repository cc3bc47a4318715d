"""Serves every response that takes steps: the calls that gateways open and poll (ipc/calls.py).

Rule 1: a poll says how many events of each call have arrived, and later ones are kept until then.
        So a step may be repeated or come late, and causes no gap or duplicate.
Rule 2: a Python generator makes one chunk for each poll, and so never runs ahead of its client.
        All other calls of a poll share a slice of time (interface/calls.py).
"""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, Final, NoReturn, TypeAlias

import msgspec

from idunno.base.errors import DecodeError, IdunnoError, InvalidArgument, ModelFailed, kind_of
from idunno.base.text import join_notes, one_line
from idunno.ipc.calls import Ending, Poll, Progress, decode_opening, decode_poll
from idunno.ipc.inference import BatchResponse, BodyRequest, CallLoad, Refusal, StreamRequest
from idunno.ipc.packets import Bytes
from idunno.models import options, parameters
from idunno.models.openai import PREDICT, STREAM, ApiError, Call, Handler, Reply, SlotReport, Steps, status_of
from idunno.models.signature import Signature
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.batching.request_batch import row_error
from idunno.runner.bodies import BodyReader, parse_body
from idunno.runner.health.batches import fingerprint
from idunno.runner.interface import stepwise
from idunno.runner.interface.calls import SLICE_S, Calls, OpenCall
from idunno.runner.interface.model import CallContext, handler_of

GATHER_S: Final = 0.05
"""How long a poll gathers the events of streams that have begun. Each response wakes the gateway
and the client, and while they run, all threads of an engine wait for the one that they displace."""
ENGINE_WAIT_S: Final = 0.2
"""How long a poll waits for an engine's next event, unless its gateway hurries it."""
ENGINE_STEP_S: Final = 0.005
"""The events of one step of an engine arrive within about this time."""
OPENING: Final = ("open", "try")

Response: TypeAlias = tuple[BatchResponse, Sequence[Bytes]]
_encode: Final = msgspec.json.Encoder().encode


class CallServer(Calls):
    """`run_batch` serves an ordinary request, which began at the given time."""

    def __init__(
        self,
        model: Callable[[], BatchedModel],
        run_batch: Callable[[BodyRequest, memoryview, float], Response],
        on_step: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__(on_step)
        self._model, self._run_batch, self._bodies = model, run_batch, BodyReader()
        self.on_ending: Callable[[int, Ending], None] = lambda fingerprint, ending: None
        self._opened_s = 0.0  # of the latest call
        self._report_slots: Callable[[], SlotReport] | None = None  # kept, so that a poll needs no model
        self._is_engine = False  # likewise

    def serve(self, request: StreamRequest, data: memoryview) -> Response:
        began_s = time.monotonic()
        try:
            return self._serve(request, data, began_s)
        except IdunnoError as error:
            return BatchResponse(request.id, [0], time.monotonic() - began_s, [Refusal.of(0, error)]), ()
        finally:
            self._hurried.clear()

    def _serve(self, request: StreamRequest, data: memoryview, began_s: float) -> Response:
        """Raises IdunnoError."""
        if request.step not in OPENING:
            return self._poll(request, _decoded(decode_poll, data), began_s)
        model, chosen, notes = self._model(), options.decode(request.options), dict[int, str]()
        if chosen.api:
            handler, opening = _handler(model, chosen), _decoded(decode_opening, data)
            self.open(request.stream, handler, _decoded(msgspec.json.decode, opening.body), opening.file)
            self._opened_s = began_s
            self._report_slots, self._is_engine = model.inner.slots, model.signature.is_engine
        else:
            context = _context(model, chosen)
            batch = self._bodies.read(request.kind, request.sizes, data, model, context, chosen)
            if batch.errors:
                raise batch.errors[0]
            if reason := _why_no_stream(model.signature, batch.rows[0]):
                if request.step == "try":
                    return self._run_batch(request, data, began_s)
                raise InvalidArgument(reason)
            stream = Call({}, row=batch.groups[0][0], endpoint=STREAM)
            self.open(request.stream, lambda _: model.open(stream, context), {}, is_generator=True)
            notes = batch.notes
        self._open[request.stream].fingerprint = fingerprint(request, data)
        response, line = self._poll(request, Poll({request.stream: 0}), began_s)
        return msgspec.structs.replace(response, notes=notes), line

    def _poll(self, request: StreamRequest, poll: Poll, began_s: float) -> Response:
        for number in poll.cancelled:
            self.close(number)
        progress: list[Progress] = []
        wanted: dict[int, OpenCall] = {}
        chunks, has_turns = 0, bool(poll.paused)
        for number, arrived in poll.wanted.items():
            if (call := self._open.get(number)) is None:
                progress.append(Progress(number, is_lost=True))
            elif arrived >= call.dropped:  # else the poll is late
                del call.events[: arrived - call.dropped]
                call.dropped, wanted[number] = arrived, call
                if call.is_generator:
                    chunks += self._pull(call)
                else:
                    has_turns = True
        load = self._share_slice(wanted.values(), request) if has_turns else CallLoad([], 0.0, 0.0, chunks)
        now_s = time.monotonic()
        for number in poll.paused:
            if number in self._open:
                self._open[number].expires_s = now_s + request.keep_s
        for number, call in wanted.items():
            call.expires_s = now_s + request.keep_s
            if call.events or call.ending is not None:
                progress.append(Progress(number, call.events, call.ending))
            if call.ending is not None:
                self.on_ending(call.fingerprint, call.ending)
            if call.ending is not None and request.step in OPENING:  # else it stays until its end has arrived
                self.close(number)
        slots = None if self._report_slots is None else self._report_slots()
        response = BatchResponse(request.id, [1], now_s - began_s, streamed=True, calls=load, slots=slots)
        return response, [_encode(progress), b"\n"]

    def _pull(self, generator: OpenCall) -> int:
        """Make its next chunk, unless the last has not arrived. Returns the number of chunks."""
        while not generator.events and generator.ending is None:
            self._step(generator)
        return len(generator.events)

    def _share_slice(self, calls: Collection[OpenCall], request: StreamRequest) -> CallLoad:
        began_s, cpu_s = time.monotonic(), time.process_time()
        quiet_s = began_s - self._opened_s  # requests come in bursts, and would wait behind this poll
        gather_s, wait_s = min(GATHER_S, quiet_s), 0.0 if request.step in OPENING else min(SLICE_S, quiet_s)
        if wait_s and self._is_engine and 0 < len(calls) == len(self):  # no other poll waits
            self._wait_for_any(calls, ENGINE_WAIT_S)
            gather_s, wait_s = max(ENGINE_STEP_S, began_s + gather_s - time.monotonic()), 0.0
        if calls and all(call.is_between_events for call in calls):
            self._hurried.wait(gather_s)
        self.advance(calls, wait_s)
        busy_s = min(time.monotonic() - began_s, time.process_time() - cpu_s)  # waiting for a server is no load
        ended = [call.stepped_s - call.opened_s for call in calls if call.ending is not None]
        return CallLoad(ended, busy_s, busy_s * max(0, len(self) - 1))


def _decoded(decode: Callable[[Bytes], Any], data: Bytes) -> Any:
    """Raises DecodeError."""
    try:
        return decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError(f"the request is not valid JSON: {error}") from error


def _why_no_stream(signature: Signature, rows: int) -> str:
    if signature.stepwise:
        return "this node does not know yet how the model streams: try again"
    if not signature.streams:
        return "the model does not stream: it has no `stream` generator"
    return "" if rows == 1 else f"a stream takes one input, but the request has {rows}"


def _context(model: BatchedModel, chosen: options.Options) -> CallContext:
    """Raises InvalidArgument."""
    params, contributions = parameters.of_request(model.signature, chosen)
    return model.context(params=params, contributions=contributions)


def _handler(model: BatchedModel, chosen: options.Options) -> Handler:
    """Raises ApiError."""
    if chosen.api == PREDICT and model.signature.stepwise:
        return partial(_predict_in_steps, model, chosen)
    return handler_of(model, chosen.api, model.context())


def _predict_in_steps(model: BatchedModel, chosen: options.Options, call: Call) -> Steps:
    """`call` has the body of an ordinary request as its file."""
    declared, step, context = model.signature.parameters, call.body.get("step"), _context(model, chosen)
    groups, _, note = parse_body(memoryview(call.file), str(call.body.get("kind", "")), model, context, chosen)
    note = "; ".join(filter(None, (note, parameters.ignored_note((one.name for one in declared), chosen.offered))))
    rows = stepwise.Rows(model, groups, context)
    count = len(rows.rows)

    def fail(row: int, error: IdunnoError) -> NoReturn:
        of_row = row_error(ModelFailed, str(error), row, count, kind_of(error))
        raise ApiError(str(of_row), status_of(error)).because(*of_row.cause) from error

    if step is not None and model.signature.streams and count == 1:
        try:
            reply = yield from rows.stream(call)
        except IdunnoError as error:
            fail(0, error)
        return dataclasses.replace(reply, body=None, note=join_notes(note, reply.note))
    if step == "open":
        raise InvalidArgument(f"a stream takes one input, but the request has {count}")
    replies = [reply for _, reply in sorted((yield from rows.replies(call, fail)).items())]
    tokens = sum(one.prompt_tokens for one in replies), sum(one.completion_tokens for one in replies)
    note = one_line(join_notes(note, *(one.note for one in replies)), characters_max=1000)
    return Reply({"outputs": [one.body for one in replies]}, note, *tokens)
