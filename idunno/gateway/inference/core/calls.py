# Calls, from their first step in a model's process to their end. A *call* is a response that takes
# steps: a request of the OpenAI API, a stepwise model's prediction, or a Python generator's stream
# (docs/internals/decisions/0024-calls.md).
#
# Rule 1: a call is opened by an ordinary request, which is queued, routed and retried like any
#         other. If that does not end it, it is polled in that process.
# Rule 2: one poll at a time carries all calls that this gateway has in a process. But a generator
#         is polled alone, and only while its client has room, since its next chunk may take long.
# Rule 3: a call whose process is lost begins again, unless its client has got an event.
# Rule 4: the timeout is for each step, not for the whole call.
from __future__ import annotations

import itertools
from collections.abc import Callable
from functools import cached_property
from typing import Final, Protocol

import msgspec

from idunno.base.errors import DeadlineExceeded, IdunnoError, ModelFailed, NotFound, Unavailable, received
from idunno.base.text import join_notes
from idunno.gateway.inference.core.affinity import Search
from idunno.gateway.inference.core.request import (
    DEADLINE_S,
    Backend,
    Body,
    Chunk,
    InferenceRequest,
    ModelRoute,
    Outputs,
    Pin,
    StreamStep,
    Tensor,
)
from idunno.ipc.calls import LOST_STREAM, Ending, Opening, Poll, Progress, decode_opening, decode_progress, encode
from idunno.ipc.inference import Offer, Step, StreamRequest
from idunno.ipc.prompts import BODY_BYTES_MAX, Prefixes, prefixes_of
from idunno.models import options
from idunno.models.openai import GENERATING, PREDICT, ApiError
from idunno.models.signature import Signature

ATTEMPTS_MAX: Final = 2
"""The call itself may have killed the process."""
PAUSE_S: Final = 60.0
"""How long a client may leave no room for the next event, unless its transport times it."""
KEEP_ALIVE_S: Final = 20.0
"""How often the process is told to keep the call of such a transport's slow client."""
GRACE_S: Final = 1.0
"""After a step's deadline, the dispatcher has this long to report what the step waited for."""
SWEEP_S: Final = 0.5
"""How late a timeout may be noticed. A timer for each step would slow a generator down."""
MISMATCH: Final = "the model's process sent a response that does not match the request"

type Outcome = Outputs | IdunnoError
type PollerKey = tuple[str, int, Pin, int]  # model, version, process, and a generator's id or 0


class Timer(Protocol):
    def cancel(self) -> None: ...


class Answered(Outputs, frozen=True, gc=False, kw_only=True):
    """The result of a call."""

    ending: Ending


class Calls:
    """The open calls of a gateway. `later(seconds, call)` sets a timer."""

    def __init__(
        self,
        backend: Backend,
        clock: Callable[[], float],
        later: Callable[[float, Callable[[], None]], Timer],
        salt: int,
    ) -> None:
        self.backend, self.clock, self._later = backend, clock, later
        self.open: set[OpenCall] = set()
        self.steps: dict[StepRequest, None] = {}  # those without an outcome
        self._timer: Timer | None = None
        self.pollers: dict[PollerKey, Poller] = {}
        self.ids = itertools.count(salt + 1)  # random, because a process serves the calls of all gateways

    def add(self, request: InferenceRequest, api: str, step: Step | None = None) -> OpenCall:
        """The arguments are those of `InferenceService.call`. Raises IdunnoError."""
        body = request.content
        assert isinstance(body, Body), "the model's process reads the input of a call"
        if api == PREDICT:
            opening = Opening(msgspec.json.encode({"kind": body.kind, "step": step}), body.content)
            chosen = msgspec.structs.replace(options.decode(body.options), api=PREDICT)
            body, step = Body(encode(opening), "", options.encode(chosen)), None
        call = (OpenPrediction if api in (PREDICT, "") else OpenCall)(self, request, body, step)
        self.open.add(call)
        return call

    def predict(self, request: InferenceRequest) -> None:
        """Start an ordinary request to a stepwise model. Raises IdunnoError."""
        self.add(request, PREDICT).start()

    def fail_all(self, error: IdunnoError) -> None:
        for call in list(self.open):
            call.finish(error)

    def submit(self, step: StepRequest) -> None:
        self.steps[step] = None
        self._timer = self._timer or self._later(SWEEP_S, self._sweep)
        self.backend.submit(step)

    def pause(self, call: OpenCall) -> None:
        """Its client has no room."""
        call.paused_at = self.clock()
        self._timer = self._timer or self._later(SWEEP_S, self._sweep)

    def _sweep(self) -> None:
        self._timer = self._later(SWEEP_S, self._sweep) if self.open or self.steps else None
        now = self.clock()
        for step in list(self.steps):
            if step.deadline + GRACE_S < now and not step.finished:
                step.failed(step.call.timeout_error())
        for call in list(self.open):
            paused_s = 0.0 if call.paused_at is None else now - call.paused_at
            if call.request.times_its_client and paused_s > KEEP_ALIVE_S:
                call.paused_at = now
                call.keep_alive()
            elif paused_s > PAUSE_S:
                call.finish(DeadlineExceeded(f"the client has not read the stream for {PAUSE_S:g} s"))


