# The gateway's end of its connection to the node.
#
# Rule 1: the node sends its state (routes, channels), and relays batches to nodes to which there is
#         no link.
# Rule 2: the gateway ends with the node: when the connection does.
# Rule 3: the node sends its state only once. A gateway that cannot read or apply it exits, and the
#         next one is sent everything again.
from __future__ import annotations

import itertools
import logging
import random
import socket
from collections.abc import Callable, Hashable, Sequence
from typing import Final, Protocol

from idunno.base.errors import DecodeError, Exhausted
from idunno.gateway.channels.channel import RelayedRequest, Reply
from idunno.gateway.channels.remote import RemoteChannel
from idunno.gateway.control.messages import (
    AppLinkOpened,
    ChannelFree,
    ChannelOpened,
    ClosedIfIdle,
    Connect,
    ControlResponse,
    Demands,
    Drained,
    FailedRequests,
    FromGateway,
    FromNode,
    GetInvitation,
    GetStats,
    Kept,
    KeylessCaller,
    KeyUsed,
    Listen,
    LogLine,
    PeerConnected,
    Predict,
    Predicted,
    RpcControl,
    RpcRequest,
    RpcResponse,
    ServeDomain,
    Wake,
    encode,
    from_node,
)
from idunno.gateway.inference.core.request import DEADLINE_MAX_S, InferenceRequest, Relayed
from idunno.ipc.inference import BatchRequest, WebStep, decode_request
from idunno.ipc.inference import encode as encode_request
from idunno.ipc.outbox import WAITING_MAX, Outbox
from idunno.ipc.packets import Bytes, Ended, Packet, Packets, close_all
from idunno.scheduler.core.common.messages import Demand
from idunno.wire.rpc import Connection, connect_socket

log = logging.getLogger("idunno.gateway")

REQUEST_MESSAGES: Final = (Predict, Predicted, RpcRequest, RpcControl, GetStats, PeerConnected)
"""Messages that concern one request. A bug in handling one must not end the others."""
READS_MAX: Final = 16
"""The limit on messages read per loop iteration, because requests wait meanwhile."""


class Gateway(Protocol):
    """`handle` gets the node's messages that have neither a descriptor nor a batch."""

    def listen(self, listen: Listen, sockets: Sequence[socket.socket]) -> None: ...
    def serve_domain(self, state: ServeDomain, sockets: Sequence[socket.socket]) -> None: ...
    def open(self, number: int, key: tuple[str, int], packets: Packets, gate: socket.socket | None) -> None: ...
    def open_app_link(self, caller: str, target: str, channel: socket.socket, gate: socket.socket | None) -> None: ...
    def accept_peer(self, connection: socket.socket) -> None: ...
    def submit(self, request: InferenceRequest) -> None: ...
    def handle(self, message: FromNode, data: memoryview) -> None: ...
    def on_node_lost(self) -> None: ...
    def fail(self, name: str, error: BaseException) -> None: ...


