# The gateway's end of its connection to the node.
#
# Rule 1: the node tells what there is (routes, doors), and gives away predictions for which this
#         node has no process.
# Rule 2: the gateway ends with the node: when the connection does.
# Rule 3: the node tells its state only once. A gateway that cannot read a message, or cannot take
#         in that state, fails, and the next one is told everything again.
from __future__ import annotations

import itertools
import logging
import random
import socket
from collections.abc import Callable, Hashable, Sequence
from typing import Final, Protocol, TypeAlias

from idunno.base.errors import DecodeError, Exhausted, IdunnoError, from_code
from idunno.gateway.access.core.keys import Key
from idunno.gateway.channels.channel import Channel, ChannelOwner, RelayedRequest
from idunno.gateway.control.messages import (
    ChannelCloses,
    ChannelFree,
    ChannelOpened,
    Connect,
    Demands,
    Drain,
    FromGateway,
    FromNode,
    Invitation,
    Invite,
    Listen,
    Look,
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
    ValidKeys,
    encode,
    from_node,
)
from idunno.gateway.control.outbox import Outbox
from idunno.gateway.inference.core.request import DEADLINE_MAX_S, InferenceRequest, Pin, Relayed
from idunno.ipc.inference import BatchRequest, StreamRequest, decode_request, decode_response
from idunno.ipc.inference import encode as encode_question
from idunno.ipc.packets import Bytes, Ended, Packet, Packets, close_all
from idunno.scheduler.core.common.messages import Demand
from idunno.wire.rpc import Connection, connect_socket

log = logging.getLogger("idunno.gateway")

QUESTIONS: Final = (Predict, Predicted, RpcRequest, RpcControl, Look)
"""Messages that concern one request. A bug in handling one must not end the others."""
AT_ONCE: Final = 16
"""Messages read in one turn of the loop, because requests wait meanwhile."""


class Gateway(Protocol):
    """What the node's messages are for."""

    def listen(self, told: Listen, sockets: Sequence[socket.socket]) -> None: ...
    def change_keys(self, keys: Sequence[Key]) -> None: ...
    def change_routes(self, routes: Routes) -> None: ...
    def open(self, number: int, key: tuple[str, int], packets: Packets) -> None: ...
    def withdraw(self, number: int) -> None: ...
    def submit(self, prediction: InferenceRequest) -> None: ...
    def drain(self, grace_s: float) -> None: ...
    def look(self, look: Look) -> Seen: ...
    def invite(self, invite: Invite) -> None: ...
    def invited(self, node: str, invitation: Invitation) -> None: ...
    def serve_rpc(self, message: RpcRequest | RpcControl, data: bytes) -> None: ...
    def has_no_node(self) -> None: ...
    def fail(self, name: str, error: BaseException) -> None: ...


