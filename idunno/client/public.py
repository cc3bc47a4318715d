# All public names of `idunno`: the functions that connect and load, the types
# that they return, and the errors.
#
# Rule 1: this file lists every type that a public method takes or returns, so that programs can
#         name it.
from __future__ import annotations

from idunno.base.errors import (
    Cancelled,
    Conflict,
    ConnectionLost,
    Corrupt,
    DeadlineExceeded,
    DecodeError,
    DiskFailed,
    Exhausted,
    IdunnoError,
    Incompatible,
    InternalError,
    InvalidArgument,
    ModelFailed,
    NoQuorum,
    NotFound,
    NotReady,
    PermissionDenied,
    TooLarge,
    Unauthenticated,
    Unavailable,
    Unconfirmed,
)
from idunno.client.admin.backups import Snapshot
from idunno.client.admin.dumps import DumpMade
from idunno.client.admin.operations import Matches
from idunno.client.api import Cluster as AsyncCluster
from idunno.client.api import connect_async
from idunno.client.declarations.steps import Change
from idunno.client.engines.local_model import LocalModel, load
from idunno.client.engines.predictor import Predictor
from idunno.client.files.folders import FolderDeleted, FolderGot, FolderPut, FolderRestored
from idunno.client.jobs.control import HasId
from idunno.client.jobs.jobs import Job as AsyncJob
from idunno.client.jobs.retention import Forgotten
from idunno.client.serving.failures import Failure, FinishedJob
from idunno.client.serving.plans import DeployPlan, plan_deploy
from idunno.client.serving.predictions import Prediction
from idunno.client.serving.signatures import ModelSignature
from idunno.client.sync import Cluster, Job, connect
from idunno.client.temporary import TemporaryCluster, local_cluster
from idunno.coordinator.api import (
    Attention,
    ClockResponse,
    GoneNode,
    Member,
    MemberEvent,
    NewHttpKeyResponse,
    NewTokenResponse,
    NodeClock,
    NodePause,
    Owned,
    Revocation,
    StatusResponse,
    TokenRow,
    UpgradeNode,
    UpgradeResponse,
    UserRow,
)
from idunno.features.accuracy.api import Accuracy, AccuracyDay, Feedback, Tracking
from idunno.features.audit.api import AuditEntry
from idunno.features.dashboard.api import DashboardLink
from idunno.features.doctor.api import Finding
from idunno.features.drift.api import ColumnDifference, ColumnProfile, Drift, DriftDay, DriftReference
from idunno.features.locations.api import Location, LocationCheck
from idunno.features.model_logs.api import ModelLog, ModelLogLine
from idunno.features.network.api import NetworkGrant
from idunno.features.notify.api import NotificationTarget
from idunno.features.owners.api import OwnerChange, Ownership
from idunno.features.schedules.api import ScheduleInfo
from idunno.features.secrets.api import SecretInfo
from idunno.features.streams.api import StreamInfo
from idunno.features.tracing.api import Span, Trace
from idunno.features.training.api import TrainingInfo
from idunno.grep.messages import CopyUsed, Line
from idunno.jobs.datasets.spec import DatasetInfo, DatasetReport, DatasetSpec, FailedFile
from idunno.models.hosted.devices import Device, DeviceUse
from idunno.models.signature import Column, ImagePreprocessing, Parameter, TensorSpec, Training
from idunno.scheduler.api.applications import (
    Application,
    ApplicationStats,
    ModelSettings,
    Removal,
    Stage,
    Variant,
    VariantStats,
)
from idunno.scheduler.api.calls import (
    Decision,
    Deployment,
    Explanation,
    JobInfo,
    ModelInfo,
    ModelRate,
    ModelWorker,
    OutputInfo,
    Rates,
    TaskCounts,
    Times,
    Turns,
    WorkerRow,
)
from idunno.scheduler.api.canary import CanaryCheck, CanaryReport, CanaryRule
from idunno.scheduler.api.replay import Replay
from idunno.sdfs.core.api import (
    BlockCopies,
    DeleteResponse,
    EmptyTrashResponse,
    FileInfo,
    ListRow,
    PutResponse,
    RepairResponse,
    RestoreResponse,
    RetainRow,
    ScrubResponse,
    StoreNode,
    StoreResponse,
    StoreRow,
    TrashRow,
    VersionRow,
    WhereBlock,
    WhereResponse,
)