class StepRequest(InferenceRequest):
    """Opens `call`, or polls the process in `key`. It has the options and timeout of `call`."""

    __slots__ = ("_on_outcome", "call", "can_read_logs", "pin", "search")

    def __init__(
        self, call: OpenCall, data: bytes, on_outcome: Callable[[Outcome], None], key: PollerKey | None = None
    ) -> None:
        request, body, calls = call.request, call.body, call.calls
        version, self.pin = key[1:3] if key else (request.version, None)
        message = StreamRequest(
            *(0, body.kind, [len(data)], False, 0.0),
            options=body.options,
            stream=call.id,
            step="next" if self.pin else call.first_step,
            keep_s=call.keep_s,
            process=self.pin.process if self.pin else 0,
            reads_progress=True,
        )
        content, deadline = StreamStep(data, body.kind, body.options, message=message), calls.clock() + call.timeout_s
        super().__init__(request.model, content, client=request.client, deadline=deadline, version=version)
        self.call, self.can_read_logs, self._on_outcome = call, request.can_read_logs, on_outcome
        self.search: Search | None = None

    def set_offer(self, offer: Offer | None) -> None:
        assert isinstance(self.content, StreamStep)
        message = msgspec.structs.replace(self.content.message, offer=offer)
        self.content = msgspec.structs.replace(self.content, message=message)

    def on_postponed(self, since: float, until: float) -> None:
        self.call.request.postpone(since, until)

    def withdraw(self) -> None:
        self.finished = True
        self.call.calls.steps.pop(self, None)

    def done(self, outcome: Outcome) -> None:
        self.withdraw()
        self._on_outcome(outcome)

    def failed(self, error: IdunnoError) -> None:
        self.done(error)


