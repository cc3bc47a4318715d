"""The steps of web requests on a local channel. Unlike batches, many are in flight at once."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Exhausted
from idunno.gateway.channels.tunnels import ProcessTunnels
from idunno.gateway.inference.core.request import InferenceRequest, PackedRows, Relayed, RoundTrip
from idunno.ipc.inference import CallLoad, encode
from idunno.ipc.outbox import Outbox
from idunno.ipc.packets import Packets
from idunno.ipc.tunnels import FRAMES_MAX
from idunno.models.hosted.web import BODY_BYTES_MAX, REQUESTS_MAX

SILENT_S: Final = 0.5
"""A process reports ten times a second while it has a request, unless its loop is blocked."""
SATURATED_S: Final = 0.07
"""With this much CPU time in a report, its requests wait for the CPU."""
GATHER_MIN_S: Final = 0.002
GATHER_MAX_S: Final = 0.008
GATHER_PAUSE_S: Final = 0.5
BYTES_MAX: Final = 8 * BODY_BYTES_MAX
"""Of the bodies in flight. Nobody else counts those whose clients have gone."""


class WebSteps:
    """The ids of steps ascend from `first_id`."""

    def __init__(self, packets: Packets, first_id: int) -> None:
        self._first_id = self._last_id = first_id
        self.outbox = outbox = Outbox[bytes](packets.try_send, 4 * REQUESTS_MAX + FRAMES_MAX)
        self.tunnels = ProcessTunnels(lambda frame, data: outbox.put(encode(frame), [data]))
        self.in_flight: dict[int, InferenceRequest] = {}
        self.open = 0  # requests and background tasks, as the process last reported
        self.has_container = False
        self._waiting = self._bytes = 0  # of the steps whose response has not begun
        self._heard_at = self._gathers_from = 0.0
        self._request_s = 0.0  # the CPU time of a request, while the process is saturated
        self._most_waiting = 0  # since the last report

    @property
    def is_used(self) -> bool:
        return self._last_id > self._first_id

    def load(self, now: float) -> int:
        """Open streams do not count, since most are quiet."""
        is_shunned = (self.in_flight and now - self._heard_at > SILENT_S) or self.open >= REQUESTS_MAX
        return self._waiting + (REQUESTS_MAX if is_shunned else 0)

    def gather_s(self) -> float:
        """How long responses may lie unread, while the process works off half of its backlog.
        Waking for each costs more CPU time, which the app then lacks. Not for a container,
        whose workers each have only a part of the backlog, and would run out of it."""
        if self.has_container or self.tunnels.receivers or self._heard_at < self._gathers_from:
            return 0.0
        seconds = self._request_s * ((self._waiting - 1) // 2)
        return min(seconds, GATHER_MAX_S) if seconds >= GATHER_MIN_S and self._request_s < GATHER_MAX_S else 0.0

    def on_gathered(self) -> None:
        """Stop gathering for a while if it has left the process without work. An app with threads
        may finish its whole backlog at once."""
        if not self._waiting:
            self._gathers_from = self._heard_at + GATHER_PAUSE_S

    def send(self, step: InferenceRequest, trip: RoundTrip) -> None:
        """Raises Exhausted, but only for an opening."""
        message, content = step.web_step, step.content
        assert message is not None
        assert not isinstance(content, PackedRows)
        if step.pin is None and (self._waiting >= REQUESTS_MAX or self._bytes >= BYTES_MAX):
            raise Exhausted(f"{self._waiting} requests wait for a process of {step.model} already: try again later")
        if not self.in_flight:
            self._heard_at = trip.sent
        self._last_id += 1
        self._waiting += not message.sequence
        self._most_waiting = max(self._most_waiting, self._waiting)
        self._bytes += message.sizes[0]
        self.in_flight[self._last_id], step.trip = step, trip
        data = content.data if isinstance(content, Relayed) else content.content
        self.outbox.put(encode(replace(message, id=self._last_id)), [data])

    def pop(self, number: int, now: float) -> InferenceRequest | None:
        """The step that a response is for. None: it is a report, or for an earlier gateway."""
        self._heard_at, step = now, self.in_flight.pop(number, None)
        self.outbox.flush()
        if step is not None and (message := step.web_step) is not None:
            self._waiting -= not message.sequence
            self._bytes -= message.sizes[0]
        return step

    def with_waits(self, load: CallLoad) -> CallLoad:
        """A busy process does not see the requests that wait in its socket."""
        self._request_s = load.busy_s / len(load.ended) if load.ended and load.busy_s > SATURATED_S else 0.0
        others, self._most_waiting = max(0, self._most_waiting - 1), self._waiting
        return replace(load, waited_s=load.busy_s * others)

    def clear(self, last_begun: int | None) -> tuple[list[InferenceRequest], list[InferenceRequest]]:
        """The process has died. Returns the steps that it may have begun, and the others."""
        steps, self.in_flight = self.in_flight, {}
        last = self._last_id if last_begun is None else last_begun if last_begun <= self._last_id else 0
        begun = [steps.pop(number) for number, step in list(steps.items()) if number <= last or step.pin]
        return begun, list(steps.values())
