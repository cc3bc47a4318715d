# The data that the dashboard shows, who may see which part, and the changes between snapshots.
#
# Rule 1: times are seconds since 1970, durations are seconds, sizes are bytes.
# Rule 2: the first field of a row is its key.
from __future__ import annotations

import math
from collections.abc import Container, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from idunno.coordinator.api import Attention, GpuInfo
from idunno.features.dashboard.api import Viewer
from idunno.features.dashboard.core.traffic import Charts
from idunno.features.domain.api import HostInfo
from idunno.jobs.datasets.spec import DatasetInfo, DatasetNote, FailedFile
from idunno.models.hosted.devices import Device
from idunno.wire.calls import Actor, Role

JOBS_SHOWN: Final = 30
REQUESTS_SHOWN: Final = 20
HIDDEN: Final = "Only its owners and admins can see why."
TABLES: Final = ("members", "models", "applications", "streams", "schedules", "jobs", "runs", "tasks", "requests")


class Shortfall(msgspec.Struct, frozen=True, kw_only=True):
    """The copies of blocks that are missing, as `idunno repair` reports them."""

    blocks: int  # that lack a copy
    lost: int  # of those, without any copy on a reachable node
    is_repairing: bool = msgspec.field(name="is_mending")  # in progress or scheduled
    seconds: int | None  # until repair is complete
    away: dict[str, int]  # copies on each unreachable node; 0: unknown
    full: list[str]  # nodes that accept no blocks


class Summary(msgspec.Struct, frozen=True, kw_only=True):
    healthy: bool
    why: str
    node: str
    scheduler: str | None
    files: int
    copies_missing: int | None  # None: no scheduler has counted them
    shortfall: Shortfall | None = None
    rate: float  # of requests
    batch_rate: float  # of job rows
    queue: int  # queued job rows


class Used(msgspec.Struct, frozen=True):
    used: int
    total: int