class OpenCall:
    """`generator_step`: the first step, if the call is for a generator."""

    def __init__(self, calls: Calls, request: InferenceRequest, body: Body, generator_step: Step | None) -> None:
        self.calls, self.request, self.body = calls, request, body
        self.first_step: Step = generator_step or "open"
        self.is_generator = generator_step is not None
        if self.is_generator:
            self.timeout_s = request.deadline - calls.clock()
            self.keep_s = 2 * self.timeout_s + PAUSE_S  # the trips of a chunk and of the next poll
        else:
            route = calls.backend.routes.get(request.model)
            self.timeout_s = DEADLINE_S + (0.0 if route is None else route.allowance_s)
            self.keep_s = self.timeout_s + 2 * GRACE_S
        self.id = self.events = self._attempts = 0
        self.note = ""  # on how its input was read, or on a wait for the model to load
        self.paused_at: float | None = None  # since then, the client has no room
        self.poller: Poller | None = None
        self.is_in_rollout = False  # a rollout has chosen its version, and not its client
        self._opening: StepRequest | None = None
        self._is_polled = False

    @cached_property
    def prefixes(self) -> Prefixes:
        """Empty unless it is a chat or a completion."""
        api = options.decode(self.body.options).api
        if api not in (*GENERATING, PREDICT) or len(self.body.content) > BODY_BYTES_MAX:
            return Prefixes()
        opening = decode_opening(self.body.content)
        return prefixes_of(opening.file if api == PREDICT else opening.body)

    def start(self) -> None:
        self.id, self._attempts = next(self.calls.ids), self._attempts + 1
        self._opening = StepRequest(self, self.body.content, self._on_opened)
        self.calls.submit(self._opening)

    def timeout_error(self) -> IdunnoError:
        text = "model {} has produced no chunk" if self.is_generator else "the process of model {} has not responded"
        return DeadlineExceeded(f"{text.format(self.request.model)} for {self.timeout_s:.0f} s")

    def resume(self) -> None:
        """The client has room again."""
        self.paused_at = None
        if self.poller is not None:
            self.poller.wake()

    def keep_alive(self) -> None:
        """Its process must keep it, although the client has no room."""
        if self.poller is not None:
            self.poller.keep_alive()

    def cancel(self) -> None:
        """The next poll closes it in its process, also if it has ended."""
        self.request.finished = True
        self.calls.open.discard(self)
        if self._opening is not None and self._opening.trip is None:  # it is still queued
            self._opening.withdraw()
            self._opening = None
        self.resume()

    def finish(self, outcome: Outcome) -> None:
        was_finished = self.request.finished
        self.cancel()
        if self._is_polled and not was_finished:
            self._count_polls()
        if isinstance(outcome, Outputs) and not was_finished:
            self.request.done(outcome)
        elif isinstance(outcome, IdunnoError) and not was_finished:
            self.request.failed(outcome)

    def on_progress(self, progress: Progress, version: int) -> None:
        request = self.request
        for event in progress.events:
            self.events += 1
            if not request.finished and not request.chunk(bytes(event)) and self.paused_at is None:
                self.paused_at = self.calls.clock()
        if (ending := progress.ending) is None:
            return
        if (failure := ending.failure) is None:
            self._end(Answered(version, note=join_notes(ending.note, self.note), ending=ending))
        elif self.is_generator:
            self.finish(received(ModelFailed.code, failure.message, failure.cause))
        else:
            self.finish(ApiError(failure.message, failure.status, code=failure.code, param=failure.param))

    def on_lost(self, error: IdunnoError) -> None:
        if self.events or self._attempts >= ATTEMPTS_MAX or self.request.finished:
            self.finish(error)
        else:
            self.start()

    def _on_opened(self, outcome: Outcome) -> None:
        step, self._opening = self._opening, None
        if isinstance(outcome, NotFound) and self.is_in_rollout and not self.request.finished:
            self.request.version, self.is_in_rollout = 0, False  # that version has gone meanwhile
            return self.start()
        if isinstance(outcome, IdunnoError):
            return self.finish(outcome)
        assert step is not None
        assert step.trip is not None
        trip = self.request.trip = step.trip
        if self.first_step == "try" and not isinstance(outcome, Chunk):
            return self.finish(outcome)
        if isinstance(found := _progress_in(outcome), IdunnoError):
            return self.finish(found)
        self.note = join_notes(self.note, outcome.note)
        progress = found[0] if found else Progress(self.id)
        self.on_progress(progress, outcome.version)
        if progress.ending is None:
            key = (
                self.request.model,
                outcome.version,
                Pin(trip.worker, trip.process),
                self.id if self.is_generator else 0,
            )
            self._is_polled = True
            (self.calls.pollers.get(key) or Poller(key, self)).add(self)
        return None

    def _count_polls(self) -> None:
        """The model has worked since the opening returned. Other requests may share that trip."""
        if (trip := self.request.trip) is not None:
            now = self.calls.clock()
            compute_s = trip.compute_s + now - trip.returned
            self.request.trip = msgspec.structs.replace(trip, returned=now, compute_s=compute_s)

    def _end(self, answered: Answered) -> None:
        self.finish(answered)


class _Rows(msgspec.Struct):
    outputs: list[msgspec.Raw]


class OpenPrediction(OpenCall):
    """A stream, or a request to a stepwise model, which as one batch would block the process."""

    def _end(self, answered: Answered) -> None:
        if not answered.ending.json:
            return self.finish(Chunk(answered.version, note=answered.note))
        try:
            values = tuple(map(bytes, msgspec.json.decode(answered.ending.json, type=_Rows).outputs))
        except msgspec.MsgspecError:
            return self.finish(ModelFailed(MISMATCH))
        if self.request.values:
            return self.finish(msgspec.structs.replace(answered, values=values))
        tensor = Tensor("output", "json", (len(values),), b"[%b]" % b",".join(values))
        return self.finish(msgspec.structs.replace(answered, tensors=(tensor,)))