class NodeLink:
    """`now`: the loop's clock. `rng`: the random generator of the whole gateway."""

    def __init__(self, packets: Packets, now: Callable[[], float], rng: random.Random | None = None) -> None:
        self._packets, self._now, self.rng = packets, now, rng or random.Random()
        # The node may still answer what an earlier gateway asked: nobody here may have its number.
        self._numbers = itertools.count(self.rng.getrandbits(48))
        self._passed: dict[int, RelayChannel] = {}
        self._answers: Outbox[FromGateway] = Outbox(self._tell)
        self.gateway: Gateway | None = None

    def fileno(self) -> int:
        return self._packets.fileno()

    def readable(self) -> None:
        """Read what has come. The loop calls this."""
        assert self.gateway is not None
        try:
            for _ in range(AT_ONCE):
                packet = self._packets.receive()
                if packet is None:
                    return
                self._take(self.gateway, packet)
        except Ended:
            self.gateway.has_no_node()
        except Exception as error:  # noqa: BLE001 - rule 3
            self.gateway.fail("message of the node", error)

    def say(self, level: int, text: str, fields: dict[str, str]) -> None:
        """Write to the node's log, if there is room."""
        self._tell(Said(level, text, fields))

    async def connect(self, person: str, timeout_s: float) -> Connection:
        """Implements api/people.Connect."""
        here, there = socket.socketpair()
        with there:
            if not self._tell(Connect(person), (), [there.fileno()]):
                here.close()
                raise Exhausted("the node takes no more calls now: try again")
        return await connect_socket(here, "this node", timeout_s)

    def channel_is_free(self, number: int) -> None:
        self._tell(ChannelFree(number))

    def channel_has_streams(self, number: int) -> None:
        self._tell(ChannelFree(number, later=True))

    def meet(self, node: str) -> None:
        self._tell(Meet(node))

    def answer(self, response: Seen | RpcResponse, data: Sequence[Bytes] = ()) -> None:
        self._answers.put(response, data)

    def tell_demands(self, demands: list[Demand]) -> None:
        self._tell(Demands(demands))

    def pass_on(self, passage: RelayChannel, question: BatchRequest, data: Sequence[Bytes]) -> None:
        """Have another node answer. Raises Exhausted."""
        number = next(self._numbers)
        model, version = passage.key
        if not self._tell(Predict(number, model, version, encode_question(question), node=passage.node), data):
            raise Exhausted("this node passes on as many requests as it can: try again, or ask a node with the model")
        self._passed[number] = passage

    # -- inside ------------------------------------------------------------------------------------

    def _tell(self, message: FromGateway, data: Sequence[Bytes] = (), descriptors: Sequence[int] = ()) -> bool:
        try:
            return self._packets.send(encode(message), data, descriptors)
        except Ended:  # `readable` sees it, too
            return False
        except OSError:  # no memory, or no descriptor is left: the same as no room
            return False

    def _take(self, gateway: Gateway, packet: Packet) -> None:
        descriptors = list(packet.descriptors)
        message: FromNode | None = None
        try:
            match message := from_node(packet.head):
                case Listen() as told:
                    sockets = [socket.socket(fileno=descriptors.pop(0)) for _ in packet.descriptors]
                    gateway.listen(told, sockets)
                case ValidKeys() as valid:
                    gateway.change_keys(valid.keys)
                case Routes() as routes:
                    gateway.change_routes(routes)
                case ChannelOpened() as channel:
                    packets = self._packets.adopt(descriptors.pop(0))
                    gateway.open(channel.number, (channel.model, channel.version), packets)
                case ChannelCloses() as channel:
                    gateway.withdraw(channel.number)
                case Drain() as drain:
                    gateway.drain(drain.grace_s)
                case Look() as look:
                    self.answer(gateway.look(look))
                case Invite() as invite:
                    gateway.invite(invite)
                case Met() as met:
                    gateway.invited(met.node, met.invitation)
                case RpcRequest() | RpcControl():
                    gateway.serve_rpc(message, bytes(packet.data))
                case Predict() as asked:
                    accept_batch(asked, bytes(packet.data), self._now(), self, self._answers.put, gateway.submit)
                case Predicted() as answer:
                    passage = self._passed.pop(answer.id, None)
                    if passage is not None:
                        passage.came(answer, packet.data)
        except Exception:
            if not isinstance(message, QUESTIONS):
                raise
            log.exception("message of the node not handled", extra={"kind": type(message).__name__})
        finally:
            close_all(descriptors)


Reply: TypeAlias = Callable[[Predicted, Sequence[Bytes]], None]


def accept_batch(
    asked: Predict, data: bytes, now: float, client: Hashable, reply: Reply, submit: Callable[[InferenceRequest], None]
) -> None:
    """Have a process here answer what another node, or a client of this one, asks."""
    try:
        question = decode_request(asked.question)
    except DecodeError as error:
        reply(Predicted(asked.id, code=error.code, text=str(error)), ())
        return
    submit(InboundRequest(asked, Relayed(question, data), client, now + min(question.left_s, DEADLINE_MAX_S), reply))


class InboundRequest(RelayedRequest):
    __slots__ = ("_number", "_reply", "pin")

    def __init__(self, asked: Predict, content: Relayed, client: Hashable, deadline: float, reply: Reply) -> None:
        values = not content.question.tensors
        super().__init__(asked.model, content, client=client, deadline=deadline, version=asked.version, values=values)
        self._number, self._reply = asked.id, reply
        process = content.question.process if isinstance(content.question, StreamRequest) else 0
        self.pin = Pin(None, process) if process else None

    def answered(self, answer: bytes, data: bytes) -> None:
        self._reply(Predicted(self._number, answer, process=self.trip.process if self.trip else 0), [data])

    def failed(self, error: IdunnoError) -> None:
        self._reply(Predicted(self._number, code=error.code, text=str(error)), ())

    def died(self, how: str) -> None:
        self._reply(Predicted(self._number, died=True, text=how), ())


class RemoteChannel(Channel):
    """To a process of another node."""

    def came(self, answer: Predicted, data: bytes | memoryview) -> None:
        """What the other side says to the question."""
        self._trip.worker, self._trip.process = answer.worker or self._trip.worker, answer.process
        if answer.died:
            self.death = answer.text
            self._owner.has_died(self, self._unanswered())
        elif answer.again:
            self._owner.is_to_ask(self, self._unanswered())
        elif answer.code:
            self._fail(from_code(answer.code, answer.text))
        else:
            try:
                self._answered(decode_response(answer.answer), answer.answer, data)
            except DecodeError as error:
                self._fail(error)


class RelayChannel(RemoteChannel):
    """Through this node to another one that holds the model. `node`: only to this one."""

    def __init__(self, key: tuple[str, int], owner: ChannelOwner, link: NodeLink, node: str = "") -> None:
        super().__init__(key, owner)
        self._link, self.node = link, node

    def _send(self, question: BatchRequest, data: Sequence[Bytes]) -> None:
        self._trip.worker = ""  # until one has answered
        try:
            self._link.pass_on(self, question, data)
        except Exhausted as error:
            self._fail(error)
