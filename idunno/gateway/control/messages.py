# The messages between a node and its gateway, over a socket pair
# (ipc/packets.py).
#
# Rule 1: neither side waits for the other. Of routes and doors the node sends the present state; a
#         prediction for which there is no room is refused.
# Rule 2: the gateway is told everything again when it starts, because it keeps nothing.
from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from idunno.base.errors import DecodeError
from idunno.gateway.access.core.keys import Key
from idunno.gateway.inference.core.history import KEPT, PastRequest
from idunno.gateway.inference.core.request import ModelRoute
from idunno.gateway.inference.core.stats import Counts
from idunno.scheduler.api.applications import Application, ApplicationStats
from idunno.scheduler.api.calls import Prediction, Streaming
from idunno.scheduler.core.common.messages import Demand

# -- from the node ---------------------------------------------------------------------------------


class Listen(msgspec.Struct, frozen=True, tag="listen"):
    """The first message. The descriptors beside it are sockets that listen already."""

    node: str
    hosts: list[str]
    """Names by which people may call this node, besides addresses and localhost."""
    addresses: list[Address] = []
    """Of the sockets."""
    certificate: str = ""
    """The path of a PEM file, for TLS."""
    key: str = ""
    """The path of its private key."""
    place: tuple[str, int] = ("127.0.0.1", 0)
    """Host and port for the gateways of other nodes; 0: any free one."""


GRPC: Final = "grpc"
"""In place of a dialect: the Open Inference Protocol over gRPC."""


class Address(msgspec.Struct, frozen=True):
    """Of a socket."""

    dialect: str = ""
    """"": idunno's own routes, and the Open Inference Protocol."""
    is_open: bool = False
    """Other machines reach it, so it speaks TLS and takes a key."""


class ValidKeys(msgspec.Struct, frozen=True, tag="keys"):
    """All of them."""

    keys: list[Key]


class Routes(msgspec.Struct, frozen=True, tag="routes"):
    """Models that are new or have changed, and names of those that are gone."""

    changed: list[ModelRoute]
    gone: list[str]
    are_all: bool
    """Whether the node has heard of all models there are, now that this is told."""
    nodes: list[str] = []
    """The names of all members."""
    applications: list[Application] = []
    """Those that are new or have changed."""
    applications_gone: list[str] = []
    clashes: list[tuple[str, str]] = []
    """All aliases that hide a name of another owner, each with that name."""


class RpcRequest(msgspec.Struct, frozen=True, tag="ask-application"):
    """A client of the node wants a prediction for the data, or an application's statistics."""

    id: int
    name: str
    trial: bool = False
    """The statistics are those of the model's rollout."""
    stats: bool = msgspec.field(default=False, name="figures")
    kind: str = ""
    left_s: float = 0.0
    version: int = 0
    streaming: Streaming = "no"
    caller: str = ""
    sees_output: bool = False
    is_replay: bool = False
    traceparent: str = ""
    read_s: float = 0.0
    """How long the node took to receive the data."""


class RpcControl(msgspec.Struct, frozen=True, tag="rpc-control"):
    """The client of an RpcRequest has room for the next chunk, or has gone."""

    id: int
    cancel: bool = False


class Obsolete(msgspec.Struct, frozen=True, tag="node-request"):
    """Ignored. A node of an earlier release sends it if it starts this gateway after an install."""


class ChannelOpened(msgspec.Struct, frozen=True, tag="door"):
    """The descriptor beside it is the door."""

    number: int
    model: str
    version: int


class ChannelCloses(msgspec.Struct, frozen=True, tag="closes"):
    """Use the door no more, and say when nothing is under way there (DoorFree)."""

    number: int


class Drain(msgspec.Struct, frozen=True, tag="drain"):
    """Take no more requests, answer those that are under way, and end."""

    grace_s: float


class Look(msgspec.Struct, frozen=True, tag="look"):
    """The node wants the last requests (core/history.py), or the figures of all models."""

    id: int
    after: int = 0
    limit: int = KEPT
    only_traced: bool = False
    counts: bool = False