class Poller:
    """Polls this gateway's calls in one process, or one generator, in the name of `first`."""

    def __init__(self, key: PollerKey, first: OpenCall) -> None:
        self._calls, self._key, self._first, self._open = first.calls, key, first, dict[int, OpenCall]()
        self._pending: StepRequest | None = None
        self._cancelled: list[int] = []  # by that poll
        first.calls.pollers[key] = self

    def add(self, call: OpenCall) -> None:
        self._open[call.id], call.poller = call, self
        self.wake()

    def wake(self) -> None:
        """A call is new, was resumed or was cancelled."""
        if self._pending is None:
            self._poll()
        elif self._first.is_generator and self._first.request.finished and self._pending.trip is None:
            self._pending.withdraw()  # it is still queued, and would make a chunk for nobody
            self._poll()

    def keep_alive(self) -> None:
        if self._pending is None:
            self._poll(even_if_paused=True)

    def _poll(self, *, even_if_paused: bool = False) -> None:
        poll, self._pending = Poll({}, [], []), None
        for number, call in list(self._open.items()):
            if call.request.finished:
                self._remove(number).cancel()  # an application has only marked its request
                poll.cancelled.append(number)
            elif call.paused_at is None:
                poll.wanted[number] = call.events
            else:
                poll.paused.append(number)
        if not self._open and not poll.cancelled:
            del self._calls.pollers[self._key]
        elif even_if_paused or not (self._first.is_generator and poll.paused):
            self._cancelled = poll.cancelled
            self._pending = StepRequest(self._first, encode(poll), self._on_outcome, self._key)
            self._calls.submit(self._pending)

    def _on_outcome(self, outcome: Outcome) -> None:
        found = outcome if isinstance(outcome, IdunnoError) else _progress_in(outcome)
        if isinstance(found, IdunnoError):
            return self._on_failed(found)
        for progress in found:
            if (call := self._open.get(progress.call)) is None:
                continue
            if not progress.is_lost:
                call.on_progress(progress, self._key[1])
            elif call.is_generator:
                self._remove(call.id).finish(ModelFailed(LOST_STREAM))
            else:
                text = f"the process of model {self._key[0]} has lost this request: send it again"
                self._remove(call.id).on_lost(Unavailable(text))
        return self._poll()

    def _on_failed(self, error: IdunnoError) -> None:
        del self._calls.pollers[self._key]
        self._pending = None
        lost = [self._remove(number) for number in list(self._open)]
        # The process may be alive, and go on working for these calls until they expire.
        closing = encode(Poll({}, [], [*(call.id for call in lost), *self._cancelled]))
        self._calls.submit(StepRequest(self._first, closing, lambda outcome: None, self._key))
        if isinstance(error, ModelFailed) and len(lost) > 1:  # most of them have not killed the process
            error = Unavailable(f"the process of model {self._key[0]} died during this request: send it again")
        for call in lost:
            # A process that does not respond may still be computing it.
            (call.finish if isinstance(error, DeadlineExceeded) else call.on_lost)(error)

    def _remove(self, number: int) -> OpenCall:
        self._open[number].poller = None
        return self._open.pop(number)


def serves(signature: Signature, api: str) -> bool:
    if not api:
        return signature.streams
    return signature.stepwise if api == PREDICT else api in signature.endpoints


def check_api(route: ModelRoute, api: str) -> None:
    """Raises IdunnoError unless the model serves this endpoint."""
    name, signature = route.model, route.signature
    if not route.version:
        raise ApiError(f"{name} is an application, which is served at /models/{name}: name a model", param="model")
    if signature is not None and not serves(signature, api):  # without one, the model's process decides
        paths = [*(f"/v1/{one}" for one in signature.endpoints), f"/models/{name}"]
        raise ApiError(f"model {name} does not serve /v1/{api[:40]}: use {' or '.join(paths)}", param="model")


def _progress_in(outputs: Outputs) -> list[Progress] | ModelFailed:
    try:
        return decode_progress(outputs.values[0])
    except IdunnoError, IndexError:
        return ModelFailed(MISMATCH)
