# A streamed response, pulled from the model one chunk at a time
# (docs/internals/decisions/0024-streams-are-pulled.md).
#
# Rule 1: the next chunk is requested only when the client has room for it. So a slow client slows
#         its stream down, and a client or gateway that has gone costs the model nothing more.
# Rule 2: the first step is an ordinary request, which is queued, routed and retried like any other.
#         Every later step is pinned to the process that served the first.
# Rule 3: the timeout is for each step, not for the whole stream.
# Rule 4: a stream ends with `done` only if the model has ended it.
from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from idunno.base.errors import DeadlineExceeded, IdunnoError
from idunno.gateway.inference.core.request import Backend, Body, Chunk, InferenceRequest, Outputs, Pin, StreamStep
from idunno.ipc.inference import Step

PAUSE_S: Final = 60.0
"""How long a client may leave no room for the next chunk."""
GRACE_S: Final = 1.0
"""After a step's deadline, the dispatcher has this long to report what the step waited for."""


class Timer(Protocol):
    def cancel(self) -> None: ...


class StreamedRequest(InferenceRequest):
    """A request that can take chunks before its `done` or `failed`."""

    __slots__ = ()

    def chunk(self, value: bytes) -> bool:
        """Take one JSON value. Returns False to pause the stream until `Stream.resume`."""
        raise NotImplementedError


class Streams:
    """The open streams of a gateway. `later(seconds, call)` sets a timer."""

    def __init__(
        self,
        backend: Backend,
        clock: Callable[[], float],
        later: Callable[[float, Callable[[], None]], Timer],
        salt: int,
    ) -> None:
        self.backend, self.clock, self.later = backend, clock, later
        self.open: dict[int, Stream] = {}
        self._last_id = salt  # random, because a process serves the streams of all gateways

    def add(self, request: StreamedRequest, version: int) -> Stream:
        self._last_id += 1
        stream = self.open[self._last_id] = Stream(self, self._last_id, request, version)
        return stream

    def fail_all(self, error: IdunnoError) -> None:
        for stream in list(self.open.values()):
            stream.fail(error)


class Stream:
    def __init__(self, streams: Streams, stream_id: int, request: StreamedRequest, version: int) -> None:
        self._streams, self._id, self.request, self._version = streams, stream_id, request, version
        self._step_timeout_s = request.deadline - streams.clock()
        self._pin: Pin | None = None
        self._pending: StepRequest | None = None
        self._timer: Timer | None = None
        self.note = ""
        self.chunks = 0

    @property
    def version(self) -> int:
        """0 for the serving version, until it has responded."""
        return self._version

    def start(self, body: Body, step: Step) -> None:
        self._send(step, body)

    def resume(self) -> None:
        """The client has room again."""
        if self._pending is None and not self.request.finished:
            self._send("next")

    def cancel(self) -> None:
        """Close the model's generator. A step that is running cannot be interrupted."""
        self._end()
        if self._pending is not None and self._pending.trip is None:  # it is still queued
            self._pending.finished, self._pending = True, None
        if self._pending is None and self._pin is not None:
            self._send("close")

    def fail(self, error: IdunnoError) -> None:
        if not self.request.finished:
            self.cancel()
            self.request.failed(error)

    def on_step_done(self, step: StepRequest, outputs: Outputs) -> None:
        request, self._pending, self.note = self.request, None, self.note or outputs.note
        assert step.trip is not None
        is_open = isinstance(outputs, Chunk) and bool(outputs.values)
        self._pin, self._version = Pin(step.trip.worker, step.trip.process) if is_open else None, outputs.version
        request.trip = request.trip or step.trip
        if request.finished:
            self.cancel()
        elif not is_open:
            self._end()
            request.done(Chunk(outputs.version, note=self.note) if isinstance(outputs, Chunk) else outputs)
        else:
            self.chunks += 1
            if request.chunk(outputs.values[0]):
                self.resume()
            elif not request.finished:
                self._fail_after(PAUSE_S, f"the client has not read the stream for {PAUSE_S:g} s")

    def on_step_failed(self, error: IdunnoError) -> None:
        self._pending = None
        self.fail(error)

    def _send(self, kind: Step, body: Body = Body(b"")) -> None:  # noqa: B008 - it is immutable
        keep_s = 2 * self._step_timeout_s + PAUSE_S  # the trips of this chunk and of the next step
        content = StreamStep(
            body.content, body.kind, body.options, stream=self._id, step=kind, sequence=self.chunks, keep_s=keep_s
        )
        step = self._pending = StepRequest(
            self, content, self._streams.clock() + self._step_timeout_s, self._version, self._pin
        )
        if kind == "close":
            self._pin = None
        else:
            why = f"model {step.model} has produced no chunk for {self._step_timeout_s:.0f} s"
            self._fail_after(self._step_timeout_s + GRACE_S, why)
        self._streams.backend.submit(step)

    def _fail_after(self, seconds: float, why: str) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._streams.later(seconds, lambda: self.fail(DeadlineExceeded(why)))

    def _end(self) -> None:
        self.request.finished = True
        self._streams.open.pop(self._id, None)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class StepSender(Protocol):
    @property
    def request(self) -> InferenceRequest: ...
    def on_step_done(self, step: StepRequest, outputs: Outputs) -> None: ...
    def on_step_failed(self, error: IdunnoError) -> None: ...


class StepRequest(InferenceRequest):
    __slots__ = ("_stream", "can_read_logs", "pin")

    def __init__(self, stream: StepSender, content: StreamStep, deadline: float, version: int, pin: Pin | None) -> None:
        request = stream.request
        super().__init__(request.model, content, client=request.client, deadline=deadline, version=version)
        self._stream, self.pin, self.can_read_logs = stream, pin, request.can_read_logs

    @property
    def parent(self) -> InferenceRequest:
        return self._stream.request

    def done(self, outputs: Outputs) -> None:
        self._stream.on_step_done(self, outputs)

    def failed(self, error: IdunnoError) -> None:
        self._stream.on_step_failed(error)
