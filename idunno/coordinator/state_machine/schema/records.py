# The records that the state machine holds, in the form that they have in commands and snapshots.
#
# Rule 1: These types are the format of the log and of snapshots. So a field is never renamed, and
#         never gets another meaning. A new field needs a default and a raised state machine
#         version. Unknown fields are an error here, unlike in RPC.
# Rule 2: Records hold only integers, strings, bytes and lists of them. There are no floats and no
#         sets. Times are state machine time in ms since 1970.
from __future__ import annotations

import hashlib
from typing import Final

import msgspec

from idunno.base.causes import stored_records
from idunno.base.causes.cause import Cause, Why
from idunno.base.errors import Incompatible
from idunno.base.ids import APPLICATION_PREFIX, BlockId, NodeId
from idunno.jobs.datasets.notes import Note
from idunno.jobs.datasets.spec import Receipt as Receipt
from idunno.jobs.pipeline import Pipeline
from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.needs import ANY_NODE, Needs, Resources
from idunno.models.hosted.replication import WorkerCounts, is_one_process

STATE_MACHINE_VERSION_MIN: Final = 4
"""The oldest state machine version that this release reads."""
STATE_MACHINE_VERSION_FLOOR: Final = 11
"""The oldest that takes new commands. A node raises an older one by itself, so only the state
machine needs to know those, to replay their logs (node/members/version_floor.py)."""
STATE_MACHINE_VERSION: Final = 12
"""The newest state machine version that this release knows. Which log entries are allowed depends
on the cluster's own version (roster.machine_version). `idunno upgrade` raises that when all nodes
know the next one."""
BLOCK_BYTES_MAX: Final = 8 * 1024 * 1024
SMALL_BYTES_MAX: Final = 4 * 1024
"""Contents up to this size are part of the command itself. Then one entry of the log stores them,
and no block has to be placed."""
UPSTREAM: Final = "upstream"
"""The kind of model that names servers, which only admins may deploy."""
DATASET: Final = "dataset"
"""The `input_kind` of a dataset job."""
COPIES_WANTED: Final = 4
"""Three simultaneous losses leave one copy."""


RULES_CHARACTERS_MAX: Final = 64


def check_not_too_old(machine_version: int, what: str) -> None:
    """Raises Incompatible."""
    if machine_version < STATE_MACHINE_VERSION_MIN:
        raise Incompatible(
            f"{what} has state machine version {machine_version}, but this idunno reads only "
            f"{STATE_MACHINE_VERSION_MIN} and newer ones: use the idunno that wrote it"
        )


