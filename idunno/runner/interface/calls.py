# Runs open calls in turn, a step at a time: those of gateways (runner/calls.py), or those of a job.
#
# Rule 1: handlers run only on the thread that makes all calls of the model, in turn. So a long
#         request delays a short one by one step, and a timeout applies to each step.
# Rule 2: `advance` returns soon, also while all calls wait for other threads, because the process
#         takes no other request meanwhile.
# Rule 3: every handler is closed: at its end, when it is cancelled, or when nobody polls it.
from __future__ import annotations

import math
import threading
import time
import traceback
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from idunno.base.errors import Exhausted, IdunnoError, kind_of
from idunno.base.text import one_line
from idunno.ipc.calls import NO_JSON, Ending, Failure
from idunno.models.openai import WAIT, ApiError, Call, Handler, Reply, Steps, status_of

CALLS_MAX: Final = 256
"""The limit of open calls in one process."""
SLICE_S: Final = 0.02
"""How long calls run, or wait for other threads, before the process takes the next request."""
SILENT_S: Final = 600.0
"""How long a call may wait without being woken: the timeout of OpenAI's clients."""
_encode: Final = msgspec.json.Encoder().encode


@dataclass(slots=True, eq=False)
class OpenCall:
    is_live: bool
    is_generator: bool  # it takes one step for each poll, and no turns
    opened_s: float
    stepped_s: float
    woken_s: float  # infinite while it waits
    steps: Steps = field(init=False)
    events: list[msgspec.Raw] = field(default_factory=list)  # not yet known to have arrived
    dropped: int = 0  # the number of earlier events
    ending: Ending | None = None
    expires_s: float = math.inf
    fingerprint: int = 0  # of its request, for the health of the process

    @property
    def is_between_events(self) -> bool:
        """Whether its stream has begun, and another thread works for it. The first event may have
        only a role."""
        return self.dropped > 1 and self.woken_s > 0 and self.ending is None and not self.events


