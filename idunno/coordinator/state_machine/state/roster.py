# The cluster's nodes, users and tokens, as agreed in the log.
#
# Rule 1: The number of copies follows this roster, never gossip. Only then do all nodes count
#         alike.
# Rule 2: A node id, a name and a certificate each appear here only once. A command that would use
#         one twice is refused.
# Rule 3: Every method either raises and has changed nothing, or has done all of it.
from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from idunno.base.errors import Conflict, Exhausted, InvalidArgument, NotFound, PermissionDenied, Unauthenticated
from idunno.base.ids import NodeId, check_label, printable
from idunno.coordinator.state_machine.schema.commands import Genesis, PauseNode, UpdateNode
from idunno.coordinator.state_machine.schema.names import check_request
from idunno.coordinator.state_machine.schema.records import (
    CI_ROLE,
    COPIES_WANTED,
    KEY_ROLE,
    NodeRecord,
    NodeResources,
    Pause,
    Record,
    TokenRecord,
    UserRecord,
    is_reserved,
    may_work,
    not_after,
    why_taken,
)
from idunno.coordinator.state_machine.schema.results import Done, NodeAdded, UserAdded
from idunno.coordinator.state_machine.schema.snapshot_rows import Row
from idunno.coordinator.state_machine.state.leaps import Leaps
from idunno.models.hosted.access import checked_ports
from idunno.models.hosted.needs import UNREPORTED, Resources
from idunno.wire.calls import Actor, Peer, Role
from idunno.wire.http_keys import GRANTS, check_rights

NODES_MAX: Final = 10_000
USERS_MAX: Final = 10_000
TOKENS_MAX: Final = 1_000
OWN_KEYS_MAX: Final = 50
"""The keys that one user may create and not revoke, so that no user takes the room of all."""
OWN_KEYS_SINCE: Final = 12
"""The state machine version from which users create keys, keys name apps, and a token admits one
user."""
SLOTS_MAX: Final = 1_024
TOKEN_KEPT_MS: Final = 30 * 24 * 3600 * 1000
"""How long an expired token is still listed, so that its owner sees why it does not work any
more."""
TEXT_MAX: Final = 1_000
"""The limit, in characters, for a reason, address or version that another party wrote."""
PRESENCES: Final = ("present", "failed", "stopped")
TOKEN_ROLES: Final = (Role.NODE.value, Role.ADMIN.value, Role.USER.value, Role.READER.value)
_USER_RANKS: Final = {Role.READER.value: 1, Role.USER.value: 2, Role.ADMIN.value: 3}


def is_promotion(old: str, new: str) -> bool:
    """Whether `new` is a role for users that may do more than `old`."""
    return _USER_RANKS.get(new, 0) > _USER_RANKS.get(old, 0)


class RosterState(Record, frozen=True):
    cluster: str = ""
    cluster_key: bytes = b""
    # Never change this default: a field that a snapshot leaves out must always mean the same.
    machine_version: int = 0
    nodes: tuple[NodeRecord, ...] = ()
    users: tuple[UserRecord, ...] = ()
    tokens: tuple[TokenRecord, ...] = ()
    key_is_stale: bool = False  # a removed node knows the cluster's key
    resources: tuple[NodeResources, ...] = ()


