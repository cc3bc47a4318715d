# Keeps the gateway's process running, and tells it what there is
# to serve.
#
# Rule 1: the node listens, and hands its sockets to each gateway. So a gateway that ends costs its
#         open connections, and others wait until the next one is there.
# Rule 2: the loop of the node never waits for the gateway. The newest state of each model and door
#         that it was not told yet is told when there is room.
# Rule 3: the first gateway is started when there is a model, or somebody connects. A cluster that
#         only stores files needs none.
# Rule 4: an old gateway is gone before the next one gets the doors.
# Rule 5: until the node has caught up, its machine is one of the past. The gateway is told no key,
#         route or door of it, and refuses requests (gateway/protocols/common/starting.py).
from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Final

import msgspec

from idunno.base.errors import CATCHING_UP, DeadlineExceeded, DecodeError, Exhausted, NotReady, Unavailable
from idunno.base.ids import Index
from idunno.base.os_errors import reason
from idunno.base.tasks import Tasks
from idunno.coordinator.state_machine.alias_owners import clashes
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.effects import ApplicationChanged, Effect, ModelChanged, RosterChanged
from idunno.gateway.control.messages import (
    ChannelCloses,
    ChannelFree,
    ChannelOpened,
    Connect,
    Demands,
    Drain,
    FromNode,
    Invitation,
    Listen,
    Meet,
    Met,
    Predict,
    Predicted,
    Routes,
    RpcControl,
    RpcRequest,
    RpcResponse,
    Said,
    Seen,
    encode,
    from_gateway,
)
from idunno.gateway.control.outbox import Outbox
from idunno.gateway.inference.core.request import ModelRoute
from idunno.ipc.packets import Bytes, Ended, Packet, Packets, Pair, close_all, pair
from idunno.ipc.spawn import Spawn
from idunno.node.gateway.predictions import GatewayRpcs
from idunno.node.gateway.routes import GatewayRoutes
from idunno.node.gateway.stats import GatewayStats
from idunno.node.gateway.user_calls import UserCalls
from idunno.scheduler.core.common.application_records import application_of
from idunno.scheduler.core.common.messages import Demand
from idunno.worker.hosting.channels import ProcessChannel, ProcessChannels
from idunno.worker.storage.signatures import Store

log = logging.getLogger("idunno.gateway")

AGAIN_S: Final = 0.05
"""The pause before the next gateway is started. It grows while gateways end soon."""
AGAIN_MAX_S: Final = 30.0
STEADY_S: Final = 60.0
"""A gateway that ran this long is no sign that the next one will end soon."""
FULL_S: Final = 0.02
"""The pause before a gateway without room is told again."""
CLOSES_S: Final = 1.5
"""For the question that is under way at a door. The node has 10 s to stop."""
STREAMS_S: Final = 60.0
"""The same for open streams. A node that stops ends its gateway first, and so does not wait."""
START_S: Final = 5.0
"""How long an RPC waits for a gateway that is restarting. Then the client tries another node."""
AT_ONCE: Final = 16
"""Messages read in one turn of the loop."""