class Record(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """The base of everything in the log or a snapshot. Records hold no cycles, so the garbage
    collector skips them."""


MOMENTS: Final = ("at_ms", "created_ms", "deleted_ms", "finished_ms", "since_ms", "started_ms", "submitted_ms")
"""The timestamp fields of records."""


def not_after[R: Record](record: R, now_ms: int) -> R:
    """The record, with `now_ms` in place of all later times."""
    late = {name: now_ms for name in MOMENTS if getattr(record, name, 0) > now_ms}
    return msgspec.structs.replace(record, **late) if late else record


class Pause(Record, frozen=True):
    """A paused node gets no work. It still stores files and votes."""

    by: str  # who paused the node
    since_ms: int
    until_ms: int = 0  # 0: until a user resumes it


class NodeRecord(Record, frozen=True):
    node: NodeId
    name: str
    address: str  # HOST:PORT, TCP and UDP alike, as advertised
    fingerprint: bytes  # SHA-256 of the node's certificate (DER)
    presence: str = "present"  # present | failed | stopped
    boot: int = 0
    voter: bool = False
    slots: int = 1  # how many tasks of models run at once
    zone: str = ""
    software: str = ""  # the version of idunno that the node runs
    since_ms: int = 0  # since when the node has this presence
    reason: str = ""
    # SHA-256 of its public key (SPKI, DER). The same key may enrol again, and gets the same
    # response.
    key: bytes = b""
    certificate: bytes = b""  # PEM; returned again to the same key
    pause: Pause | None = None  # the last one, which may be over; from state machine version 5 on


class NodeResources(Record, frozen=True):
    """Written from state machine version 7 on. NodeRecord cannot hold them: with a 16th field, even
    an omitted one, msgspec encodes it differently, and the digests of releases would differ."""

    node: NodeId
    resources: Resources


def may_work(node: NodeRecord, now_ms: int) -> bool:
    """Whether the node may get work now: it is not paused at this state machine time."""
    return node.pause is None or 0 < node.pause.until_ms <= now_ms


class UserRecord(Record, frozen=True):
    name: str
    role: str  # admin | user | reader
    fingerprint: bytes
    since_ms: int = 0
    key: bytes = b""  # as in NodeRecord
    certificate: bytes = b""
    ports: tuple[int, ...] = ()  # those that an admin has granted for models; from state machine version 8 on
    is_ci: bool = False  # its certificates are keys with CI_ROLE; from state machine version 10 on


def reserved_user(name: str, role: str, since_ms: int, *, is_ci: bool = False) -> UserRecord:
    """Keeps a name for a user whose login or keys a restore has left out. No certificate has its
    fingerprint, so the name is taken at every state machine version."""
    return UserRecord(name, role, hashlib.sha256(f"reserved for {name}".encode()).digest(), since_ms, is_ci=is_ci)


def is_reserved(user: UserRecord) -> bool:
    return user == reserved_user(user.name, user.role, user.since_ms, is_ci=user.is_ci)


def why_taken(user: UserRecord, *, has_named_token: bool = False) -> str:
    """Why another key cannot log in under this user's name."""
    name = user.name
    if not user.fingerprint:
        return (
            f"{name} was revoked, and the name is never used again: choose another one. An admin can hand over "
            f"what {name} owns: `idunno owner transfer --all-of {name} --to USER`"
        )
    if user.is_ci:
        return f"{name} is a user for CI, and needs no login: set IDUNNO_LOGIN to the output of `idunno token new --ci {name}`"
    if is_reserved(user):
        return (
            f"the name {name} is reserved for its user from before a restore; if that is you, ask an admin "
            f"for `idunno token new --role {user.role} --name {name}`"
        )
    other = "ask an admin for a token for another name" if has_named_token else f"log in with `--name {name[:61]}-2`"
    return (
        f"the name {name} is in use, with the role {user.role}, and a login is for one machine. For CI, set IDUNNO_LOGIN "
        f"to the output of an admin's `idunno token new --ci {name[:54]}-pipeline --model NAME`. Otherwise {other}"
    )


class TokenRecord(Record, frozen=True):
    """A token lets a node or user in. If it has a `user`, it is a key for HTTP or CI instead."""

    token: str  # the token's public id
    role: str  # node | admin | user | reader | KEY_ROLE | CI_ROLE
    secret_hash: bytes  # SHA-256 of the secret (which is 32 random bytes), or of a key's whole text
    expires_ms: int  # of a key: when it expires or was revoked; 0: never
    created_by: str = ""
    revoked: bool = False
    # These two are written from state machine version 5 on.
    user: str = ""  # the user that a key acts as, with that user's current role
    requests_per_s: int = 0  # a key's rate limit on each node; 0: no limit
    name: str = ""  # the only user name that may log in with it; written from state machine version 7 on
    # These three, and a key's expiry, are written from state machine version 7 on.
    allow: tuple[str, ...] = ()  # wire/http_keys.py; empty: the key has all rights of its user
    models: tuple[str, ...] = ()
    used_ms: int = 0  # when the key was last used, or a user has logged in with the token; 0: never
    names_apps: bool = False  # of others' private apps it opens only `models`; from state machine version 12 on

    @property
    def named(self) -> tuple[str, ...]:
        """The names and patterns of a key. An older one without limits has all."""
        return self.models if self.models or self.names_apps or self.role != KEY_ROLE else ("*",)

    def is_key_of(self, user: str) -> bool:
        return self.role == KEY_ROLE and self.user == user

    def has_ended(self, now_ms: int) -> bool:
        """Whether this key is revoked or has expired."""
        return self.revoked or 0 < self.expires_ms <= now_ms


KEY_ROLE: Final = "http"
"""The role of HTTP keys. No token with this role can join or log in."""
CI_ROLE: Final = "ci"
"""The role of a login for CI: a key whose `secret_hash` is a certificate's fingerprint."""


class Block(Record, frozen=True):
    block: BlockId
    size: int


class VersionRecord(Record, frozen=True):
    """One version of a file. A small version has a single block, which is in every node's
    small-block store."""

    version: int
    size: int
    blocks: tuple[Block, ...]
    created_ms: int
    owner: str
    request: str  # the put that made it, by which a retry finds it
    small: bool = False


class OpenPut(Record, frozen=True):
    put: str  # the request id of the put
    name: str
    owner: str
    started_ms: int
    if_version: int | None = None
    node: NodeId | None = None  # the node from which a system put (a task's output) comes


class ModelFile(Record, frozen=True):
    """A file of a model: its path within the model, and the SDFS version that holds it. The record
    pins the version's blocks."""

    path: str
    name: str
    version: int
    size: int
    blocks: tuple[Block, ...]


class WorkerRecord(Record, frozen=True):
    """A node's part in serving a model."""

    node: NodeId
    state: str  # assigned | ready | failed
    since_ms: int
    error: str = ""


class Replica(Record, frozen=True):
    """One container of a deployment, and the GPUs that it has reserved. It holds them even if its
    version is gone. Written from state machine version 10 on."""

    number: int  # unique among the replicas of its deployment
    version: int
    node: NodeId
    cards: tuple[str, ...]  # as in Device.id
    memory_bytes: int = 0  # of each card; 0: all
    is_ready: bool = False
    error: str = ""  # why its container has not started, beside others that have
    is_retiring: bool = False  # its version is superseded, but it gets requests until it is replaced
    may_restart: bool = False  # as in Slot
    # The replicas that were stopped for it. Their cards stay reserved until its version serves.
    displaced: tuple[Replica, ...] = ()


NEVER_SERVED: Final = -1

KEPT: Final = "kept"
"""The custody of a version whose deployer was revoked: it runs on, but no user has its secrets."""
MOVED: Final = "moved"
"""The custody of a version that an admin has transferred: its secrets are its owner's now."""


class Configured(Record, frozen=True):
    """What a version records of its name's settings, so that placement reads only versions."""

    has_settings: bool = False
    ports: tuple[int, ...] = ()
    counts: WorkerCounts = WorkerCounts()
    overruled_by: str = ""  # who has since changed the variables, and has no right to the version's secrets
    has_varied: bool = False  # it has ever had variables, secrets, ports or a volume of its name
    has_volume: bool = False
    allows_images: bool = False  # from state machine version 10 on
    # These are written from state machine version 11 on.
    sleep_after: int = 0  # the idle seconds after which a worker unloads it; 0: it does not sleep
    is_stopped: bool = False  # until `idunno start`; the version's `unloaded_by` says by whom


NOT_CONFIGURED: Final = Configured()


class ModelRecord(Record, frozen=True):
    """One version of a model."""

    model: str
    version: int
    owner: str
    runtime: str  # the kind of model: what workers need to serve it
    files: tuple[ModelFile, ...]
    workers_wanted: int  # 0: every worker
    batch_size: int  # rows per task; 0: chosen from the measured cost
    weight: int  # thousandths
    workers_min: int
    workers_max: int  # 0: no bound
    state: str  # undeployed (also while loading) | deployed | failed
    created_ms: int
    request: str
    workers: tuple[WorkerRecord, ...] = ()
    failures: tuple[str, ...] = ()  # why workers could not set it up; at most FAILURES_KEPT
    reason: str = ""
    # The previous serving version, which a rollback returns to; 0: none. NEVER_SERVED (from state
    # machine version 5 on): this version has not served yet. Always lower than `version`, so a
    # chain of rollbacks ends.
    before: int = 0
    # The user who unloaded or stopped it; written from state machine version 5 on.
    unloaded_by: str = ""
    # How long the model was unavailable while this version loaded, because its only worker had no
    # memory for both versions; written from state machine version 5 on.
    outage_ms: int = 0
    # Other workers would repeat the last of `failures`; written from state machine version 5 on.
    failure_is_final: bool = False
    # These are written from state machine version 6 on.
    strict: bool = False  # a worker refuses the version unless it passes its replay
    replay: bytes = b""  # the result (scheduler/api/replay.py)
    reference: bytes = b""  # the profile of its training table (features/drift/core/reference.py)
    is_upstream: bool = False  # an admin has deployed it as kind UPSTREAM, so its process may use the network
    deployer: str = ""  # if that is not the owner; written from state machine version 7 on
    source: str = ""  # where the client got it, such as "models:/churn/3"; written from state machine version 7 on
    has_example: bool = False  # its deployer must accept its answers first; from state machine version 7 on
    needs: Needs = ANY_NODE  # a GPU only if an admin has deployed it; written from state machine version 7 on
    must_answer: bool = False  # it is refused if it fails all replayed rows; from state machine version 8 on
    access: Access = NO_ACCESS  # from state machine version 8 on
    denied: str = ""  # why it may not have its `access` now (trust.py)
    is_writable: bool = False  # its code runs in a writable folder, as all do from state machine version 8 on
    replication: str = ""  # see models/hosted/replication.py; from state machine version 9 on
    # These are written from state machine version 9 on.
    configured: Configured = NOT_CONFIGURED
    custody: str = ""  # KEPT or MOVED: it has copies of its secrets, and its ports need its owner's grant
    is_indirect: bool = False  # it was deployed in a way that gets no secrets or ports
    by_admin: bool = False  # it has an image, which an admin has deployed directly
    # These are written from state machine version 12 on.
    # What its deploy sets, which the name gets when this version takes over. Until then only this
    # version has it. None: its files and `access` have all that it was deployed with.
    settings: ModelConfig | None = None
    ceded: tuple[str, ...] = ()  # the variables in its files that the name's settings have replaced
    failure_cause: Cause | None = None  # of the last of `failures`
    migrates: bool = False  # its starts migrate Django's SQLite files, which no upgrade of a node may begin


def ports_of(record: ModelRecord) -> tuple[int, ...]:
    """The version's own ports, and those of its name."""
    if not record.configured.ports:
        return record.access.ports
    return tuple(sorted({*record.access.ports, *record.configured.ports}))


def own_counts(record: ModelRecord) -> WorkerCounts:
    return WorkerCounts(record.workers_wanted, record.workers_min, record.workers_max)


def counts_of(record: ModelRecord) -> WorkerCounts:
    """The version's own worker counts, or else those of its name."""
    own = own_counts(record)
    return own if any(own) else record.configured.counts


def has_one_process(record: ModelRecord) -> bool:
    """Whether the version has one process in the whole cluster, which may hold state."""
    if record.configured.has_volume:
        return True
    if not record.replication:
        return False
    return is_one_process(record.replication, counts_of(record))


def awaits_example(record: ModelRecord) -> bool:
    """Whether it can begin to serve only through its deployer's check."""
    return record.has_example and record.before == NEVER_SERVED


def deployer_of(record: ModelRecord) -> str:
    """Whose code the version runs."""
    return record.deployer or record.owner


class PastDeploy(Record, frozen=True):
    """A version in its model's history; written from state machine version 7 on."""

    version: int
    fingerprint: str  # the client's hash of what it deployed
    followed: str = ""  # what chose it: a registry's alias, or a cluster file
    rejected: str = ""  # "" | rollback | rule | replay | files


class Output(Record, frozen=True):
    """Where a task's output is. `small` as in VersionRecord."""

    name: str
    size: int
    blocks: tuple[Block, ...]
    small: bool = False


class Attempt(Record, frozen=True):
    node: NodeId
    error: str
    cause: Cause | None = None  # written from state machine version 12 on

    @property
    def was_lost(self) -> bool:
        return (self.cause or stored_records.cause_of_attempt(self.error)).kind == Why.WORKER_LOST


class TaskRecord(Record, frozen=True):
    task: int
    first: int  # rows [first, last) of the job's input, in input order
    last: int
    # Ready | success | failed | void ("waiting" is a ready task with a lease, which the log lacks).
    state: str
    attempts: tuple[Attempt, ...] = ()  # the attempts that ended without a result
    output: Output | None = None
    done: int = 0  # rows with an output
    errors: int = 0  # rows with a row error
    node: NodeId | None = None  # the node that completed it
    receipt: Receipt | None = None  # until the manifest has it; written from state machine version 7 on


class Cut(Record, frozen=True):
    """A repartitioning: the rows from `first` on form tasks of `task_queries` rows, numbered from
    `task` on. They replace the tasks [void_from, task)."""

    void_from: int
    task: int
    first: int
    task_queries: int


class DatasetRun(Record, frozen=True):
    """What makes a job a dataset job. Its `queries` count tasks: one for each split, and a last one
    that commits."""

    output: str  # the URL of a folder, with its final slash
    spec: bytes  # a DatasetSpec (features/datasets/api.py)
    cluster: str  # the id of the one in which it may run
    schedule: str = ""  # that started it
    plan: str = ""  # names the stored plan
    split_rows: int = 0  # the expected mean
    files: int = 0  # to be scored
    rows: int = 0  # an estimate, until all splits are done
    files_done: int = 0
    rows_done: int = 0
    row_errors: int = 0
    given_up: int = 0  # splits that have used up their attempts since the last success
    report: bytes = b""  # a DatasetReport
    notes: dict[str, Note] = {}  # by cause, until the manifest has them; written from state machine version 8 on


class JobRecord(Record, frozen=True):
    job: str
    client: str
    model: str
    model_version: int
    input_name: str
    input_version: int
    input_size: int
    input_kind: str  # how to read the input's bytes: see inputs/formats.py
    input_blocks: tuple[Block, ...]
    input_small: bool
    batch_size: int
    state: str  # planning | running | success | failed | cancelled
    submitted_ms: int
    queries: int = 0
    finished_ms: int = 0
    reason: str = ""
    plan_attempts: tuple[Attempt, ...] = ()
    # These two are written from state machine version 5 on.
    rules: str = ""  # the parsing rules for the input and all its tasks; "": the first release's
    note: str = ""  # a warning about how the input was read
    # How long the job is kept after its end; 0: until a user forgets it. Written from
    # state machine version 5 on.
    kept_ms: int = 0
    # Only a durable request has these two: the digest of its input, and how many came before it.
    # Its `model` may be an application, and it has no version.
    digest: str = ""
    number: int = 0
    # These two are written from state machine version 5 on.
    call_us: int = 0  # what a call of the model costs without any row, as measured at planning
    cuts: tuple[Cut, ...] = ()  # repartitionings after the initial plan
    # These four are written from state machine version 6 on.
    options: bytes = b""  # models/options.py
    plan: bytes = b""  # models/plans.py; only until the job has finished
    whole: bool = False  # the rows of a task belong together, so the job is never repartitioned
    discarded: bool = False  # it failed in a way that makes all its results wrong
    dataset: DatasetRun | None = None  # written from state machine version 7 on
    drops_input: bool = False  # once it has succeeded; these two are written from state machine version 7 on
    input_dropped: bool = False
    # Then `model` is the one of its models under which it queues; from state machine version 7 on.
    application: Pipeline | None = None
    max_errors: str = ""  # jobs/error_limit.py; "": no limit. Written from state machine version 12 on


def target_of(job: JobRecord) -> str:
    """The job's model or application, by the shortest name that meant it at submit."""
    if job.application is None:
        return job.model
    return (APPLICATION_PREFIX if job.application.is_in_front else "") + job.application.name


def versions_of(job: JobRecord) -> tuple[tuple[str, int], ...]:
    """The models that the job runs, each with its version."""
    return ((job.model, job.model_version),) if job.application is None else job.application.versions


def held_input(job: JobRecord) -> tuple[Block, ...]:
    """The blocks that the job keeps in the store. Of a dropped input, only the hashes remain."""
    return () if job.input_dropped else job.input_blocks
