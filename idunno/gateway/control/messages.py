# The messages between a node and its gateway, over a socket pair (ipc/packets.py).
#
# Rule 1: neither side waits for the other. The node sends the current state of routes and channels;
#         a request for which there is no room is refused.
# Rule 2: a gateway stores nothing, so it is sent everything again when it starts.
from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from idunno.base.causes.cause import NO_CAUSE, Cause
from idunno.base.errors import IdunnoError
from idunno.base.ids import parse_address
from idunno.base.structs import message_decoder
from idunno.features.canary.core.pairs import Sample
from idunno.features.dashboard.core.request_filter import RequestFilter
from idunno.gateway.access.core.keys import Key
from idunno.gateway.inference.core.health import FailingVersion
from idunno.gateway.inference.core.history import KEPT_MAX, PastRequest
from idunno.gateway.inference.core.request import ModelRoute
from idunno.gateway.inference.core.stats import Counts
from idunno.ipc.inference import Cost
from idunno.models.hosted.domain import Domain
from idunno.plugins.protocols.registry import MLFLOW
from idunno.scheduler.api.applications import Application, ApplicationStats
from idunno.scheduler.api.calls import Prediction, Streaming
from idunno.scheduler.core.common.messages import Demand

# -- from the node ---------------------------------------------------------------------------------


class Listen(msgspec.Struct, frozen=True, tag="listen"):
    """The first message. The descriptors beside it are sockets that listen already."""

    node: str
    hosts: list[str]
    """Names by which clients may address this node, besides addresses and localhost."""
    addresses: list[Address] = []
    """One for each socket."""
    certificate: str = ""
    """The path of a PEM file, for TLS."""
    key: str = ""
    """The path of its private key."""
    peer_address: tuple[str, int] = msgspec.field(default=("127.0.0.1", 0), name="place")
    """Host and port for other gateways that do not use the node's port; 0: any free port."""
    own_names: list[str] = []
    """All host names of this node, including `hosts`. None of them leads to a web app."""
    routes_follow: bool = False
    """The node has caught up. Clients wait for the first Routes, instead of getting 503."""


class Address(msgspec.Struct, frozen=True):
    """How a listening socket is served."""

    protocol: str = msgspec.field(default="", name="dialect")
    """"": idunno's own routes, and the Open Inference Protocol."""
    is_open: bool = False
    """Other machines reach it, so it speaks TLS and takes a key."""
    origins: tuple[str, ...] = ()
    """Those of the web pages that may call it."""
    requires_keys: bool = False
    """It takes a key even if it is on loopback."""
    public: str = ""
    """Of a web app's address: it takes no key at all, and serves only this owner's app."""
    trusted_proxies: str = "127.0.0.1"
    """As `http_trusted_proxies` in node.toml."""
    cluster: str = ""
    """Only of the domain's HTTPS port: the cluster's id, with which it answers probes."""

    @property
    def has_own_routes(self) -> bool:
        """Whether it serves idunno's own routes, and so all web apps."""
        return not self.protocol or self.protocol.startswith(MLFLOW)


class DomainPort(NamedTuple):
    number: int
    is_tls: bool


class ServeDomain(msgspec.Struct, frozen=True, tag="serve-domain"):
    """All that the domain's ports need. The descriptors beside it are their listening sockets."""

    ports: list[DomainPort] = []  # one for each socket
    cluster: str = ""
    certificates: dict[str, str | None] = {}  # the chain and key for each name; None: as sent before
    fallback: tuple[str, str] = ("", "")  # the paths of the certificate and key for other names
    challenges: dict[str, str] = {}
    proxies: tuple[str, ...] = ()
    origins: tuple[str, ...] = ()


class DomainNames(msgspec.Struct, frozen=True):
    """What decides where the names below the cluster's domain lead."""

    domain: Domain | None = None
    public: frozenset[str] = frozenset()  # the models that need no key
    of_nodes: frozenset[str] = frozenset()  # the host names of all members


