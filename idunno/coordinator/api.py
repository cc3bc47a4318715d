# The public RPCs for the cluster itself: joining, members, clocks, backups, tokens and users. They
# are stable: fields may be added, but not removed or changed.
from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.base.structs import AsDataclass
from idunno.jobs.stream import StreamInfo
from idunno.models.hosted.devices import CardHolder, Device
from idunno.wire.calls import Empty, Method, Role
from idunno.wire.http_keys import REQUESTS_PER_S as REQUESTS_PER_S

# -- joining ---------------------------------------------------------------------------------------


class Hello(msgspec.Struct, frozen=True):
    """The first message of a client without a certificate. It trusts the response only if the CA
    has the token's fingerprint."""

    # A certificate's fingerprint, to ask whether it still belongs to a member. A node that the
    # others turn away sends it.
    certificate: bytes = b""


class HelloResponse(msgspec.Struct, frozen=True):
    cluster: str
    ca_pem: bytes
    version: str
    succeeds: tuple[Succession, ...] = ()  # the clusters that this one was recovered from
    # Whether the certificate belongs to a member, by a roster that a majority has just confirmed.
    # None when no majority responded.
    is_member: bool | None = None


class Succession(msgspec.Struct, frozen=True):
    """Says that a cluster was recovered as another one. It is signed with the old cluster's CA key,
    so that the old cluster's nodes can believe it."""

    cluster: str
    successor: str
    ca_fingerprint: bytes  # of the successor's CA
    index: int  # the last entry that was found
    term: int
    at_ms: int
    signature: bytes = b""  # empty when no survivor held the key


class Enroll(msgspec.Struct, frozen=True):
    """Ask for a certificate. `csr_pem` carries the key. The leader alone decides what the
    certificate says."""

    # The whole token; it is sent only after the server has proved to belong to the token's CA.
    token: str
    csr_pem: bytes
    name: str
    node: NodeId | None = None  # set when a node joins
    address: str = ""
    slots: int = 1
    zone: str = ""
    software: str = ""


class EnrollResponse(msgspec.Struct, frozen=True):
    cluster: str
    certificate_pem: bytes
    role: str
    name: str
    members: list[MemberAddress]
    cluster_key: bytes = b""  # for nodes


class MemberAddress(msgspec.Struct, frozen=True):
    node: NodeId
    name: str
    address: str
    fingerprint: bytes
    voter: bool = False


HELLO: Final = Method("join.hello", Hello, HelloResponse, Role.ANYONE)
ENROLL: Final = Method("join.enroll", Enroll, EnrollResponse, Role.ANYONE)

# -- voting and leaving ----------------------------------------------------------------------------


class LeaveNode(msgspec.Struct, frozen=True):
    """Take a node, by name or id, out for good. Its copies are moved first."""

    node: str
    request: str
    volumes: tuple[str, ...] = ()  # those that it held at first; set by the node that forwards this


class RemoveDead(msgspec.Struct, frozen=True):
    """Remove a node, by name or id, that will not come back."""

    node: str
    request: str


class GoneNode(msgspec.Struct, AsDataclass, frozen=True):
    id: NodeId
    name: str
    text: str  # what was moved, and what the user may do now


NODE_LEAVE: Final = Method("node.leave", LeaveNode, GoneNode, Role.ADMIN, known_by="request")
NODE_REMOVE: Final = Method("node.remove", RemoveDead, GoneNode, Role.ADMIN, known_by="request")

# -- pausing ---------------------------------------------------------------------------------------


class PauseNode(msgspec.Struct, frozen=True):
    """Give a node, by name or id, no more work. It works again after `for_ms`, or at `until_ms`; if
    both are 0, when it is resumed."""

    node: str
    request: str
    until_ms: int = 0
    for_ms: int = 0


class ResumeNode(msgspec.Struct, frozen=True):
    """Give a node, by name or id, work again."""

    node: str
    request: str