# Names of earlier releases.
ApplicationFigures = ApplicationStats
ClockAnswer = ClockResponse
DeleteAnswer = DeleteResponse
EmptyTrashAnswer = EmptyTrashResponse
ModelContract = ModelSignature
NewHttpKeyAnswer = NewHttpKeyResponse
NewTokenAnswer = NewTokenResponse
PictureRule = ImagePreprocessing
Port = TensorSpec
PutAnswer = PutResponse
Quality = Drift
QualityDay = DriftDay
RepairAnswer = RepairResponse
RestoreAnswer = RestoreResponse
ScrubAnswer = ScrubResponse
StatusAnswer = StatusResponse
StoreAnswer = StoreResponse
UpgradeAnswer = UpgradeResponse
VariantFigures = VariantStats
WhereAnswer = WhereResponse

__all__ = [
    "Accuracy",
    "AccuracyDay",
    "Application",
    "ApplicationFigures",
    "ApplicationStats",
    "AsyncCluster",
    "AsyncJob",
    "Attention",
    "AuditEntry",
    "BlockCopies",
    "CanaryCheck",
    "CanaryReport",
    "CanaryRule",
    "Cancelled",
    "Change",
    "ClockAnswer",
    "ClockResponse",
    "Cluster",
    "Column",
    "ColumnDifference",
    "ColumnProfile",
    "Conflict",
    "ConnectionLost",
    "CopyUsed",
    "Corrupt",
    "DashboardLink",
    "DatasetInfo",
    "DatasetReport",
    "DatasetSpec",
    "DeadlineExceeded",
    "Decision",
    "DecodeError",
    "DeleteAnswer",
    "DeleteResponse",
    "DeployPlan",
    "Deployment",
    "Device",
    "DeviceUse",
    "DiskFailed",
    "Drift",
    "DriftDay",
    "DriftReference",
    "DumpMade",
    "EmptyTrashAnswer",
    "EmptyTrashResponse",
    "Exhausted",
    "Explanation",
    "FailedFile",
    "Failure",
    "Feedback",
    "FileInfo",
    "Finding",
    "FinishedJob",
    "FolderDeleted",
    "FolderGot",
    "FolderPut",
    "FolderRestored",
    "Forgotten",
    "GoneNode",
    "HasId",
    "IdunnoError",
    "ImagePreprocessing",
    "Incompatible",
    "InternalError",
    "InvalidArgument",
    "Job",
    "JobInfo",
    "Line",
    "ListRow",
    "LocalModel",
    "Location",
    "LocationCheck",
    "Matches",
    "Member",
    "MemberEvent",
    "ModelContract",
    "ModelFailed",
    "ModelInfo",
    "ModelLog",
    "ModelLogLine",
    "ModelRate",
    "ModelSettings",
    "ModelSignature",
    "ModelWorker",
    "NetworkGrant",
    "NewHttpKeyAnswer",
    "NewHttpKeyResponse",
    "NewTokenAnswer",
    "NewTokenResponse",
    "NoQuorum",
    "NodeClock",
    "NodePause",
    "NotFound",
    "NotReady",
    "NotificationTarget",
    "OutputInfo",
    "Owned",
    "OwnerChange",
    "Ownership",
    "Parameter",
    "PermissionDenied",
    "PictureRule",
    "Port",
    "Prediction",
    "Predictor",
    "PutAnswer",
    "PutResponse",
    "Quality",
    "QualityDay",
    "Rates",
    "Removal",
    "RepairAnswer",
    "RepairResponse",
    "Replay",
    "RestoreAnswer",
    "RestoreResponse",
    "RetainRow",
    "Revocation",
    "ScheduleInfo",
    "ScrubAnswer",
    "ScrubResponse",
    "SecretInfo",
    "Snapshot",
    "Span",
    "Stage",
    "StatusAnswer",
    "StatusResponse",
    "StoreAnswer",
    "StoreNode",
    "StoreResponse",
    "StoreRow",
    "StreamInfo",
    "TaskCounts",
    "TemporaryCluster",
    "TensorSpec",
    "Times",
    "TokenRow",
    "TooLarge",
    "Trace",
    "Tracking",
    "Training",
    "TrainingInfo",
    "TrashRow",
    "Turns",
    "Unauthenticated",
    "Unavailable",
    "Unconfirmed",
    "UpgradeAnswer",
    "UpgradeNode",
    "UpgradeResponse",
    "UserRow",
    "Variant",
    "VariantFigures",
    "VariantStats",
    "VersionRow",
    "WhereAnswer",
    "WhereBlock",
    "WhereResponse",
    "WorkerRow",
    "connect",
    "connect_async",
    "load",
    "local_cluster",
    "plan_deploy",
]