class ValidKeys(msgspec.Struct, frozen=True, tag="keys"):
    """All API keys that are not revoked. They replace those sent before."""

    keys: list[Key]


class AppHost(msgspec.Struct, frozen=True):
    """What a host name leads to."""

    model: str
    is_public: bool = False


class AppLink(msgspec.Struct, frozen=True):
    """A link of a container on this node."""

    caller: str
    target: str
    why_closed: str = ""
    is_deployed: bool = True  # the target
    is_web_app: bool = False


class AppLinkOpened(msgspec.Struct, frozen=True, tag="app-link"):
    """The descriptor beside it is a socket, which brings the connections of one container. A
    second one is that of its gate."""

    caller: str
    target: str


class Routes(msgspec.Struct, frozen=True, tag="routes"):
    """Models that are new or have changed, and names of those that are gone."""

    changed: list[ModelRoute]
    gone: list[str]
    is_caught_up: bool = msgspec.field(name="are_all")
    """Whether the node has caught up, so that the gateway now has all models."""
    nodes: list[str] = []
    """The names of all members."""
    applications: list[Application] = []
    """Applications that are new or have changed."""
    applications_gone: list[str] = []
    clashes: list[tuple[str, str]] = []
    """All aliases that hide a name of another owner, each with that name."""
    absent: list[str] = []
    """The members that the roster does not list as present."""
    hosts: dict[str, AppHost] = {}
    """All host names that are assigned to models."""
    former_hosts: tuple[str, ...] = ()
    """Those that were assigned once, and are not now. A former domain is there as *.DOMAIN."""
    domain_names: DomainNames = DomainNames()
    app_links: list[AppLink] = []
    """All of them. They come with the routes, so that none is ever open to a stranger's model."""


class RpcRequest(msgspec.Struct, frozen=True, tag="ask-application"):
    """A client of the node wants a prediction for the data, or an application's statistics."""

    id: int
    name: str
    rollout: bool = msgspec.field(default=False, name="trial")
    """The statistics are those of the model's rollout."""
    stats: bool = msgspec.field(default=False, name="figures")
    kind: str = ""
    left_s: float = 0.0
    version: int = 0
    streaming: Streaming = "no"
    caller: str = ""
    can_read_logs: bool = msgspec.field(default=False, name="sees_output")
    is_replay: bool = False
    traceparent: str = ""
    read_s: float = 0.0
    """How long the node took to receive the data."""
    options: bytes = b""
    each: bool = False
    """The data is a list of requests (features/streams/api.py)."""
    pairs: bool = False
    """With `stats`: hand out the pairs of the rollout, too."""
    tensors: bool = False
    row_errors: bool = False


class RpcControl(msgspec.Struct, frozen=True, tag="rpc-control"):
    """The client of an RpcRequest has room for the next chunk, or has gone."""

    id: int
    cancel: bool = False


class ChannelOpened(msgspec.Struct, frozen=True, tag="door"):
    """The descriptor beside it is the channel's socket. A second one is that of its gate."""

    number: int
    model: str
    version: int


class ChannelCloses(msgspec.Struct, frozen=True, tag="closes"):
    """Stop using the channel, and send ChannelFree when nothing is in flight on it."""

    number: int
    without_deadline: bool = False
    """Its WebSockets stay open, unless the message comes again without this."""


class CloseIfIdle(msgspec.Struct, frozen=True, tag="close-if-idle"):
    """Close the channel unless it has work, and send ClosedIfIdle."""

    id: int
    number: int


class Readiness(msgspec.Struct, frozen=True, tag="readiness"):
    """What only the node knows of its readiness. It changes what health checks get, not what is
    served."""

    is_stopping: bool = False
    problem: str = ""
    """Why the node cannot serve. Strangers read it."""
    has_quorum: bool = True


class Drain(msgspec.Struct, frozen=True, tag="drain"):
    """Take no more requests, finish those in flight, and end."""

    grace_s: float
    app_grace_s: float
    """What `grace_s` is extended to while an app has open requests or background work, or a
    client's body is on its way."""


