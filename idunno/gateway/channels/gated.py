"""The channel to a process whose volume may have a secondary (decision 126).

Rule 1: responses and frames wait at the gate, in order. The process counts as having responded, so
        it gets further requests, whose changes then share a batch to the secondary.
Rule 2: the end of the process waits behind its last output.
Rule 3: if the gate is lost, the process counts as dead, and nothing that has waited is delivered.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from idunno.gateway.channels.channel import ChannelOwner, LocalChannel
from idunno.gateway.inference.core.request import InferenceRequest
from idunno.ipc.gate import GATE_LOST, GateQueue
from idunno.ipc.inference import BatchResponse, TunnelFrame
from idunno.ipc.packets import Packets

HELD_BYTES_MAX: Final = 32 * 1024 * 1024
"""Above this, the channel is not read until some output has left."""
OVERHEAD_BYTES: Final = 1024
"""What an output takes beside its data."""
GATHER_S: Final = 0.005
BUSY_STEPS: Final = 6
"""An app with so many other requests stays busy while a response waits for theirs. One round trip
to the secondary then serves them all."""


class _Output(NamedTuple):
    deliver: Callable[[], None]
    requests: Sequence[InferenceRequest]
    size: int


class GatedChannel(LocalChannel):
    def __init__(
        self, number: int, key: tuple[str, int], packets: Packets, owner: ChannelOwner, gate: socket.socket
    ) -> None:
        super().__init__(number, key, packets, owner)
        self._gate = GateQueue(asyncio.get_running_loop(), gate, self._release, self._on_gate_lost)
        self._held_bytes = 0
        self._is_paused = self._has_ended = False

    @property
    def has_streams(self) -> bool:
        return bool(self._gate) or super().has_streams

    def held_requests(self) -> Sequence[InferenceRequest]:
        return [request for output in self._gate for request in output.requests]

    def close(self) -> None:
        super().close()
        self._gate.close()

    def _on_response(self, response: BatchResponse, head: bytes, data: bytes | memoryview) -> None:
        if self._gate.is_clear():
            super()._on_response(response, head, data)
            return
        requests = self._end_batch(response)
        self._clear_stuck()
        self._hold(partial(self._deliver, requests, response, head, bytes(data)), requests, len(head) + len(data))
        self._owner.on_idle(self)

    def _on_step(self, step: InferenceRequest, response: BatchResponse, head: bytes, data: bytes) -> None:
        if self._gate.is_clear():
            self._deliver([step], response, head, data)
        else:
            self._hold(partial(self._deliver, [step], response, head, data), [step], len(head) + len(data))

    def _on_frame(self, frame: TunnelFrame, data: bytes) -> None:
        if self._gate.is_clear():
            self.web.tunnels.deliver(frame, data)
        else:
            self._hold(partial(self.web.tunnels.deliver, frame, data), (), len(data))

    def _on_end(self) -> None:
        self._has_ended = True
        if self._gate:
            self._pause()
        else:
            super()._on_end()

    def _hold(self, deliver: Callable[[], None], requests: Sequence[InferenceRequest], size: int) -> None:
        self._held_bytes += size + OVERHEAD_BYTES
        gather_s = GATHER_S if len(self.web.in_flight) >= BUSY_STEPS else 0.0
        self._gate.put(_Output(deliver, requests, size + OVERHEAD_BYTES), gather_s=gather_s)
        if self._held_bytes > HELD_BYTES_MAX:
            self._pause()

    def _release(self, output: _Output) -> None:
        self._held_bytes -= output.size
        output.deliver()
        if self._is_paused and self._held_bytes <= (0 if self._has_ended else HELD_BYTES_MAX) and self.fileno() >= 0:
            self._is_paused = False
            self._read_after(0.0)

    def _on_gate_lost(self, outputs: Sequence[_Output]) -> None:
        if self.fileno() < 0:  # the gateway has closed this channel
            return
        begun, unread = self.web.clear(self._last_begun)
        held = [request for output in outputs for request in output.requests]
        self.crash_reason = self.crash_reason or GATE_LOST
        self._owner.on_death(self, [*held, *self._clear_batch(), *begun], unread)

    def _pause(self) -> None:
        self._is_paused = True
        asyncio.get_running_loop().remove_reader(self.fileno())

    def _read(self) -> bool:
        return not self._is_paused and super()._read()

    def _read_after(self, seconds: float) -> None:
        if not self._is_paused:
            super()._read_after(seconds)
