# Requests of the OpenAI API (*calls*), from their first step in a model's process to their end
# (docs/internals/decisions/0030-models-answer-the-openai-api.md).
#
# Rule 1: a call is opened by an ordinary request, which is queued, routed and retried like any
#         other. If that does not end it, it is polled in that process.
# Rule 2: one poll at a time carries all calls that this gateway has in a process.
# Rule 3: a call whose process is lost begins again, unless its client has got an event.
# Rule 4: the timeout is for each poll, not for the whole call.
from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, cast

import msgspec

from idunno.base.errors import DeadlineExceeded, IdunnoError, ModelFailed, Unavailable
from idunno.base.text import join_notes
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
from idunno.gateway.inference.core.stream import GRACE_S, PAUSE_S, StepRequest, StepSender, StreamedRequest, Timer
from idunno.ipc.calls import Ending, Opening, Poll, Progress, decode_progress, encode
from idunno.ipc.inference import Step
from idunno.models import options
from idunno.models.openai import PREDICT, ApiError
from idunno.models.signature import Signature

ATTEMPTS_MAX: Final = 2
"""The call itself may have killed the process."""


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
        self.backend, self.clock, self.later = backend, clock, later
        self.open: set[OpenCall] = set()
        self.pollers: dict[tuple[str, int, Pin], Poller] = {}
        self._last_id = salt  # random, because a process serves the calls of all gateways

    def next_id(self) -> int:
        self._last_id += 1
        return self._last_id

    def add(self, request: StreamedRequest, api: str, version: int, step: Step | None = None) -> OpenCall:
        """`step`: for a prediction that wants a stream, as for a Stream. Raises IdunnoError."""
        route = self.backend.routes.get(request.model)
        arguments = self, request, version, DEADLINE_S + (0.0 if route is None else route.timeout_s)
        call = OpenPrediction(*arguments, step) if api == PREDICT else OpenCall(*arguments)
        self.open.add(call)
        return call

    def predict(self, request: InferenceRequest) -> None:
        """Start an ordinary request to a stepwise model. Raises IdunnoError."""
        self.add(cast(StreamedRequest, request), PREDICT, request.version).start()  # it gets no chunks

    def fail_all(self, error: IdunnoError) -> None:
        for call in list(self.open):
            call.fail(error)


class OpenCall:
    def __init__(self, calls: Calls, request: StreamedRequest, version: int, timeout_s: float) -> None:
        assert isinstance(request.content, Body)
        self._calls, self.request, self.body, self._version = calls, request, request.content, version
        self.timeout_s = timeout_s
        self.id = self.events = self._attempts = 0
        self.note = ""  # on a wait for the model to load
        self.paused_at: float | None = None
        self._opening: StepRequest | None = None
        self._poller: Poller | None = None

    def start(self) -> None:
        self.id, self._poller, self._attempts = self._calls.next_id(), None, self._attempts + 1
        step = StreamStep(
            self.body.content, "", self.body.options, stream=self.id, step="open", sequence=0, keep_s=self.keep_s
        )
        self._opening = StepRequest(self, step, self._calls.clock() + self.timeout_s, self._version, None)
        self._calls.backend.submit(self._opening)

    @property
    def keep_s(self) -> float:
        return self.timeout_s + 2 * GRACE_S

    def resume(self) -> None:
        """The client has room again."""
        self.paused_at = None

    def cancel(self) -> None:
        """The next poll closes it in its process, also if it has ended."""
        self.request.finished = True
        self._calls.open.discard(self)
        if self._opening is not None and self._opening.trip is None:  # it is still queued
            self._opening.finished = True

    def fail(self, error: IdunnoError) -> None:
        was_finished = self.request.finished
        self.cancel()
        if not was_finished:
            self.request.failed(error)

    def on_step_done(self, step: StepRequest, outputs: Outputs) -> None:
        assert step.trip is not None
        self._opening, self.request.trip = None, step.trip
        try:
            progress = _progress_in(outputs).get(self.id)
        except IdunnoError as error:
            return self.fail(error)
        self.note = join_notes(self.note, outputs.note)
        if progress is not None:
            self.on_progress(progress, outputs.version)
        if progress is None or progress.ending is None:
            key = step.model, outputs.version, Pin(step.trip.worker, step.trip.process)
            (self._calls.pollers.get(key) or Poller(self._calls, key, self)).add(self)
        return None

    def on_step_failed(self, error: IdunnoError) -> None:
        self._opening = None
        self.fail(error)

    def on_progress(self, progress: Progress, version: int) -> None:
        for event in progress.events:
            self.events += 1
            if not self.request.finished and not self.request.chunk(bytes(event)):
                self.paused_at = self.paused_at or self._calls.clock()
        if (ending := progress.ending) is None:
            return
        if self.request.finished:
            self.cancel()
        elif (failure := ending.failure) is not None:
            self.fail(ApiError(failure.message, failure.status, code=failure.code, param=failure.param))
        else:
            self._end(Answered(version, note=join_notes(ending.note, self.note), ending=ending))

    def _end(self, answered: Answered) -> None:
        self._deliver(answered)

    def _deliver(self, outputs: Outputs) -> None:
        self.cancel()
        self.request.done(outputs)

    def on_lost(self, error: IdunnoError) -> None:
        if self.events or self._attempts >= ATTEMPTS_MAX or self.request.finished:
            self.fail(error)
        else:
            self.start()


class _Rows(msgspec.Struct):
    outputs: list[msgspec.Raw]


