# The channels to one version of a model, and which of them the next batch takes.
#
# Rule 1: an idle process of this node goes first. A replica on another node gets a batch if it
#         responds sooner than the busy processes here (core/routing.py).
# Rule 2: without a process here, core/replicas.py chooses the node.
# Rule 3: a request that can no longer finish before its deadline does not run.
# Rule 4: a conversation goes to the process that has its prompt cached (core/affinity.py).
# Rule 5: a web request goes to the process with the fewest unanswered ones, and waits there.
# Rule 6: the requests for a version that sleeps wait here until it is awake (core/waking.py).
from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from idunno.base.errors import DeadlineExceeded, NotReady
from idunno.gateway.channels.channel import Channel, ChannelOwner, LocalChannel, RelayedRequest, finish
from idunno.gateway.channels.node_link import NodeLink
from idunno.gateway.channels.outbound import OutboundPeers
from idunno.gateway.channels.remote import RemoteChannel
from idunno.gateway.control.messages import Wake, Woken
from idunno.gateway.inference.core import routing
from idunno.gateway.inference.core.affinity import Search
from idunno.gateway.inference.core.calls import StepRequest
from idunno.gateway.inference.core.queue import Queue
from idunno.gateway.inference.core.replicas import Choice, Replica, Replicas
from idunno.gateway.inference.core.request import (
    LOAD_WAIT_NOTE,
    Body,
    InferenceRequest,
    ModelRoute,
    PackedRows,
    RequestTimedOut,
)
from idunno.gateway.inference.core.waking import REFUSED_S, Waking
from idunno.gateway.inference.core.web_calls import WebStepRequest
from idunno.ipc.inference import Cost, Offer
from idunno.wire.calls import MARGIN_S

DISCOVER_S: Final = 1.0
"""How often a pool that needs more replicas tries to link to other nodes."""
RESOLUTION_S: Final = 0.01
"""The resolution of deadlines. A quicker batch is sent without checking them."""
BYPASS_AFTER: Final = 8
"""After this many requests in a row that arrived alone, the next one bypasses the queue."""
STEPS_MAX: Final = 256
"""A process for which so many steps wait takes no offer. The queue is fairer, and has a limit."""