class GetStats(msgspec.Struct, frozen=True, tag="look"):
    """The node wants the last requests (inference/core/history.py), or the statistics or health of
    all models."""

    id: int
    after: int = 0
    limit: int = KEPT_MAX
    only_traced: bool = False
    counts: bool = False
    health: bool = False
    wanted: RequestFilter | None = None


class Invite(msgspec.Struct, frozen=True, tag="invite"):
    """The gateway of `node` wants a link (channels/inbound.py)."""

    id: int
    node: str
    """If it is empty, the invitation has no ticket, and only serves to test the connection."""
    at_node_port: bool = False


class PeerConnected(msgspec.Struct, frozen=True, tag="peer-connected"):
    """The descriptor beside it is another gateway's connection to the node's port."""


class Invitation(msgspec.Struct, frozen=True, kw_only=True):
    """How a gateway reaches another one."""

    host: str = ""
    port: int = 0
    """0: it is not invited."""
    fingerprint: bytes = b""
    ticket: bytes = b""
    is_node_port: bool = False
    """Whether the port is that of the node (wire/listening/shared_port.py)."""
    error: str = ""
    """Why the gateway cannot listen."""

    def at(self, node_address: str) -> Invitation:
        """The invitation, completed with the address at which the inviting node is reached."""
        host, node_port = parse_address(node_address)
        return msgspec.structs.replace(self, host=host, port=node_port if self.is_node_port else self.port)


class Invited(msgspec.Struct, frozen=True, tag="met"):
    """The response to GetInvitation, if the node gave one."""

    node: str
    invitation: Invitation


class Woken(msgspec.Struct, frozen=True, tag="woken"):
    """The response to Wake."""

    model: str
    version: int
    node: str = ""
    """It has a process. "": no holder has one, for `reason`."""
    reason: str = ""
    has_failed: bool = False
    """A load has failed. Else the holders have only refused for now."""


# -- from the gateway ------------------------------------------------------------------------------


class ChannelFree(msgspec.Struct, frozen=True, tag="free"):
    number: int
    later: bool = False
    """Not yet: its process has open requests or streams. Another ChannelFree follows."""


class ClosedIfIdle(msgspec.Struct, frozen=True, tag="closed-if-idle"):
    id: int
    is_closed: bool


class Drained(msgspec.Struct, frozen=True, tag="drained"):
    """The drain is over, but the gateway stays for the links of containers that still run."""


class ControlResponse(msgspec.Struct, frozen=True, tag="seen"):
    """The response to GetStats or Invite."""

    id: int
    requests: list[PastRequest] = []
    counts: list[Counts] = []
    invitation: Invitation = Invitation()
    failing: list[FailingVersion] | None = None


class GetInvitation(msgspec.Struct, frozen=True, tag="meet"):
    """The gateway wants an invitation from this node (channels/outbound.py)."""

    node: str


class Wake(msgspec.Struct, frozen=True, tag="wake"):
    """Requests wait for a version that may sleep, and the gateway knows of no process."""

    model: str
    version: int
    holders: tuple[str, ...]
    timeout_s: float  # for each holder
    doubted: tuple[str, ...] = ()
    """The holders that have refused their last batch, or are silent."""


class Demands(msgspec.Struct, frozen=True, tag="demands"):
    """The models' load, sent to the scheduler for each second with requests."""

    demands: list[Demand]


class Connect(msgspec.Struct, frozen=True, tag="connect"):
    """The descriptor beside it is a socket, which the node serves as a connection of this user.
    The node takes it only from its own gateway."""

    user: str = msgspec.field(name="person")
    """Empty for an anonymous reader."""
    key: str = ""
    """The id of the request's key. It decides who acts."""
    grant: str = ""
    """The action of a limited key for which alone the connection is: feedback or metrics."""


class KeyUsed(msgspec.Struct, frozen=True, tag="key-used"):
    key: str
    has_expired: bool
    """By the gateway's clock."""


