# All public names of `idunno`: the functions that connect and load, the types
# that they return, and the errors.
#
# Rule 1: this file lists every type that a public method takes or returns, so that programs can
#         name it.
# Rule 2: `NAME as NAME` exports a name for type checkers, which cannot follow the computed __all__.
#
# ruff: noqa: I001 - it would give each of these names a statement of its own
from __future__ import annotations

import typing as _typing

from idunno.features.domain.api import DomainInfo as DomainInfo, HostInfo as HostInfo, ListenerInfo as ListenerInfo
from idunno.features.volumes.api import DiscardedSet as DiscardedSet
from idunno.features.volumes.api import VolumeInfo as VolumeInfo
from idunno.features.volumes.api import VolumeCopyInfo as VolumeCopyInfo
from idunno.features.schedules.client import DatasetOptions as DatasetOptions
from idunno.features.config.api import ConfigInfo as ConfigInfo
from idunno.features.config.api import Setting as Setting
from idunno.models.hosted.config import ModelConfig as ModelConfig
from idunno.base.errors import (
    Cancelled as Cancelled,
    Conflict as Conflict,
    ConnectionLost as ConnectionLost,
    Corrupt as Corrupt,
    DeadlineExceeded as DeadlineExceeded,
    DecodeError as DecodeError,
    DiskFailed as DiskFailed,
    Exhausted as Exhausted,
    IdunnoError as IdunnoError,
    Incompatible as Incompatible,
    InternalError as InternalError,
    InvalidArgument as InvalidArgument,
    ModelFailed as ModelFailed,
    NoQuorum as NoQuorum,
    NotFound as NotFound,
    NotReady as NotReady,
    PermissionDenied as PermissionDenied,
    TooLarge as TooLarge,
    Unauthenticated as Unauthenticated,
    Unavailable as Unavailable,
    Unconfirmed as Unconfirmed,
)
from idunno.client import api as _api
from idunno.client.admin.backups import Snapshot as Snapshot
from idunno.client.admin.dumps import DumpMade as DumpMade
from idunno.client.admin.operations import Matches as Matches
from idunno.client.api import connect_async as connect_async
from idunno.client.declarations.steps import Change as Change
from idunno.client.engines.local_model import LocalModel as LocalModel, load as load
from idunno.client.engines.predictor import Predictor as Predictor
from idunno.client.files.folders import (
    FolderDeleted as FolderDeleted,
    FolderGot as FolderGot,
    FolderPut as FolderPut,
    FolderRestored as FolderRestored,
)
from idunno.client.jobs.control import HasId as HasId
from idunno.client.jobs.retention import Forgotten as Forgotten
from idunno.client.serving.failures import Failure as Failure, FinishedJob as FinishedJob
from idunno.client.deploy.dry_run import DeployPlan as DeployPlan, plan_deploy as plan_deploy
from idunno.client.serving.predictions import Prediction as Prediction
from idunno.client.serving.signatures import ModelSignature as ModelSignature
from idunno.client.sync import Cluster as Cluster, Job as Job, connect as connect
from idunno.client.temporary import TemporaryCluster as TemporaryCluster, local_cluster as local_cluster
from idunno.coordinator.api import (
    Attention as Attention,
    ClockResponse as ClockResponse,
    GoneNode as GoneNode,
    GpuInfo as GpuInfo,
    Member as Member,
    MemberEvent as MemberEvent,
    NewCiLoginResponse as NewCiLoginResponse,
    NewHttpKeyResponse as NewHttpKeyResponse,
    NewTokenResponse as NewTokenResponse,
    NodeClock as NodeClock,
    NodePause as NodePause,
    Owned as Owned,
    Revocation as Revocation,
    StatusResponse as StatusResponse,
    TokenRow as TokenRow,
    UpgradeNode as UpgradeNode,
    UpgradeResponse as UpgradeResponse,
    UserRow as UserRow,
)
from idunno.features.accuracy.api import (
    Accuracy as Accuracy,
    AccuracyDay as AccuracyDay,
    Feedback as Feedback,
    Tracking as Tracking,
)
from idunno.features.audit.api import AuditEntry as AuditEntry
from idunno.features.exec.api import ExecResult as ExecResult
from idunno.features.dashboard.api import DashboardLink as DashboardLink
from idunno.features.doctor.api import Finding as Finding
from idunno.features.drift.api import (
    ColumnDifference as ColumnDifference,
    ColumnProfile as ColumnProfile,
    Drift as Drift,
    DriftDay as DriftDay,
    DriftReference as DriftReference,
)
from idunno.features.locations.api import Location as Location, LocationCheck as LocationCheck
from idunno.features.model_logs.api import ModelLog as ModelLog, ModelLogLine as ModelLogLine
from idunno.features.network.api import NetworkGrant as NetworkGrant
from idunno.features.notify.api import NotificationTarget as NotificationTarget
from idunno.features.owners.api import OwnerChange as OwnerChange, Ownership as Ownership
from idunno.features.schedules.api import ScheduleInfo as ScheduleInfo
from idunno.features.secrets.api import SecretInfo as SecretInfo
from idunno.features.streams.api import StreamInfo as StreamInfo
from idunno.features.tracing.api import Span as Span, Trace as Trace
from idunno.features.training.api import TrainingInfo as TrainingInfo
from idunno.grep.messages import CopyUsed as CopyUsed, Line as Line
from idunno.jobs.datasets.spec import (
    DatasetInfo as DatasetInfo,
    DatasetNote as DatasetNote,
    DatasetReport as DatasetReport,
    DatasetSpec as DatasetSpec,
    FailedFile as FailedFile,
)
from idunno.models.hosted.devices import CardHolder as CardHolder
from idunno.models.hosted.devices import Device as Device, DeviceUse as DeviceUse
from idunno.models.signature import (
    Column as Column,
    ImagePreprocessing as ImagePreprocessing,
    Parameter as Parameter,
    TensorSpec as TensorSpec,
    Training as Training,
)
from idunno.scheduler.api.applications import (
    Application as Application,
    ApplicationStats as ApplicationStats,
    ModelSettings as ModelSettings,
    Removal as Removal,
    Stage as Stage,
    Variant as Variant,
    VariantStats as VariantStats,
)
from idunno.scheduler.api.calls import (
    Decision as Decision,
    Deployment as Deployment,
    Explanation as Explanation,
    JobInfo as JobInfo,
    ModelInfo as ModelInfo,
    ModelRate as ModelRate,
    ModelWorker as ModelWorker,
    OutputInfo as OutputInfo,
    ReplicaInfo as ReplicaInfo,
    Rates as Rates,
    TaskCounts as TaskCounts,
    Times as Times,
    Turns as Turns,
    WorkerRow as WorkerRow,
)
from idunno.scheduler.api.canary import (
    CanaryCheck as CanaryCheck,
    CanaryReport as CanaryReport,
    CanaryRule as CanaryRule,
)
from idunno.features.footprints.api import Footprint as Footprint
from idunno.scheduler.api.processes import EndedProcess as EndedProcess, ProcessEnds as ProcessEnds
from idunno.scheduler.api.replay import Replay as Replay
from idunno.sdfs.core.api import (
    BlockCopies as BlockCopies,
    DeleteResponse as DeleteResponse,
    EmptyTrashResponse as EmptyTrashResponse,
    FileInfo as FileInfo,
    ListRow as ListRow,
    PutResponse as PutResponse,
    RepairResponse as RepairResponse,
    RestoreResponse as RestoreResponse,
    RetainRow as RetainRow,
    ScrubResponse as ScrubResponse,
    StoreNode as StoreNode,
    StoreResponse as StoreResponse,
    StoreRow as StoreRow,
    TrashRow as TrashRow,
    VersionRow as VersionRow,
    WhereBlock as WhereBlock,
    WhereResponse as WhereResponse,
)

AsyncCluster = _api.Cluster
AsyncJob = _api.Job

if not _typing.TYPE_CHECKING:
    __all__ = [name for name in dir() if not name.startswith("_") and name != "annotations"]
