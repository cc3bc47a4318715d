# Everything that may be written into the replicated log.
#
# Rule 1: A log entry is one Entry in MessagePack, or empty (a leader's no-op). Its format carries a
#         version.
# Rule 2: A command names all that decides its effect. The leader makes its choices (replicas,
#         workers, task sizes) before it proposes, and writes them into the command. Apply never
#         chooses.
# Rule 3: An unknown command or field is an error that stops the node's state machine, because the
#         node is older than its log.
from __future__ import annotations

from typing import Any, Final

import msgspec

from idunno.base.causes.cause import Cause
from idunno.base.errors import DecodeError
from idunno.base.ids import BlockId, NodeId
from idunno.base.latency import Timing
from idunno.coordinator.state_machine.schema import (
    configs,
    dataset_commands,
    domains,
    key_commands,
    retention_commands,
    secret_commands,
    team_commands,
    volumes,
)
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord
from idunno.coordinator.state_machine.schema.records import (
    Block,
    ModelFile,
    Record,
    Replica,
)
from idunno.coordinator.state_machine.schema.roster_commands import AddKey as AddKey
from idunno.coordinator.state_machine.schema.roster_commands import AddNode as AddNode
from idunno.coordinator.state_machine.schema.roster_commands import AddToken as AddToken
from idunno.coordinator.state_machine.schema.roster_commands import AddUser as AddUser
from idunno.coordinator.state_machine.schema.roster_commands import ConfirmDigest as ConfirmDigest
from idunno.coordinator.state_machine.schema.roster_commands import Genesis as Genesis
from idunno.coordinator.state_machine.schema.roster_commands import GrantPorts as GrantPorts
from idunno.coordinator.state_machine.schema.roster_commands import PauseNode as PauseNode
from idunno.coordinator.state_machine.schema.roster_commands import RaiseVersion as RaiseVersion
from idunno.coordinator.state_machine.schema.roster_commands import RemoveNode as RemoveNode
from idunno.coordinator.state_machine.schema.roster_commands import RenewClusterKey as RenewClusterKey
from idunno.coordinator.state_machine.schema.roster_commands import RevokeToken as RevokeToken
from idunno.coordinator.state_machine.schema.roster_commands import RevokeUser as RevokeUser
from idunno.coordinator.state_machine.schema.roster_commands import SetPresence as SetPresence
from idunno.coordinator.state_machine.schema.roster_commands import SetTimeBack as SetTimeBack
from idunno.coordinator.state_machine.schema.roster_commands import TakeDigest as TakeDigest
from idunno.coordinator.state_machine.schema.roster_commands import UpdateNode as UpdateNode
from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.needs import ANY_NODE, Needs

FORMAT: Final = 1


# -- namespace -------------------------------------------------------------------------------------


class BeginPut(Record, frozen=True, tag="begin-put"):
    put: str
    name: str
    # The file's current version must be this one; 0: the file must not exist.
    if_version: int | None = None
    node: NodeId | None = None


class CommitPut(Record, frozen=True, tag="commit-put"):
    put: str
    name: str
    size: int
    blocks: tuple[Block, ...]


class AbortPut(Record, frozen=True, tag="abort-put"):
    put: str
    reason: str


class PutSmall(Record, frozen=True, tag="put-small"):
    put: str
    name: str
    block: BlockId
    content: bytes
    if_version: int | None = None


class DeleteFile(Record, frozen=True, tag="delete-file"):
    """Move all versions into the trash. Files with the system's own names are gone at once."""

    name: str


class SetRetention(Record, frozen=True, tag="set-retention"):
    """A user's rule holds for the user's own files, an admin's rule for everybody's. If both limits
    are 0, the rule is removed. An admin then also removes all users' rules for that very prefix."""

    prefix: str
    versions: int = 0
    age_ms: int = 0


class Expire(Record, frozen=True, tag="expire"):
    """Move these versions of the file into the trash, except the current one."""

    name: str
    versions: tuple[int, ...]


class RestoreTrash(Record, frozen=True, tag="restore-trash"):
    """Bring back what the trash holds of the file: for a user the user's own versions, for an admin
    all."""

    name: str


class Purge(Record, frozen=True, tag="purge"):
    """Remove these entries from the trash for good."""

    entries: tuple[int, ...]


class LinkFile(Record, frozen=True, tag="link-file"):
    """Make a private file with the blocks of another one, which the same actor has stored. If the
    name exists, this is a retry, and changes nothing."""

    name: str
    source: str


class RemoveOrphan(Record, frozen=True, tag="remove-orphan"):
    """Remove a file below .idunno/ that was put for a job or a model, if this is still its version
    and that job or model does not hold it."""

    name: str
    version: int


# -- registry --------------------------------------------------------------------------------------


NEW_VERSION: Final = 0
"""In a deploy's replicas: the version that it creates."""


