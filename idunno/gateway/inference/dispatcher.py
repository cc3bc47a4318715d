# One way for all requests: from a prediction through the queue of
# its model and the door of a process to the answer.
#
# Rule 1: each version of a model has one queue, whichever node's process answers (served.py).
# Rule 2: what was in a process that died is asked again, once and alone. What kills a process twice
#         is refused for DEADLY_S, whoever sends it.
# Rule 3: a prediction that is not answered in time fails then, wherever it is.
# Rule 4: what is stuck in a process (core/routing.py) has its second try as soon as another one is
#         free. Until then, and where there is no other, it waits for the first.
# Rule 5: a step of a stream is pinned to its process, where it takes turns with the queue. It fails
#         with that process. A process that is withdrawn finishes its streams first.
from __future__ import annotations

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Final

from idunno.base.errors import DeadlineExceeded, IdunnoError, ModelFailed, NotFound, NotReady, Unavailable
from idunno.gateway.channels.channel import Channel, LocalChannel, RelayedRequest, end
from idunno.gateway.channels.inbound import InboundPeers
from idunno.gateway.channels.links import Holds
from idunno.gateway.channels.node_link import NodeLink, RelayChannel
from idunno.gateway.channels.outbound import OutboundPeers
from idunno.gateway.inference.core.demand import Meter
from idunno.gateway.inference.core.parts import Part
from idunno.gateway.inference.core.request import InferenceRequest, Load, ModelRoute, Pin, Relayed, Trip, digest
from idunno.gateway.inference.core.routing import Slowest
from idunno.gateway.inference.pool import LONE, ReplicaPool
from idunno.ipc.packets import Packets
from idunno.models.timeouts import TIMED_OUT
from idunno.scheduler.state.printed_lines import as_told_over_http

log = logging.getLogger("idunno.gateway")

POISON_S: Final = 600.0
POISON_MAX: Final = 1_000
LOOK_S: Final = 0.5
"""How late a prediction may fail after its deadline."""
DEMAND_S: Final = 1.0
"""How often the node hears what the models computed."""