class Calls:
    """`on_step` is called before each step."""

    def __init__(self, on_step: Callable[[], None] = lambda: None) -> None:
        self._job_stepped_s = 0.0  # a job's calls queue behind each other, so all count as heard with any
        self._open: dict[int, OpenCall] = {}
        self._woken, self._on_step = threading.Event(), on_step
        self._hurried = threading.Event()

    def __len__(self) -> int:
        return len(self._open)

    def open(
        self,
        number: int,
        handler: Handler,
        body: object,
        file: bytes = b"",
        *,
        is_live: bool = True,
        is_generator: bool = False,
    ) -> OpenCall:
        """Raises Exhausted."""
        if number in self._open:  # a retry continues the first attempt
            return self._open[number]
        if len(self._open) >= CALLS_MAX:
            kind = "streams" if is_generator else "requests"
            raise Exhausted(f"the model's process has {CALLS_MAX} open {kind}: try again later")
        now_s = time.monotonic()
        call = self._open[number] = OpenCall(is_live, is_generator, now_s, now_s, now_s)

        def wake() -> None:
            call.woken_s = min(call.woken_s, time.monotonic())
            self._woken.set()

        def steps() -> Steps:
            if not isinstance(body, dict):
                raise ApiError("the body must be a JSON object")
            given = {name: value for name, value in body.items() if value is not None}
            return (yield from handler(Call(given, file, wake, is_live)))

        call.steps = steps()
        return call

    def close(self, number: int) -> None:
        if (call := self._open.pop(number, None)) is not None:
            try:
                call.steps.close()
            except Exception as error:  # noqa: BLE001 - no client waits for it
                traceback.print_exception(error)

    def expire(self, now_s: float) -> int:
        """Close the calls of gateways that have gone. Returns how many stay open."""
        for number in [number for number, call in self._open.items() if call.expires_s < now_s]:
            self.close(number)
        return len(self._open)

    def advance(self, calls: Collection[OpenCall], wait_s: float = SLICE_S, slice_s: float = 0.0) -> None:
        """Run these calls for about `slice_s` or SLICE_S, or until they wait. If none has anything
        to show then, wait until one has, for `wait_s` at most."""
        began_s = now_s = time.monotonic()
        while now_s < began_s + (slice_s or SLICE_S):
            self._woken.clear()
            running = [one for one in calls if one.ending is None]
            ready = [one for one in running if one.woken_s < math.inf or self._is_silent(one, now_s)]
            if ready:
                self._step(min(ready, key=lambda one: one.stepped_s))
            elif (
                len(running) < len(calls)
                or any(one.events for one in calls)
                or self._hurried.is_set()
                or self._has_other_work(now_s)
                or not self._woken.wait(began_s + wait_s - now_s)
            ):
                return
            now_s = time.monotonic()

    def hurry(self) -> None:
        """End the waits of the present or the next request. Any thread may call it."""
        self._hurried.set()
        self._woken.set()

    def _wait_for_any(self, calls: Collection[OpenCall], timeout_s: float) -> None:
        """Return once one of them has something to do or to show."""
        self._woken.clear()
        is_idle = all(one.woken_s == math.inf and not one.events and one.ending is None for one in calls)
        if is_idle and not self._hurried.is_set():
            self._woken.wait(timeout_s)

    def wait(self, timeout_s: float) -> None:
        """Return once a call was woken since the last `advance`. Any thread may call it."""
        self._woken.wait(timeout_s)

    def _is_silent(self, call: OpenCall, now_s: float) -> bool:
        return now_s - max(call.stepped_s, 0.0 if call.is_live else self._job_stepped_s) > SILENT_S

    def _has_other_work(self, now_s: float) -> bool:
        """Whether another gateway's poll would get something. A call that was woken long ago is
        paused, or has lost its gateway."""
        return any(now_s - 2 * SLICE_S < one.woken_s < math.inf for one in self._open.values())

    def _step(self, call: OpenCall) -> None:
        self._on_step()
        is_silent, call.woken_s = call.woken_s == math.inf, math.inf  # first, so that no `wake` is lost
        try:
            if is_silent:
                call.steps.close()
                raise ApiError(f"the model has not worked on this request for {SILENT_S:g} s", 504)
            step = next(call.steps)
            if step is not WAIT:
                call.woken_s = 0.0
                if step is not None:
                    call.events.append(step if type(step) is msgspec.Raw else msgspec.Raw(_encode(step)))
        except StopIteration as stop:
            call.ending = _ending(stop.value)
        except IdunnoError as error:
            call.ending = failed(error)
        except Exception as error:  # noqa: BLE001 - an engine's error must fail only this request
            traceback.print_exception(error)
            text = f"the model failed: {type(error).__name__}: {error}"
            call.ending = failed(ApiError(text, 500).because(kind_of(error)))
        call.stepped_s = time.monotonic()
        if not call.is_live and not is_silent:
            self._job_stepped_s = call.stepped_s


def run(handler: Handler, body: dict[str, Any]) -> Ending:
    """Run one call to its end, and serve nothing else meanwhile."""
    calls = Calls()
    call = calls.open(0, handler, body)
    while call.ending is None:
        call.events.clear()
        calls.advance([call])
    return call.ending


def failed(error: IdunnoError) -> Ending:
    code, param = (error.api_code, error.param) if isinstance(error, ApiError) else (error.code.replace("-", "_"), None)
    cause = error.cause._replace(kind=kind_of(error)).shortened(1000)
    return Ending(failure=Failure(one_line(str(error), characters_max=1000), status_of(error), code, param, cause))


def _ending(reply: Reply) -> Ending:
    body, rest = reply.body, (reply.note, reply.prompt_tokens, reply.completion_tokens)
    try:
        json = msgspec.Raw(_encode(body)) if isinstance(body, dict) else NO_JSON
    except (TypeError, ValueError, RecursionError) as error:
        return failed(ApiError(f"the model's response cannot be written as JSON: {error}", 500))
    return Ending(json, body if isinstance(body, str) else None, None, *rest)