class KeylessCaller(msgspec.Struct, frozen=True, tag="keyless-caller"):
    """A caller whom a proxy marks as remote was served without a key."""


class RpcResponse(msgspec.Struct, frozen=True, tag="application-answered"):
    """The data has a line of JSON for each row."""

    id: int
    prediction: Prediction | None = None
    chunk: bool = False
    """The data is one chunk of a stream. The next follows after an RpcControl."""
    stats: ApplicationStats | None = msgspec.field(default=None, name="figures")
    code: str = ""
    text: str = ""
    cause: Cause = NO_CAUSE
    pairs: Sample | None = None


class Kept(msgspec.Struct, frozen=True, tag="kept"):
    """The data is a Chunk of a tracked model's responses (features/accuracy/core/segments.py)."""

    model: str


class FailedRequests(msgspec.Struct, frozen=True, tag="failed-requests"):
    """The data is a list of one model's FailedRequest (features/model_logs/core/)."""


class LogLine(msgspec.Struct, frozen=True, tag="said"):
    """A line for the log of the node."""

    level: int
    text: str
    fields: dict[str, str]


# -- both directions ------------------------------------------------------------------------------


class Predict(msgspec.Struct, frozen=True, tag="predict"):
    """A batch for the other side to send to a process of the model. The data is the batch's
    (ipc/inference.py)."""

    id: int
    model: str
    version: int
    batch: bytes = msgspec.field(name="question")
    wake: bool = False
    """Whether to load the model for it. Only one node needs to."""
    node: str = ""
    """Only this node can serve it, because it has the stream."""
    to: str = ""
    """From a gateway to its node: the node to relay it to."""


class Predicted(msgspec.Struct, frozen=True, tag="predicted"):
    """The data is that of the response."""

    id: int
    response: bytes = msgspec.field(default=b"", name="answer")
    code: str = ""
    """The error code, if the whole batch failed."""
    text: str = ""
    died: bool = False
    """The process died while it had the batch. Each request may be retried alone."""
    again: bool = False
    """Submit the requests again: the batch has not reached a process, or its response is lost."""
    worker: str = ""
    """The node that served it."""
    process: int = 0
    """The number of the channel there."""
    cost: Cost | None = None
    """With `again`: the node declines the batch's offer."""
    is_unsent: bool = False
    """With `code`: the batch has certainly not reached a process."""
    cause: Cause | None = None
    """With `code` or `died`. None: from 0.8.0."""

    @classmethod
    def of_error(cls, number: int, error: IdunnoError, *, is_unsent: bool = False) -> Predicted:
        return cls(number, code=error.code, text=str(error), is_unsent=is_unsent, cause=error.cause)


type FromNode = (
    Listen
    | ServeDomain
    | ValidKeys
    | Routes
    | ChannelOpened
    | AppLinkOpened
    | ChannelCloses
    | CloseIfIdle
    | Readiness
    | Drain
    | GetStats
    | RpcControl
    | RpcRequest
    | Invite
    | Invited
    | Woken
    | PeerConnected
    | Predict
    | Predicted
)
type FromGateway = (
    ChannelFree
    | ClosedIfIdle
    | Connect
    | Drained
    | KeyUsed
    | KeylessCaller
    | RpcResponse
    | LogLine
    | Kept
    | FailedRequests
    | ControlResponse
    | GetInvitation
    | Wake
    | Demands
    | Predict
    | Predicted
)

encode = msgspec.msgpack.Encoder().encode
_FROM_NODE: Final[msgspec.msgpack.Decoder[FromNode]] = msgspec.msgpack.Decoder(FromNode)
_FROM_GATEWAY: Final[msgspec.msgpack.Decoder[FromGateway]] = msgspec.msgpack.Decoder(FromGateway)
from_node: Final = message_decoder(_FROM_NODE.decode, "a message from a node")
from_gateway: Final = message_decoder(_FROM_GATEWAY.decode, "a message from a gateway")