class Roster:
    def __init__(self, state: RosterState | None = None) -> None:
        self._load(state if state is not None else RosterState())

    def _load(self, state: RosterState) -> None:
        self.cluster = state.cluster
        self.cluster_key = state.cluster_key
        self.machine_version = state.machine_version
        self.key_is_stale = state.key_is_stale
        self.present = 0  # how many nodes count as present
        self._nodes: dict[NodeId, NodeRecord] = {}
        self._resources = {row.node: row.resources for row in state.resources}
        self._users: dict[str, UserRecord] = {}
        self._tokens: dict[str, TokenRecord] = {}
        self._by_name: dict[str, NodeId] = {}
        self._by_fingerprint: dict[bytes, Peer] = {}
        for node in state.nodes:
            self._store_node(node)
        for user in state.users:
            self._store_user(user)
        for token in state.tokens:
            self._store_token(token)

    def state(self) -> RosterState:
        return RosterState(
            self.cluster,
            self.cluster_key,
            self.machine_version,
            tuple(self._nodes.values()),
            tuple(self._users.values()),
            tuple(self._tokens.values()),
            self.key_is_stale,
            tuple(NodeResources(*row) for row in self._resources.items()),
        )

    def capture(self) -> Iterator[Row]:
        """The current state as rows for a snapshot."""
        return _rows(self.state())

    # -- reading -----------------------------------------------------------------------------------

    def require_version(self, since: int, what: str) -> None:
        """Raises Conflict below this state machine version, where nodes of older releases may run.
        They would stop at a command that they do not know."""
        if self.machine_version < since:
            raise Conflict(f"{what} needs state machine version {since}: upgrade all nodes, then run `idunno upgrade`")

    def find(self, node: NodeId) -> NodeRecord | None:
        return self._nodes.get(node)

    def node(self, node: NodeId) -> NodeRecord:
        """Raises NotFound."""
        record = self._nodes.get(node)
        if record is None:
            raise NotFound(f"there is no node {node[:80]} in the cluster; see `idunno members`")
        return record

    def resources(self, node: NodeId) -> Resources:
        return self._resources.get(node, UNREPORTED)

    def resolve(self, name_or_id: str) -> NodeRecord:
        """The node with that name, or else with that id. Raises NotFound."""
        return self.node(self._by_name.get(name_or_id, NodeId(name_or_id)))

    def name(self, node: NodeId) -> str:
        """The node's name for display, or its id if the node is not in the roster (any more)."""
        record = self._nodes.get(node)
        return record.name if record is not None else node

    def zone(self, node: NodeId) -> str:
        return self._nodes[node].zone if node in self._nodes else ""

    def nodes(self) -> list[NodeRecord]:
        """All nodes, in the order in which they joined."""
        return list(self._nodes.values())

    def present_nodes(self) -> list[NodeId]:
        """Those that the log lists as neither failed nor stopped, in the same order."""
        return [node for node, record in self._nodes.items() if record.presence == "present"]

    def user(self, name: str) -> UserRecord | None:
        return self._users.get(name)

    def is_ci(self, name: str) -> bool:
        return name in self._users and self._users[name].is_ci

    def users(self) -> list[UserRecord]:
        return list(self._users.values())

    def has_non_admins(self) -> bool:
        """Whether there is or was anyone from whom something is private."""
        return any(user.role != Role.ADMIN.value for user in self._users.values())

    def is_bound_to_user(self, key: TokenRecord) -> bool:
        """Whether no admin has granted the key's rights, so that it has at most its user's."""
        user = self._users.get(key.user)
        return key.created_by == key.user and user is not None and user.role != Role.ADMIN.value

    def token(self, token: str) -> TokenRecord | None:
        return self._tokens.get(token)

    def tokens(self) -> list[TokenRecord]:
        return list(self._tokens.values())

    def peer(self, fingerprint: bytes) -> Peer | None:
        """The node or user that holds the certificate with that fingerprint; None if no member does
        (any more)."""
        return self._by_fingerprint.get(fingerprint)

    @property
    def size(self) -> int:
        """The number of nodes, present or not."""
        return len(self._nodes)

    def acknowledge_copies(self) -> int:
        """On how many nodes an entry must be synced before its reply leaves: min(4, present nodes),
        at least 1."""
        return min(COPIES_WANTED, self.present) or 1

    def copies_wanted(self) -> int:
        """How many copies of a block there should be: min(4, all nodes), at least 1."""
        return min(COPIES_WANTED, len(self._nodes)) or 1

    # -- nodes -------------------------------------------------------------------------------------

    def begin(self, command: Genesis, now_ms: int) -> Done:
        """Apply the first entry of the log."""
        if self.cluster:
            raise Conflict(f"this log already belongs to cluster {self.cluster}")
        fresh = Roster()
        for node in command.nodes:
            fresh._check_new_node(node)
            fresh._store_node(msgspec.structs.replace(node, since_ms=now_ms))
        nodes = tuple(fresh.nodes())
        self._load(
            RosterState(
                command.cluster, command.cluster_key, command.machine_version, nodes, users=(), tokens=command.tokens
            )
        )
        return Done()

    def add_node(self, node: NodeRecord, token: str, now_ms: int) -> NodeAdded:
        old = self._nodes.get(node.node)
        if old is not None and old.key != b"" and old.key == node.key:
            return NodeAdded(old, changed=False)
        self._check_token(token, Role.NODE.value, now_ms)
        self._check_new_node(node)
        # The node has a certificate, but was not started yet. If it counted as present, every reply
        # would wait for a copy on it until it starts.
        new = msgspec.structs.replace(
            node, presence="stopped", boot=0, voter=False, since_ms=now_ms, reason="has not been started yet"
        )
        self._store_node(new)
        return NodeAdded(new)

    def update_node(self, command: UpdateNode, now_ms: int) -> Done:
        old = self.node(command.node)
        if command.boot < old.boot:
            raise Conflict(
                f"node {old.name} says that this is boot {command.boot}, but boot {old.boot} of "
                "it was seen: this data directory is a copy or was restored from an old image; "
                "join with an empty directory instead"
            )
        _check_node_fields(command.address, command.zone, command.software, command.slots)
        new = msgspec.structs.replace(
            old,
            address=command.address,
            boot=command.boot,
            slots=command.slots,
            zone=command.zone,
            software=command.software,
        )
        if command.boot > old.boot and old.presence != "present":
            new = msgspec.structs.replace(new, presence="present", since_ms=now_ms, reason="")
        # A node that lags may not know yet that it may report its resources.
        if command.resources not in (UNREPORTED, self.resources(command.node)):
            self._resources[command.node] = command.resources
        elif new == old:
            return Done(changed=False)
        self._store_node(new)
        return Done()

    def set_presence(self, node: NodeId, presence: str, boot: int, reason: str, now_ms: int) -> Done:
        old = self.node(node)
        if presence not in PRESENCES:
            raise InvalidArgument(f"presence {presence[:40]!r} is not one of {', '.join(PRESENCES)}")
        if boot < old.boot or (boot == old.boot and presence == old.presence):
            return Done(changed=False)
        self._store_node(
            msgspec.structs.replace(old, presence=presence, boot=boot, since_ms=now_ms, reason=reason[:TEXT_MAX])
        )
        return Done()

    def remove_node(self, node: NodeId) -> NodeRecord:
        """Remove the node for good. It knows the cluster's key, so the key must be renewed. Raises
        NotFound, and Conflict while the node votes."""
        record = self.node(node)
        if record.voter:
            raise Conflict(f"{record.name} is still a voter; `idunno leave {record.name}` ends that")
        self.key_is_stale = True
        self.present -= record.presence == "present"
        del self._nodes[node]
        self._resources.pop(node, None)
        del self._by_name[record.name]
        del self._by_fingerprint[record.fingerprint]
        return record

    def pause(self, command: PauseNode, by: str, now_ms: int) -> Done:
        """Pause the node, or resume it. If it is paused already, only the end of that changes."""
        old, pause = self.node(command.node), None
        if command.paused:
            first = old.pause if old.pause is not None and not may_work(old, now_ms) else Pause(by, now_ms)
            pause = msgspec.structs.replace(first, until_ms=command.until_ms)
        if pause == old.pause:
            return Done(changed=False)
        self._store_node(msgspec.structs.replace(old, pause=pause))
        return Done()

    def raise_version(self, version: int) -> Done:
        if version <= self.machine_version:
            return Done(changed=False)
        self.machine_version = version
        return Done()

    def renew_key(self, cluster_key: bytes) -> Done:
        if len(cluster_key) != 32:
            raise InvalidArgument(f"a cluster key has 32 bytes, but this one has {len(cluster_key)}")
        if not self.key_is_stale:
            return Done(changed=False)  # it was renewed by another command meanwhile
        self.cluster_key, self.key_is_stale = cluster_key, False
        return Done()

    def set_voters(self, voters: frozenset[NodeId]) -> Done:
        """Set each node's `voter` from a log entry that lists the voters."""
        changed = [node for node in self._nodes.values() if node.voter != (node.node in voters)]
        for node in changed:
            self._store_node(msgspec.structs.replace(node, voter=not node.voter))
        return Done(changed=bool(changed))

    def _check_new_node(self, node: NodeRecord) -> None:
        check_label("node", node.name)
        if len(node.node) != 16 or any(c not in "0123456789abcdef" for c in node.node):
            raise InvalidArgument(f"{node.node[:40]!r} is not a node id, which has 16 hex digits")
        if len(node.fingerprint) != 32:
            raise InvalidArgument(f"a certificate's fingerprint has 32 bytes, but this one has {len(node.fingerprint)}")
        _check_node_fields(node.address, node.zone, node.software, node.slots)
        if node.presence not in PRESENCES:
            raise InvalidArgument(f"presence {node.presence[:40]!r} is not one of {', '.join(PRESENCES)}")
        same = self._nodes.get(node.node)
        if same is not None:
            raise Conflict(
                f"node id {node.node} belongs to {same.name} at {same.address}, but "
                f"{node.address} has another key: this data directory is a copy; join with an "
                "empty one"
            )
        holder = self._by_name.get(node.name)
        if holder is not None:
            raise Conflict(
                f"the name {node.name} is in use by the node at {self._nodes[holder].address}; the one at {node.address} "
                f"needs another: `--name NAME`"
            )
        if node.fingerprint in self._by_fingerprint:
            raise Conflict(
                f"the certificate of {node.name} is in use by {self._by_fingerprint[node.fingerprint].actor.name}"
            )
        if len(self._nodes) >= NODES_MAX:
            raise Exhausted(f"the cluster has {NODES_MAX} nodes, which is the limit")

    def _store_node(self, node: NodeRecord) -> None:
        old = self._nodes.get(node.node)
        self.present += (node.presence == "present") - (old is not None and old.presence == "present")
        self._nodes[node.node] = node
        self._by_name[node.name] = node.node
        self._by_fingerprint[node.fingerprint] = Peer(Actor(node.node, Role.NODE), node=node.node)

    # -- users -------------------------------------------------------------------------------------

    def add_user(self, user: UserRecord, token: str, now_ms: int) -> UserAdded:
        """Add a user. If the same key retries, it gets the same response as the first time. From
        state machine version 5 on it gets a new certificate if its role rises, because the key
        proves that it is the same user. For every other key the name is taken, unless nobody has
        logged in under it, and the token is for this name."""
        old = self._users.get(user.name)
        is_same = old is not None and old.key != b"" and old.key == user.key
        if old is not None and is_same and not (self.machine_version >= 5 and is_promotion(old.role, user.role)):
            return UserAdded(old, changed=False)
        self._check_token(token, user.role, now_ms)
        _check_user(user)
        for_name = self._tokens[token].name
        if for_name not in ("", user.name):
            raise Unauthenticated(f"token {token} is only for the user {for_name}: log in under that name")
        if old is not None and not is_same and not (for_name and old.fingerprint and not old.key and not old.is_ci):
            raise Conflict(why_taken(old, has_named_token=bool(for_name)))
        self._check_new_user(user)
        new = msgspec.structs.replace(user, since_ms=now_ms, ports=old.ports if old and old.role == user.role else ())
        self._store_user(new)
        if self.machine_version >= OWN_KEYS_SINCE:
            self.note_use(token, max(1, now_ms))
        return UserAdded(new)

    def _check_new_user(self, user: UserRecord) -> None:
        if NodeId(user.name) in self._nodes:
            raise Conflict(f"{user.name} is a node's id; log in under another name")
        if user.fingerprint in self._by_fingerprint:
            raise Conflict(
                f"the certificate of {user.name} is in use by {self._by_fingerprint[user.fingerprint].actor.name}"
            )
        if user.name not in self._users and len(self._users) >= USERS_MAX:
            raise Exhausted(f"the cluster has {USERS_MAX} users, which is the limit")

    def revoke_user(self, name: str, now_ms: int, *, keep_name: bool = False) -> Done:
        """End the user's certificate. The name and all that it owns stay taken, or another user
        could log in under it and get that. Only old logs free it, without `keep_name`."""
        user = self._users.get(name)
        if user is None:
            raise NotFound(f"there is no user {name[:80]}; see `idunno users`")
        if keep_name and not user.fingerprint:
            return Done(changed=False)
        # A key that outlived its user would act for the next one of this name.
        for key in [token for token in self._tokens.values() if token.user == name]:
            self.revoke_token(key.token, now_ms)
        if user.fingerprint:
            del self._by_fingerprint[user.fingerprint]
        if user.fingerprint:
            self._users[name] = UserRecord(name, user.role, b"", now_ms)
        else:
            del self._users[name]
        return Done()

    def grant_ports(self, name: str, ports: tuple[int, ...], *, remove: bool) -> Done:
        """A grant is part of the user's record, so it ends when the user is revoked."""
        user = self._users.get(name)
        if user is None or not user.fingerprint or is_reserved(user):
            raise NotFound(
                f"there is no user {name[:80]} with a login or a key, and admins need no grant; see `idunno users`"
            )
        if user.role != Role.USER.value:
            why = "may use every port without a grant" if user.role == Role.ADMIN.value else "cannot deploy"
            raise Conflict(f"{name} has the role {user.role}, and so {why}")
        changed = set(user.ports) - set(ports or user.ports) if remove else {*user.ports, *ports}
        self._users[name] = msgspec.structs.replace(user, ports=checked_ports(list(changed)))
        return Done(changed=self._users[name] != user)

    def _store_user(self, user: UserRecord) -> None:
        if (old := self._users.get(user.name)) is not None:
            del self._by_fingerprint[old.fingerprint]
        self._users[user.name] = user
        if user.fingerprint:
            self._by_fingerprint[user.fingerprint] = Peer(Actor(user.name, Role(user.role)))

    # -- tokens ------------------------------------------------------------------------------------

    def add_token(self, token: TokenRecord, by: str, before_ms: int) -> Done:
        """Add a token. Tokens that expired before `before_ms` are forgotten."""
        if token.user or token.allow or token.models:
            raise InvalidArgument(f"token {token.token[:40]} names a user, as only keys for HTTP do")
        if token.name:
            check_label("user", token.name)
        return self._add_token(token, by, before_ms)

    def check_key_maker(self, key: TokenRecord, actor: Actor) -> None:
        """Users create keys for HTTP in their own name. Raises PermissionDenied, Exhausted."""
        if actor.may(Role.ADMIN):
            return
        self._check_own_key(key, actor, f"create your own with `idunno token new --http {actor.name}`")
        own = (one for one in self._tokens.values() if one.created_by == actor.name and one.token != key.token)
        if sum(not one.revoked for one in own) >= OWN_KEYS_MAX:
            raise Exhausted(f"you have {OWN_KEYS_MAX} keys, which is the limit: `idunno token revoke ID` makes room")

    def check_revoker(self, token: str, actor: Actor) -> None:
        """Raises PermissionDenied."""
        if not actor.may(Role.ADMIN):
            self._check_own_key(self._tokens.get(token), actor, "`idunno token ls` lists yours")

    def _check_own_key(self, key: TokenRecord | None, actor: Actor, instead: str) -> None:
        if self.machine_version < OWN_KEYS_SINCE:
            raise PermissionDenied("only admins manage keys until one of them has run `idunno upgrade`: ask one")
        if key is None or not key.is_key_of(actor.name) or actor.key:  # a key must not get a successor
            raise PermissionDenied(f"users manage only the HTTP keys in their own name: {instead}, or ask an admin")

    def add_key(self, key: TokenRecord, user: UserRecord, by: str, now_ms: int, before_ms: int) -> Done:
        """Add a key for HTTP or CI. It acts as `user`. If the name is free, that user is added,
        with a fingerprint that no certificate has, so that nobody else can take the name."""
        existing = self._users.get(user.name)
        if key.token in self._tokens:
            return self._add_token(key, by, before_ms)
        if (
            key.role != (CI_ROLE if user.is_ci else KEY_ROLE)
            or key.user != user.name
            or key.name
            or key.requests_per_s < 0
        ):
            raise InvalidArgument("a key for HTTP names its user, and has no negative rate")
        if (key.expires_ms or key.allow) and self.machine_version < 7:
            raise InvalidArgument("a key with limits or an expiry needs state machine version 7: run `idunno upgrade`")
        check_rights(key.allow, () if user.is_ci else key.models, names_apps=key.names_apps)
        if user.role == Role.READER.value and not GRANTS.issuperset(key.allow):
            raise InvalidArgument(f"{user.name} is a reader, and so may not predict or run jobs: name another user")
        if existing is not None and not existing.fingerprint:
            raise Conflict(why_taken(existing))
        if existing is not None and user.is_ci and not existing.is_ci:
            raise Conflict(f"{user.name} is not a user for CI: choose a new name, such as {user.name[:54]}-pipeline")
        is_new = existing is None or (
            self.machine_version >= 7 and is_reserved(existing) and existing.is_ci == user.is_ci
        )
        if existing is not None and not is_new and existing.role != user.role:
            raise Conflict(f"{user.name} has the role {existing.role} here: leave out the role, or name another user")
        if is_new:
            _check_user(user)
            self._check_new_user(user)
        done = self._add_token(key, by, before_ms)
        if self.is_bound_to_user(self._tokens[key.token]):  # or revoked keys would take the room of all
            for gone in [one for one in self._tokens.values() if one.created_by == by and one.revoked][:-OWN_KEYS_MAX]:
                del self._tokens[gone.token]
        if is_new:
            self._store_user(msgspec.structs.replace(user, since_ms=now_ms))
        return done

    def _add_token(self, token: TokenRecord, by: str, before_ms: int) -> Done:
        new = msgspec.structs.replace(token, created_by=by, revoked=False)
        old = self._tokens.get(token.token)
        if old is not None:
            if old.secret_hash != new.secret_hash:
                raise Conflict(f"there is already another token {token.token}")
            return Done(changed=False)
        check_request("token", token.token)
        if token.role not in TOKEN_ROLES and not token.user:
            raise InvalidArgument(f"role {token.role[:40]!r} is not one of {', '.join(TOKEN_ROLES)}")
        if len(token.secret_hash) != 32 or token.expires_ms < 0:
            raise InvalidArgument("a token has the 32 bytes SHA-256 of its secret, and expires after 1970")
        ending = (t for t in self._tokens.values() if t.expires_ms or t.revoked or not t.user)
        expired = [t.token for t in ending if t.expires_ms < before_ms]
        if len(self._tokens) - len(expired) >= TOKENS_MAX:
            raise Exhausted(
                f"there are {TOKENS_MAX} tokens, which is the limit; they are deleted 30 days after they expire"
            )
        for gone in expired:
            del self._tokens[gone]
        self._store_token(new)
        return Done()

    def _store_token(self, token: TokenRecord) -> None:
        self._tokens[token.token] = token
        if token.role == CI_ROLE and token.revoked:
            self._by_fingerprint.pop(token.secret_hash, None)
        elif token.role == CI_ROLE:
            self._by_fingerprint[token.secret_hash] = Peer(Actor(token.user, Role.USER))

    def revoke_token(self, token: str, now_ms: int) -> Done:
        old = self._tokens.get(token)
        if old is None:
            raise NotFound(f"there is no token {token[:80]}; see `idunno token ls`")
        if old.revoked:
            return Done(changed=False)
        self._store_token(msgspec.structs.replace(old, revoked=True, expires_ms=now_ms if old.user else old.expires_ms))
        if old.role == CI_ROLE:  # whoever had this login may have made them
            for key in [one for one in self._tokens.values() if one.user == old.user and self.is_bound_to_user(one)]:
                self.revoke_token(key.token, now_ms)
        return Done()

    def note_use(self, key: str, used_ms: int) -> None:
        if (old := self._tokens.get(key)) is not None and used_ms > old.used_ms:
            self._tokens[key] = msgspec.structs.replace(old, used_ms=used_ms)

    def set_time_back(self, from_ms: int, to_ms: int, undone: Leaps) -> None:
        """State machine time is set back to `to_ms`. `undone`: the leaps that led beyond it.

        A token that expired within such a leap is from the time before it, and keeps its time of
        expiry. Any other token keeps the rest of its lifetime. The same holds for a node's pause.
        """

        def moved(then_ms: int) -> int:
            if any(end - length <= min(then_ms, to_ms) and then_ms < end for end, length in undone):
                return then_ms
            return min(then_ms, to_ms + max(0, then_ms - from_ms))

        for node in self.nodes():
            pause = node.pause
            if pause is not None:
                pause = msgspec.structs.replace(
                    not_after(pause, to_ms), until_ms=pause.until_ms and moved(pause.until_ms)
                )
            self._nodes[node.node] = msgspec.structs.replace(not_after(node, to_ms), pause=pause)
        for user in self.users():
            self._users[user.name] = not_after(user, to_ms)
        for token in self.tokens():
            self._tokens[token.token] = msgspec.structs.replace(
                token, expires_ms=moved(token.expires_ms), used_ms=min(token.used_ms, to_ms)
            )

    def _check_token(self, token: str, role: str, now_ms: int) -> None:
        """Check that the token may admit a `role` now. The leader has compared its secret already;
        only its state counts here."""
        record = self._tokens.get(token)
        if record is None:
            raise Unauthenticated(
                f"there is no token {token[:40]} in this cluster; ask an admin for `idunno token new --role {role}`"
            )
        if record.revoked:
            raise Unauthenticated(
                f"token {record.token} was revoked; ask an admin for `idunno token new --role {record.role}`"
            )
        if record.expires_ms <= now_ms:
            raise Unauthenticated(
                f"token {record.token} has expired; ask an admin for `idunno token new --role {record.role}`"
            )
        if record.used_ms and not record.user:
            raise Unauthenticated(
                f"token {record.token} was used already; ask an admin for `idunno token new --role {record.role}`"
            )
        if record.role != role:
            raise Unauthenticated(
                f"token {record.token} is for a {record.role}, not for a {role}; ask an admin for another"
            )


