"""Serves a process's channel in its web app's loop, so that a request changes no thread.

Rule 1: a step waits for the next event of its call, while other steps are served.
Rule 2: a handler that times out is cancelled alone. The agent kills the process only if the loop is
        blocked, or HUNG_MAX handlers, or one for each thread, time out while no other responds.
Rule 3: batches of rows wait for the loop, so they are passed on to the runner's thread.
Rule 4: the app's busy threads and WebSockets count as an open request, so a drain waits for them.
Rule 5: a drain ends Gradio's heartbeats once no other request is open, which may need its session.
Rule 6: a stop fails no request that another process could answer. Gateways send those again when
        this process has ended.
Rule 7: a request whose client leaves while it waits is skipped when its turn comes. Until then it
        can time out: if no thread ever takes it, the app does hang.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import sys
import time
import traceback
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
import numpy as np

from idunno.base.errors import DeadlineExceeded, Exhausted, IdunnoError, ModelFailed
from idunno.base.garbage import thread_frames
from idunno.base.tasks import end
from idunno.inputs.tensors.feeds import Group
from idunno.ipc.activity import Activity
from idunno.ipc.inference import (
    BatchResponse,
    CallLoad,
    Hurry,
    Refusal,
    TunnelFrame,
    WebEvent,
    WebStep,
    decode_for_web_app,
    encode,
)
from idunno.ipc.outbox import Outbox
from idunno.ipc.packets import Bytes, Ended, Packet, Packets
from idunno.ipc.tunnels import FRAMES_MAX
from idunno.models.hosted.web import (
    REQUESTS_MAX,
    Headers,
    WebRequest,
    is_declared,
    is_event_stream,
    is_heartbeat,
    is_row,
    output_of,
)
from idunno.runner.health.streaks import Streaks
from idunno.runner.health.web_requests import WebWatch
from idunno.runner.interface import timeouts
from idunno.runner.interface.model import CallContext
from idunno.runner.interface.web import WebApp
from idunno.runner.web.app_threads import AppThreads
from idunno.runner.web.call import AppCall
from idunno.runner.web.compression import CompressingCall
from idunno.runner.web.hold import RequestGate
from idunno.runner.web.tunnels import AppTunnels

TICK_S: Final = 0.1
"""An opening waits one or two ticks. Only its response tells a gateway where to cancel the call."""
POLL_S: Final = 5.0
"""The longest wait of a poll. Its response shows that a quiet stream is alive."""
STACKS_S: Final = 1.0
"""The least time between two printed stacks."""
CANCEL_S: Final = 1.0
"""A handler that ignores its cancellation must not use up the time for the shutdown."""
LONG_S: Final = 15.0
"""A request that has been open for so long may also outlast a drain."""
READS_MAX: Final = 64
HUNG_MAX: Final = 10
"""A thread cannot be cancelled, so the app may have none left."""
_NEURAL_LIBRARIES: Final = ("torch", "tensorflow", "ctranslate2", "llama_cpp")
_NO_EVENT: Final = WebEvent()


class WebServer:
    """To the runner's thread it is a channel that carries only batches of rows."""

    def __init__(
        self, app: WebApp, packets: Packets, activity: Activity, context: CallContext, streaks: Streaks
    ) -> None:
        self._app, self._loop, self._packets, self._activity, self._context = app, app.loop, packets, activity, context
        self._timeout_s = timeouts.call_s(context.signature)
        self._outbox: Outbox[bytes] = Outbox(packets.try_send, 4 * REQUESTS_MAX + FRAMES_MAX)
        self._tunnels = AppTunnels(self._send_frame, self._timeout_s)
        self._calls: dict[int, AppCall] = {}  # those that a gateway may poll
        self._running: set[AppCall] = set()  # also after their responses, for background tasks
        self._batches: deque[Packet] = deque()  # at most one of each gateway that the node has started
        self._has_batch, self._wake = os.pipe()
        self._is_ticking, self._hung = False, 0
        self._is_stopping = False
        self.on_hurry: Callable[[], None] = lambda: None
        self._threads = AppThreads(str(app.folder), app.loop)
        self._gate = RequestGate(activity, self._running, self._threads)
        self._watch = WebWatch(streaks, app, context.signature)
        self._tick_s = self._cpu_s = 0.0  # the clocks at the last tick
        self._ended_s: list[float] = []  # the durations of requests since then
        self._progress_s = self._stacks_due_s = 0.0
        # The app's threads inherit this. Else those that only wait for the GIL preempt its holder.
        if not _has_neural_library():
            app.call_soon(os.sched_setscheduler, 0, os.SCHED_BATCH, os.sched_param(0))
        app.call_soon(self._loop.add_reader, packets.fileno(), self._on_readable)

    # -- in the runner's thread --------------------------------------------------------------------

    @property
    def has_requests(self) -> bool:
        return bool(self._running)

    def fileno(self) -> int:
        return self._has_batch

    def receive(self) -> Packet:
        os.read(self._has_batch, 1)
        return self._batches.popleft()

    def send(self, head: bytes, data: Sequence[Bytes]) -> None:
        self._loop.call_soon_threadsafe(self._outbox.put, head, data)

    def close(self) -> bool:
        """End the open requests and WebSockets. Returns whether that has cut off any work."""
        return bool(self._app.begin(self._close_all()).result())

    # -- in the app's loop -------------------------------------------------------------------------

    async def _close_all(self) -> bool:
        """A container's server may still finish a request that has lost its client."""
        calls = list(self._running)
        has_work = any(not is_event_stream(call.headers) for call in calls)
        self._is_stopping = True
        self._drop_repeatable_calls()
        self._tunnels.on_lost()
        await end(*(call.task for call in calls), timeout_s=CANCEL_S)
        return has_work and self._app.is_in_process

    def _drop_repeatable_calls(self) -> None:
        """Leave their steps unanswered, as a process that dies does."""
        for call in list(self._calls.values()):
            if call.is_declared and not call.events and not call.is_complete:
                call.step = None
                self._close(call)

    def _on_readable(self) -> None:
        self._outbox.flush()
        try:
            for _ in range(READS_MAX):
                if (packet := self._packets.receive()) is None:
                    return
                if type(step := decode_for_web_app(packet.head)) is WebStep:
                    self._on_step(step, bytes(packet.data))
                elif type(step) is TunnelFrame:
                    self._on_frame(step, bytes(packet.data))
                elif type(step) is Hurry:
                    self.on_hurry()
                else:
                    self._batches.append(Packet(packet.head, memoryview(bytes(packet.data))))
                    os.write(self._wake, b".")
        except Ended:  # the node has ended, and ends this process, too
            self._loop.remove_reader(self._packets.fileno())

    def _on_frame(self, frame: TunnelFrame, data: bytes) -> None:
        if frame.kind != "drain":
            self._tunnels.deliver(frame, data)
        elif all(is_heartbeat(call.request, call.headers) for call in self._running):
            for call in self._running:
                call.end_response()

    def _on_step(self, step: WebStep, body: bytes) -> None:
        now_s = time.monotonic()
        if not self._is_ticking:
            self._is_ticking, self._tick_s, self._cpu_s = True, now_s, self._app.cpu_s()
            self._loop.call_later(TICK_S, self._tick)
        if (call := self._calls.get(step.stream)) is None:
            if self._is_stopping:  # rule 6
                return None
            if step.request is None:
                return self._refuse(step, ModelFailed("the app's process has dropped this request"))
            try:
                call = self._calls[step.stream] = self._new_call(step.stream, step.request, body)
            except IdunnoError as error:
                return self._refuse(step, error)
            call.task = self._loop.create_task(self._run(call, step.id, now_s))
            self._running.add(call)
        if call.step is not None:  # it was lost with a link, or the client has gone
            self._respond(call.step.id)
        call.step, call.due_s = (
            step,
            now_s + (TICK_S if step.step == "open" or (call.status and not call.events) else POLL_S),
        )
        call.step_s = now_s
        if step.step == "close":
            call.step = None
            self._close(call)
            return self._respond(step.id)
        return self._answer_if_ready(call) if call.status or call.error else None

    def _new_call(self, number: int, request: WebRequest, body: bytes) -> AppCall:
        """Raises Exhausted, ModelFailed."""
        if len(self._running) >= REQUESTS_MAX or len(self._calls) >= REQUESTS_MAX:
            raise Exhausted(f"the app has {REQUESTS_MAX} open requests: try again later")
        if not request.tunnel:
            declared = is_declared(request, self._context.signature.route)
            kind = CompressingCall if request.may_compress else AppCall
            return kind(number, request, body, declared, self._on_progress)
        if self._app.is_in_process:  # it has just replaced a version with a container
            raise ModelFailed("this version takes no WebSockets or large uploads: deploy it with `--container`")
        return self._tunnels.new_call(number, request, self._on_progress)

    async def _run(self, call: AppCall, step: int, opened_s: float) -> None:
        now_s = time.monotonic()
        self._activity.on_web_request(step, now_s)
        try:
            if not self._gate.check():
                await self._gate.wait()
                opened_s = now_s = time.monotonic()
            if call.has_left():
                return
            call.began_s, call.cancel_s = now_s, now_s + self._timeout_s
            await self._app.serve(call.request, call.receive, call.send, call.has_left)
            self._watch.saw(call.request, call.body, call.status, now_s)
        except ModelFailed as error:
            call.error = error
            self._watch.saw(call.request, call.body, 500, now_s)
        finally:
            self._running.discard(call)
            self._ended_s.append(min(time.monotonic() - opened_s, self._timeout_s))
            if not call.is_complete:
                call.error = call.error or ModelFailed("the app did not finish its response")
            if call.step is not None:
                self._answer_if_ready(call)

    def _on_progress(self, call: AppCall, is_start: bool) -> None:
        """At once: what the app does next may block the loop."""
        self._hung, self._progress_s = 0, time.monotonic()
        if is_start and call.step is not None:  # a request can be repeated only until its client has the head
            call.due_s = self._progress_s + (POLL_S if call.is_declared else TICK_S)
        self._answer_if_ready(call)

    def _answer_if_ready(self, call: AppCall, *, is_due: bool = False) -> None:
        if (step := call.step) is None or not ((has_event := call.has_event(step.sequence)) or call.error or is_due):
            return
        now_s = time.monotonic()
        call.step, call.due_s = None, now_s + step.keep_s
        if call.error is not None and not has_event:
            self._close(call)
            self._refuse(step, call.error)
            return
        is_first = not call.events  # a repeated poll must not count a row again
        event, data = call.event(step.sequence, step.bytes_max)
        self._respond(step.id, event, data, app_s=now_s - call.step_s)
        if event.is_last and step.step == "open":  # else it stays until its end has arrived
            self._close(call)
        if call.is_declared and event.is_last and is_first and event.status < 300:
            self._observe(call, bytes(data))
        # The replay needs a load of its own, which takes too long for a container.
        if call.request.path == b"/" and event.status == 200 and self._app.is_in_process and _is_plain(call.request):
            self._activity.report_home_page()

    def _close(self, call: AppCall) -> None:
        del self._calls[call.number]
        call.close(time.monotonic() + self._timeout_s)

    def _respond(self, step: int, event: WebEvent = _NO_EVENT, data: Bytes = b"", **fields: Any) -> None:
        still_open = len(self._calls or self._running) or int(self._is_ticking)
        response = BatchResponse(step, [], 0.0, open_streams=still_open, web=event, **fields)
        self._outbox.put(encode(response), [data])

    def _send_frame(self, frame: TunnelFrame, data: bytes) -> None:
        self._respond(0, data=data, frame=frame)

    def _refuse(self, step: WebStep, error: IdunnoError) -> None:
        self._respond(step.id, refused=[Refusal(0, error.code, str(error), error.cause)])

    def _observe(self, call: AppCall, response: bytes) -> None:
        """Show a row of the declared route to the samples for drift and replay."""
        context, rows = self._context, np.empty(1, object)
        if context.observer is not None and is_row(call.request, call.body, context.signature.route):
            try:
                rows[0] = msgspec.json.decode(call.body)
            except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):  # a form or a file
                return
            group = Group(range(1), {context.signature.inputs[0].name: rows}, {})
            context.observer(context, group, lambda _: _outputs(call.headers, response))

    def _tick(self) -> None:
        """Enforce deadlines, and report the load and that the loop runs."""
        now_s, cpu_s = time.monotonic(), self._app.cpu_s()
        if self._activity.awaits_link:
            for call in self._running:
                call.cancel_s += now_s - self._tick_s
        for call in [one for one in self._running if one.cancel_s <= now_s]:
            self._time_out(call, now_s)
        for call in [one for one in self._calls.values() if one.due_s <= now_s]:
            if call.step is None:  # its gateway is gone
                self._close(call)
            self._answer_if_ready(call, is_due=True)
        busy_s = min(cpu_s - self._cpu_s, now_s - self._tick_s)  # waiting for a database is no load
        has_tunnels = any(self._tunnels.counts.values())
        has_requests = bool(self._calls or self._running) or has_tunnels
        self._is_ticking = has_requests or self._threads.are_busy(now_s)
        has_long_request = any(now_s - call.began_s > LONG_S for call in self._running)
        works_in_background = self._is_ticking and not has_requests
        self._activity.report_long_work(has_tunnels or has_long_request or works_in_background)
        self._gate.on_tick(is_last=not self._is_ticking)
        self._respond(0, calls=CallLoad(self._ended_s[:REQUESTS_MAX], busy_s, 0.0), has_tunnels=has_tunnels)
        is_hung = self._hung >= min(HUNG_MAX, self._app.threads)
        alive_s = now_s - self._timeout_s if is_hung else now_s if has_requests else 0.0
        self._activity.on_web_tick(alive_s, now_s - self._tick_s, now_s)
        self._tick_s, self._cpu_s, self._ended_s = now_s, cpu_s, []
        if self._is_ticking:
            self._loop.call_later(TICK_S, self._tick)

    def _time_out(self, call: AppCall, now_s: float) -> None:
        text = f"the app did not respond within {self._timeout_s:g} s; {timeouts.advice('timeout')}"
        call.error, call.cancel_s = DeadlineExceeded(text), math.inf
        self._hung += now_s - self._progress_s >= self._timeout_s
        sys.stderr.write(f"idunno cancels {call.request.method} {call.request.path[:200].decode('latin-1')}: {text}\n")
        if self._app.is_in_process and now_s >= self._stacks_due_s:
            self._stacks_due_s = now_s + STACKS_S
            sys.stderr.write(_stacks(call.task))
        call.task.cancel()
        self._answer_if_ready(call)


def _is_plain(request: WebRequest) -> bool:
    has_login = any(name in (b"cookie", b"authorization") for name, _ in request.headers)
    return request.method == "GET" and not request.query and not has_login


def _has_neural_library() -> bool:
    """Its threads must preempt a busy neighbour, or they wait for that after each operator."""
    return any(name in sys.modules for name in _NEURAL_LIBRARIES)


def _outputs(headers: Headers, response: bytes) -> dict[str, Any]:
    found = output_of(headers, response)
    return {"output": json.loads(found[0])} if found else {}


def _stacks(task: asyncio.Task[None]) -> str:
    """Where the task waits, and the threads to which it may have passed its work."""
    frames = []
    awaited: Any = task.get_coro()
    while (frame := getattr(awaited, "cr_frame", None)) is not None:
        frames.append((frame, frame.f_lineno))
        awaited = awaited.cr_await
    threads = {"".join(traceback.format_stack(frame)) for frame in thread_frames().values()}
    own = [f"A thread of the app was here:\n{one}" for one in sorted(threads) if f'File "{os.getcwd()}/' in one]
    return "".join(["It was here:\n", *traceback.StackSummary.extract(frames).format(), *own])