class Reserve(Record, frozen=True, tag="reserve"):
    """Replace the list of a deployment's replicas on GPUs, if it is still `old`."""

    model: str
    old: tuple[Replica, ...]
    new: tuple[Replica, ...]
    reason: str


class Deploy(Record, frozen=True, tag="deploy"):
    model: str
    runtime: str
    files: tuple[ModelFile, ...]
    workers_wanted: int
    batch_size: int
    weight: int
    workers_min: int
    workers_max: int
    assign: tuple[NodeId, ...]  # the first workers
    # From state machine version 5 on. Deploy the version as a canary with this percentage of the
    # requests, or as a shadow if 0.
    trial: int | None = None
    strict: bool = False  # as in ModelRecord; only from state machine version 6 on
    rule: bytes = b""  # as in Rollout; only from state machine version 6 on
    keep_owner: bool = False  # the version belongs to the model's owner; only from state machine version 7 on
    source: str = ""  # as in ModelRecord; these three only from state machine version 7 on
    fingerprint: str = ""  # these two as in PastDeploy
    followed: str = ""
    has_example: bool = False  # these two as in ModelRecord
    needs: Needs = ANY_NODE
    must_answer: bool = False  # as in ModelRecord; only from state machine version 8 on
    access: Access = NO_ACCESS  # as in ModelRecord
    sealed_env: bytes = b""  # the values of `access.env_file`, as in SecretRecord
    replication: str = ""  # as in ModelRecord; only from state machine version 9 on
    is_indirect: bool = False  # as in ModelRecord; from state machine version 9 on
    by_admin: bool = False  # likewise; the state machine decides it again
    reserve: Reserve | None = None  # its first replicas on GPUs; from state machine version 10 on
    settings: ModelConfig | None = None  # as in ModelRecord; from state machine version 12 on


class Promote(Record, frozen=True, tag="promote"):
    """Give the canary this percentage of the requests. With 100 it becomes the serving version,
    and the rollout ends."""

    model: str
    percent: int


class SetRule(Record, frozen=True, tag="set-rule"):
    """Give the canary or shadow a rule; b"": remove it."""

    model: str
    rule: bytes


class JudgeRollout(Record, frozen=True, tag="judge-rollout"):
    """Store the evidence on a canary, or with a `report`, promote or abandon it. Refused unless the
    rollout still has this version and revision."""

    model: str
    version: int
    revision: int
    evidence: bytes
    report: bytes = b""  # as in Decision
    promote: bool = False


class SetReference(Record, frozen=True, tag="set-reference"):
    model: str
    version: int
    reference: bytes  # as in ModelRecord


class Configure(Record, frozen=True, tag="configure"):
    """Change the settings of a version, without a deploy."""

    model: str
    version: int
    workers_wanted: int
    batch_size: int
    weight: int
    workers_min: int
    workers_max: int


class Undeploy(Record, frozen=True, tag="undeploy"):
    model: str
    delete_volume: bool = False  # else a name with one is refused; from state machine version 9 on


class Rollback(Record, frozen=True, tag="rollback"):
    """Let an earlier version serve again, as soon as the workers in `assign` have set it up."""

    model: str
    to: int  # 0: the one before
    assign: tuple[NodeId, ...]


class SetLoaded(Record, frozen=True, tag="set-loaded"):
    """Unload the model, or load it again: on its remaining workers, or else on those in
    `assign`."""

    model: str
    loaded: bool
    assign: tuple[NodeId, ...] = ()


class SetStopped(Record, frozen=True, tag="set-stopped"):
    """Stop all versions of the model, or start them again: the serving one on the workers in
    `assign`."""

    model: str
    stopped: bool
    assign: tuple[NodeId, ...] = ()


class Assign(Record, frozen=True, tag="assign"):
    model: str
    version: int
    node: NodeId
    reason: str


class Unassign(Record, frozen=True, tag="unassign"):
    model: str
    version: int
    node: NodeId
    reason: str


class ReportWorker(Record, frozen=True, tag="report-worker"):
    """A worker says that it is ready, or why it cannot serve the model."""

    model: str
    version: int
    node: NodeId
    error: str = ""  # "" means ready
    outage_ms: int = 0  # is added to that of the ModelRecord; only from state machine version 5 on
    is_final: bool = False  # other workers would fail alike; only from state machine version 5 on
    replay: bytes = b""  # as in ModelRecord; only from state machine version 6 on
    cause: Cause | None = None  # only from state machine version 12 on


class CountQueries(Record, frozen=True, tag="count-queries"):
    """Add the processing times of online requests to these models' statistics."""

    timings: tuple[tuple[str, Timing], ...]


class SetBatchSize(Record, frozen=True, tag="set-batch-size"):
    model: str
    batch_size: int


# -- applications ----------------------------------------------------------------------------------