class MemberRow(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    address: str
    http: str
    state: str
    since: float
    role: str
    version: str
    zone: str
    paused: str
    watches: list[str]
    models: list[str]
    labels: list[str] = []
    devices: list[Device] = []
    gpus: list[GpuInfo] = []
    containers: str = ""  # whose it runs, or why none
    # The rest is None when the node has not reported it.
    load: float | None = None  # the share of its cores that is busy
    cores: int | None = None
    memory: Used | None = None
    disk: Used | None = None


class VersionRow(msgspec.Struct, frozen=True):
    version: int
    created: float
    state: str  # that of a model, or: kept
    deployer: str = ""


class ModelRow(msgspec.Struct, frozen=True, kw_only=True):
    model: str
    version: int
    state: str
    why: str
    owner: str
    co_owners: list[str] = []
    runtime: str
    weight: float
    batch_size: int
    workers: list[str]
    versions: list[VersionRow]
    loaded: list[str] = []  # workers that have it in memory
    rate: float = 0.0  # queries/s, of requests and jobs
    median: float | None = None  # this and the next four: of the last minute's requests
    p99: float | None = None
    requests: int = 0
    error_rate: float | None = None  # the share of faults in those that were not rejected
    rejected: int = 0  # by the caller's fault
    memory: int | None = None  # of all its processes
    stored: int = 0  # these three as in Footprint
    stored_shared: int = 0
    on_workers: int = 0
    restarts: int = 0
    rollback_to: int = 0  # the version that serves after a rollback; 0: there is none
    problems: list[Attention] = []
    waiting: int = 0
    queries_done: int = 0
    takes_images: bool = msgspec.field(default=False, name="takes_pictures")
    differs: str = ""  # the columns that drifted on its newest day
    hosts: list[HostInfo] = []  # of a web app; without a domain, they have no URL
    stopped: bool = False  # this and the rest: as in ModelInfo
    sleep_after_s: int = 0
    asleep: bool = False
    wake_s: float = 0.0
    why_awake: str = ""


class ApplicationRow(msgspec.Struct, frozen=True):
    name: str
    stages: list[str]
    rate: float = 0.0  # of its rows
    tracked: bool = False


class StreamRow(msgspec.Struct, frozen=True):
    name: str
    model: str
    state: str
    node: str
    lag: int | None
    succeeded: int
    failed: int
    reason: str


class FailureRow(msgspec.Struct, frozen=True):
    reason: str
    count: int
    example: str


class ScheduleRow(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    owner: str
    co_owners: list[str] = []
    runs_as: str = ""
    model: str
    input: str
    output: str
    cron: str
    time_zone: str
    state: str
    reason: str
    next_run: float | None
    last_run: float | None
    last_state: str
    last_error: str


class DatasetRow(DatasetInfo, frozen=True, kw_only=True):
    unchanged: int = 0  # files
    failed: int = 0
    failed_files: list[FailedFile]  # the first ones
    notes: list[DatasetNote] = msgspec.field(default_factory=list)  # likewise


class JobRow(msgspec.Struct, frozen=True, kw_only=True):
    job: str
    client: str
    model: str
    state: str
    reason: str
    queries: int
    done: int
    errors: int
    submitted: float
    finished: float | None
    seconds_left: int | None
    failures: list[FailureRow]  # of attempts
    rate: float = 0.0  # rows/s; of a finished job: its mean
    dataset: DatasetRow | None = None


class TaskRow(msgspec.Struct, frozen=True, gc=False):
    """A bar. Tasks that are too short to be drawn alone share one."""

    task: str
    job: str
    model: str
    node: str
    tasks: int
    queries: int
    start: float
    end: float | None  # None: it is being computed
    reason: str = ""  # why it failed


class RequestRow(msgspec.Struct, frozen=True, kw_only=True):
    request: str
    at: float
    model: str
    version: int
    client: str
    node: str
    worker: str
    status: int
    error: str
    seconds: float
    stages: dict[str, float]
    method: str = ""
    path: str = ""


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    now: float
    you: Viewer
    status: Summary
    attention: list[Attention]
    members: list[MemberRow]
    models: list[ModelRow]
    applications: list[ApplicationRow]
    streams: list[StreamRow] = []
    schedules: list[ScheduleRow] = []
    jobs: list[JobRow]  # the newest first
    runs: list[JobRow] = []  # dataset jobs, also older ones
    tasks: list[TaskRow]
    requests: list[RequestRow]  # the newest first
    history: Charts
    recent: Charts  # the last 15 minutes
    recent_lacks: list[str] = []  # the nodes that have not reported theirs


def seen_by(
    actor: Actor,
    snapshot: Snapshot,
    owned: Mapping[str, float] = {},
    *,
    sees_models: bool = False,
    broken: Container[str] = (),
) -> Snapshot:
    """The part of a snapshot that this viewer may see. Of what others own, that is names and
    states. Users see only their own jobs, and a viewer without a name sees none.

    `owned`: from `owned_since`. `sees_models`: no model's errors are hidden from the viewer.
    `broken`: the jobs whose reasons may quote the setup error of another's code.
    """
    if not actor.may(Role.ADMIN):
        snapshot = _with_own_errors(actor, _with_own_jobs(actor, snapshot, broken), sees_models=sees_models)
    return replace(
        snapshot,
        you=Viewer(actor.name, actor.role.value),
        jobs=snapshot.jobs[:JOBS_SHOWN],
        runs=snapshot.runs[:JOBS_SHOWN],
        requests=requests_seen_by(actor, snapshot.requests, owned)[:REQUESTS_SHOWN] if actor.name else [],
    )


def _with_own_jobs(actor: Actor, snapshot: Snapshot, broken: Container[str]) -> Snapshot:
    def shown(rows: list[JobRow]) -> list[JobRow]:
        if actor.role is Role.READER:
            return list(map(_state_of_job, rows)) if actor.name else []
        own = (row for row in rows if row.client == actor.name)
        return [replace(row, reason="") if row.job in broken else row for row in own]

    jobs = shown(snapshot.jobs)
    listed = {job.job for job in jobs}
    tasks = [task for task in snapshot.tasks if task.job in listed or (actor.name and actor.role is Role.READER)]
    explained = {job.job for job in jobs if job.client == actor.name}
    tasks = [replace(task, reason="failed") if task.reason and task.job not in explained else task for task in tasks]
    return replace(snapshot, jobs=jobs, runs=shown(snapshot.runs), tasks=tasks)


def _state_of_job(job: JobRow) -> JobRow:
    dataset = job.dataset and replace(job.dataset, input="", output="", failed_files=[], notes=[])
    return replace(job, dataset=dataset, reason="", failures=[])


def _with_own_errors(actor: Actor, snapshot: Snapshot, *, sees_models: bool) -> Snapshot:
    name = actor.name
    schedules = [row for row in snapshot.schedules if name and name in (row.owner, row.runs_as, *row.co_owners)]
    own_schedules = {row.name for row in schedules}
    own_models = {row.model for row in snapshot.models if name in (row.owner, *row.co_owners)}

    def problem(entry: Attention, model: str) -> Attention:
        """Titles and commands hold only names."""
        if entry.schedule:
            is_shown = entry.schedule in own_schedules
        elif entry.stream or entry.kind in ("dataset", "tasks-fail"):  # they quote brokers, or any user's rows
            is_shown = False
        else:
            is_shown = not model or sees_models or model in own_models
        return entry if is_shown else replace(entry, why=HIDDEN)

    def shown(row: ModelRow) -> ModelRow:
        row = replace(row, problems=[problem(entry, row.model) for entry in row.problems])
        if row.model in own_models:
            return row
        return replace(row, differs="", why=row.why if sees_models else "", hosts=row.hosts if name else [])

    return replace(
        snapshot,
        attention=[problem(entry, entry.model) for entry in snapshot.attention],
        models=list(map(shown, snapshot.models)),
        streams=[replace(row, reason="") for row in snapshot.streams if name],
        schedules=schedules,
    )


def requests_seen_by(actor: Actor, requests: Sequence[RequestRow], owned: Mapping[str, float]) -> list[RequestRow]:
    """The requests that this viewer may see: for a user, their own, and others' to the `owned`
    models. An error or a path may quote data or a secret, so only admins and the caller see it."""
    shown = []
    for one in requests:
        if actor.may(Role.ADMIN) or (actor.role is Role.USER and one.client == actor.name):
            shown.append(one)
        elif actor.role is Role.READER or one.at >= owned.get(one.model, math.inf):
            shown.append(replace(one, error="", method="", path=""))
    return shown


def changes(old: Snapshot | None, new: Snapshot) -> dict[str, Any]:
    """An event. `set` has the replaced parts of the snapshot. For tables, `merge` has new rows and
    changed fields, and `gone` has the keys of removed rows."""
    if old is None:
        return {"set": new, "merge": {}, "gone": {}}
    whole, merge, gone = {}, {}, {}
    for name in new.__struct_fields__:
        before, now = getattr(old, name), getattr(new, name)
        if before == now:
            continue
        if name in TABLES:
            merge[name], gone[name] = _changed_rows(before, now)
        else:
            whole[name] = now
    return {"set": whole, "merge": merge, "gone": gone}


def _changed_rows(before: Sequence[Any], now: Sequence[Any]) -> tuple[list[Any], list[str]]:
    fields: tuple[str, ...] = (now or before)[0].__struct_fields__
    keys = dict(zip(fields, (now or before)[0].__struct_encode_fields__, strict=True))
    known = {getattr(row, fields[0]): row for row in before}
    changed = []
    for row in now:
        was = known.pop(getattr(row, fields[0]), None)
        if was is None:
            changed.append(row)
        elif was is not row and was != row:
            named = (name for name in fields if name == fields[0] or getattr(row, name) != getattr(was, name))
            changed.append({keys[name]: getattr(row, name) for name in named})
    return changed, list(known)