class NodePause(msgspec.Struct, AsDataclass, frozen=True):
    id: NodeId
    name: str
    paused: str  # by whom, since when and until when; "" when the node gets work
    until: str = ""  # when it gets work again by itself; "" when it does not, or gets work already


NODE_PAUSE: Final = Method("node.pause", PauseNode, NodePause, Role.ADMIN, known_by="request")
NODE_RESUME: Final = Method("node.resume", ResumeNode, NodePause, Role.ADMIN, known_by="request")

# -- looking ---------------------------------------------------------------------------------------


class Members(msgspec.Struct, frozen=True, omit_defaults=True):
    states_only: bool = False  # without HTTP addresses and `gpus`, for which the node must call others


class GpuInfo(msgspec.Struct, AsDataclass, frozen=True):
    """A GPU of a node, and what uses it."""

    id: str
    name: str
    memory_bytes: int  # that models may use together
    holders: list[CardHolder] = []  # the containers that have reserved it, or a share
    loaded: list[str] = []  # the ONNX models that are on it now
    # These count all processes of the machine. None: unknown.
    used_bytes: int | None = None
    utilization: float | None = None  # 0 to 1


class Member(msgspec.Struct, AsDataclass, frozen=True):
    name: str
    id: NodeId
    address: str
    state: str  # active | suspicious | failed | stopped | left
    role: str  # scheduler | worker
    incarnation: int
    version: str  # its release
    slots: int
    zone: str
    problem: str = ""  # not a failure, but worth fixing: blocked UDP, or a wrong clock
    paused: str = ""  # as in NodePause
    http: str = ""  # HOST:PORT where it serves HTTP; "": nowhere
    labels: list[str] = []
    cpus: int = 0  # that models may use
    memory_bytes: int = 0
    devices: list[Device] = []  # the GPUs that models may use
    urls: dict[str, list[str]] = {}  # of each web app's own addresses, and under "" those of idunno's own routes
    containers: str = ""  # whose it runs: admins | all | off | unavailable
    architecture: str = ""  # of the images that it runs
    why_no_containers: str = ""  # if they are unavailable, with the fix
    gpus: list[GpuInfo] = []  # its `devices`, with their holders and use


def active(members: Iterable[Member]) -> dict[NodeId, Member]:
    """Those that respond to the failure detector, by id."""
    return {member.id: member for member in members if member.state == "active"}


class MembersResponse(msgspec.Struct, frozen=True):
    members: list[Member]
    has_releases: bool = False  # always set, for clients of 0.8.0: each `version` is the number of a release


class MemberEvent(msgspec.Struct, AsDataclass, frozen=True):
    """A change of a member's state, as the called node saw it."""

    time: str
    event: str  # joined | left | stopped | suspicious | failed | refuted
    name: str
    id: NodeId
    reason: str
    accuser: str


class MemberEvents(msgspec.Struct, frozen=True):
    events: list[MemberEvent]  # oldest first; the newest 1,024


class Status(msgspec.Struct, frozen=True):
    # Ask only for what the node itself knows: the leader is not asked to complete the response.
    own: bool = False
    every_problem: bool = False  # many problems of one kind do not become one entry


NO_QUORUM: Final = "The cluster has no quorum"
"""The title of that Attention."""


class Attention(msgspec.Struct, AsDataclass, frozen=True):
    """Something that needs attention."""

    level: str  # now | soon
    title: str
    why: str
    command: str  # what to type next
    node: str = ""  # the one that it is about, if any
    model: str = ""
    since: float = 0.0  # seconds since 1970; 0: not known
    stream: str = ""
    application: str = ""
    schedule: str = ""
    kind: str = ""  # listed in docs/reference/problems.md

    @property
    def subject(self) -> str:
        """The name of what has the problem; "" for the cluster."""
        return self.model or self.stream or self.application or self.schedule or self.node

    @property
    def key(self) -> str:
        """The identity of the problem, which stays while its texts change."""
        return f"{self.kind}/{self.subject}/{self.node}"


