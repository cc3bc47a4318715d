# A request to a web app as a call (docs/internals/decisions/0078-web-apps.md).
#
# Rule 1: most calls end with their opening. The others are polled alone, while the client has room.
# Rule 2: once an opening may have reached an app, it is sent again only if that version has
#         declared its route free of effects, and the client has got nothing.
# Rule 3: the request's deadline is for the start of the response. After that, it is for each step.
#         An upload's deadline moves with its progress, so it is checked between steps.
from __future__ import annotations

from collections.abc import Callable
from typing import Final

from idunno.base.causes.cause import Why
from idunno.base.errors import DeadlineExceeded, Exhausted, IdunnoError, ModelFailed, NotFound, Unavailable
from idunno.gateway.inference.core.calls import MISMATCH, Calls, OpenCall, Outcome
from idunno.gateway.inference.core.request import (
    DEADLINE_S,
    Body,
    Chunk,
    InferenceRequest,
    Outputs,
    Pin,
    RequestTimedOut,
    StreamStep,
)
from idunno.ipc.inference import Step, WebStep
from idunno.models.hosted.web import Headers, WebRequest, is_declared
from idunno.models.signature import Signature
from idunno.models.timeouts import how_to_raise

ATTEMPTS_MAX: Final = 3
"""The request itself may kill the processes, but more often a neighbour does."""


class WebResponse(Outputs, frozen=True, gc=False, kw_only=True):
    """An app's response, or one event of it. Its headers are not validated."""

    status: int
    headers: Headers
    body: bytes
    is_last: bool = True
    waiting: int = 0  # as in WebEvent
    app_s: float | None = None  # as in BatchResponse


NOT_REPEATED: Final = "the request may have taken effect, and is not repeated"


class AppLost(ModelFailed):
    """A process that may have had the request has died, or cannot be reached."""


class WebStepRequest(InferenceRequest):
    __slots__ = ("call", "can_read_logs", "is_unrepeatable", "pin", "web_step")

    def __init__(self, call: WebCall, step: Step, deadline: float, bytes_max: int = 0) -> None:
        request, pin = call.request, call.pin
        head, data = (None, b"") if pin else (call.head, call.body.content)
        self.call, self.pin, self.can_read_logs, self.is_unrepeatable = call, pin, request.can_read_logs, False
        self.web_step = message = WebStep(
            id=0,
            kind="",
            sizes=[len(data)],
            tensors=False,
            left_s=0.0,
            stream=call.id,
            step=step,
            keep_s=call.keep_s,
            process=pin.process if pin else 0,
            sequence=call.events,
            request=head,
            bytes_max=bytes_max,
        )
        content = StreamStep(data, message=message)
        super().__init__(request.model, content, client=request.client, deadline=deadline, version=call.version)

    def mark_for(self, signature: Signature | None) -> None:
        """The opening goes to the version with this signature."""
        self.call.may_repeat = signature is not None and is_declared(self.call.head, signature.route)
        self.is_unrepeatable = not self.call.may_repeat

    def on_postponed(self, since: float, until: float) -> None:
        self.call.request.postpone(since, until)

    def done(self, outputs: Outputs) -> None:
        self.call.on_outcome(self, outputs)

    def failed(self, error: IdunnoError) -> None:
        self.call.on_outcome(self, error)


