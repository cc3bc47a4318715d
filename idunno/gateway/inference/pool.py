# The ways to one version of a model, and which of them the next batch
# takes.
#
# Rule 1: an idle process of this node goes first. A replica on another node gets a batch if it
#         answers sooner than the busy processes here (core/routing.py).
# Rule 2: the nodes are asked only while no replica is known.
# Rule 3: a request that has waited for so long that it cannot be answered in time does not run.
from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from idunno.base.errors import DeadlineExceeded
from idunno.gateway.channels.channel import Channel, ChannelOwner, LocalChannel, end
from idunno.gateway.channels.node_link import NodeLink, RelayChannel
from idunno.gateway.channels.outbound import OutboundPeers, PeerChannel, Replica
from idunno.gateway.inference.core import routing
from idunno.gateway.inference.core.queue import Queue
from idunno.gateway.inference.core.request import InferenceRequest, PackedRows

PASSAGES: Final = 2
"""Questions about one model that go through the nodes at once. Each holds a whole batch."""
MEET_S: Final = 1.0
"""How often further replicas are looked for while they could help."""
WAITED_S: Final = 0.01
"""A batch of less time than this is asked whatever the deadlines are: the clock is no finer."""
LONE: Final = 8
"""After so many requests that came alone the next one is expected to, and passes the queue by."""


class ReplicaPool:
    def __init__(self, key: tuple[str, int], owner: ChannelOwner, link: NodeLink, neighbours: OutboundPeers) -> None:
        self.key, self._owner, self._link, self._neighbours = key, owner, link, neighbours
        self.queue = Queue()
        self.channels: dict[int, LocalChannel] = {}
        self.idle: list[LocalChannel] = []
        self.holders: tuple[str, ...] = ()  # other nodes that may have it
        self.planned = False  # a flush comes in this turn of the loop
        self.said_stuck = 0  # of the doors, as other gateways have heard
        self.batches = 0
        self.lone = 0  # batches in a row of one request that did not wait
        self._passages = [RelayChannel(key, owner, link) for _ in range(PASSAGES)]  # those that are idle
        self._away: dict[Channel, None] = {}  # ways to other nodes that have a question
        self._is_flushing = False
        self._meet_due = 0.0

    def busy_ways(self) -> Iterator[Channel]:
        yield from (channel for channel in self.channels.values() if channel.asked)
        yield from self._away

    def stuck_channels(self) -> int:
        return sum(channel.is_stuck for channel in self.channels.values())

    def is_back(self, way: Channel) -> None:
        """A way to another node has no question any more."""
        self._away.pop(way, None)
        if isinstance(way, RelayChannel) and not way.node:
            self._passages.append(way)

    def send_to(self, node: str, step: InferenceRequest, now: float) -> None:
        """Send the step of a stream to the node that has its process."""
        replica = self._neighbours.replica_at(node, self.key)
        channel: Channel
        if replica is None:
            channel = RelayChannel(self.key, self._owner, self._link, node)
        else:
            channel = PeerChannel(self.key, self._owner, replica)
        self._away[channel] = None
        channel.ask([step], None, now)

    def send_step(self, channel: LocalChannel, now: float) -> None:
        """Give an idle process the next step of one of its streams."""
        while channel.steps and not channel.asked:
            step = channel.steps.popleft()
            if not step.over:
                if channel in self.idle:
                    self.idle.remove(channel)
                channel.was_step = True
                channel.ask([step], None, now)

    def ask_at_once(self, prediction: InferenceRequest, now: float) -> bool:
        """Returns whether a process has it. That saves a turn of the loop."""
        content = prediction.content
        if not self.idle or self.queue.rows or type(content) is not PackedRows or content.rows > 1:
            return False
        channel = self._idle_channel()
        self.idle.remove(channel)
        self.batches += 1
        channel.ask([prediction], None, now)
        return True

    def flush(self, now: float, *, has_waited: bool = False) -> int:
        """Ask as much as the ways take. Returns the rows that went to other nodes. `now`: the
        clock of the deadlines."""
        if self._is_flushing:  # a way that refuses its question is idle again at once
            return 0
        self._is_flushing, passed = True, 0
        try:
            while self.queue and (way := self._idle_channel() if self.idle else self._far_way()) is not None:
                batch, line = self.queue.take(len(self.idle) or 1, is_for_others=not self.idle)
                if not batch:
                    break
                if has_waited and way.pace.least_s > WAITED_S:
                    batch = self._in_time(batch, now + way.pace.least_s)
                if batch:
                    is_here = self._take(way)
                    self.batches += 1
                    self.lone = 0 if has_waited or len(batch) > 1 else self.lone + 1
                    way.ask(batch, line, now)
                    passed += 0 if is_here else way.rows
        finally:
            self._is_flushing = False
        return passed

    def _take(self, way: Channel) -> bool:
        """The way is busy from now on. Returns whether it leads to a process here."""
        if isinstance(way, LocalChannel):
            self.idle.remove(way)
            return True
        if isinstance(way, RelayChannel):
            self._passages.remove(way)
        self._away[way] = None
        return False

    def _idle_channel(self) -> LocalChannel:
        """Of several the one that is not busy with a job."""
        if len(self.idle) == 1:
            return self.idle[0]
        now = self._owner.clock()
        return min(self.idle, key=lambda channel: channel.pace.answer_s(now))

    def _far_way(self) -> Channel | None:
        """None: it is better to wait."""
        if not self.channels:
            return self._way_out(self._owner.clock())
        if not self.holders:
            return None
        now = self._owner.clock()
        here_s = routing.last_answer_s([channel.pace for channel in self.channels.values()], self.queue.rows, now)
        if here_s < routing.GAIN_S:
            return None
        replica = routing.better_of_two(self._replicas(now), now, self._owner.rng)
        if replica is None or here_s < replica.answer_s(now) + routing.GAIN_S:
            return None
        return PeerChannel(self.key, self._owner, replica)

    def _way_out(self, now: float) -> Channel | None:
        """For a model without a process here."""
        replicas = self._replicas(now)
        if not replicas:
            return self._passages[-1] if self._passages else None
        replica = routing.better_of_two(replicas, now, self._owner.rng)
        return None if replica is None else PeerChannel(self.key, self._owner, replica)

    def _replicas(self, now: float) -> list[Replica]:
        if now >= self._meet_due:
            self._meet_due = now + MEET_S
            self._neighbours.meet(self.holders, now)
        return self._neighbours.replicas(self.key, now)

    def _in_time(self, batch: list[InferenceRequest], answered: float) -> list[InferenceRequest]:
        for prediction in batch:
            if prediction.deadline < answered:
                end(prediction, DeadlineExceeded(f"model {self.key[0]} was busy with others until it was too late"))
        return [prediction for prediction in batch if not prediction.over]