class StatusResponse(msgspec.Struct, AsDataclass, frozen=True):
    healthy: bool
    why: str  # what is wrong, "" when healthy
    cluster: str
    node: str  # the responding node
    scheduler: str | None  # name of the leader
    term: int
    voters: list[str]
    learners: list[str]
    members: dict[str, int]  # state -> count
    applied: int
    commit: int
    files: int
    copies_missing: int
    models: dict[str, int]  # state -> count
    queue: dict[str, int]  # task state -> count, over unfinished jobs
    rates: dict[str, float]  # model -> queries/s
    # How many entries each voter and learner is behind; only the leader knows.
    lag: dict[str, int] = {}
    recovering: bool = False
    # Why writes are acknowledged with fewer copies than they should have; empty when they have
    # enough.
    degraded: str = ""
    # Why the called node takes no part in the consensus, or what it waits for before it can.
    problem: str = ""
    machine_version: int = 0
    # Problems that do not make the cluster unhealthy, but should be fixed.
    warnings: list[str] = []
    # Blocks of files without a copy on a present node, the first 100. Only the leader knows.
    blocks_lost: list[str] = []
    disk_problems: dict[str, str] = {}  # node -> why it takes no blocks; only the leader knows
    # node -> blocks that it found corrupt or unreadable since its start; only the leader knows
    blocks_rotten: dict[str, int] = {}
    set_aside: dict[str, str] = {}  # worker -> why it gets no tasks now; only the leader knows
    jobs_wait: dict[str, str] = {}  # model -> why jobs of it stand still; only the leader knows
    paused: dict[str, str] = {}  # node -> by whom it was paused, since when and until when
    # How late the called node's event loop ran: the number of samples by upper bound in ms.
    loop_late: dict[str, int] = {}
    attention: list[Attention] = []  # the urgent ones first
    unconfined: dict[str, str] = {}  # worker -> why it has no sandbox; only the leader knows
    models_loading: int = 0  # how many of the "undeployed" in `models` are being loaded
    # worker -> models whose compiled form differed from their library; only the leader knows
    mismatched: dict[str, list[str]] = {}
    streams: list[StreamInfo] = []
    # files (with old versions and the trash) | jobs | models | other -> the bytes of one copy
    stored_bytes: dict[str, int] = {}
    # What is under way or away, so that `status --check` does not pass yet.
    unsettled: list[str] = []
    # By node that has started in the last hour: the models that it has set up, but could not call.
    uncalled: dict[str, list[str]] = {}
    models_stopped: int = 0  # how many of the "undeployed" in `models` are stopped
    # As `stored_bytes`, but shared content counts once: in all, and in models.
    unique_bytes: int = 0
    unique_model_bytes: int = 0


class UpgradeNode(msgspec.Struct, AsDataclass, frozen=True):
    name: str
    id: NodeId
    software: str  # its release, as in Member
    supports: int  # 0: the node did not say
    why: str  # why the node is not ready for the next version; "" when it is


class Upgrade(msgspec.Struct, frozen=True):
    """Raise the state machine version to the newest that all nodes know. `check`: only say whether
    that is possible."""

    check: bool
    request: str = ""


class UpgradeResponse(msgspec.Struct, AsDataclass, frozen=True):
    version: int  # the cluster's state machine version, as it is now
    next: int  # the newest version that any node knows
    ready: bool  # all nodes know the newest version
    raised: bool  # this request raised the version
    why: str  # what the user must do, or that there is nothing to do
    nodes: list[UpgradeNode]


class NodeClock(msgspec.Struct, AsDataclass, frozen=True):
    name: str
    time: str  # the time that its clock shows; "" when it has not responded to the scheduler yet
    problem: str