class Invite(msgspec.Struct, frozen=True, tag="invite"):
    """The gateway of this node wants a link (guests.py). The answer is a Seen."""

    id: int
    node: str


class Invitation(msgspec.Struct, frozen=True, kw_only=True):
    """How a gateway reaches another one."""

    host: str = ""
    port: int = 0
    """0: it is not invited."""
    fingerprint: bytes = b""
    ticket: bytes = b""


class Met(msgspec.Struct, frozen=True, tag="met"):
    """The answer to a Meet, if there is one."""

    node: str
    invitation: Invitation


# -- from the gateway ------------------------------------------------------------------------------


class ChannelFree(msgspec.Struct, frozen=True, tag="free"):
    number: int
    later: bool = False
    """Not yet: its process has open streams. Another ChannelFree follows."""


class Seen(msgspec.Struct, frozen=True, tag="seen"):
    """The answer to a Look or an Invite."""

    id: int
    requests: list[PastRequest] = []
    counts: list[Counts] = []
    invitation: Invitation = Invitation()


class Meet(msgspec.Struct, frozen=True, tag="meet"):
    """The gateway wants an invitation of this node (neighbours.py)."""

    node: str


class Demands(msgspec.Struct, frozen=True, tag="demands"):
    """For the scheduler, each second in which models were asked."""

    demands: list[Demand]


class Connect(msgspec.Struct, frozen=True, tag="connect"):
    """The descriptor beside it is a socket, which the node serves as a connection of this person.
    The node takes it only from its own gateway."""

    person: str
    """Empty for a reader without a name."""


class RpcResponse(msgspec.Struct, frozen=True, tag="application-answered"):
    """The data has a line of JSON for each row."""

    id: int
    prediction: Prediction | None = None
    chunk: bool = False
    """The data is one chunk of a stream. The next follows after an RpcControl."""
    figures: ApplicationStats | None = None
    code: str = ""
    text: str = ""


class Said(msgspec.Struct, frozen=True, tag="said"):
    """A line for the log of the node."""

    level: int
    text: str
    fields: dict[str, str]


# -- both ways -------------------------------------------------------------------------------------


class Predict(msgspec.Struct, frozen=True, tag="predict"):
    """A question to a process of the model, for the other side to have answered. The data is that
    of the question (ipc/inference.py)."""

    id: int
    model: str
    version: int
    question: bytes
    wake: bool = False
    """Whether to load the model for it. Only one node needs to."""
    node: str = ""
    """Only this node can serve it, because it has the stream."""


class Predicted(msgspec.Struct, frozen=True, tag="predicted"):
    """The data is that of the answer."""

    id: int
    answer: bytes = b""
    code: str = ""
    """Of the error if the question as a whole has none."""
    text: str = ""
    died: bool = False
    """The process died of it, or beside it. It may be asked again, each request alone."""
    again: bool = False
    """The asking node has a process with the model by now."""
    worker: str = ""
    """The node that has answered."""
    process: int = 0
    """The number of the channel there."""


FromNode: TypeAlias = (
    Listen
    | ValidKeys
    | Routes
    | ChannelOpened
    | ChannelCloses
    | Drain
    | Look
    | Obsolete
    | RpcControl
    | RpcRequest
    | Invite
    | Met
    | Predict
    | Predicted
)
FromGateway: TypeAlias = ChannelFree | Connect | RpcResponse | Said | Seen | Meet | Demands | Predict | Predicted

encode = msgspec.msgpack.Encoder().encode
_FROM_NODE: Final[msgspec.msgpack.Decoder[FromNode]] = msgspec.msgpack.Decoder(FromNode)
_FROM_GATEWAY: Final[msgspec.msgpack.Decoder[FromGateway]] = msgspec.msgpack.Decoder(FromGateway)


def from_node(head: bytes) -> FromNode:
    try:
        return _FROM_NODE.decode(head)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError(f"{len(head)} bytes are no message of a node: {error}") from error


def from_gateway(head: bytes) -> FromGateway:
    try:
        return _FROM_GATEWAY.decode(head)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError(f"{len(head)} bytes are no message of a gateway: {error}") from error