class Dispatcher:
    """Implements Predictions (core/prediction.py)."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, link: NodeLink, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.node = ""
        self.knows_all = False
        self._loop, self._link, self.clock, self.rng = loop, link, clock, link.rng
        self.routes: dict[str, ModelRoute] = {}
        self._served: dict[tuple[str, int], ReplicaPool] = {}
        self._leaving: dict[int, LocalChannel] = {}  # doors that close when their question is answered
        self._batches: dict[str, int] = {}  # by model, of versions that nobody asks for any more
        self._slowest: defaultdict[tuple[str, int], Slowest] = defaultdict(Slowest)
        self._poison: dict[bytes, tuple[float, str]] = {}  # contents that killed two processes: refused until, how
        self._timer: asyncio.TimerHandle | None = None  # set while anything waits for an answer
        self._meter, self._demand_due = Meter(), 0.0
        self.guests = InboundPeers(self.submit)
        self.neighbours = OutboundPeers(link.meet, self._replicas_changed, link.rng)

    # -- what the routes use -----------------------------------------------------------------------

    def submit(self, prediction: InferenceRequest) -> None:
        if prediction.pin is not None:
            self._submit_step(prediction, prediction.pin)
            return
        try:
            if self._poison:
                self._check(prediction)
            served = self._find(prediction)
            is_asked = served.lone >= LONE and served.ask_at_once(prediction, self._loop.time())
            if not is_asked:
                served.queue.put(prediction)
        except IdunnoError as error:
            end(prediction, error)
            return
        if self._timer is None:
            self._timer = self._loop.call_later(LOOK_S, self._look)
        if not is_asked and not served.planned:
            served.planned = True
            self._loop.call_soon(self._flush_planned, served)  # after all that is read in this turn of the loop

    def cancel(self, prediction: InferenceRequest) -> None:
        prediction.over = True

    def load(self, model: str) -> Load:
        found = [served for (name, _), served in self._served.items() if name == model]
        batches = self._batches.get(model, 0) + sum(served.batches for served in found)
        return Load(batches, sum(served.queue.requests() for served in found))

    # -- what the node tells -----------------------------------------------------------------------

    def change_routes(self, changed: Iterable[ModelRoute], gone: Iterable[str], *, are_all: bool = True) -> None:
        self.knows_all = are_all
        for route in changed:
            self.routes[route.model] = route
        for model in gone:
            self.routes.pop(model, None)
            self._batches.pop(model, None)
        for served in self._served.values():
            self._update(served)
        for model, version in list(self._slowest):
            if model not in self.routes or self.routes[model].of(version) is None:
                del self._slowest[model, version]

    def open(self, number: int, key: tuple[str, int], packets: Packets) -> None:
        served = self._ways(key)
        if number in served.channels or number in self._leaving:
            # The node tells it again when the contract has changed. Of two readers of one socket
            # each would take answers that are for the other.
            packets.close()
            return
        channel = LocalChannel(number, key, packets, self)
        served.channels[number] = channel
        self._loop.add_reader(channel.fileno(), channel.readable)
        self._tell_guests()
        self.is_idle(channel)

    def withdraw(self, number: int) -> None:
        """Ask nothing more at this door. The node hears when nothing is under way there."""
        channel = next((served.channels[number] for served in self._served.values() if number in served.channels), None)
        if channel is not None:
            self._remove(channel)
            self._leaving[number] = channel
            if channel.has_streams:
                self._link.channel_has_streams(number)
            if not channel.asked:
                self.is_idle(channel)
        elif number not in self._leaving:
            self._link.channel_is_free(number)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        channels = [channel for served in self._served.values() for channel in served.channels.values()]
        for channel in (*self._leaving.values(), *channels):
            self._close(channel)
        self._served.clear()
        self._leaving.clear()
        self.guests.close()
        self.neighbours.close()

    # -- what the ways tell ------------------------------------------------------------------------

    def is_idle(self, way: Channel) -> None:
        served = self._ways(way.key)
        if not isinstance(way, LocalChannel):
            served.is_back(way)
        elif way.number in self._leaving:
            served.send_step(way, self._loop.time())
            if not way.asked and not way.has_streams:
                self._drop(way)
            return
        else:
            served.idle.append(way)
            if served.said_stuck:
                self._tell_guests()
            if way.steps:
                if way.was_step and served.queue:
                    way.was_step = False
                    self._flush(served, has_waited=True)
                served.send_step(way, self._loop.time())
        if served.queue:
            self._flush(served, has_waited=True)

    def has_computed(self, channel: LocalChannel, rows: int, took_s: float) -> None:
        self._meter.computed(channel.key, rows, took_s)

    def has_answered(self, way: Channel, trip: Trip) -> None:
        self._slowest[way.key].took(trip.compute_s, trip.back)

    def has_died(self, way: Channel, asked: list[InferenceRequest]) -> None:
        self._drop(way)
        for prediction in asked:
            if prediction.over:
                continue
            prediction.deaths += 1
            if isinstance(prediction, RelayedRequest):
                prediction.over = True
                prediction.died(way.death)
            elif prediction.deaths == len(asked) == 1 and way.death.startswith(TIMED_OUT):  # it would again
                end(prediction, ModelFailed(f"model {way.key[0]} was stopped{_how(way.death, prediction)}"))
            elif prediction.pin is not None:
                said = f"the process of model {way.key[0]} died during this stream"
                end(prediction, ModelFailed(said + _how(way.death, prediction)))
            elif prediction.deaths == 1:
                self.submit(prediction)
            else:
                self._remember(prediction, way.key[1], way.death)
                said = f"a process of model {way.key[0]} died of this request, and a second one, too"
                end(prediction, ModelFailed(said + _how(way.death, prediction)))

    def is_to_ask(self, way: Channel, asked: list[InferenceRequest]) -> None:
        self._drop(way)
        for prediction in asked:
            if not prediction.over:
                self.submit(prediction)

    # -- inside ------------------------------------------------------------------------------------

    def _submit_step(self, step: InferenceRequest, pin: Pin) -> None:
        pool = self._ways((step.model, step.version))
        if self._timer is None:
            self._timer = self._loop.call_later(LOOK_S, self._look)
        if pin.node is not None and pin.node != self.node:
            pool.send_to(pin.node, step, self._loop.time())
            return
        channel = pool.channels.get(pin.process) or self._leaving.get(pin.process)
        if channel is None or channel.key != pool.key:
            end(
                step, Unavailable(f"the process of model {step.model} ended during this stream: send the request again")
            )
            return
        channel.steps.append(step)
        if channel in pool.idle or channel.number in self._leaving:
            pool.send_step(channel, self._loop.time())

    def _find(self, prediction: InferenceRequest) -> ReplicaPool:
        """Where the prediction waits. Raises NotFound, NotReady."""
        model, version = prediction.model, prediction.version
        route = self.routes.get(model)
        served = self._served.get((model, version or (route.version if route is not None else 0)))
        if served is not None and served.channels and not (route is not None and route.is_unloaded):
            return served
        if route is None:
            raise NotFound(f"there is no model {model[:80]!r}; see `idunno models`")
        if isinstance(prediction.content, Relayed):  # it was passed on already
            raise NotReady(f"node {self.node} has no process of model {model} now: try again")
        asked = route.of(version)
        if asked is None:
            raise NotFound(f"version {version} of model {model} does not serve: version {route.version} does")
        for one in (route, asked) if route.is_unloaded else (asked,):
            if one.state == "failed" or one.is_unloaded:  # else a worker is looked for, or sets it up
                raise NotReady(f"model {model} is {one.state}: {one.reason}; see `idunno models`")
        return served or self._ways((model, asked.version))

    def _ways(self, key: tuple[str, int]) -> ReplicaPool:
        served = self._served.get(key)
        if served is None:
            served = self._served[key] = ReplicaPool(key, self, self._link, self.neighbours)
            self._update(served)
        return served

    def _update(self, served: ReplicaPool) -> None:
        """Tell it what its route says now."""
        route = self.routes.get(served.key[0])
        asked = None if route is None else route.of(served.key[1])
        served.holders, served.queue.signature = ((), None) if asked is None else (asked.holders, asked.signature)

    def _flush_planned(self, served: ReplicaPool) -> None:
        served.planned = False
        self._flush(served)

    def _flush(self, served: ReplicaPool, *, has_waited: bool = False) -> None:
        if passed := served.flush(self._loop.time(), has_waited=has_waited):
            self._meter.passed(served.key, passed)
        self._meter.waiting(served.key, served.queue.rows, self.clock())

    def _replicas_changed(self, key: tuple[str, int]) -> None:
        if key in self._served and self._served[key].queue:
            self._flush(self._served[key])

    def _tell_guests(self) -> None:
        for served in self._served.values():
            served.said_stuck = served.stuck_channels()
        held = [(*key, len(one.channels), one.said_stuck) for key, one in self._served.items() if one.channels]
        self.guests.tell(Holds(held))

    def _drop(self, way: Channel) -> None:
        """This way is over: its process has ended, or there is a shorter one."""
        if isinstance(way, LocalChannel):
            self._remove(way)
            if self._leaving.pop(way.number, None) is not None:
                self._link.channel_is_free(way.number)
            self._close(way)
            while way.steps:  # they fail, now that the channel is gone
                self.submit(way.steps.popleft())
        else:
            served = self._ways(way.key)
            served.is_back(way)
            self._loop.call_soon(self._flush, served)

    def _remove(self, channel: LocalChannel) -> None:
        """The door takes no more questions. If it was the last one, others are asked from now
        on."""
        served = self._ways(channel.key)
        if served.channels.pop(channel.number, None) is not None and channel in served.idle:
            served.idle.remove(channel)
        self._tell_guests()
        if not served.channels:
            for prediction in served.queue.clear():
                self.submit(prediction)

    def _close(self, channel: LocalChannel) -> None:
        self._loop.remove_reader(channel.fileno())  # first: a copy of the socket keeps a closed one registered
        channel.close()

    def _look(self) -> None:
        """Fail what is late, forget versions that nobody asks for any more, and tell the demand."""
        now, waits = self._loop.time(), False
        for key, served in list(self._served.items()):
            # Only the nodes know whether it is being loaded, and their word may come too late.
            is_far = any(isinstance(way, RelayChannel) for way in served.busy_ways())
            why = f"; it may still be loading: see `idunno explain {key[0]}`" if is_far else ""
            for prediction in served.queue.late(now):
                end(prediction, DeadlineExceeded(f"model {key[0]} was busy with others until the time was over{why}"))
            self._relieve(served)
            if served.queue:
                self._flush(served)  # a process here may hang, and another node have one
            busy = list(served.busy_ways())
            for prediction in (one for way in busy for one in way.asked if one.deadline <= now):
                end(prediction, DeadlineExceeded(f"model {key[0]} had not answered when the time was over{why}"))
            if served.queue or busy:
                waits = True
            elif not served.channels:
                del self._served[key]
                self._batches[key[0]] = self._batches.get(key[0], 0) + served.batches
        if now < self._demand_due:
            waits = True
        elif demands := self._meter.take(self.clock()):
            self._link.tell_demands(demands)
            self._demand_due = now + DEMAND_S - LOOK_S / 2
        self._timer = self._loop.call_later(LOOK_S, self._look) if waits else None

    def _relieve(self, served: ReplicaPool) -> None:
        """Give a second try to what is stuck. The nodes do that for what goes through them."""
        slowest, now = self._slowest[served.key], self.clock()
        signature = served.queue.signature
        # A call that model.toml allows is not stuck, and a second one would block another process.
        allowed_s = 0.0 if signature is None else signature.timeout_s
        for way in list(served.busy_ways()):
            if not isinstance(way, RelayChannel) and way.is_overdue(slowest, now - allowed_s):
                for prediction in way.stick():
                    prediction.deaths += 1
                    self.submit(prediction)
        if served.stuck_channels() != served.said_stuck:
            self._tell_guests()

    def _remember(self, prediction: InferenceRequest, version: int, death: str) -> None:
        log.warning("request refused from now on: it killed two processes", extra={"model": prediction.model})
        while len(self._poison) >= POISON_MAX:
            del self._poison[next(iter(self._poison))]
        request = prediction.of if isinstance(prediction, Part) else prediction  # it comes again as a whole
        self._poison[digest(request, version)] = self._loop.time() + POISON_S, death

    def _check(self, prediction: InferenceRequest) -> None:
        """Raises ModelFailed for a request that killed two processes of this version."""
        route = self.routes.get(prediction.model)
        version = prediction.version or (route.version if route is not None else 0)
        until_s, death = self._poison.get(digest(prediction, version), (0.0, ""))
        if until_s > self._loop.time():
            refused = f"this request is refused for {POISON_S / 60:g} minutes"
            raise ModelFailed(
                f"{refused}, since it killed two processes of model {prediction.model}{_how(death, prediction)}"
            )


def _how(death: str, request: InferenceRequest) -> str:
    """How a process ended, as far as the sender of `request` may know it."""
    if not death:
        return ""
    return f": {death if request.sees_output else as_told_over_http(request.model, death)}"