class WebCall(OpenCall):
    """`on_head` gets the first event of a response that has several."""

    on_pinned: Callable[[WebCall, Pin], None] | None = None
    """Called once it is known which process has the unfinished call."""
    event_bytes: Callable[[WebCall], int] | None = None
    """Returns the limit on the data of the next event. Raises Exhausted to end the call."""

    def __init__(
        self, calls: Calls, request: InferenceRequest, head: WebRequest, on_head: Callable[[WebResponse], None]
    ) -> None:
        assert isinstance(request.content, Body)
        super().__init__(calls, request, request.content, "open")
        self.head, self._on_head, self.may_repeat, self.version = head, on_head, False, 0
        self.pin: Pin | None = None  # while a process is known to have the call
        self.waiting = 0  # the bytes that its process has ready
        self._step: WebStepRequest | None = None  # whose outcome it waits for
        calls.open.add(self)

    @property
    def may_begin_again(self) -> bool:
        return self.may_repeat and not self.events and self._attempts < ATTEMPTS_MAX

    def start(self) -> None:
        if self.pin is not None:
            self._close()
        self.id, self._attempts, self.version = next(self.calls.ids), self._attempts + 1, self.request.version
        self._submit("open")

    def resume(self) -> None:
        self.paused_at = None
        if self._step is None and self.pin is not None:
            self._submit("next")

    def keep_alive(self) -> None:
        self.resume()  # it asks for as little as the client has room for

    def cancel(self) -> None:
        self.request.finished = True
        self.calls.open.discard(self)
        if self._step is not None and self._step.trip is None:  # it is still queued
            self._step.finished, self._step = True, None
        if self.pin is not None:
            self._close()

    def finish(self, outcome: Outcome) -> None:
        if isinstance(outcome, IdunnoError) and (self.pin or (self._step and self._step.trip)):
            outcome = self._after_sending(outcome)
        super().finish(outcome)

    def on_outcome(self, step: WebStepRequest, outcome: Outcome) -> None:
        if step is not self._step:
            return
        self._count_time(step, outcome.app_s if isinstance(outcome, WebResponse) else None)
        if isinstance(outcome, WebResponse):
            self._step = None
            if self.pin is None and (trip := step.trip) is not None:
                self.request.trip, self.version = trip, outcome.version
                self.pin = None if outcome.is_last else Pin(trip.worker, trip.process)
                if self.pin is not None and self.on_pinned is not None and not self.request.finished:
                    self.on_pinned(self, self.pin)
            self._on_event(outcome)
        elif isinstance(outcome, IdunnoError) and self._begins_again(outcome):
            self.start()
        else:
            self.finish(outcome if isinstance(outcome, IdunnoError) else ModelFailed(MISMATCH))
            self._step = None

    def _count_time(self, step: WebStepRequest, app_s: float | None) -> None:
        """The request's trip is the sum of its steps. Pauses for a slow client lie outside it."""
        whole, trip = self.request.trip, step.trip
        if trip is None:
            return
        if step.pin is None:
            trip.compute_s = max(trip.compute_s, app_s or 0.0)
        elif whole is not None:
            seconds = self.calls.clock() - trip.sent
            whole.returned += seconds
            whole.compute_s += seconds if app_s is None else min(app_s, seconds)

    def _begins_again(self, error: IdunnoError) -> bool:
        if self.request.finished or self.events:
            return False
        if self.pin is None and self.request.version and isinstance(error, NotFound):  # the canary was rolled back
            self.request.version = 0
            return True
        return self.may_begin_again and isinstance(error, AppLost | Unavailable)

    def _after_sending(self, error: IdunnoError) -> IdunnoError:
        """An error that does not invite a proxy to repeat the request."""
        if error.cause.kind == Why.REQUEST_TIMED_OUT:
            how = how_to_raise("timeout", self.request.model)
            return DeadlineExceeded(f"the app did not respond within {self.timeout_s:.0f} s; {how}")
        is_lost = isinstance(error, AppLost | Unavailable) or (self.pin and isinstance(error, Exhausted))
        if is_lost and not self.may_repeat:
            cause = "the app's process or node has ended" if isinstance(error, Unavailable) else error
            return AppLost(f"{NOT_REPEATED}: {cause}")
        return error

    def _on_event(self, event: WebResponse) -> None:
        request, self.waiting = self.request, event.waiting
        if request.finished or (event.is_last and not self.events):
            return self.finish(event)
        if event.status:
            self.events += 1
            if self.events == 1:
                self._on_head(event)
        has_room = not event.body or request.finished or request.chunk(event.body)
        if event.is_last:
            return self.finish(Chunk(event.version))
        return self.resume() if has_room else self.calls.pause(self)

    def _submit(self, step: Step) -> None:
        deadline = self.calls.clock() + self.timeout_s if self.events else self.request.deadline
        if self.pin is not None and self.head.tunnel == "upload":
            if deadline <= self.calls.clock():
                self.finish(RequestTimedOut())
                return
            deadline = self.calls.clock() + DEADLINE_S
        try:
            bytes_max = 0 if self.event_bytes is None else self.event_bytes(self)
        except Exhausted as error:
            super().finish(error)
            return
        self._step = WebStepRequest(self, step, deadline, bytes_max)
        self.calls.backend.submit(self._step)

    def _close(self) -> None:
        """The app gets `http.disconnect`, unless its response is complete."""
        step, self.pin, self._step = WebStepRequest(self, "close", self.calls.clock() + self.timeout_s), None, None
        self.calls.backend.submit(step)
