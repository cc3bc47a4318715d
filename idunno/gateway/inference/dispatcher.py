# The backend of the inference service: takes each request through its model's queue and a channel
# to a process.
#
# Rule 1: each version of a model has one queue, whichever node's process serves it (pool.py).
# Rule 2: a request whose process died is retried once, in a batch of its own. If it kills a second
#         process it is *poison*: equal requests from any client are refused for POISON_S. A process
#         that died before it read the request does not count.
# Rule 3: a request fails at its deadline, wherever it is.
# Rule 4: a request that is stuck in a process (core/routing.py) is retried once, as soon as another
#         process is idle. Until then, or if there is no other, it waits for the first process.
# Rule 5: a step of a stream is pinned to its process, which alternates between steps and queued
#         batches. The step fails if the process dies. A draining process finishes its streams.
# Rule 6: a batch that a node refuses, or whose link closes, is queued again. That is no attempt.
# Rule 7: rules 2, 4 and 5 do not apply to web requests, which overlap (core/web_calls.py).
# Rule 8: a model with a volume gets no batch again that it may have run.
from __future__ import annotations

import asyncio
import logging
import math
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from idunno.base.causes.cause import Why
from idunno.base.errors import Conflict, DeadlineExceeded, IdunnoError, ModelFailed, NotFound, NotReady, Unavailable
from idunno.gateway.channels.channel import Channel, LocalChannel, RelayedRequest, finish
from idunno.gateway.channels.gated import GatedChannel
from idunno.gateway.channels.inbound import InboundPeers
from idunno.gateway.channels.links import ProcessList
from idunno.gateway.channels.node_link import NodeLink
from idunno.gateway.channels.outbound import OutboundPeers
from idunno.gateway.channels.remote import RemoteChannel
from idunno.gateway.control.messages import Woken
from idunno.gateway.inference.core.calls import StepRequest
from idunno.gateway.inference.core.demand import Meter
from idunno.gateway.inference.core.parts import RequestPart
from idunno.gateway.inference.core.queue import BATCH_S
from idunno.gateway.inference.core.replicas import Replicas
from idunno.gateway.inference.core.request import (
    Body,
    InferenceRequest,
    Load,
    ModelRoute,
    Pin,
    Relayed,
    RequestTimedOut,
    RoundTrip,
    digest,
)
from idunno.gateway.inference.core.routing import PeakLatency
from idunno.gateway.inference.core.web_calls import NOT_REPEATED, AppLost
from idunno.gateway.inference.pool import BYPASS_AFTER, ReplicaPool
from idunno.ipc.gate import GATE_SHUT
from idunno.ipc.inference import BatchResponse
from idunno.ipc.packets import Packets
from idunno.ipc.tunnels import Tunnels
from idunno.scheduler.state.printed_lines import redact_with_hint, without_lines

log = logging.getLogger("idunno.gateway")

POISON_S: Final = 600.0
POISON_MAX: Final = 1_000
SWEEP_S: Final = 0.1
"""How late a request may fail after its deadline, or be retried."""
SUSPECT_S: Final = 5.0
"""For this long a silent node is tried last. If it is dead, the roster shows that by then."""
DEMAND_S: Final = 1.0
"""How often the models' load is reported to the node."""


