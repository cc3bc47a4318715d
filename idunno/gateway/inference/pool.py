# The channels to one version of a model, and which of them the next batch takes.
#
# Rule 1: an idle process of this node goes first. A replica on another node gets a batch if it
#         responds sooner than the busy processes here (core/routing.py).
# Rule 2: batches are relayed through the nodes only while no replica is known.
# Rule 3: a request that can no longer finish before its deadline does not run.
from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from idunno.base.errors import DeadlineExceeded
from idunno.gateway.channels.channel import Channel, ChannelOwner, LocalChannel, finish
from idunno.gateway.channels.node_link import NodeLink, RelayChannel
from idunno.gateway.channels.outbound import OutboundPeers, PeerChannel, Replica
from idunno.gateway.inference.core import routing
from idunno.gateway.inference.core.calls import StepRequest
from idunno.gateway.inference.core.queue import Queue
from idunno.gateway.inference.core.request import Body, InferenceRequest, PackedRows

RELAYS_MAX: Final = 2
"""The limit on one model's batches in flight through the nodes."""
DISCOVER_S: Final = 1.0
"""How often a pool that needs more replicas tries to link to other nodes."""
RESOLUTION_S: Final = 0.01
"""The resolution of deadlines. A quicker batch is sent without checking them."""
BYPASS_AFTER: Final = 8
"""After this many requests in a row that arrived alone, the next one bypasses the queue."""