class OpenPrediction(OpenCall):
    """An ordinary request to a stepwise model. As one batch it would block the process."""

    def __init__(
        self, calls: Calls, request: StreamedRequest, version: int, timeout_s: float, step: Step | None
    ) -> None:
        super().__init__(calls, request, version, timeout_s)
        opening = Opening(msgspec.json.encode({"kind": self.body.kind, "step": step}), self.body.content)
        chosen = msgspec.structs.replace(options.decode(self.body.options), api=PREDICT)
        self.body = Body(encode(opening), "", options.encode(chosen))

    def _end(self, answered: Answered) -> None:
        if not answered.ending.json:
            return self._deliver(Chunk(answered.version, note=answered.note))
        try:
            values = tuple(map(bytes, msgspec.json.decode(answered.ending.json, type=_Rows).outputs))
        except msgspec.MsgspecError:
            return self.fail(ModelFailed("the model's process sent a response that does not match the request"))
        if self.request.values:
            return self._deliver(msgspec.structs.replace(answered, values=values))
        tensor = Tensor("output", "json", (len(values),), b"[%b]" % b",".join(values))
        return self._deliver(msgspec.structs.replace(answered, tensors=(tensor,)))


class Poller:
    """Polls one process while it has calls of this gateway."""

    def __init__(self, calls: Calls, key: tuple[str, int, Pin], first: OpenCall) -> None:
        self._calls, self._key, self._open = calls, key, dict[int, OpenCall]()
        self.request: InferenceRequest = first.request  # its steps count as this client's
        self._options, self._timeout_s, self._keep_s = first.body.options, first.timeout_s, first.keep_s
        self._pending: tuple[StepRequest, Timer] | None = None
        self._cancelled: list[int] = []  # by that poll
        calls.pollers[key] = self

    def add(self, call: OpenCall) -> None:
        self._open[call.id] = call
        if self._pending is None:
            self._poll()

    def _poll(self) -> None:
        if not self._open:
            del self._calls.pollers[self._key]
            return
        poll, now = Poll({}, [], []), self._calls.clock()
        for number, call in list(self._open.items()):
            if call.paused_at is not None and now - call.paused_at > PAUSE_S:
                call.fail(DeadlineExceeded(f"the client has not read the stream for {PAUSE_S:g} s"))
            if call.request.finished:
                self._open.pop(number).cancel()  # an application has only marked its request
                poll.cancelled.append(number)
            elif call.paused_at is None:
                poll.wanted[number] = call.events
            else:
                poll.paused.append(number)
        step, self._cancelled = self._step(poll, self), poll.cancelled
        late = DeadlineExceeded(f"the process of model {step.model} has not responded for {self._timeout_s:.0f} s")
        self._pending = step, self._calls.later(self._timeout_s + GRACE_S, lambda: self.on_step_failed(late))
        self._calls.backend.submit(step)

    def _step(self, poll: Poll, sender: StepSender) -> StepRequest:
        _, version, pin = self._key
        content = StreamStep(encode(poll), "", self._options, stream=0, step="next", sequence=0, keep_s=self._keep_s)
        return StepRequest(sender, content, self._calls.clock() + self._timeout_s, version, pin)

    def on_step_done(self, step: StepRequest, outputs: Outputs) -> None:
        try:
            found = _progress_in(outputs)
        except IdunnoError as error:
            return self.on_step_failed(error)
        for number in self._open.keys() & found.keys():
            call, progress = self._open[number], found[number]
            if progress.is_lost:
                del self._open[number]
                call.on_lost(Unavailable(f"the process of model {step.model} has lost this request: send it again"))
            else:
                call.on_progress(progress, outputs.version)
        self._end_poll()
        return self._poll()

    def on_step_failed(self, error: IdunnoError) -> None:
        self._end_poll()
        del self._calls.pollers[self._key]
        # The process may be alive, and go on working for these calls.
        self._calls.backend.submit(self._step(Poll({}, [], [*self._open, *self._cancelled]), _Unheard(self.request)))
        if isinstance(error, ModelFailed) and len(self._open) > 1:  # most of them have not killed the process
            error = Unavailable(f"the process of model {self._key[0]} died during this request: send it again")
        for call in self._open.values():
            # A process that does not respond may still be computing it.
            (call.fail if isinstance(error, DeadlineExceeded) else call.on_lost)(error)

    def _end_poll(self) -> None:
        assert self._pending is not None
        (step, timer), self._pending = self._pending, None
        step.finished = True
        timer.cancel()


class _Unheard(NamedTuple):
    """Sends a step whose outcome changes nothing: calls that it fails to close expire."""

    request: InferenceRequest

    def on_step_done(self, step: StepRequest, outputs: Outputs) -> None: ...
    def on_step_failed(self, error: IdunnoError) -> None: ...


def serves(signature: Signature, api: str) -> bool:
    return signature.stepwise if api == PREDICT else api in signature.endpoints


def check_api(route: ModelRoute, api: str) -> None:
    """Raises IdunnoError unless the model serves this endpoint."""
    name, signature = route.model, route.signature
    if not route.version:
        raise ApiError(f"{name} is an application, which is served at /models/{name}: name a model", param="model")
    if signature is not None and not serves(signature, api):  # without one, the model's process decides
        paths = [*(f"/v1/{one}" for one in signature.endpoints), f"/models/{name}"]
        raise ApiError(f"model {name} does not serve /v1/{api[:40]}: use {' or '.join(paths)}", param="model")


def _progress_in(outputs: Outputs) -> dict[int, Progress]:
    """Raises ModelFailed."""
    try:
        return {one.call: one for one in decode_progress(outputs.values[0])}
    except (IdunnoError, IndexError, msgspec.MsgspecError) as error:
        raise ModelFailed("the model's process sent a response that does not match the request") from error