class GatewaySupervisor:
    """The gateway of this node. Implements doors.Listener.

    `asked` gets the questions that are for other nodes. `meet` gets the invitation of another
    node's gateway. `heard` gets what the models computed. `store` has the contracts.
    """

    def __init__(
        self,
        name: str,
        machine: ClusterStateMachine,
        channels: ProcessChannels,
        spawn: Spawn,
        asked: Callable[[Predict, bytes], None],
        people: UserCalls | None = None,
        *,
        meet: Callable[[str], Awaitable[Invitation]] | None = None,
        heard: Callable[[list[Demand]], None] | None = None,
        store: Store | None = None,
        pair: Pair = pair,
    ) -> None:
        self._name, self._machine, self._channels, self._spawn, self._pair = name, machine, channels, spawn, pair
        self._sockets: Sequence[socket.socket] = ()
        self._listen = Listen(name, [])
        self._asked, self._people, self._meet, self._heard = asked, people, meet, heard
        self._models = GatewayRoutes(name, machine, channels, store, self._route_changed)
        self._keys_due = people is not None  # the gateway does not know the present ones
        self._packets: Packets | None = None
        self._answers: Outbox[FromNode] = Outbox(self._tell)
        self.looks = GatewayStats(self._tell)
        self.rpcs = GatewayRpcs(self)
        self._tasks = Tasks()
        self._untold: dict[str, None] = {}  # models
        self._untold_applications: dict[str, None] = {}
        self._routes_due = False  # even if there are no models
        self._unopened: dict[int, ProcessChannel] = {}
        self._withdrawn: set[int] = set()  # channels, until their processes have ended
        self._telling: asyncio.TimerHandle | None = None
        self._closing: dict[int, tuple[asyncio.Event, asyncio.Timeout]] = {}
        # The answers to questions to the gateway, by their numbers.
        self._waiting: dict[int, asyncio.Future[tuple[Predicted, bytes]]] = {}
        self._number = 0
        self._wanted = asyncio.Event()
        self._is_caught_up = False
        self._stopping = asyncio.Event()

    # -- what the node calls -----------------------------------------------------------------------

    def start(self, sockets: Sequence[socket.socket], listen: Listen | None = None) -> None:
        """`sockets`: where people may ask. They are closed by `stop`. `listen`: what the gateway is
        told of them."""
        self._sockets, self._listen = sockets, listen or self._listen
        self._channels.listener = self
        if self._machine.registry.models() or self._machine.applications.each():
            self._wanted.set()
        self._tasks.begin(self._keep_running(), "gateway")

    def caught_up(self) -> None:
        """The machine has all that was acknowledged before this node started."""
        if not self._is_caught_up:
            self._is_caught_up = self._routes_due = True
            self.tell_now()

    def check_caught_up(self) -> None:
        """Raises NotReady."""
        if not self._is_caught_up:
            raise NotReady(CATCHING_UP)

    async def drain(self, grace_s: float) -> None:
        """Let the gateway answer what is under way, and end. Nobody can connect any more: what came
        now would get no answer."""
        self._stopping.set()
        self._close_sockets()
        if self._packets is not None and self._tell(Drain(grace_s)):
            await self._tasks.ended()

    async def stop(self) -> None:
        self._channels.listener = None
        await self._tasks.end()
        await self._models.stop()
        self._close_sockets()

    def follow(self, index: Index, effect: Effect) -> None:
        if isinstance(effect, ModelChanged):
            self._wanted.set()
            self._route_changed(effect.model)
        elif isinstance(effect, ApplicationChanged):
            self._wanted.set()
            self._untold_applications[effect.name], self._routes_due = None, True
            self._tell_soon()
        elif isinstance(effect, RosterChanged):
            self._keys_due, self._routes_due = self._people is not None, True
            self._tell_soon()

    def has(self, model: str, version: int, *, or_withdrawn: bool = False) -> bool:
        """Whether a process of this node takes requests. A withdrawn one finishes its streams."""
        channels = (one for one in self._channels if or_withdrawn or one.number not in self._withdrawn)
        return self._packets is not None and any((one.model, one.version) == (model, version) for one in channels)

    def route(self, model: str) -> ModelRoute | None:
        return self._models.of(model)

    async def ask(self, asked: Predict, data: bytes, timeout_s: float) -> tuple[Predicted, bytes]:
        """Have a process of this node answer. Raises Exhausted, NotReady, DeadlineExceeded."""
        self.check_caught_up()
        model = asked.model
        if not self.has(model, asked.version, or_withdrawn=True):
            raise NotReady(f"node {self._name} has no process of model {model} now")
        self.tell_now()  # the gateway must know the door
        self._number += 1
        number = self._number
        if not self._tell(Predict(number, model, asked.version, asked.question), [data]):
            raise Exhausted(f"the gateway of node {self._name} takes no more now: try again")
        answer: asyncio.Future[tuple[Predicted, bytes]] = asyncio.get_running_loop().create_future()
        self._waiting[number] = answer
        try:
            async with asyncio.timeout(timeout_s):
                return await answer
        except TimeoutError:
            raise DeadlineExceeded(f"model {model} had not answered when the time was over") from None
        finally:
            self._waiting.pop(number, None)

    def answer(self, answer: Predicted, data: bytes) -> None:
        """To a question that the gateway had for other nodes."""
        if answer.again:  # it must know first what has changed
            self.tell_now()
        if self._packets is not None:
            self._answers.put(answer, [data])

    async def send_rpc(self, request: RpcRequest, data: bytes) -> None:
        """Wait until the gateway runs, knows all routes and has room. Raises Unavailable."""
        self._wanted.set()
        ends_s = asyncio.get_running_loop().time() + START_S
        while not self._stopping.is_set() and asyncio.get_running_loop().time() < ends_s:
            self.tell_now()
            if self._telling is None and self._tell(request, [data]):
                return
            await asyncio.sleep(FULL_S)
        raise Unavailable(f"the gateway of node {self._name} is not running, or is overloaded: try again")

    def control_rpc(self, control: RpcControl) -> None:
        if self._packets is not None:
            self._answers.put(control)

    def _close_sockets(self) -> None:
        sockets, self._sockets = self._sockets, ()
        for listener in sockets:
            asyncio.get_running_loop().remove_reader(listener.fileno())
            listener.close()

    # -- what the doors tell -----------------------------------------------------------------------

    def channel_opened(self, channel: ProcessChannel) -> None:
        self._wanted.set()
        self._unopened[channel.number] = channel
        self._route_changed(channel.model)

    async def channel_closes(self, channel: ProcessChannel) -> None:
        self._unopened.pop(channel.number, None)
        self._withdrawn.add(channel.number)
        free, timeout = self._closing[channel.number] = asyncio.Event(), asyncio.timeout(CLOSES_S)
        try:
            if self._tell(ChannelCloses(channel.number)):
                async with timeout:
                    await free.wait()
        except TimeoutError:
            log.info("model ends with a request under way", extra={"model": channel.model})
        finally:
            del self._closing[channel.number]

    def channel_closed(self, channel: ProcessChannel) -> None:
        self._unopened.pop(channel.number, None)
        self._withdrawn.discard(channel.number)

    # -- the process -------------------------------------------------------------------------------

    async def _keep_running(self) -> None:
        loop, pause_s = asyncio.get_running_loop(), AGAIN_S
        for listener in self._sockets:
            loop.add_reader(listener.fileno(), self._wanted.set)
        try:
            await self._wanted.wait()
        finally:
            for listener in self._sockets:
                loop.remove_reader(listener.fileno())
        while True:
            began_s = loop.time()
            how = await self._run()
            if self._stopping.is_set():
                return
            log.error("gateway ended", extra={"how": how})
            pause_s = AGAIN_S if loop.time() - began_s > STEADY_S else min(2 * pause_s, AGAIN_MAX_S)
            await asyncio.sleep(pause_s)

    async def _run(self) -> str:
        """Run one gateway until it ends. Returns how it ended."""
        here, there = self._pair()
        packets = Packets(here)
        loop = asyncio.get_running_loop()
        try:
            process = await self._spawn(there)
        except OSError as error:
            packets.close()
            return f"it cannot be started: {reason(error)}"
        try:
            self._packets = packets
            loop.add_reader(packets.fileno(), self._readable)
            self._keys_due = self._people is not None
            if not self._tell(self._listen, (), [listener.fileno() for listener in self._sockets]):
                return "its sockets could not be handed over"
            self._unopened = {channel.number: channel for channel in self._channels}
            self._untold = dict.fromkeys(record.model for record in self._machine.registry.models())
            self._untold_applications = dict.fromkeys(record.name for record in self._machine.applications.each())
            self._routes_due = True
            self.tell_now()
            return await process.ended()
        finally:
            self._packets = None
            loop.remove_reader(packets.fileno())
            packets.close()
            await process.kill()
            self._lost()

    def _lost(self) -> None:
        """The gateway took with it what it was asked, and what it had asked."""
        self._answers.forget()
        self.rpcs.lost()
        for free, _ in self._closing.values():
            free.set()
        waiting, self._waiting = self._waiting, {}
        for answer in waiting.values():
            if not answer.done():
                answer.set_exception(Unavailable(f"the gateway of node {self._name} has just ended"))

    # -- telling -----------------------------------------------------------------------------------

    def _tell(self, message: FromNode, data: Sequence[Bytes] = (), descriptors: Sequence[int] = ()) -> bool:
        if self._packets is None:
            return False
        try:
            return self._packets.send(encode(message), data, descriptors)
        except (Ended, OSError) as error:
            log.info("message to the gateway not sent", extra={"error": str(error)})
            return False

    def _tell_soon(self) -> None:
        if self._telling is None:
            self._telling = asyncio.get_running_loop().call_later(0.0, self.tell_now)

    def tell_now(self) -> None:
        """Tell the gateway all that it does not know yet, as far as it has room."""
        if self._telling is not None:
            self._telling.cancel()
            self._telling = None
        if self._packets is None or not self._is_caught_up:
            return  # it is told everything later
        if self._keys_due and self._people is not None:
            self._keys_due = not self._tell(self._people.valid_keys())
        # Keys go first: with its first routes the gateway begins to call keys unknown.
        if not self._keys_due and (self._untold or self._routes_due) and self._tell(self._routes()):
            self._untold, self._untold_applications, self._routes_due = {}, {}, False
        for number, channel in list(self._unopened.items()):
            if self._untold or not self._tell(
                ChannelOpened(number, channel.model, channel.version), (), [channel.gateways.fileno()]
            ):
                break
            del self._unopened[number]
        if self._untold or self._unopened or self._keys_due or self._routes_due:
            self._telling = asyncio.get_running_loop().call_later(FULL_S, self.tell_now)

    def _routes(self) -> Routes:
        routes = {model: self._models.of(model) for model in self._untold}
        changed = [route for route in routes.values() if route is not None]
        gone = [model for model, route in routes.items() if route is None]
        nodes = [node.name for node in self._machine.roster.nodes()]
        found = {name: self._machine.applications.find(name) for name in self._untold_applications}
        applications = [application_of(record) for record in found.values() if record is not None]
        removed = [name for name, record in found.items() if record is None]
        return Routes(changed, gone, self._is_caught_up, nodes, applications, removed, clashes(self._machine))

    def _route_changed(self, model: str) -> None:
        self._untold[model] = None
        self._tell_soon()

    # -- hearing -----------------------------------------------------------------------------------

    def _readable(self) -> None:
        assert self._packets is not None
        try:
            for packet in _next(self._packets, AT_ONCE):
                try:
                    self._take(packet)
                finally:
                    close_all(packet.descriptors)
        except DecodeError as error:
            log.error("message of the gateway cannot be read", extra={"error": str(error)})
        except Ended:
            asyncio.get_running_loop().remove_reader(self._packets.fileno())  # `_run` hears of its end, too

    def _take(self, packet: Packet) -> None:
        match from_gateway(packet.head):
            case ChannelFree(number=number, later=later) if number in self._closing:
                free, timeout = self._closing[number]
                if not later:
                    free.set()
                elif not timeout.expired():
                    timeout.reschedule(asyncio.get_running_loop().time() + STREAMS_S)
            case Said() as said:
                log.log(
                    said.level, "%s", said.text, extra={f"gateway_{name}": text for name, text in said.fields.items()}
                )
            case Seen() as seen:
                self.looks.answered(seen)
            case Meet(node=node) if self._meet is not None:
                self._tasks.begin(self._introduce(self._meet, node), "invitation")
            case Demands(demands=demands) if self._heard is not None:
                self._heard(demands)
            case Connect(person=person) if self._people is not None and packet.descriptors:
                connection = socket.socket(fileno=os.dup(packet.descriptors[0]))
                self._tasks.begin(self._people.serve(connection, person), "connection of a person")
            case RpcResponse() as answered:
                self.rpcs.receive(answered, bytes(packet.data))
            case Predict() as asked:
                self._asked(asked, bytes(packet.data))
            case Predicted() as answer:
                waiting = self._waiting.pop(answer.id, None)
                if waiting is not None and not waiting.done():
                    waiting.set_result((msgspec.structs.replace(answer, worker=self._name), bytes(packet.data)))

    async def _introduce(self, meet: Callable[[str], Awaitable[Invitation]], node: str) -> None:
        invitation = await meet(node)
        if invitation.port:
            self._tell(Met(node, invitation))


def _next(packets: Packets, most: int) -> Iterator[Packet]:
    for _ in range(most):
        packet = packets.receive()
        if packet is None:
            return
        yield packet
