# The part of a simulated model process that serves the gateway: batches, and the steps of streams
# with the shipped runner/calls.py.
#
# Rule 1: a request is one row. Its output names the request and the version, so a checker can tell
#         whose it is. It also has random bytes, so an output that was computed twice shows.
# Rule 2: the chunks of a stream are a function of its request and the version (`chunks_of`).
from __future__ import annotations

import asyncio
import random
import zlib
from dataclasses import dataclass
from itertools import accumulate, pairwise
from types import SimpleNamespace
from typing import Final, NoReturn

import msgspec

from idunno.ipc.calls import Poll, decode_poll
from idunno.ipc.inference import BatchRequest, BatchResponse, StreamRequest, decode_request, encode
from idunno.ipc.packets import Packets
from idunno.models.openai import Reply, Steps
from idunno.runner.calls import CallServer
from tests.simulation.fakes.loop import SimLoop
from tests.simulation.fakes.packets import pair

EXPIRE_S: Final = 10.0
"""How often an idle process closes expired streams, as FREE_S in runner/serve_loop.py."""
CHUNKS_MAX: Final = 40


def answer_to(line: bytes) -> int:
    return zlib.crc32(line)


def chunks_of(content: bytes, version: int) -> list[list[int]]:
    return [[answer_to(content), version, number] for number in range(1 + answer_to(content) % CHUNKS_MAX)]


def _no_model(*arguments: object) -> NoReturn:
    raise AssertionError("the channel opens the generators itself")


@dataclass(slots=True)
class Generated:
    """One generator that a model has started. Times are the world's."""

    content: bytes
    process: SimChannel
    closed_s: float | None = None


class SimChannel:
    """Stands for worker.hosting.channels.ProcessChannel, and for the process behind it.

    `request_s`: the longest time for a batch or a step. `generated` gets each generator.
    """

    signature = open_gate = None
    links = ()
    activity = SimpleNamespace(has_mismatch=False, has_unopened_gpus=False, last_begun=0)
    replay = SimpleNamespace(records=list)

    def __init__(
        self, loop: SimLoop, number: int, rng: random.Random, request_s: float, generated: list[Generated]
    ) -> None:
        self.number, self.model, self.version = number, "", 0
        self.gateways, process = pair(loop)
        self.last_request_s = 0.0
        self._loop, self._rng, self._request_s, self._generated = loop, rng, request_s, generated
        self._packets, self._streams = Packets(process), CallServer(_no_model, _no_model)
        self._timer: asyncio.TimerHandle | None = None
        self.is_closed = False
        self._wait()

    @property
    def is_alive(self) -> bool:
        return not self.is_closed and self._loop.state.name != "DEAD"

    def close(self) -> None:
        self.is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        self._packets.close()
        self.gateways.close()

    def _wait(self) -> None:
        self._loop.add_reader(self._packets.fileno(), self._begin)
        self._timer = self._loop.call_later(EXPIRE_S, self._expire) if self._streams else None

    def _expire(self) -> None:
        self._streams.expire(self._loop.time())
        self._wait()

    def _begin(self) -> None:
        packet = self._packets.receive()
        assert packet is not None
        self._loop.remove_reader(self._packets.fileno())
        if self._timer is not None:
            self._timer.cancel()
        self.last_request_s, took_s = self._loop.time(), self._request_s * self._rng.random()
        self._timer = self._loop.call_later(took_s, self._end, decode_request(packet.head), bytes(packet.data), took_s)

    def _end(self, request: BatchRequest, data: bytes, took_s: float) -> None:
        if isinstance(request, StreamRequest):
            response, lines = self._step(request, data, took_s)
        else:
            lines = [self._output(data[a:b]) for a, b in pairwise(accumulate(request.sizes, initial=0))]
            response = BatchResponse(request.id, [1] * len(lines), took_s)
        self._streams.expire(self.last_request_s)
        response = msgspec.structs.replace(response, open_streams=len(self._streams))
        self._packets.send(encode(response), [line + b"\n" for line in lines])
        self._wait()

    def _output(self, content: bytes) -> bytes:
        # As long as the request, so that some durable responses are too large for the log.
        return msgspec.json.encode([answer_to(content), self.version, self._rng.randbytes(8 + len(content) // 2).hex()])

    def _step(self, request: StreamRequest, data: bytes, took_s: float) -> tuple[BatchResponse, list[bytes]]:
        poll = Poll({request.stream: 0}) if (is_opening := request.step in ("open", "try")) else decode_poll(data)
        if is_opening:
            self._streams.open(request.stream, lambda call: self._generate(data), {}, is_generator=True)
        response, (line, _) = self._streams._poll(request, poll, 0.0)
        for number in poll.wanted.keys() & self._streams._open.keys():  # by the world's clock
            self._streams._open[number].expires_s = self.last_request_s + request.keep_s
        return msgspec.structs.replace(response, took_s=took_s), [bytes(line)]

    def _generate(self, content: bytes) -> Steps:
        self._generated.append(generated := Generated(content, self))
        try:
            yield from (msgspec.Raw(msgspec.json.encode(chunk)) for chunk in chunks_of(content, self.version))
            return Reply()
        finally:
            generated.closed_s = self._loop.scheduler.now