class SetApplication(Record, frozen=True, tag="set-application"):
    """Make the application, or replace it. Its owner is whoever made it."""

    application: ApplicationRecord
    only_new: bool = False
    # It calls the models that have its stages' names now, whoever owns them. Only from state
    # machine version 7 on.
    accept: bool = False


class RemoveApplication(Record, frozen=True, tag="remove-application"):
    name: str


# -- ledger ----------------------------------------------------------------------------------------


class SubmitJob(Record, frozen=True, tag="submit-job"):
    job: str
    model: str
    input_name: str
    input_version: int
    input_kind: str
    batch_size: int = 0  # 0: use the model's batch size
    options: bytes = b""  # as in JobRecord; only from state machine version 6 on
    kept_ms: int = 0  # 0: the cluster's retention; these only from state machine version 7 on
    drops_input: bool = False
    application: bool = False  # `model` names one
    max_errors: str = ""  # as in JobRecord; only from state machine version 12 on


class SubmitRequest(Record, frozen=True, tag="submit-request"):
    """A durable request: a job of one row, whose input was put under the job's own name."""

    job: str
    name: str  # of a model or an application
    input_version: int
    input_kind: str
    digest: str  # the input's digest, which a retry must repeat
    options: bytes = b""


class PlanJob(Record, frozen=True, tag="plan-job"):
    """The number of rows in the input, as a runner counted them, and the number in each task."""

    job: str
    queries: int
    task_queries: int
    rules: str = ""  # as in JobRecord; only from state machine version 5 on
    note: str = ""
    call_us: int = 0
    plan: bytes = b""  # as in JobRecord; only from state machine version 6 on
    whole: bool = False


class CutJob(Record, frozen=True, tag="cut-job"):
    """Make the tasks from `from_task` on void, as far as nothing has happened to them or to later
    ones, and cut their rows into new tasks."""

    job: str
    cuts: int  # how many there were before, so that a repeated command changes nothing
    from_task: int
    task_queries: int


class CompleteTask(Record, frozen=True, tag="complete-task"):
    """Make the output file and set Success, in one command. A second completion of the task changes
    nothing."""

    job: str
    task: int
    node: NodeId
    put: str  # the open put of the output's blocks; "" when the output is in `content`
    size: int
    blocks: tuple[Block, ...]
    content: bytes
    done: int
    errors: int
    timing: Timing


class FailAttempt(Record, frozen=True, tag="fail-attempt"):
    """An attempt ended without a result. Task -1 is the planning of the job. `fatal`: no retry can
    help."""

    job: str
    task: int
    node: NodeId
    # How many attempts had ended before this one, so that a repeated report counts once.
    attempt: int
    error: str
    fatal: bool = False
    ends_job: bool = False  # no result of the job is valid; only from state machine version 6 on
    cause: Cause | None = None  # only from state machine version 12 on


class CancelJob(Record, frozen=True, tag="cancel-job"):
    job: str


class ForgetJob(Record, frozen=True, tag="forget-job"):
    job: str


class ExpireJob(Record, frozen=True, tag="expire-job"):
    """Forget the finished job, whose time is over, and remove the first of its files. Repeat this
    until it changes nothing."""

    job: str
    files: int  # at most so many
    until_ms: int  # only files that were made up to then: the id may belong to a new job already


Command = (
    Genesis
    | AddNode
    | UpdateNode
    | SetPresence
    | RemoveNode
    | PauseNode
    | RenewClusterKey
    | RaiseVersion
    | SetTimeBack
    | TakeDigest
    | ConfirmDigest
    | AddUser
    | RevokeUser
    | GrantPorts
    | AddToken
    | RevokeToken
    | AddKey
    | BeginPut
    | CommitPut
    | AbortPut
    | PutSmall
    | DeleteFile
    | Deploy
    | Undeploy
    | Rollback
    | SetLoaded
    | SetStopped
    | Assign
    | Unassign
    | Reserve
    | ReportWorker
    | CountQueries
    | SetBatchSize
    | Promote
    | SetRule
    | JudgeRollout
    | SetReference
    | Configure
    | SetApplication
    | RemoveApplication
    | SubmitJob
    | SubmitRequest
    | PlanJob
    | CutJob
    | CompleteTask
    | FailAttempt
    | CancelJob
    | ForgetJob
    | ExpireJob
    | SetRetention
    | Expire
    | RestoreTrash
    | Purge
    | RemoveOrphan
    | LinkFile
    | dataset_commands.SubmitDataset
    | dataset_commands.PlanDataset
    | dataset_commands.CompleteSplit
    | dataset_commands.CommitDataset
    | retention_commands.RetainJobs
    | retention_commands.RetainJob
    | team_commands.Transfer
    | team_commands.Share
    | team_commands.RecordChange
    | key_commands.NoteKeyUse
    | secret_commands.SetSecret
    | secret_commands.RemoveSecret
    | secret_commands.SetTarget
    | secret_commands.SetOutbox
    | configs.SetConfig
    | volumes.VolumeCommand
    | domains.DomainCommand
)