class ReplicaPool:
    def __init__(
        self, key: tuple[str, int], owner: ChannelOwner, link: NodeLink, outbound: OutboundPeers, replicas: Replicas
    ) -> None:
        self.key, self._owner, self._link, self._outbound = key, owner, link, outbound
        self.queue = Queue()
        self.channels: dict[int, LocalChannel] = {}
        self.idle: list[LocalChannel] = []
        self.replicas = replicas
        self.route: ModelRoute | None = None  # None: this version does not serve
        self._waking = Waking(self.queue)
        self.may_sleep = self._has_container = False
        self.is_stepwise = self.is_engine = self.flush_scheduled = False
        self.reported_stuck = 0  # the number of stuck local channels, as announced to other gateways
        self.batches = 0
        self._slots = 0  # of each process, if they cache prompts
        self.singles = 0  # consecutive batches with a single request that did not wait
        self.busy_remote: dict[Channel, None] = {}
        self._streams: list[tuple[str | None, InferenceRequest]] = []  # this gateway's streams, with their nodes
        self._is_flushing = False
        self._discover_due = 0.0

    def set_route(self, route: ModelRoute | None) -> None:
        self.route = route
        signature = self.queue.signature = None if route is None else route.signature
        self.is_engine = signature is not None and signature.is_engine
        self._has_container = signature is not None and signature.has_container
        self._slots = signature.concurrency if signature and (signature.kind == "gguf" or self.is_engine) else 0
        self.is_stepwise = route is not None and route.is_stepwise
        self.may_sleep = route is not None and route.wake_s > 0 and bool(route.holders)
        holders, announced = () if route is None else route.holders, self._outbound.announced(self.key)
        if route is not None and route.volume_holder:  # an idle link to an old holder still shows its process
            holders = (route.volume_holder,)
            announced = {node: announced[node] for node in holders if node in announced}
        self.replicas.update(holders, announced)

    @property
    def is_asleep(self) -> bool:
        """Whether it may sleep, and no process of it is known."""
        if not self.may_sleep or self.channels or self.replicas.woken:
            return False
        return not self.replicas.linked(self._owner.clock())

    def on_woken(self, woken: Woken) -> None:
        self._waking.end(self._owner.clock())
        if woken.node:
            if self.is_asleep and woken.node in self.replicas.by_node:  # else a channel or a link tells more
                self.replicas.woken = woken.node
            self.replicas.refusal = None
        elif self.is_asleep:
            self.replicas.refusal = NotReady(woken.reason)
            for request in self.queue.prune():
                if woken.has_failed or request.wake_waited_s > REFUSED_S:
                    self._fail_asleep(request, f": {woken.reason}")

    def expire_queued(self, due: float) -> None:
        """Fail the queued requests whose deadline is not after `due`. A wake moves it first."""
        if not self._waking.is_pending or self.route is None:
            for request in self.queue.expired(due):
                self.time_out(request, "in the queue of")
            return
        why = self.replicas.refusal or "it is still being loaded"
        for request in self._waking.postpone(self._owner.clock(), due, self.route.wake_s):
            if request.deadline <= due:
                self.time_out(request, "in the queue of")
            else:
                self._fail_asleep(request, f" within {self.route.wake_s:.0f} s: {why}")

    def busy_channels(self) -> Iterator[Channel]:
        yield from (channel for channel in self.channels.values() if channel.in_flight)
        yield from self.busy_remote

    def stuck_channels(self) -> int:
        return sum(channel.is_stuck for channel in self.channels.values())

    def place_stream(self, first: StepRequest, now: float) -> bool:
        """Choose the node with the fewest of this gateway's streams for each process, since a
        stream stays where it begins. Returns whether the step is on its way."""
        if self._slots and first.call.prefixes.key and self._place_conversation(first, now):
            return True
        # A stream that a node has refused is placed again.
        self._streams = [
            (node, one) for node, one in self._streams if not one.finished and one is not first.call.request
        ]
        counts = Counter(node for node, _ in self._streams)
        self._discover(self._owner.clock())
        processes: dict[str | None, int] = {None: len(self.channels) - self.stuck_channels()}
        processes |= {one.node: one.processes - one.reported_stuck for one in self.replicas.linked(self._owner.clock())}
        loads = {node: counts[node] / number for node, number in processes.items() if number > 0}
        node = min(loads, key=loads.__getitem__, default=None)
        self._streams.append((node, first.call.request))
        if node is not None:
            self.send_to(node, first, now)
        return node is not None

    def place_web(self, opening: InferenceRequest, now: float) -> bool:
        """For a pool with a process here. Returns whether the opening went to another node."""
        clock = self._owner.clock()
        if len(self.channels) == 1:
            (channel,) = self.channels.values()
        else:
            channel = min(self.channels.values(), key=lambda one: one.web.load(clock))
        self.batches += 1
        if type(opening) is WebStepRequest:
            opening.mark_for(self.queue.signature)
            if len(self.replicas.by_node) > 1 and (load := channel.web.load(clock)):
                self._discover(clock)
                replica = min(self.replicas.linked(clock), key=_web_load, default=None)
                if replica is not None and _web_load(replica) + 1 <= load:
                    self.send_to(replica.node, opening, now)
                    return True
        channel.web.has_container = self._has_container  # a channel can open before its route is known
        channel.send_web(opening)
        return False

    def answer_offer(self, step: RelayedRequest, offer: Offer, now: float) -> None:
        """Take or decline another gateway's offer. Raises NotReady."""
        if not self._working_channels():
            raise NotReady(f"the processes of model {step.model} on node {self._owner.node} are busy: try again")
        if (cost := self._offer_here(step, offer, now)) is not None:
            step.decline(cost)

    def send_to(self, node: str, step: InferenceRequest, now: float) -> None:
        """Send the step of a stream to the node that has its process."""
        is_relayed, replica = self._outbound.link_to(node) is None, self.replicas.by_node.get(node)
        if is_relayed or replica is None:  # relayed steps would take all the room of its one assumed process
            replica = Replica(node)
        channel = self._channel_to(Choice(replica, is_relayed))
        if step.web_step is not None:
            channel.latency = routing.LatencyTracker() if step.web_step.sequence else replica.web
        self.busy_remote[channel] = None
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
        if self.may_sleep or self._waking.is_pending:
            self._wake_if_asleep()
        self._is_flushing, forwarded = True, 0
        try:
            while self.queue and (channel := self._idle_channel() if self.idle else self._remote_channel()) is not None:
                batch, subqueue = self.queue.take(len(self.idle) or 1, is_remote=not self.idle)
                if not batch:
                    break
                if isinstance(channel, RemoteChannel) and channel.choice.wake:
                    batch = self._shed_late(batch, now + MARGIN_S)  # too late to begin a load
                elif has_waited and channel.latency.min_s > RESOLUTION_S:
                    batch = self._shed_late(batch, now + channel.latency.min_s)
                if batch and type(opening := batch[0]) is WebStepRequest:
                    if not isinstance(channel, RemoteChannel):
                        forwarded += self.place_web(opening, now)
                        continue
                    opening.mark_for(self.queue.signature)
                    channel.latency = channel.latency if channel.choice.wake else channel.choice.replica.web
                if batch:
                    self.singles = 0 if has_waited or len(batch) > 1 else self.singles + 1
                    if isinstance(channel, LocalChannel):
                        self.idle.remove(channel)
                    else:
                        self.busy_remote[channel] = None
                    # A batch that is offered to one holder after another counts once.
                    is_new = batch[0].trip is None or batch[0].trip.worker != ""
                    self.batches += is_new
                    channel.send(batch, subqueue, now)
                    forwarded += channel.rows if is_new and isinstance(channel, RemoteChannel) else 0
        finally:
            self._is_flushing = False
        return forwarded

    def time_out(self, request: InferenceRequest, where: str) -> None:
        """Fail a request at its deadline, with the reason if no holder serves the model."""
        model, route = self.key[0], self.route
        if not self.channels and self.replicas.refusal is not None:
            why = str(self.replicas.refusal)
            if route is not None and route.state != "deployed":
                why = f"it is {route.shown_state}: {route.reason}"
            if request.load_began:
                waited = LOAD_WAIT_NOTE.format(self._owner.clock() - request.load_began)
                why = f"{waited} ({why}); see `idunno explain {model}`"
            finish(request, DeadlineExceeded(f"no process of model {model} responded in time: {why}"))
        elif self._waking.is_pending:
            finish(request, DeadlineExceeded(f"the request timed out while model {model} was waking: allow more time"))
        else:
            finish(request, RequestTimedOut(f"the request timed out {where} model {model}"))

    def _wake_if_asleep(self) -> None:
        now, route = self._owner.clock(), self.route
        if route is None or not self.is_asleep:
            self._waking.end(now)  # the process may be known before the node has responded
        elif self._waking.ask_if_due(now):
            if not self._waking.is_repeated:  # an earlier refusal is not what these requests wait for
                self.replicas.refusal = None
            self._link.wake(Wake(*self.key, route.holders, route.wake_s, self.replicas.doubted(now)))

    def _fail_asleep(self, request: InferenceRequest, how: str) -> None:
        model = self.key[0]
        finish(request, NotReady(f"model {model} did not wake{how}; see `idunno logs --model {model}`"))

    def _place_conversation(self, first: StepRequest, now: float) -> bool:
        """Make the next offer. A declined step is submitted again. False: no node is left."""
        if first.search is None:
            first.search = Search(first.call.prefixes, self._nodes_to_ask())
        while (chosen := first.search.next_offer()) is not None:
            node, offer = chosen
            first.set_offer(offer)
            if node != self._owner.node:
                self.send_to(node, first, now)
                return True
            if self._working_channels():
                if (cost := self._offer_here(first, offer, now)) is None:
                    return True
                first.search.on_declined(node, cost)
        first.set_offer(None)
        return False

    def _nodes_to_ask(self) -> list[str]:
        """Those that have a process, and those of which no link tells."""
        now = self._owner.clock()
        self._discover(now)
        nodes = [replica.node for replica in self.replicas.linked(now)]
        nodes += [node for node in self.replicas.trusted(now) if self._outbound.link_to(node) is None]
        return [*nodes, self._owner.node] if self.channels else nodes

    def _working_channels(self) -> list[LocalChannel]:
        return [one for one in self.channels.values() if not one.is_stuck and len(one.steps) < STEPS_MAX]

    def _offer_here(self, step: InferenceRequest, offer: Offer, now: float) -> Cost | None:
        """Give the step to the cheapest process, or return its cost if that is too high."""
        clock, slots = self._owner.clock(), max(1, self._slots)
        costs = {one: one.slots.cost(offer, one.pending_offers(), slots, clock) for one in self._working_channels()}
        channel = min(costs, key=costs.__getitem__)
        if not channel.slots.take(offer, costs[channel], clock):
            return costs[channel]
        self.batches += 1
        channel.steps.append(step)
        if self.is_engine:
            channel.hurry()
        self.send_step(channel, now)
        return None

    def _idle_channel(self) -> LocalChannel:
        """The idle channel with the lowest latency, which avoids a process that runs a job."""
        if len(self.idle) == 1:
            return self.idle[0]
        now = self._owner.clock()
        return min(self.idle, key=lambda channel: channel.latency.wait_s(now))

    def _remote_channel(self) -> RemoteChannel | None:
        """None if waiting is quicker than forwarding."""
        now = self._owner.clock()
        if not self.channels:
            self._discover(now)
            choice = self.replicas.choose(now, may_sleep=self.may_sleep)
            return None if choice is None else self._channel_to(choice)
        if len(self.replicas.by_node) == 1 and self._owner.node in self.replicas.by_node:
            return None
        local_s = routing.last_wait_s([channel.latency for channel in self.channels.values()], self.queue.rows, now)
        if local_s < routing.GAIN_MIN_S:
            return None
        self._discover(now)
        replica = routing.better_of_two(self.replicas.linked(now), now, self._owner.rng)
        if replica is None or local_s < replica.wait_s(now) + routing.GAIN_MIN_S:
            return None
        return self._channel_to(Choice(replica))

    def _channel_to(self, choice: Choice) -> RemoteChannel:
        link = None if choice.is_relayed else self._outbound.link_to(choice.replica.node)
        return RemoteChannel(
            self.key, self._owner, self.replicas, choice, self._link.relay if link is None else link.send
        )

    def _discover(self, now: float) -> None:
        if now >= self._discover_due:
            self._discover_due = now + DISCOVER_S
            self._outbound.discover([node for node in self.replicas.by_node if node != self._owner.node], now)

    def _shed_late(self, batch: list[InferenceRequest], end_time: float) -> list[InferenceRequest]:
        for request in batch:
            if request.deadline < end_time:
                self.time_out(request, "in the queue of")
        return [request for request in batch if not request.finished]


def _web_load(replica: Replica) -> float:
    return replica.web.in_flight / replica.processes