class ClockResponse(msgspec.Struct, AsDataclass, frozen=True):
    time: str  # the time that is stamped now
    clocks: str  # the time on which the nodes' clocks agree; "" when they do not agree
    ahead_s: float  # how far the cluster's time is ahead of the clocks
    set_back: bool  # this request set the time back
    why: str  # what the user must do, or that there is nothing to do
    nodes: list[NodeClock]


class SetClock(msgspec.Struct, frozen=True):
    """Set the cluster's time back to what the nodes' clocks show."""

    request: str = ""


CLOCK: Final = Method("cluster.clock", Empty, ClockResponse, Role.READER)
SET_CLOCK: Final = Method("cluster.set-clock", SetClock, ClockResponse, Role.ADMIN, known_by="request")
UPGRADE_CHECK: Final = Method("cluster.upgrade-check", Upgrade, UpgradeResponse, Role.READER)
UPGRADE: Final = Method("cluster.upgrade", Upgrade, UpgradeResponse, Role.ADMIN, known_by="request")
MEMBERS: Final = Method("cluster.members", Members, MembersResponse, Role.READER)
MEMBER_EVENTS: Final = Method("cluster.member-events", Empty, MemberEvents, Role.READER)
STATUS: Final = Method("cluster.status", Status, StatusResponse, Role.READER)

# -- backups ---------------------------------------------------------------------------------------


class TakeBackup(msgspec.Struct, frozen=True):
    """Take a backup. The response's stream has items whose notes are kinds of records
    (coordinator/backup_file.py). Each carries its payload or, for keys, a piece of it. Keys come
    unsealed; the caller must seal them."""

    keys: bool = False


class BackupTaken(msgspec.Struct, frozen=True):
    cluster: str
    index: int
    files: int
    smalls_missing: int  # contents that no node had


TAKE_BACKUP: Final = Method("cluster.snapshot", TakeBackup, BackupTaken, Role.ADMIN)


class Dump(msgspec.Struct, frozen=True):
    """Collect the state for a bug report. The response's stream has items with a DumpPart as note
    and a piece of that file as body."""

    own: bool = False  # only what the called node itself has, without the state machine


class DumpPart(msgspec.Struct, frozen=True):
    node: str  # the node's name
    file: str


class Dumped(msgspec.Struct, frozen=True):
    node: str  # the node that gathered the files
    nodes: list[str]  # the nodes that responded
    missing: dict[str, str]  # node -> why its files are missing
    index: int = 0  # the state machine's index
    digest: str = ""  # the digest of the state machine's stream, in hex
    complete: bool = False  # False: the dump was cut at its size limit


DUMP: Final = Method("cluster.dump", Dump, Dumped, Role.ADMIN)

# -- tokens and users ------------------------------------------------------------------------------


class NewToken(msgspec.Struct, frozen=True):
    role: str
    ttl_s: int
    request: str
    name: str = ""  # the only user name that may log in with it


class NewHttpKey(msgspec.Struct, frozen=True):
    """A key for HTTP that acts for `user`. If the name is free, the user is added."""

    user: str
    request: str
    role: str = ""  # "": the one that the user has, or else user
    requests_per_s: int = REQUESTS_PER_S  # the rate limit on each node; 0: no limit
    allow: tuple[str, ...] = ()
    models: tuple[str, ...] = ()
    ttl_ms: int = 0  # 0: until it is revoked


class NewTokenResponse(msgspec.Struct, AsDataclass, frozen=True):
    id: str
    token: str  # shown once; only its hash is stored
    role: str
    expires: str


class NewHttpKeyResponse(msgspec.Struct, AsDataclass, frozen=True):
    id: str
    token: str  # the key's text, shown once; only its hash is stored
    user: str
    role: str
    allow: list[str] = []  # empty: it has all rights of its user
    models: list[str] = []
    expires: str = ""  # "": it holds until it is revoked


