# What each command returns after it was applied.
#
# Rule 1: A result names what the request made, so that a retry gets the same response as the first
#         try.
# Rule 2: Results travel as plain MessagePack inside Proposed. `convert` restores the type that
#         belongs to the command.
from __future__ import annotations

from typing import Any, Final

import msgspec

from idunno.base.errors import DecodeError
from idunno.coordinator.state_machine.schema import (
    commands,
    configs,
    dataset_commands,
    domains,
    key_commands,
    retention_commands,
    secret_commands,
    team_commands,
    volumes,
)
from idunno.coordinator.state_machine.schema.records import NodeRecord, UserRecord, VersionRecord


class Done(msgspec.Struct, frozen=True):
    """What the command wanted is true now. `changed` is False if it was true before: after a retry,
    or a late order."""

    changed: bool = True


class NodeAdded(msgspec.Struct, frozen=True):
    """`node` as the roster holds it. A repeated enrolment gets the first record, with the first
    certificate."""

    node: NodeRecord
    changed: bool = True


class UserAdded(msgspec.Struct, frozen=True):
    user: UserRecord
    changed: bool = True


class PutOpen(msgspec.Struct, frozen=True):
    """The put is open, or `committed` is the version that it made (without blocks if that was
    deleted since)."""

    put: str
    name: str
    committed: VersionRecord | None = None


class PutDone(msgspec.Struct, frozen=True):
    name: str
    version: int
    size: int
    created_ms: int


class FileGone(msgspec.Struct, frozen=True):
    name: str
    versions: int


class Restored(msgspec.Struct, frozen=True):
    """`versions`: how many came back; 0 if this very request brought them back before."""

    name: str
    versions: int
    changed: bool = True


class Purged(msgspec.Struct, frozen=True):
    """What is gone now. Entries that were gone before do not count."""

    versions: int
    size: int
    changed: bool = True


class ModelResult(msgspec.Struct, frozen=True):
    model: str
    version: int
    state: str
    changed: bool = True


class JobResult(msgspec.Struct, frozen=True):
    job: str
    state: str  # "" when the job is gone
    changed: bool = True


class TaskResult(msgspec.Struct, frozen=True):
    """What became of a completion or of a failed attempt.

    `counted`: it changed the task. `duplicate`: the task had its result already. `why`: why it did
    not count.
    """

    job: str
    task: int
    state: str  # the task's: ready | success | failed; "" when the job is gone
    counted: bool
    duplicate: bool = False
    why: str = ""


TYPES: Final[dict[type[Any], type[msgspec.Struct]]] = {
    commands.Genesis: Done,
    commands.AddNode: NodeAdded,
    commands.UpdateNode: Done,
    commands.SetPresence: Done,
    commands.PauseNode: Done,
    commands.RaiseVersion: Done,
    commands.SetTimeBack: Done,
    commands.TakeDigest: Done,
    commands.ConfirmDigest: Done,
    commands.AddUser: UserAdded,
    commands.RevokeUser: Done,
    commands.GrantPorts: Done,
    commands.AddToken: Done,
    commands.RevokeToken: Done,
    commands.AddKey: Done,
    commands.BeginPut: PutOpen,
    commands.CommitPut: PutDone,
    commands.AbortPut: Done,
    commands.PutSmall: PutDone,
    commands.DeleteFile: FileGone,
    commands.Deploy: ModelResult,
    commands.Undeploy: Done,
    commands.Rollback: ModelResult,
    commands.SetLoaded: Done,
    commands.SetStopped: Done,
    commands.Assign: Done,
    commands.Unassign: Done,
    commands.Reserve: Done,
    commands.ReportWorker: ModelResult,
    commands.CountQueries: Done,
    commands.SetBatchSize: Done,
    commands.Promote: Done,
    commands.SetRule: Done,
    commands.JudgeRollout: Done,
    commands.SetReference: Done,
    commands.Configure: Done,
    commands.SetApplication: Done,
    commands.RemoveApplication: Done,
    commands.SubmitJob: JobResult,
    commands.SubmitRequest: JobResult,
    commands.PlanJob: JobResult,
    commands.CutJob: Done,
    commands.CompleteTask: TaskResult,
    commands.FailAttempt: TaskResult,
    dataset_commands.SubmitDataset: JobResult,
    dataset_commands.PlanDataset: JobResult,
    dataset_commands.CompleteSplit: TaskResult,
    dataset_commands.CommitDataset: TaskResult,
    commands.CancelJob: JobResult,
    commands.ForgetJob: Done,
    retention_commands.RetainJobs: Done,
    retention_commands.RetainJob: Done,
    commands.ExpireJob: Done,
    commands.SetRetention: Done,
    commands.Expire: Done,
    commands.RestoreTrash: Restored,
    commands.Purge: Purged,
    commands.LinkFile: PutDone,
    commands.RemoveOrphan: Done,
    team_commands.Transfer: Done,
    team_commands.Share: Done,
    team_commands.RecordChange: Done,
    key_commands.NoteKeyUse: Done,
    **dict.fromkeys(volumes.SINCE, Done),
    secret_commands.SetSecret: Done,
    secret_commands.RemoveSecret: Done,
    secret_commands.SetTarget: Done,
    secret_commands.SetOutbox: Done,
    configs.SetConfig: Done,
    domains.TryDomain: Done,
    domains.SetDomain: Done,
    domains.SetOrders: Done,
}
"""The result type of every command."""


def convert(command: type[Any], raw: Any) -> Any:
    """The result of a command of that type, made from plain MessagePack values. Raises
    DecodeError."""
    try:
        return msgspec.convert(raw, TYPES[command])
    except msgspec.ValidationError as error:
        raise DecodeError(f"the result of {command.__name__} is not one that this version knows: {error}") from error
