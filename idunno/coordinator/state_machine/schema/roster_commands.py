"""The commands for nodes, users, keys and time. The rules of commands.py apply."""

from __future__ import annotations

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import NodeRecord, Record, TokenRecord, UserRecord
from idunno.models.hosted.needs import UNREPORTED, Resources


class Genesis(Record, frozen=True, tag="genesis"):
    """Entry 1 of every log. Every first voter has the same bytes."""

    cluster: str  # 32 hex digits
    nodes: tuple[NodeRecord, ...]
    cluster_key: bytes  # 32 bytes: seals datagrams
    tokens: tuple[TokenRecord, ...] = ()
    # Always set: a new cluster begins with the version that its release knows.
    machine_version: int = 0


class AddNode(Record, frozen=True, tag="add-node"):
    node: NodeRecord
    token: str


class UpdateNode(Record, frozen=True, tag="update-node"):
    """A node's description of itself, at each start. The actor is always the node itself."""

    node: NodeId
    address: str
    boot: int
    slots: int
    zone: str
    software: str
    resources: Resources = UNREPORTED  # only from state machine version 7 on


class SetPresence(Record, frozen=True, tag="set-presence"):
    node: NodeId
    presence: str
    boot: int  # the process that this is about: a verdict on an older process changes nothing
    reason: str


class RemoveNode(Record, frozen=True, tag="remove-node"):
    """Remove a node for good: its id and certificate never count again. It must not be a voter any
    more."""

    node: NodeId


class PauseNode(Record, frozen=True, tag="pause-node"):
    """Give the node no work, or give it work again."""

    node: NodeId
    paused: bool
    until_ms: int = 0  # 0: until it is resumed


class RenewClusterKey(Record, frozen=True, tag="renew-cluster-key"):
    """The new key that seals datagrams. The old key stays valid beside it for a minute. This is an
    entry of its own after the one that removes a node, because the removed node may still get that
    one."""

    cluster_key: bytes  # 32 bytes


class AddUser(Record, frozen=True, tag="add-user"):
    user: UserRecord
    token: str


class RevokeUser(Record, frozen=True, tag="revoke-user"):
    """Revoke the user. Without `keep_name`, as in old logs, a second one releases the name."""

    name: str
    keep_name: bool = False  # only from state machine version 7 on


class GrantPorts(Record, frozen=True, tag="grant-ports"):
    """Add to the TCP ports with which a user may deploy, or remove some."""

    user: str
    ports: tuple[int, ...]
    remove: bool = False  # without ports: all


class AddToken(Record, frozen=True, tag="add-token"):
    token: TokenRecord


class RevokeToken(Record, frozen=True, tag="revoke-token"):
    token: str


class AddKey(Record, frozen=True, tag="add-key"):
    """Add a key for HTTP, or from state machine version 10 on a login for CI, which shares its
    `models`. `user` is added too, unless the name is there already."""

    key: TokenRecord
    user: UserRecord


class RaiseVersion(Record, frozen=True, tag="raise-version"):
    """Entries may be of this state machine version from now on, because all nodes know it. A node
    that does not know it stops here."""

    version: int


class SetTimeBack(Record, frozen=True, tag="set-time-back"):
    """State machine time is ahead, because clocks were wrong. It goes on from `to_ms`, and nothing
    counts as made later than that."""

    to_ms: int


class TakeDigest(Record, frozen=True, tag="take-digest"):
    """Every node takes the digest of its machine as it is right after this entry."""


class ConfirmDigest(Record, frozen=True, tag="confirm-digest"):
    """The digest that the state machine has after entry `index`. A node with another digest must
    not be trusted."""

    index: int
    digest: bytes  # 32 bytes