def _rows(state: RosterState) -> Iterator[Row]:
    yield "roster", msgspec.structs.replace(state, nodes=(), users=(), tokens=(), resources=()), 1
    for kind, records in (("node", state.nodes), ("user", state.users), ("token", state.tokens)):
        for record in records:
            yield kind, record, 10
    for resources in state.resources:
        yield "resources", resources, 10 + len(resources.resources.labels) + len(resources.resources.devices)


def _check_user(user: UserRecord) -> None:
    check_label("user", user.name)
    if user.role not in TOKEN_ROLES or user.role == Role.NODE.value:
        raise InvalidArgument(f"role {user.role[:40]!r} is not one of admin, user, reader")
    if len(user.fingerprint) != 32:
        raise InvalidArgument(f"a certificate's fingerprint has 32 bytes, but this one has {len(user.fingerprint)}")


def _check_node_fields(address: str, zone: str, software: str, slots: int) -> None:
    host, colon, port = address.rpartition(":")
    if (
        not host
        or not colon
        or not printable(address)
        or not (port.isascii() and port.isdigit() and len(port) <= 5 and 0 < int(port) < 65536)
    ):
        raise InvalidArgument(f"{address[:80]!r} is not of the form HOST:PORT")
    if len(address) > 300 or len(zone) > 63 or len(software) > 63 or not printable(zone + software):
        raise InvalidArgument(
            "an address has at most 300 characters; zone and software version have at most 63 printable ones"
        )
    if not 1 <= slots <= SLOTS_MAX:
        raise InvalidArgument(f"a node has 1 to {SLOTS_MAX} slots, not {slots}")
