# Keeps the gateway's process running, and sends it what to serve.
#
# Rule 1: the node listens, and hands its sockets to each gateway. When a gateway exits, only its
#         open connections are lost. New connections wait for the next gateway.
# Rule 2: the node's loop never waits for the gateway. The newest unsent state of each model and
#         channel is sent when there is room.
# Rule 3: the first gateway is started when there is a model, or a client connects. A cluster that
#         only stores files needs none. After the first deploy it waits for an idle core or a
#         request, and on a crowded machine for a request alone.
# Rule 4: an old gateway is gone before the next one gets the channels.
# Rule 5: until the node has caught up, its state machine is stale. The gateway is sent no key,
#         route or channel, and refuses requests (gateway/protocols/common/starting.py).
from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import islice
from typing import Final

import msgspec

from idunno.base.causes.cause import Why
from idunno.base.errors import CATCHING_UP, DeadlineExceeded, DecodeError, Exhausted, NotReady, Unavailable
from idunno.base.ids import Index
from idunno.base.os_errors import reason
from idunno.base.tasks import Tasks, is_set_within
from idunno.coordinator.alias_owners import clashes
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.effects import (
    ApplicationChanged,
    DomainChanged,
    Effect,
    ModelChanged,
    RosterChanged,
)
from idunno.gateway.control.messages import (
    ChannelFree,
    ChannelOpened,
    ClosedIfIdle,
    Connect,
    ControlResponse,
    Demands,
    Drain,
    Drained,
    FailedRequests,
    FromNode,
    GetInvitation,
    Invitation,
    Invited,
    Kept,
    KeylessCaller,
    KeyUsed,
    Listen,
    LogLine,
    PeerConnected,
    Predict,
    Predicted,
    Readiness,
    Routes,
    RpcControl,
    RpcRequest,
    RpcResponse,
    Wake,
    Woken,
    encode,
    from_gateway,
)
from idunno.gateway.inference.core.request import ModelRoute
from idunno.ipc.outbox import Outbox
from idunno.ipc.packets import Bytes, Ended, Packet, Packets, Pair, close_all, pair
from idunno.ipc.spawn import Spawn
from idunno.ipc.start_slots import WaitForIdle, no_wait
from idunno.node.domain.feed import DomainFeed
from idunno.node.gateway.app_addresses import assigned_hosts, domain_names
from idunno.node.gateway.app_links import AppLinkUpdates
from idunno.node.gateway.channels.core_pins import CorePins
from idunno.node.gateway.channels.core_waits import CoreWaits
from idunno.node.gateway.channels.drains import ChannelDrains
from idunno.node.gateway.predictions import CHECK_S, SILENT_S, GatewayRpcs
from idunno.node.gateway.routes import GatewayRoutes
from idunno.node.gateway.stats import GatewayStats
from idunno.node.gateway.user_calls import UserCalls
from idunno.scheduler.core.common.application_records import with_tracking
from idunno.scheduler.core.common.messages import Demand
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.hosting.channels import ProcessChannel, ProcessChannels, hand_over

log = logging.getLogger("idunno.gateway")

RESTART_S: Final = 0.05
"""The backoff before the next gateway is started. It grows while gateways exit early."""
RESTART_MAX_S: Final = 30.0
STABLE_S: Final = 60.0
"""A gateway that ran this long resets the backoff."""
RESEND_S: Final = 0.02
"""The pause before sending again to a gateway that had no room."""
START_S: Final = 5.0
"""How long an RPC waits for a gateway that is restarting. Then the client tries another node."""
READS_MAX: Final = 16
"""The limit on messages read per loop iteration."""