class NewCiLogin(msgspec.Struct, frozen=True):
    """A request to certify a key for a user of CI, who becomes a co-owner of `models`."""

    user: str
    models: tuple[str, ...]
    csr_pem: bytes
    request: str


class CiCertificate(msgspec.Struct, frozen=True):
    id: str
    ca_pem: bytes
    certificate_pem: bytes
    addresses: list[str]
    notes: list[str]


class NewCiLoginResponse(msgspec.Struct, AsDataclass, frozen=True):
    id: str
    token: str  # the value for $IDUNNO_LOGIN; no node has it
    user: str
    addresses: list[str]  # CI must reach one of them
    notes: list[str]  # what CI can reach, and the commands that its deploys need first

    def __repr__(self) -> str:
        return f"NewCiLoginResponse(id={self.id!r}, user={self.user!r}, notes={self.notes!r})"


class TokenRow(msgspec.Struct, AsDataclass, frozen=True):
    id: str
    role: str
    expires: str  # "": it holds until it is revoked
    created_by: str
    state: str  # valid | used | expired | revoked
    user: str = ""  # for whom it acts, if it is a key for HTTP; `role` is this user's
    name: str = ""  # the only user name that may log in with it, if there is one
    allow: list[str] = []  # a key's actions; empty: it has all rights of its user
    models: list[str] = []  # the names and patterns for which it has them, or of the private apps that it opens
    last_used: str = ""  # of a key, on any node; up to a minute early; "": no use is recorded
    ci: bool = False  # it is a login for CI, and `models` were shared when it was created


class TokenRows(msgspec.Struct, frozen=True):
    tokens: list[TokenRow]


class ById(msgspec.Struct, frozen=True):
    id: str
    request: str


class UserRow(msgspec.Struct, AsDataclass, frozen=True):
    name: str
    role: str
    since: str
    state: str = "valid"  # valid | revoked | reserved (by a restore, for the user who had it)


class UserRows(msgspec.Struct, frozen=True):
    users: list[UserRow]


class ByUser(msgspec.Struct, frozen=True):
    name: str


class RevokeName(ById, frozen=True):
    keep_name: bool = False  # without it, a node before release 0.9.0 frees a revoked name


class Owned(msgspec.Struct, AsDataclass, frozen=True):
    """What belongs to a user name."""

    models: list[str] = []
    applications: list[str] = []
    files: int = 0
    jobs: int = 0
    schedules: list[str] = []


class Revocation(msgspec.Struct, AsDataclass, frozen=True):
    """What `revoke_user` has done, or would do."""

    name: str
    changed: bool  # False: it was revoked already
    owns: Owned
    keeps: list[str] = []  # the versions of others' models that serve on with this user's secrets
    ends: list[str] = []  # the versions that stop serving, each with the reason


TOKEN_NEW: Final = Method("token.new", NewToken, NewTokenResponse, Role.ADMIN, known_by="request")
HTTP_KEY_NEW: Final = Method("token.new-http", NewHttpKey, NewHttpKeyResponse, Role.USER, known_by="request")
LIMITED_KEY_NEW: Final = Method("token.new-limited", NewHttpKey, NewHttpKeyResponse, Role.USER, known_by="request")
"""The same call. Clients of 0.8.0 use this name for a key with limits or an expiry."""
CI_LOGIN_NEW: Final = Method("token.new-ci", NewCiLogin, CiCertificate, Role.ADMIN, known_by="request")
TOKEN_LIST: Final = Method("token.ls", Empty, TokenRows, Role.USER)
"""Users get only the keys in their own name."""
TOKEN_REVOKE: Final = Method("token.revoke", ById, Empty, Role.USER, known_by="request")
USERS: Final = Method("users.ls", Empty, UserRows, Role.ADMIN)
USER_REVOKE: Final = Method("users.revoke", RevokeName, Empty, Role.ADMIN, known_by="request")
OWNED: Final = Method("users.owned", ByUser, Owned, Role.ADMIN)