class NodeLink:
    """`now`: the loop's clock. `rng`: the random generator of the whole gateway."""

    def __init__(self, packets: Packets, now: Callable[[], float], rng: random.Random | None = None) -> None:
        self._packets, self._now, self.rng = packets, now, rng or random.Random()
        # The node may still respond to an earlier gateway, so the ids must differ from its ids.
        self._numbers = itertools.count(self.rng.getrandbits(48))
        self._relayed: dict[int, RemoteChannel] = {}
        self._outbox: Outbox[FromGateway] = Outbox(self._send_message)
        self.gateway: Gateway | None = None

    def fileno(self) -> int:
        return self._packets.fileno()

    def on_readable(self) -> None:
        assert self.gateway is not None
        try:
            for packet in itertools.islice(iter(self._packets.receive, None), READS_MAX):
                self._handle_packet(self.gateway, packet)
        except Ended:
            self.gateway.on_node_lost()
        except Exception as error:  # noqa: BLE001 - rule 3
            self.gateway.fail("message from the node", error)

    def log(self, level: int, text: str, fields: dict[str, str]) -> None:
        """Write to the node's log, if there is room."""
        self._send_message(LogLine(level, text, fields))

    async def connect(self, who: Connect, timeout_s: float) -> Connection:
        """Implements access.clients.Connect."""
        here, there = socket.socketpair()
        with there:
            if not self._send_message(who, (), [there.fileno()]):
                here.close()
                raise Exhausted("the node takes no more calls now: try again")
        return await connect_socket(here, "this node", timeout_s)

    def report_drained(self, number: int) -> None:
        self._outbox.put(ChannelFree(number))

    def report_open_requests(self, number: int) -> None:
        self._outbox.put(ChannelFree(number, later=True))

    def fetch_invitation(self, node: str) -> None:
        self._send_message(GetInvitation(node))

    def wake(self, wake: Wake) -> None:
        self._outbox.put(wake)

    def respond(
        self,
        response: ControlResponse | RpcResponse | Kept | FailedRequests | Drained | ClosedIfIdle,
        data: Sequence[Bytes] = (),
    ) -> None:
        self._outbox.put(response, data)

    def report_key(self, key: str, has_expired: bool) -> None:
        self._outbox.put(KeyUsed(key, has_expired))

    def report_keyless_caller(self) -> None:
        self._outbox.put(KeylessCaller())

    def report_demands(self, demands: list[Demand]) -> None:
        self._send_message(Demands(demands))

    def relay(self, channel: RemoteChannel, batch: BatchRequest, data: Sequence[Bytes]) -> None:
        """Relay a batch through the node. Raises Exhausted."""
        number, node = next(self._numbers), channel.choice.replica.node
        pinned_to = node if channel.is_pinned else ""
        predict = Predict(number, *channel.key, encode_request(batch), channel.choice.wake, pinned_to, to=node)
        if type(batch) is WebStep and len(self._relayed) < WAITING_MAX // 2:  # they come in bursts
            self._outbox.put(predict, data)
        elif not self._send_message(predict, data):
            raise Exhausted("this node cannot relay more requests: try again, or use a node that has the model")
        self._relayed[number] = channel

    # -- inside ------------------------------------------------------------------------------------

    def _send_message(self, message: FromGateway, data: Sequence[Bytes] = (), descriptors: Sequence[int] = ()) -> bool:
        return self._packets.try_send(encode(message), data, descriptors)

    def _handle_packet(self, gateway: Gateway, packet: Packet) -> None:
        descriptors = list(packet.descriptors)
        message: FromNode | None = None
        try:
            match message := from_node(packet.head):
                case Listen() as listen:
                    sockets = [socket.socket(fileno=descriptors.pop(0)) for _ in packet.descriptors]
                    gateway.listen(listen, sockets)
                case ServeDomain() as state:
                    gateway.serve_domain(state, [socket.socket(fileno=descriptors.pop(0)) for _ in packet.descriptors])
                case ChannelOpened() as channel:
                    packets = self._packets.adopt(descriptors.pop(0))
                    gateway.open(channel.number, (channel.model, channel.version), packets, _gate_in(descriptors))
                case AppLinkOpened(caller=caller, target=target):
                    gateway.open_app_link(
                        caller, target, socket.socket(fileno=descriptors.pop(0)), _gate_in(descriptors)
                    )
                case PeerConnected():
                    gateway.accept_peer(socket.socket(fileno=descriptors.pop(0)))
                case Predict() as predict:
                    accept_batch(predict, bytes(packet.data), self._now(), self, self._outbox.put, gateway.submit)
                case Predicted() as predicted:
                    relay = self._relayed.pop(predicted.id, None)
                    if relay is not None:
                        relay.receive(predicted, packet.data)
                case _:
                    gateway.handle(message, packet.data)
        except Exception:
            if not isinstance(message, REQUEST_MESSAGES):
                raise
            log.exception("message from the node not handled", extra={"kind": type(message).__name__})
        finally:
            close_all(descriptors)


def _gate_in(descriptors: list[int]) -> socket.socket | None:
    return socket.socket(fileno=descriptors.pop()) if descriptors else None


def accept_batch(
    predict: Predict,
    data: bytes,
    now: float,
    client: Hashable,
    reply: Reply,
    submit: Callable[[InferenceRequest], None],
) -> None:
    """Submit a batch from another node to a process here."""
    try:
        batch = decode_request(predict.batch)
    except DecodeError as error:
        reply(Predicted.of_error(predict.id, error), ())
        return
    submit(RelayedRequest(predict, Relayed(batch, data), client, now + min(batch.left_s, DEADLINE_MAX_S), reply))