class ReplicaPool:
    def __init__(self, key: tuple[str, int], owner: ChannelOwner, link: NodeLink, outbound: OutboundPeers) -> None:
        self.key, self._owner, self._link, self._outbound = key, owner, link, outbound
        self.queue = Queue()
        self.channels: dict[int, LocalChannel] = {}
        self.idle: list[LocalChannel] = []
        self.remote_nodes: tuple[str, ...] = ()  # other nodes that may have a process for this version
        self.is_stepwise = self.flush_scheduled = False
        self.reported_stuck = 0  # the number of stuck local channels, as announced to other gateways
        self.batches = 0
        self.singles = 0  # consecutive batches with a single request that did not wait
        self._idle_relays = [RelayChannel(key, owner, link) for _ in range(RELAYS_MAX)]
        self._busy_remote: dict[Channel, None] = {}
        self._streams: list[tuple[str | None, InferenceRequest]] = []  # this gateway's streams, with their nodes
        self._is_flushing = False
        self._discover_due = 0.0

    def busy_channels(self) -> Iterator[Channel]:
        yield from (channel for channel in self.channels.values() if channel.in_flight)
        yield from self._busy_remote

    def stuck_channels(self) -> int:
        return sum(channel.is_stuck for channel in self.channels.values())

    def release_remote(self, channel: Channel) -> None:
        """Mark a channel to another node as idle."""
        self._busy_remote.pop(channel, None)
        if isinstance(channel, RelayChannel) and not channel.node:
            self._idle_relays.append(channel)

    def place_stream(self, first: StepRequest, now: float) -> bool:
        """Choose the node with the fewest of this gateway's streams for each process, since a
        stream stays where it begins. Returns whether the step was sent to another node."""
        self._streams = [(node, request) for node, request in self._streams if not request.finished]
        counts = Counter(node for node, _ in self._streams)
        processes: dict[str | None, int] = {None: len(self.channels) - self.stuck_channels()}
        processes |= {one.peer.node: one.processes - one.reported_stuck for one in self._replicas(self._owner.clock())}
        loads = {node: counts[node] / number for node, number in processes.items() if number > 0}
        node = min(loads, key=loads.__getitem__, default=None)
        self._streams.append((node, first.call.request))
        if node is not None:
            self.send_to(node, first, now)
        return node is not None

    def send_to(self, node: str, step: InferenceRequest, now: float) -> None:
        """Send the step of a stream to the node that has its process."""
        replica = self._outbound.replica_at(node, self.key)
        channel: Channel
        if replica is None:
            channel = RelayChannel(self.key, self._owner, self._link, node)
        else:
            channel = PeerChannel(self.key, self._owner, replica)
        self._busy_remote[channel] = None
        channel.send([step], None, now)

    def send_step(self, channel: LocalChannel, now: float) -> None:
        """Give an idle process the next step of one of its streams."""
        while channel.steps and not channel.in_flight:
            step = channel.steps.popleft()
            if not step.finished:
                if channel in self.idle:
                    self.idle.remove(channel)
                channel.step_sent = now
                channel.send([step], None, now)

    def send_unqueued(self, request: InferenceRequest, now: float) -> bool:
        """Bypass the queue if possible, to save a loop iteration. Returns whether it was sent."""
        content = request.content
        is_whole = type(content) is Body or (type(content) is PackedRows and content.rows <= request.count)
        if not self.idle or self.queue.rows or not is_whole:  # else the queue may have to split it
            return False
        channel = self._idle_channel()
        self.idle.remove(channel)
        self.batches += 1
        channel.send([request], None, now)
        return True

    def flush(self, now: float, *, has_waited: bool = False) -> int:
        """Send queued batches, and return the number of rows forwarded. `now`: the loop's time."""
        if self._is_flushing:  # a channel that refuses its batch is idle again at once
            return 0
        self._is_flushing, forwarded = True, 0
        try:
            while self.queue and (channel := self._idle_channel() if self.idle else self._remote_channel()) is not None:
                batch, subqueue = self.queue.take(len(self.idle) or 1, is_remote=not self.idle)
                if not batch:
                    break
                if has_waited and channel.latency.min_s > RESOLUTION_S:
                    batch = self._shed_late(batch, now + channel.latency.min_s)
                if batch:
                    is_local = self._mark_busy(channel)
                    self.batches += 1
                    self.singles = 0 if has_waited or len(batch) > 1 else self.singles + 1
                    channel.send(batch, subqueue, now)
                    forwarded += 0 if is_local else channel.rows
        finally:
            self._is_flushing = False
        return forwarded

    def _mark_busy(self, channel: Channel) -> bool:
        """Mark the channel busy. Returns whether it is local."""
        if isinstance(channel, LocalChannel):
            self.idle.remove(channel)
            return True
        if isinstance(channel, RelayChannel):
            self._idle_relays.remove(channel)
        self._busy_remote[channel] = None
        return False

    def _idle_channel(self) -> LocalChannel:
        """The idle channel with the lowest latency, which avoids a process that runs a job."""
        if len(self.idle) == 1:
            return self.idle[0]
        now = self._owner.clock()
        return min(self.idle, key=lambda channel: channel.latency.wait_s(now))

    def _remote_channel(self) -> Channel | None:
        """None if waiting is quicker than forwarding."""
        if not self.channels:
            return self._any_remote_channel(self._owner.clock())
        if not self.remote_nodes:
            return None
        now = self._owner.clock()
        local_s = routing.last_wait_s([channel.latency for channel in self.channels.values()], self.queue.rows, now)
        if local_s < routing.GAIN_MIN_S:
            return None
        replica = routing.better_of_two(self._replicas(now), now, self._owner.rng)
        if replica is None or local_s < replica.wait_s(now) + routing.GAIN_MIN_S:
            return None
        return PeerChannel(self.key, self._owner, replica)

    def _any_remote_channel(self, now: float) -> Channel | None:
        """A channel for a model that has no local process."""
        replicas = self._replicas(now)
        if not replicas:
            return self._idle_relays[-1] if self._idle_relays else None
        replica = routing.better_of_two(replicas, now, self._owner.rng)
        return None if replica is None else PeerChannel(self.key, self._owner, replica)

    def _replicas(self, now: float) -> list[Replica]:
        if now >= self._discover_due:
            self._discover_due = now + DISCOVER_S
            self._outbound.discover(self.remote_nodes, now)
        return self._outbound.replicas(self.key, now)

    def _shed_late(self, batch: list[InferenceRequest], end_time: float) -> list[InferenceRequest]:
        for request in batch:
            if request.deadline < end_time:
                finish(request, DeadlineExceeded(f"the request timed out in the queue of model {self.key[0]}"))
        return [request for request in batch if not request.finished]