SINCE: Final[dict[type[Any], int]] = {
    SetTimeBack: 5,
    Rollback: 5,
    PauseNode: 5,
    ExpireJob: 5,
    CutJob: 5,
    SubmitRequest: 5,
    AddKey: 5,
    SetLoaded: 5,
    Promote: 5,
    Configure: 5,
    CountQueries: 5,
    SetApplication: 5,
    RemoveApplication: 5,
    SetRule: 6,
    JudgeRollout: 6,
    SetReference: 6,
    dataset_commands.SubmitDataset: 7,
    dataset_commands.PlanDataset: 7,
    dataset_commands.CompleteSplit: 7,
    dataset_commands.CommitDataset: 7,
    retention_commands.RetainJobs: 7,
    retention_commands.RetainJob: 7,
    team_commands.Transfer: 7,
    team_commands.Share: 7,
    team_commands.RecordChange: 7,
    key_commands.NoteKeyUse: 7,
    secret_commands.SetSecret: 8,
    secret_commands.RemoveSecret: 8,
    secret_commands.SetTarget: 8,
    secret_commands.SetOutbox: 8,
    GrantPorts: 8,
    configs.SetConfig: 9,
    LinkFile: 9,
    Reserve: 10,
    **volumes.SINCE,
    **domains.SINCE,
    SetStopped: 11,
}
"""The state machine version that brought a command, for commands that MACHINE_VERSION_LEAST lacks.
A machine that knows only older versions stops at such a command. Until the cluster's version is
raised, all machines refuse it alike.

A command with a changed effect needs a new version too: clusters of an older version keep the old
effect.
"""


REPEATED_AS: Final[dict[type[Any], str]] = {
    RemoveNode: "RemoveNode",
    PauseNode: "PauseNode",
    RevokeUser: "RevokeUser",
    DeleteFile: "DeleteFile",
    SetRetention: "SetRetention",
    RestoreTrash: "RestoreTrash",
    Undeploy: "Undeploy",
    SetLoaded: "SetLoaded",
    SetStopped: "SetStopped",
    SetBatchSize: "SetBatchSize",
    Promote: "Promote",
    SetRule: "SetRule",
    SetReference: "SetReference",
    Configure: "Configure",
    SetApplication: "SetApplication",
    RemoveApplication: "RemoveApplication",
    SubmitJob: "SubmitJob",
    ForgetJob: "ForgetJob",
    retention_commands.RetainJobs: "RetainJobs",
    retention_commands.RetainJob: "RetainJob",
    secret_commands.SetSecret: "SetSecret",
    secret_commands.RemoveSecret: "RemoveSecret",
    configs.SetConfig: "SetConfig",
    volumes.RestoreVolume: "RestoreVolume",
    volumes.DeleteVolume: "DeleteVolume",
    volumes.ReplaceFiles: "ReplaceFiles",
    volumes.DeleteCopy: "DeleteCopy",
    domains.SetDomain: "SetDomain",
}
"""The prefix of the key by which the state machine finds a repeated request (recent_requests.py).
Keys are part of the replicated state: a class may be renamed, but its text here must never
change."""


class Entry(Record, frozen=True):
    """A log entry's payload."""

    format: int
    # The leader's time when it proposed the entry (clock.py). An older stamp never sets state
    # machine time back.
    stamp_ms: int
    actor: str
    role: str
    request: str  # the request id; "" for the system's own commands
    command: Command
    key: str = ""  # as in Actor; written from state machine version 7 on


_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(Entry)
_COMMAND_DECODER: Final = msgspec.msgpack.Decoder(Command)


def encode_command(command: Command) -> bytes:
    return _ENCODER.encode(command)


def decode_command(payload: bytes | memoryview) -> Command:
    """The command that a node forwards to the leader. Raises DecodeError for anything else."""
    try:
        command: Any = _COMMAND_DECODER.decode(payload)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError(f"command of {len(payload)} bytes is not one that this version knows: {error}") from error
    return command  # type: ignore[no-any-return]


def encode_entry(entry: Entry) -> bytes:
    return _ENCODER.encode(entry)


def decode_entry(payload: bytes | memoryview) -> Entry:
    """The entry in `payload`. Raises DecodeError unless this version knows every field of it."""
    try:
        entry: Any = _DECODER.decode(payload)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError(f"log entry of {len(payload)} bytes is not one that this version knows: {error}") from error
    if entry.format != FORMAT:
        raise DecodeError(f"the log entry has format {entry.format}, but this version reads {FORMAT}")
    return entry  # type: ignore[no-any-return]