class GatewaySupervisor:
    """The gateway of this node. Implements the listener of ProcessChannels.

    `relay` gets the batches for other nodes. `get_invitation` fetches the invitation of another
    node's gateway. `on_demand` gets the models' load. `store` has the signatures.
    """

    def __init__(
        self,
        name: str,
        machine: ClusterStateMachine,
        channels: ProcessChannels,
        spawn: Spawn,
        relay: Callable[[Predict, bytes], None],
        user_calls: UserCalls | None = None,
        *,
        get_invitation: Callable[[str], Awaitable[Invitation]] | None = None,
        on_demand: Callable[[list[Demand]], None] | None = None,
        store: FileClient | None = None,
        pair: Pair = pair,
        wait_for_idle: WaitForIdle = no_wait,
    ) -> None:
        self._name, self._machine, self._channels, self._spawn, self._pair = name, machine, channels, spawn, pair
        self._sockets: Sequence[socket.socket] = ()
        self._listen = Listen(name, [])
        self._relay, self._user_calls = relay, user_calls
        self._get_invitation, self._on_demand = get_invitation, on_demand
        self._core_waits, self._core_pins = CoreWaits(channels), CorePins(channels)
        self._app_links = AppLinkUpdates(machine, channels)
        self._gateway_routes = GatewayRoutes(machine, channels, store, self.route_changed)
        self._keys_due = user_calls is not None  # the gateway lacks the current keys
        self._packets: Packets | None = None
        self._outbox: Outbox[FromNode] = Outbox(self._send)
        self.stats = GatewayStats(self._send)
        self.domain = DomainFeed(self._send)
        self.rpcs = GatewayRpcs(self)
        self.on_failed_requests: Callable[[bytes], None] = lambda batch: None
        self.on_kept: Callable[[str, bytes], None] = lambda model, chunk: None
        """Gets the responses of tracked models."""
        self.on_wake: Callable[[Wake], None] = lambda wake: None
        self.has_served_keyless = False
        """Whether any gateway of this run has served another machine without a key."""
        self._tasks = Tasks()
        self._unsent_models: dict[str, None] = {}
        self._unsent_applications: dict[str, None] = {}
        self._clashes: list[tuple[str, str]] | None = None  # as last computed; None: roles may have changed
        self._routes_due = False  # send Routes even if no model has changed
        self._unsent_channels: dict[int, ProcessChannel] = {}
        self._drains = ChannelDrains(self._outbox.put, self._send)
        self._sync_timer: asyncio.TimerHandle | None = None
        # The batches sent to the gateway, by id.
        self._pending_batches: dict[int, asyncio.Future[tuple[Predicted, bytes]]] = {}
        self._last_batch_id, self._last_message_s = 0, 0.0
        self.starts_ahead = True
        """Whether a model is reason enough to start the gateway."""
        self._wait_for_idle, self._is_start_planned = wait_for_idle, False
        self._start_requested, self._has_started = asyncio.Event(), asyncio.Event()
        self._is_caught_up = False
        self._readiness = Readiness()
        self._stopping, self._drained = asyncio.Event(), asyncio.Event()

    # -- what the node calls -----------------------------------------------------------------------

    def start(self, sockets: Sequence[socket.socket], listen: Listen | None = None) -> None:
        """`sockets`: where clients connect; `stop` closes them. `listen` describes them."""
        self._sockets, self._listen = sockets, listen or self._listen
        self._channels.listener = self
        if self._channels.links:
            self._start_requested.set()
        if self._machine.registry.models() or self._machine.applications.each():
            self._start_ahead()
        self._tasks.begin(self._keep_running(), "gateway")

    def request_start(self) -> None:
        """Start the first gateway, if there has been none."""
        self._start_requested.set()

    async def start_now(self, timeout_s: float = START_S) -> None:
        """Start the first gateway, if there has been none, and wait for it up to `timeout_s`."""
        self._start_requested.set()
        await is_set_within(self._has_started, timeout_s)

    async def confirm_state(self) -> bool:
        """Start the gateway, and wait until it has applied all state. False: not within START_S."""
        self._start_requested.set()
        ends_s = asyncio.get_running_loop().time() + START_S
        while not self._stopping.is_set() and asyncio.get_running_loop().time() < ends_s:
            self.sync()
            if self._sync_timer is None and await self.stats.failing() is not None:  # it reads in order
                return True
            await asyncio.sleep(RESEND_S)
        return False

    def hand_over(self, connection: socket.socket) -> None:
        """Send the gateway another gateway's connection. Without room, that one connects again."""
        self._send(PeerConnected(), (), [connection.fileno()])

    def caught_up(self) -> None:
        """The state machine has every change that was acknowledged before this node started."""
        if not self._is_caught_up:
            self._is_caught_up = self._routes_due = True
            self.sync()

    @property
    def is_needed(self) -> bool:
        """Whether a gateway should be running."""
        return self._start_requested.is_set() and not self._stopping.is_set()

    @property
    def is_caught_up(self) -> bool:
        return self._is_caught_up

    def check_caught_up(self) -> None:
        """Raises NotReady."""
        if not self._is_caught_up:
            raise NotReady(CATCHING_UP)

    def set_readiness(self, readiness: Readiness) -> None:
        if readiness != self._readiness and self._packets is not None:
            self._outbox.put(readiness)
        self._readiness = readiness

    async def drain(self, grace_s: float, app_grace_s: float) -> None:
        """Let the gateway finish the requests in flight, and exit. New connections are refused,
        because they would get no response. A gateway that hangs is not waited for."""
        self._stopping.set()
        self._close_sockets()
        if self._packets is None:
            return
        self._outbox.put(Drain(grace_s, app_grace_s))
        self._tasks.begin(self._end_drain_if_hung(), "drain")
        await self._drained.wait()

    async def _end_drain_if_hung(self) -> None:
        self._last_message_s = asyncio.get_running_loop().time()
        while await self.silent_s(CHECK_S) < SILENT_S:  # noqa: ASYNC110 - silence is no event
            await asyncio.sleep(CHECK_S)
        self._drained.set()

    async def stop(self) -> None:
        self._channels.listener = None
        await self._tasks.end()
        await self._gateway_routes.stop()
        self._close_sockets()

    def follow(self, index: Index, effect: Effect) -> None:
        if isinstance(effect, ModelChanged):
            self._start_ahead()
            self.route_changed(effect.model)
        elif isinstance(effect, ApplicationChanged):
            self._start_ahead()
            self._unsent_applications[effect.name], self._routes_due = None, True
            self._sync_soon()
        elif isinstance(effect, DomainChanged):
            self._routes_due = True
            self._sync_soon()
        elif isinstance(effect, RosterChanged):
            self._keys_due, self._routes_due = self._user_calls is not None, True
            self._clashes = None
            for model in self._gateway_routes.following_roster():
                self.route_changed(model)
            self._sync_soon()

    @property
    def is_stopping(self) -> bool:
        return self._stopping.is_set()

    def has_process(self, model: str, version: int, *, or_draining: bool = False) -> bool:
        """Whether a process of this node takes requests. A draining one finishes its streams."""
        return self._packets is not None and self.is_loaded(model, version, or_draining=or_draining)

    def is_loaded(self, model: str, version: int, *, or_draining: bool = False) -> bool:
        """As `has_process`, but also while no gateway runs."""
        channels = (one for one in self._channels if (one.model, one.version) == (model, version))
        return any(or_draining or not self._drains.is_withdrawn(one.number) for one in channels)

    def route(self, model: str) -> ModelRoute | None:
        return self._gateway_routes.of(model)

    async def send_batch(self, batch: Predict, data: bytes, timeout_s: float) -> tuple[Predicted, bytes]:
        """Send a batch to a process of this node. Raises Exhausted, NotReady, DeadlineExceeded."""
        self.check_caught_up()
        if not (self._has_started.is_set() or self._stopping.is_set()):
            await self.start_now(min(START_S, timeout_s))
        # A stream stays here. `wake` is a second round: no other node had the model loaded.
        if self._stopping.is_set() and not (batch.node or batch.wake):
            raise NotReady(f"node {self._name} is stopping")
        if not self.has_process(batch.model, batch.version, or_draining=True):
            raise NotReady(f"node {self._name} has no process of model {batch.model} now")
        self.sync()  # the gateway must know the channel
        self._last_batch_id += 1
        number = self._last_batch_id
        if not self._send(Predict(number, batch.model, batch.version, batch.batch), [data]):
            raise Exhausted(f"the gateway of node {self._name} is overloaded: try again")
        future: asyncio.Future[tuple[Predicted, bytes]] = asyncio.get_running_loop().create_future()
        self._pending_batches[number] = future
        try:
            async with asyncio.timeout(timeout_s):
                return await future
        except TimeoutError:
            error = DeadlineExceeded(f"the request timed out waiting for model {batch.model}")
            raise error.because(Why.REQUEST_TIMED_OUT) from None
        finally:
            self._pending_batches.pop(number, None)

    def respond(self, response: Predicted | Woken, data: bytes) -> None:
        """Return the response to a relayed batch, or a wake, of the gateway."""
        if self._packets is not None:
            self._outbox.put(response, [data])

    async def send_rpc(self, request: RpcRequest, data: bytes) -> None:
        """Wait until the gateway runs, knows all routes and has room. Raises Unavailable."""
        self._start_requested.set()
        ends_s = asyncio.get_running_loop().time() + START_S
        while not self._stopping.is_set() and asyncio.get_running_loop().time() < ends_s:
            self.sync()
            if self._sync_timer is None and self._send(request, [data]):
                return
            await asyncio.sleep(RESEND_S)
        raise Unavailable(f"the gateway of node {self._name} is not running, or is overloaded: try again")

    def control_rpc(self, control: RpcControl) -> None:
        if self._packets is not None:
            self._outbox.put(control)

    async def silent_s(self, probe_after_s: float) -> float:
        """How long the gateway has sent nothing. After `probe_after_s` it is probed first."""
        clock = asyncio.get_running_loop().time
        if clock() - self._last_message_s > probe_after_s:
            await self.stats.requests(limit=0)
        return clock() - self._last_message_s

    def _close_sockets(self) -> None:
        sockets, self._sockets = self._sockets, ()
        for listener in sockets:
            asyncio.get_running_loop().remove_reader(listener.fileno())
            listener.close()

    # -- called by the channels --------------------------------------------------------------------

    def channel_opened(self, channel: ProcessChannel) -> None:
        self._start_ahead()
        self._send_channel(channel)
        self.route_changed(channel.model)

    def links_changed(self) -> None:
        self._start_requested.set()
        self._routes_due = True
        self._sync_soon()

    async def channel_closes(self, channel: ProcessChannel, *, without_deadline: bool = False) -> None:
        if self.is_stopping:
            await self._app_links.callers_ended(channel.model)
        self._unsent_channels.pop(channel.number, None)
        await self._drains.drain(channel, without_deadline=without_deadline)

    async def close_if_idle(self, channel: ProcessChannel) -> bool:
        self._unsent_channels.pop(channel.number, None)
        try:
            return await self._drains.close_if_idle(channel.number)
        finally:
            if channel in self._channels:  # else its process has ended meanwhile
                self._send_channel(channel)

    def channel_reopened(self, channel: ProcessChannel) -> None:
        self._drains.reopen(channel.number)
        self._send_channel(channel)

    def channel_closed(self, channel: ProcessChannel) -> None:
        self._unsent_channels.pop(channel.number, None)
        self._drains.forget(channel.number)

    def _send_channel(self, channel: ProcessChannel) -> None:
        if not self._drains.is_withdrawn(channel.number):
            self._unsent_channels[channel.number] = channel
            self._sync_soon()

    # -- the process -------------------------------------------------------------------------------

    def _start_ahead(self) -> None:
        if self.starts_ahead and not self._is_caught_up:  # after a restart, clients are waiting
            self._start_requested.set()
        elif self.starts_ahead and not (self._is_start_planned or self._start_requested.is_set()):
            self._is_start_planned = True
            self._tasks.begin(self._start_when_idle(), "start of the gateway")

    async def _start_when_idle(self) -> None:
        await self._wait_for_idle(self._start_requested)
        if not self._stopping.is_set():
            self._start_requested.set()

    async def _keep_running(self) -> None:
        loop, backoff_s = asyncio.get_running_loop(), RESTART_S
        for listener in self._sockets:
            loop.add_reader(listener.fileno(), self._start_requested.set)
        try:
            await self._start_requested.wait()
        finally:
            for listener in self._sockets:
                loop.remove_reader(listener.fileno())
        while True:
            began_s = loop.time()
            how = await self._run_gateway()
            if self._stopping.is_set():
                self._drained.set()
                return
            log.error("gateway ended", extra={"how": how})
            backoff_s = RESTART_S if loop.time() - began_s > STABLE_S else min(2 * backoff_s, RESTART_MAX_S)
            await asyncio.sleep(backoff_s)

    async def _run_gateway(self) -> str:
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
            self._packets, self._drains.has_gateway = packets, True
            loop.add_reader(packets.fileno(), self._on_readable)
            self._keys_due = self._user_calls is not None
            listen = msgspec.structs.replace(self._listen, routes_follow=self._is_caught_up)
            if not self._send(listen, (), [listener.fileno() for listener in self._sockets]):
                return "its sockets could not be handed over"
            if self._readiness != Readiness():
                self._outbox.put(self._readiness)
            for channel in self._channels:
                self._send_channel(channel)
            self._unsent_models = dict.fromkeys(record.model for record in self._machine.registry.models())
            self._unsent_applications = dict.fromkeys(record.name for record in self._machine.applications.each())
            self._routes_due, self._clashes = True, None
            self.sync()
            self._has_started.set()
            return await process.ended()
        finally:
            self._packets, self._drains.has_gateway = None, False
            loop.remove_reader(packets.fileno())
            packets.close()
            await process.kill()
            self._on_gateway_exit()

    def _on_gateway_exit(self) -> None:
        """Drop what was in flight in both directions."""
        self._outbox.clear()
        self.rpcs.on_gateway_exit()
        self.domain.on_gateway_exit()
        self._app_links.on_gateway_exit()
        self._drains.on_gateway_exit()
        waiting, self._pending_batches = self._pending_batches, {}
        for future in waiting.values():
            if not future.done():
                future.set_exception(Unavailable(f"the gateway of node {self._name} has just ended"))

    # -- sending -----------------------------------------------------------------------------------

    def _send(self, message: FromNode, data: Sequence[Bytes] = (), descriptors: Sequence[int] = ()) -> bool:
        if self._packets is None:
            return False
        try:
            return self._packets.send(encode(message), data, descriptors)
        except (Ended, OSError) as error:
            log.info("message to the gateway not sent", extra={"error": str(error)})
            return False

    def _sync_soon(self) -> None:
        if self._sync_timer is None:
            self._sync_timer = asyncio.get_running_loop().call_later(0.0, self.sync)

    def sync(self) -> None:
        """Send the gateway all unsent state, as far as it has room."""
        if self._sync_timer is not None:
            self._sync_timer.cancel()
            self._sync_timer = None
        if self._packets is None or not self._is_caught_up:
            return  # it is sent everything later
        if self._keys_due and self._user_calls is not None:
            self._keys_due = not self._send(self._user_calls.valid_keys())
        # Keys go first: with its first routes the gateway begins to reject unknown keys.
        if not self._keys_due and (self._unsent_models or self._routes_due) and self._send(self._routes_message()):
            self._unsent_models, self._unsent_applications, self._routes_due = {}, {}, False
        for number, channel in list(self._unsent_channels.items()):
            opened = ChannelOpened(number, channel.model, channel.version)
            if self._unsent_models or not hand_over(channel, partial(self._send, opened, ())):
                break
            del self._unsent_channels[number]
        self._routes_due = self._routes_due or not self._app_links.send_channels(self._send)
        if not self._routes_due:  # or waiting clients would be told that their hosts are unknown
            self.domain.flush()
        if self.domain.is_due or self._unsent_models or self._unsent_channels or self._keys_due or self._routes_due:
            self._sync_timer = asyncio.get_running_loop().call_later(RESEND_S, self.sync)

    def _routes_message(self) -> Routes:
        routes = {model: self._gateway_routes.of(model) for model in self._unsent_models}
        changed = [route for route in routes.values() if route is not None]
        gone = [model for model, route in routes.items() if route is None]
        nodes = [node.name for node in self._machine.roster.nodes()]
        found = {name: self._machine.applications.find(name) for name in self._unsent_applications}
        applications = [with_tracking(self._machine, record) for record in found.values() if record is not None]
        removed = [name for name, record in found.items() if record is None]
        absent = [node.name for node in self._machine.roster.nodes() if node.presence != "present"]
        return Routes(
            changed,
            gone,
            self._is_caught_up,
            nodes,
            applications,
            removed,
            self._current_clashes(),
            absent,
            app_links=self._app_links.current(),
            hosts=assigned_hosts(self._machine),
            former_hosts=self._machine.configs.former_hosts,
            domain_names=domain_names(self._machine),
        )

    def _current_clashes(self) -> list[tuple[str, str]]:
        """Only changed names are looked at, since a start sends routes again for each signature."""
        if self._clashes is None:
            self._clashes = clashes(self._machine)
        else:
            changed = {*self._unsent_models, *self._unsent_applications}
            self._clashes = [*filter(changed.isdisjoint, self._clashes), *clashes(self._machine, changed)]
        return self._clashes

    def route_changed(self, model: str) -> None:
        for name in (model, *self._gateway_routes.callers_of(model)):
            self._unsent_models[name] = None
        self._sync_soon()

    # -- receiving ---------------------------------------------------------------------------------

    def _on_readable(self) -> None:
        assert self._packets is not None
        self._last_message_s = asyncio.get_running_loop().time()
        try:
            for packet in islice(iter(self._packets.receive, None), READS_MAX):
                try:
                    self._handle_packet(packet)
                finally:
                    close_all(packet.descriptors)
        except DecodeError as error:
            log.error("message from the gateway cannot be read", extra={"error": str(error)})
        except Ended:
            asyncio.get_running_loop().remove_reader(self._packets.fileno())  # `_run_gateway` sees its end, too

    def _handle_packet(self, packet: Packet) -> None:
        match from_gateway(packet.head):
            case ChannelFree() as free:
                self._drains.on_free(free)
            case ClosedIfIdle() as answer:
                self._drains.on_answer(answer)
            case Drained():
                self._drained.set()
            case LogLine() as line:
                fields = {f"gateway_{name}": text for name, text in line.fields.items()}
                log.log(line.level, "%s", line.text, extra=fields)
            case Kept(model=model):
                self.on_kept(model, bytes(packet.data))
            case FailedRequests():
                self.on_failed_requests(bytes(packet.data))
            case ControlResponse() as response:
                self.stats.receive(response)
            case GetInvitation(node=node) if self._get_invitation is not None:
                self._tasks.begin(self._introduce(self._get_invitation, node), "invitation")
            case Demands(demands=demands) if self._on_demand is not None:
                self._core_pins.follow(demands)
                self._on_demand(self._core_waits.added_to(demands))
            case Connect() as who if self._user_calls is not None and packet.descriptors:
                connection = socket.socket(fileno=os.dup(packet.descriptors[0]))
                self._tasks.begin(self._user_calls.serve(connection, who), "connection of a user")
            case KeyUsed() as used if self._user_calls is not None:
                self._keys_due |= self._user_calls.is_misjudged(used)
                self._sync_soon()
                self._tasks.begin(self._user_calls.save_use(used), "use of a key")
            case KeylessCaller():
                self.has_served_keyless = True
            case RpcResponse() as rpc_response:
                self.rpcs.receive(rpc_response, bytes(packet.data))
            case Wake() as wake:
                self.on_wake(wake)
            case Predict() as batch:
                self._relay(batch, bytes(packet.data))
            case Predicted() as predicted:
                waiting = self._pending_batches.pop(predicted.id, None)
                if waiting is not None and not waiting.done():
                    waiting.set_result((msgspec.structs.replace(predicted, worker=self._name), bytes(packet.data)))

    async def _introduce(self, get_invitation: Callable[[str], Awaitable[Invitation]], node: str) -> None:
        invitation = await get_invitation(node)
        if invitation.port:
            self._send(Invited(node, invitation))