class Dispatcher:
    """Implements Backend (core/request.py)."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, link: NodeLink, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.node = ""
        self.is_caught_up = False
        self._loop, self._link, self.clock, self.rng = loop, link, clock, link.rng
        self.routes: dict[str, ModelRoute] = {}
        self._pools: dict[tuple[str, int], ReplicaPool] = {}
        self._draining: dict[int, LocalChannel] = {}  # channels that close after their last batch or stream
        self._past_batches: dict[str, int] = {}  # batches sent by deleted pools, by model
        self._peaks: defaultdict[tuple[str, int], PeakLatency] = defaultdict(PeakLatency)
        self._poison: dict[bytes, tuple[float, str, str]] = {}  # by request digest: expiry time, crash reason, model
        self._sweep_timer: asyncio.TimerHandle | None = None  # set while any request or drain is unfinished
        self._suspects: dict[str, float] = {}  # the nodes that are tried last, and until when
        self._meter, self._demand_due = Meter(), 0.0
        self._refusal: IdunnoError | None = None  # of all further requests
        self.run_in_steps: Callable[[InferenceRequest], None]
        self.on_sent_alone: Callable[[InferenceRequest], None] = lambda request: None
        self.inbound = InboundPeers(self.submit, self._tunnels_of)
        self.outbound = OutboundPeers(link.fetch_invitation, self._on_replicas_changed, link.rng)

    # -- called by the service ---------------------------------------------------------------------

    def submit(self, request: InferenceRequest) -> None:
        if request.pin is not None:
            self._submit_step(request, request.pin)
            return
        if self._refusal is not None:
            finish(request, self._refusal)
            return
        try:
            if self._poison and request.web_step is None and not request.is_probe:
                self._check_poison(request)
            is_bundle = request.count > 1
            if is_bundle and (request.failed_attempts or self._poison):
                raise Conflict("each request of this bundle must be judged by itself")
            pool = self._pool_for(request)
            if request.web_step is not None:
                if (is_sent := bool(pool.channels)) and pool.place_web(request, self._loop.time()):
                    self._meter.add_forwarded(pool.key, 1)
            elif type(request) is StepRequest:
                is_sent = pool.place_stream(request, self._loop.time())
            elif type(request) is RelayedRequest and (offer := request.offer) is not None:
                pool.answer_offer(request, offer, self._loop.time())
                is_sent = True
            elif pool.is_stepwise and type(request.content) is Body:
                self.run_in_steps(request)
                return
            else:
                is_sent = (is_bundle or pool.singles >= BYPASS_AFTER) and pool.send_unqueued(request, self._loop.time())
                if is_sent and not is_bundle:
                    self.on_sent_alone(request)
            if not is_sent:
                pool.queue.put(request)
        except IdunnoError as error:
            finish(request, error)
            return
        self._sweep_soon()
        if not is_sent and not pool.flush_scheduled:
            pool.flush_scheduled = True
            self._loop.call_soon(self._scheduled_flush, pool)  # so requests of one loop iteration share a batch

    def cancel(self, request: InferenceRequest) -> None:
        request.finished = True

    async def tunnels_to(self, pin: Pin) -> Tunnels:
        if pin.node is not None and pin.node != self.node:
            return (await self.outbound.wait_for_link(pin.node, self.clock)).tunnels
        if (tunnels := self._tunnels_of(pin.process)) is None:
            raise AppLost("the app's process has ended: see `idunno status`")
        return tunnels

    def forget_poison(self, model: str) -> None:
        self._poison = {key: found for key, found in self._poison.items() if found[2] != model}

    def load(self, model: str) -> Load:
        pools = [pool for (name, _), pool in self._pools.items() if name == model]
        batches = self._past_batches.get(model, 0) + sum(pool.batches for pool in pools)
        return Load(batches, sum(pool.queue.requests() for pool in pools))

    # -- called for the node -----------------------------------------------------------------------

    def change_routes(self, changed: Iterable[ModelRoute], gone: Iterable[str], *, is_caught_up: bool = True) -> None:
        self.is_caught_up = is_caught_up
        for route in changed:
            self.routes[route.model] = route
        for model in gone:
            self.routes.pop(model, None)
            self._past_batches.pop(model, None)
        for key, pool in list(self._pools.items()):
            if pool.route is not self._serving_route(key):
                self._on_replicas_changed(key)
        for model, version in list(self._peaks):
            if model not in self.routes or self.routes[model].of(version) is None:
                del self._peaks[model, version]

    def set_absent(self, nodes: Iterable[str]) -> None:
        """They are still tried, since this node's roster may be outdated."""
        now = self.clock()
        silent = {node: until for node, until in self._suspects.items() if now < until < math.inf}
        self._suspects.clear()
        self._suspects |= silent | dict.fromkeys(nodes, math.inf)

    def open(self, number: int, key: tuple[str, int], packets: Packets, gate: socket.socket | None = None) -> None:
        pool = self._pool(key)
        if number in pool.channels or number in self._draining:
            # The node sends it again when the signature has changed. Two readers of one socket
            # would take each other's responses.
            packets.close()
            if gate is not None:
                gate.close()
            return
        channel = (
            LocalChannel(number, key, packets, self) if gate is None else GatedChannel(number, key, packets, self, gate)
        )
        pool.channels[number] = channel
        pool.replicas.woken = ""  # or it would outlast the next sleep
        self._loop.add_reader(channel.fileno(), channel.on_readable)
        self._announce_processes()
        self.on_idle(channel)

    def on_woken(self, woken: Woken) -> None:
        if (pool := self._pools.get((woken.model, woken.version))) is not None:
            pool.on_woken(woken)
            self._flush(pool)

    def drain(self) -> None:
        """This gateway ends soon."""
        self.inbound.drain()
        for channel in self._local_channels():
            channel.web.tunnels.drain()

    def drain_channel(self, number: int, *, without_deadline: bool = False) -> None:
        """Send nothing more on this channel, and notify the node once it has drained."""
        if (channel := self._serving_channel(number)) is not None:
            self._remove_from_pool(channel)
            self._draining[number] = channel
        elif (channel := self._draining.get(number)) is None:
            self._link.report_drained(number)
            return
        if channel.has_streams or channel.in_flight:
            if not without_deadline:
                channel.web.tunnels.drain()
            self._link.report_open_requests(number)
            self._sweep_soon()
        if not channel.in_flight:
            self.on_idle(channel)

    def close_if_idle(self, number: int) -> bool:
        """Close the channel unless it has work. Returns whether it is closed."""
        if (channel := self._serving_channel(number)) is None:
            return number not in self._draining
        has_work = channel.in_flight or channel.steps or channel.has_streams or channel.web.tunnels.receivers
        if has_work or self._pool(channel.key).queue.requests():
            return False
        self._drop_channel(channel)
        return True

    @property
    def is_busy(self) -> bool:
        """Whether a request is unfinished, or a process has an open stream of any gateway."""
        return bool(self._draining) or any(
            pool.queue.requests()
            or any(not request.finished for channel in pool.busy_channels() for request in channel.in_flight)
            or any(channel.has_streams for channel in pool.channels.values())
            for pool in self._pools.values()
        )

    @property
    def is_app_busy(self) -> bool:
        """Whether an app works on a request of this gateway, or in the background on this node."""
        sent = (one for pool in self._pools.values() for channel in pool.busy_channels() for one in channel.in_flight)
        has_local_work = any(channel.web.open or channel.web.in_flight for channel in self._local_channels())
        return (
            has_local_work
            or bool(self._held_requests())
            or any(one.web_step is not None or self.has_volume(one.model) for one in sent)
        )

    def is_idle(self, model: str) -> bool:
        """Whether it has processes on this node, none of which works on a request."""
        channels = [channel for channel in self._local_channels() if channel.key[0] == model]
        return bool(channels) and not any(channel.in_flight or channel.has_streams for channel in channels)

    def fail_all(self, error: IdunnoError) -> None:
        """Fail all unfinished and further requests. Steps still pass, since they close streams."""
        self._refusal = error
        unfinished = [one for channel in self._draining.values() for one in channel.in_flight]
        for pool in self._pools.values():
            unfinished += pool.queue.clear()
            unfinished += [one for channel in pool.busy_channels() for one in channel.in_flight]
        for request in (*unfinished, *self._web_steps(), *self._held_requests()):
            finish(request, error)

    def resume(self) -> None:
        """Take requests again after `fail_all`."""
        self._refusal = None

    def close(self) -> None:
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()
        for channel in self._local_channels():
            self._close(channel)
        self._pools.clear()
        self._draining.clear()
        self.inbound.close()
        self.outbound.close()

    # -- called by the channels --------------------------------------------------------------------

    def has_volume(self, model: str) -> bool:
        return model in self.routes and self.routes[model].has_volume

    def volume_holder(self, model: str) -> str:
        return self.routes[model].volume_holder if model in self.routes else ""

    def on_idle(self, channel: Channel) -> None:
        pool = self._pool(channel.key)
        if not isinstance(channel, LocalChannel):
            pool.busy_remote.pop(channel, None)
        elif channel.number in self._draining:
            pool.send_step(channel, self._loop.time())
            if not channel.in_flight and not channel.has_streams:
                self._drop_channel(channel)
            return
        else:
            pool.idle.append(channel)
            if pool.reported_stuck:
                self._announce_processes()
            if channel.steps or channel.step_sent is not None:
                self._take_turns(pool, channel)
        if pool.queue:
            self._flush(pool, has_waited=True)

    def on_computed(self, channel: LocalChannel, response: BatchResponse) -> None:
        if response.calls is None:
            self._meter.add_computed(channel.key, sum(response.rows), response.took_s)
        else:
            self._meter.add_computed(channel.key, response.calls.chunks, response.took_s)
            self._meter.add_calls(channel.key, response.calls)
            self._sweep_soon()

    def on_round_trip(self, channel: Channel, trip: RoundTrip) -> None:
        self._peaks[channel.key].record(trip.compute_s, trip.returned)

    def on_death(
        self, channel: Channel, requests: list[InferenceRequest], unread: Sequence[InferenceRequest] = ()
    ) -> None:
        self.on_retry(channel, list(unread))
        (model, version), reason = channel.key, channel.crash_reason
        for request in requests:
            if request.finished:
                continue
            request.failed_attempts += 1
            if isinstance(request, RelayedRequest):
                request.finished = True
                request.on_death(reason, channel.crash_cause)
            elif request.web_step is not None:
                how = without_lines(reason) or "it died"
                finish(request, AppLost(f"the app's process has ended: {how}; see `idunno logs --model {model}`"))
            elif request.failed_attempts == len(requests) == 1 and channel.crash_cause.kind == Why.KILLED_AT_TIMEOUT:
                # A retry would time out too.
                finish(request, ModelFailed(f"model {model} was stopped{_crash_note(reason, request)}"))
            elif request.pin is not None:
                text = f"the process of model {model} died during this stream"
                finish(request, ModelFailed(text + _crash_note(reason, request)))
            elif self.has_volume(model):
                text = f"{NOT_REPEATED}: the process of model {model} died"
                finish(request, ModelFailed(text + _crash_note(reason, request)))
            elif request.failed_attempts == 1:
                self.submit(request)
            else:
                self._mark_poison(request, version, reason)
                text = f"this request crashed two processes of model {model}"
                finish(request, ModelFailed(text + _crash_note(reason, request)))

    def on_retry(self, channel: Channel, requests: list[InferenceRequest]) -> None:
        self._drop_channel(channel)
        is_unread_write = isinstance(channel, LocalChannel) and self.has_volume(channel.key[0])
        for request in requests:
            if not request.finished:
                if request.web_step is not None or is_unread_write:
                    request.trip = None  # it has had no effect
                self.submit(request)

    # -- inside ------------------------------------------------------------------------------------

    def _take_turns(self, pool: ReplicaPool, channel: LocalChannel) -> None:
        """After a step, the queue gets the process for as long, and for one batch at least."""
        now = self._loop.time()
        is_queues_turn = channel.step_sent is not None or now < channel.queue_until
        if channel.step_sent is not None:
            channel.queue_until, channel.step_sent = now + min(now - channel.step_sent, BATCH_S), None
        if is_queues_turn and pool.queue:
            self._flush(pool, has_waited=True)
        pool.send_step(channel, now)

    def _submit_step(self, step: InferenceRequest, pin: Pin) -> None:
        pool = self._pool((step.model, step.version))
        self._sweep_soon()
        if pin.node is not None and pin.node != self.node:
            pool.send_to(pin.node, step, self._loop.time())
            return
        channel = pool.channels.get(pin.process) or self._draining.get(pin.process)
        if channel is None or channel.key != pool.key:
            text = f"the process of model {step.model} ended during this stream: send the request again"
            finish(step, Unavailable(text))
            return
        if step.web_step is not None:
            channel.send_web(step)
            return
        channel.steps.append(step)
        if channel in pool.idle or channel.number in self._draining:
            pool.send_step(channel, self._loop.time())

    def _web_steps(self) -> list[InferenceRequest]:
        """Those in flight to processes of this node."""
        return [step for channel in self._local_channels() for step in channel.web.in_flight.values()]

    def _held_requests(self) -> list[InferenceRequest]:
        return [request for channel in self._local_channels() for request in channel.held_requests()]

    def _local_channels(self) -> list[LocalChannel]:
        serving = [channel for pool in self._pools.values() for channel in pool.channels.values()]
        return [*self._draining.values(), *serving]

    def _serving_channel(self, number: int) -> LocalChannel | None:
        return next((pool.channels[number] for pool in self._pools.values() if number in pool.channels), None)

    def _tunnels_of(self, process: int) -> Tunnels | None:
        return next((channel.web.tunnels for channel in self._local_channels() if channel.number == process), None)

    def _pool_for(self, request: InferenceRequest) -> ReplicaPool:
        """The pool that queues the request. Raises NotFound, NotReady."""
        model, version = request.model, request.version
        route = self.routes.get(model)
        pool = self._pools.get((model, version or (route.version if route is not None else 0)))
        if pool is not None and pool.channels and not (route is not None and route.is_unloaded):
            return pool
        if route is None:
            raise NotFound(f"there is no model {model[:80]!r}; see `idunno models`")
        if isinstance(request.content, Relayed):  # it was forwarded already
            raise NotReady(f"node {self.node} has no process of model {model} now: try again")
        target = route.of(version)
        if target is None:
            raise NotFound(f"version {version} of model {model} does not serve: version {route.version} does")
        for one in (route, target) if route.is_unloaded else (target,):
            if one.state == "failed" or one.is_unloaded or one.fits_nowhere:  # else it is being placed or loaded
                why = (request.can_read_logs and one.private_reason) or one.reason
                raise NotReady(f"model {model} is {one.shown_state}: {why}; see `idunno models`")
        return pool or self._pool((model, target.version))

    def _pool(self, key: tuple[str, int]) -> ReplicaPool:
        pool = self._pools.get(key)
        if pool is None:
            replicas = Replicas(self.node, self._suspects, self.rng)
            pool = self._pools[key] = ReplicaPool(key, self, self._link, self.outbound, replicas)
            pool.set_route(self._serving_route(key))
        return pool

    def _serving_route(self, key: tuple[str, int]) -> ModelRoute | None:
        route = self.routes.get(key[0])
        return None if route is None else route.of(key[1])

    def _may_load(self, route: ModelRoute | None) -> bool:
        return not (
            route is None
            or route.state == "failed"
            or route.is_unloaded
            or route.fits_nowhere
            or self.routes[route.model].is_unloaded
        )

    def _scheduled_flush(self, pool: ReplicaPool) -> None:
        pool.flush_scheduled = False
        self._flush(pool)
        if pool.is_engine and pool.queue:
            for channel in pool.channels.values():
                channel.hurry()

    def _flush(self, pool: ReplicaPool, *, has_waited: bool = False) -> None:
        if not pool.channels and not self._may_load(pool.route) and not pool.replicas.linked(self.clock()):
            for request in pool.queue.clear():  # it fails, or goes to the version that serves now
                self.submit(request)
        if forwarded := pool.flush(self._loop.time(), has_waited=has_waited):
            self._meter.add_forwarded(pool.key, forwarded)
        if pool.may_sleep and pool.is_asleep:  # or the scheduler would load it on more workers
            self._meter.stop_waiting(pool.key, self.clock())
        else:
            self._meter.set_waiting(pool.key, pool.queue.rows, self.clock())

    def _on_replicas_changed(self, key: tuple[str, int]) -> None:
        if (pool := self._pools.get(key)) is not None:
            pool.set_route(self._serving_route(key))
            if pool.queue:
                self._flush(pool)

    def _announce_processes(self) -> None:
        for pool in self._pools.values():
            pool.reported_stuck = pool.stuck_channels()
        processes = [(*key, len(one.channels), one.reported_stuck) for key, one in self._pools.items() if one.channels]
        self.inbound.announce(ProcessList(processes, weighs_offers=True))

    def _drop_channel(self, channel: Channel) -> None:
        """Discard a channel: its process has ended, or its node has not served the batch."""
        if isinstance(channel, LocalChannel):
            self._remove_from_pool(channel)
            if self._draining.pop(channel.number, None) is not None:
                self._link.report_drained(channel.number)
            self._close(channel)
            while channel.steps:  # they fail, now that the channel is gone
                self.submit(channel.steps.popleft())
        else:
            pool = self._pool(channel.key)
            pool.busy_remote.pop(channel, None)
            self._loop.call_soon(self._flush, pool)

    def _remove_from_pool(self, channel: LocalChannel) -> None:
        """Take the channel out of its pool. If it was the last, requests go to other nodes."""
        pool = self._pool(channel.key)
        if pool.channels.pop(channel.number, None) is not None and channel in pool.idle:
            pool.idle.remove(channel)
        self._announce_processes()
        if not pool.channels:
            for request in pool.queue.clear():
                self.submit(request)

    def _close(self, channel: LocalChannel) -> None:
        self._loop.remove_reader(channel.fileno())  # first, or a duplicated descriptor stays registered
        channel.close()

    def _sweep_soon(self) -> None:
        if self._sweep_timer is None:
            self._sweep_timer = self._loop.call_later(SWEEP_S, self._sweep)

    def _sweep(self) -> None:
        """Fail expired requests, forget unused versions and channels, and report the demand."""
        for draining in list(self._draining.values()):
            if not draining.in_flight and not draining.has_streams:  # its streams have expired
                self._drop_channel(draining)
        now, sweep_again = self._loop.time(), bool(self._draining)
        for step in self._web_steps():
            sweep_again = True
            if step.deadline <= now:
                finish(step, RequestTimedOut(f"the request timed out waiting for model {step.model}"))
        for held in self._held_requests():
            sweep_again = True
            if held.deadline <= now:
                finish(held, DeadlineExceeded(f"{NOT_REPEATED}: {GATE_SHUT.format(held.model)}"))
        self._poison = {key: found for key, found in self._poison.items() if found[0] > now}
        for key, pool in list(self._pools.items()):
            if pool.channels and len(pool.idle) == len(pool.channels) and not (pool.queue or pool.busy_remote):
                continue
            # The reason for a refusal must reach the client before its own timeout.
            is_refused = pool.replicas.refusal is not None and not pool.channels
            pool.expire_queued(now + SWEEP_S if is_refused else now)
            self._retry_stuck(pool)
            if pool.queue:
                self._flush(pool)  # a local process may hang while a remote one is idle
            busy = list(pool.busy_channels())
            for request in (one for channel in busy for one in channel.in_flight if one.deadline <= now):
                pool.time_out(request, "waiting for")
            if pool.queue or busy:
                sweep_again = True
            elif not pool.channels and now >= self._demand_due:  # until then, its measurements are of use
                del self._pools[key]
                self._past_batches[key[0]] = self._past_batches.get(key[0], 0) + pool.batches
        if now < self._demand_due:
            sweep_again = True
        elif demands := self._meter.take(self.clock()):
            self._link.report_demands(demands)
            self._demand_due = now + DEMAND_S - SWEEP_S / 2
        self._sweep_timer = self._loop.call_later(SWEEP_S, self._sweep) if sweep_again else None

    def _retry_stuck(self, pool: ReplicaPool) -> None:
        peak, now = self._peaks[pool.key], self.clock()
        signature = pool.queue.signature
        # A call that model.toml allows is not stuck, and a second one would block another process.
        allowed_s = 0.0 if signature is None else signature.timeout_s
        for channel in list(pool.busy_channels()):
            if channel.is_overdue(peak, now, allowed_s):
                if isinstance(channel, RemoteChannel) and channel.choice.is_relayed:
                    node = channel.choice.replica.node
                    self._suspects[node] = max(self._suspects.get(node, 0.0), now + SUSPECT_S)
                    pool.replicas.woken = ""
                for request in channel.mark_stuck():
                    request.failed_attempts += request.offer is None
                    self.submit(request)
            if isinstance(channel, LocalChannel) and channel.is_stuck:
                for step in [step for step in channel.steps if step.pin is None]:  # offers that it had taken
                    channel.steps.remove(step)
                    self.submit(step)
        if pool.stuck_channels() != pool.reported_stuck:
            self._announce_processes()

    def _mark_poison(self, request: InferenceRequest, version: int, reason: str) -> None:
        request = request.parent if isinstance(request, RequestPart) else request  # clients resend the unsplit request
        if request.is_probe:
            return
        log.warning("request refused from now on: it killed two processes", extra={"model": request.model})
        while len(self._poison) >= POISON_MAX:
            del self._poison[next(iter(self._poison))]
        self._poison[digest(request, version)] = self._loop.time() + POISON_S, reason, request.model

    def _check_poison(self, request: InferenceRequest) -> None:
        """Raises ModelFailed for a request that killed two processes of this version."""
        route = self.routes.get(request.model)
        version = request.version or (route.version if route is not None else 0)
        until_s, reason, _ = self._poison.get(digest(request, version), (0.0, "", ""))
        if until_s > self._loop.time():
            text = f"this request is refused for {POISON_S / 60:g} minutes, since it killed two processes"
            raise ModelFailed(f"{text} of model {request.model}{_crash_note(reason, request)}")


def _crash_note(reason: str, request: InferenceRequest) -> str:
    """The crash reason as an error suffix, redacted unless the sender may read the model's logs."""
    return reason and f": {reason if request.can_read_logs else redact_with_hint(request.model, reason)}"
