"""The groups of the client's methods, as one class."""

from __future__ import annotations

from idunno.client.admin.backups import Backups
from idunno.client.admin.dumps import Dumps
from idunno.client.admin.operations import Operations
from idunno.client.admin.scheduling import SchedulerReports
from idunno.client.deploy.models import Models
from idunno.client.files.files import Files
from idunno.client.files.folders import Folders
from idunno.client.jobs.jobs import Jobs
from idunno.client.jobs.retention import JobRetentions
from idunno.client.serving.applications import Applications
from idunno.client.serving.predictions import Predictions
from idunno.client.serving.signatures import Signatures
from idunno.features.accuracy.client.methods import Labels
from idunno.features.audit.client import Audit
from idunno.features.config.client.methods import Configs
from idunno.features.dashboard.client import Dashboard
from idunno.features.doctor.client import Doctor
from idunno.features.domain.client.methods import Domains
from idunno.features.exec.client.methods import Exec
from idunno.features.locations.client import Locations
from idunno.features.model_logs.client import ModelLogs
from idunno.features.network.client import Network
from idunno.features.notify.client import Notifications
from idunno.features.owners.client import Owners
from idunno.features.schedules.client import Schedules
from idunno.features.secrets.client.methods import Secrets
from idunno.features.streams.client import Streams
from idunno.features.tracing.client import Tracing
from idunno.features.training.client import Trainings
from idunno.features.volumes.client.methods import Volumes


class Client(
    Files,
    Folders,
    Models,
    SchedulerReports,
    Signatures,
    Applications,
    Predictions,
    Jobs,
    JobRetentions,
    Labels,
    Trainings,
    Streams,
    Locations,
    Configs,
    Volumes,
    Secrets,
    Schedules,
    Owners,
    Network,
    Domains,
    Notifications,
    Audit,
    Exec,
    ModelLogs,
    Operations,
    Backups,
    Dashboard,
    Doctor,
    Tracing,
    Dumps,
):
    """All groups. `Cluster` adds `apply` and `export`, which call several of them."""
