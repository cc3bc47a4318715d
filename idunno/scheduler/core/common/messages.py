# Calls between workers and the scheduler. The calls of clients are in api/.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.causes.cause import NO_CAUSE, Cause
from idunno.base.ids import NodeId
from idunno.base.latency import Timing
from idunno.coordinator.state_machine.schema.dataset_commands import CommitDataset, CompleteSplit, PlanDataset
from idunno.coordinator.state_machine.schema.records import Block, ModelFile
from idunno.jobs.pipeline import Pipeline
from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.models.hosted.devices import Slot
from idunno.models.hosted.needs import ANY_NODE, Needs
from idunno.models.hosted.network import NetworkFor
from idunno.wire.calls import Empty, Method, Role

type Key = tuple[str, int]  # model, version


class Lease(msgspec.Struct, frozen=True):
    """A task that is leased to a worker. Task -1: count the rows of the job's input (PlanDone)."""

    job: str
    task: int
    attempt: int
    model: str
    model_version: int
    first: int
    last: int
    input_kind: str
    input_size: int
    input_blocks: list[Block]
    input_name: str
    input_version: int
    rules: str = ""  # the rules for parsing the input; "": those of the first release
    # Rows that failed alone on another worker: each is run alone first (poison_rows.py).
    poison: list[int] = msgspec.field(default=[], name="deadly")
    options: bytes = b""  # models/options.py
    plan: bytes = b""  # models/plans.py
    may_plan: bool = False  # a worker of 0.8.0 needs it to be true
    is_dataset: bool = False  # the worker finds all else in the ledger
    pipeline: Pipeline | None = None  # None: the task only calls `model`


class Assignment(msgspec.Struct, frozen=True):
    """A model that the worker should hold ready. Every model has files. If none are named here, ask
    for them with MODEL_FILES."""

    model: str
    version: int
    runtime: str
    files: list[ModelFile]
    load: bool = True  # False: let others load the version first, because there is no room for two
    owner: str = ""
    is_untried: bool = False  # it replaces another version, and is ready nowhere: load it before reporting
    is_upstream: bool = False  # as in ModelRecord
    is_reported: bool = False  # the log has this worker as ready, so it need not say so again
    awaits_example: bool = False  # its signature may be stored only after the check on its example
    needs: Needs = ANY_NODE  # as in ModelRecord: only this opens a sandbox for a GPU
    access: Access = NO_ACCESS  # as in ModelRecord
    is_writable: bool = False  # as in ModelRecord
    has_one_process: bool = False  # in the whole cluster; this may change while the worker holds it
    has_settings: bool = False  # its name has some, which the worker reads from its own state machine
    has_volume: bool = False  # likewise
    slots: tuple[Slot, ...] = ()  # its replicas on this worker's GPUs; they may change too
    sleep_after_s: int = 0  # its processes end when they have been idle for so long; 0: never. This may change too
    replaces: int = 0  # the serving version that ends when this one serves; 0: none, as for a canary. Likewise
    migrates: bool = False  # as in ModelRecord


class AskFiles(msgspec.Struct, frozen=True):
    node: NodeId
    model: str
    version: int


class ModelFiles(msgspec.Struct, frozen=True):
    files: list[ModelFile]


class Held(msgspec.Struct, frozen=True):
    job: str
    task: int
    attempt: int
    computing_ms: int = 0  # for how long a process has been computing it
    queued_ms: int = 0  # for how long it has been waiting for the model, a slot or a process
    rows: int = 0  # of a split: how many are scored


class LoadedModel(msgspec.Struct, frozen=True):
    """A model that is loaded on a worker, with what was measured there."""

    model: str
    version: int
    memory: int  # bytes of one process
    load_ms: int
    query_us: int = 0  # the present cost of a row; 0: not measured yet
    is_gone: bool = False  # it was loaded since the last poll, but is not any more
    processes: int = 1


class Kept(msgspec.Struct, frozen=True):
    """A version that a worker keeps loaded for requests."""

    model: str
    version: int
    processes: int


class ReplicaReport(msgspec.Struct, frozen=True):
    """The state of a replica on a worker's GPUs."""

    model: str
    version: int
    number: int
    is_ready: bool
    error: str = ""  # as in Replica
    wants_restart: bool = False  # until it has restarted


class Sleeper(msgspec.Struct, frozen=True):
    """The state on a worker of a version that sleeps when it is idle."""

    model: str
    version: int
    is_asleep: bool  # it has no process, and starts none
    wake_ms: int = 0  # how long its last start took; 0: it has had none since the node started
    obstacle: str = ""  # why it is awake although it is idle


class Poll(msgspec.Struct, frozen=True):
    """A worker asks for tasks and reports its state. The response comes when there is something to
    send, or after `wait_s`."""

    node: NodeId
    boot: int
    free: int  # how many leases it would take now
    ready: list[tuple[str, int]]  # (model, version) of which it takes tasks
    held: list[Held]  # the tasks that it works on: a new scheduler takes these leases over
    assignments_seen: int  # `assignments_mark` of the last response
    wait_s: float
    # Those of `ready` that are loaded. None: the release of the worker loads all.
    loaded: list[LoadedModel] | None = None
    memory: int = 0  # bytes that it may use for models; 0: unknown
    room: int = 0  # bytes of that which are free
    unconfined: str = ""  # why it has no sandbox; "": it has one
    kept: list[Kept] = []  # `keep` of the last response
    has_spare: bool = False  # it takes one lease more than `free` if that is urgent
    mismatched: list[str] = []  # models whose compiled form has differed from their library
    network_for: NetworkFor = "all"
    restarts: dict[str, int] = {}  # by model: processes that crashed or were killed
    # Beyond `free`, it takes a split of any model but these, to run in turns. None: it takes none.
    full_models: list[str] | None = None
    has_relay: bool = False  # containers get their ports, whatever `network_for` says
    replicas: list[ReplicaReport] = []
    sleepers: list[Sleeper] = []
    lacks_python: list[Key] = []  # the versions whose interpreter it cannot get


class Share(msgspec.Struct, frozen=True):
    """Where a model stands among those whose splits take turns."""

    lead: float  # one worker's part of it, in rows per weight
    weight: float


class PollResponse(msgspec.Struct, frozen=True):
    term: int
    leases: list[Lease]
    assignments_mark: int
    assignments: list[Assignment] | None = None  # None: unchanged
    drop: list[Held] = []  # held leases that are void: cancelled, or done by another worker
    keep: list[Kept] = []
    shares: dict[str, Share] = {}  # by model; empty unless several have dataset jobs


class PlanDone(msgspec.Struct, frozen=True):
    node: NodeId
    job: str
    queries: int
    rules: str = ""  # the parsing rules with which the rows were counted
    note: str = ""  # as in JobInfo
    query_us: int = 0  # as in task_size.Cost
    call_us: int = 0
    plan: bytes = b""
    whole_rows: int = 0  # the job's rows belong together, and one call takes at most so many; 0: they do not
    row_bytes: int = 0  # the output of one row; 0: not measured


class TaskDone(msgspec.Struct, frozen=True):
    """The body is the output's content if that is small. Otherwise `put` and `blocks` name what was
    written."""

    node: NodeId
    job: str
    task: int
    put: str
    size: int
    blocks: list[Block]
    done: int
    errors: int
    timing: Timing
    stage_bytes: int = 0  # the largest output of an application's stages


class DatasetTaskDone(msgspec.Struct, frozen=True):
    command: PlanDataset | CompleteSplit | CommitDataset


class AttemptFailed(msgspec.Struct, frozen=True):
    node: NodeId
    job: str
    task: int
    attempt: int
    error: str
    fatal: bool = False
    poison: list[int] = msgspec.field(default=[], name="deadly")  # rows that failed alone
    ends_job: bool = False  # as in FailAttempt


class WorkerReport(msgspec.Struct, frozen=True):
    node: NodeId
    model: str
    version: int
    error: str = ""  # "" means ready
    displaced_ms: int = 0  # for how long its set-up left no room for another version of the model
    is_final: bool = False  # the error would occur on every other worker too
    replay: bytes = b""  # as in ModelRecord
    recurs: bool = False  # the error would occur again on this worker
    lacks_python: bool = False  # the error is that it cannot get the version's interpreter
    cause: Cause = NO_CAUSE  # 0.8.0 sends none, but none is stored while it is a peer


class Demand(msgspec.Struct, frozen=True):
    """The requests for a version that one gateway has counted in about a second."""

    model: str
    version: int
    computed: list[tuple[int, int]] = []  # on its node: microseconds for each row, and rows that took so long
    waited_us: int = 0  # the total queue wait of all rows
    waiting: int = 0  # rows that are in its queue now
    passed: int = 0  # rows that it forwarded to other nodes
    processes_max: int = 1  # that would fill the cores of its node; the worker there adds this
    calls: list[tuple[int, int]] = []  # as `computed`, of requests of the OpenAI API, whose times overlap
    calls_us: int = 0  # how long processes there have computed for such requests


class Demands(msgspec.Struct, frozen=True):
    node: NodeId
    demands: list[Demand]


POLL: Final = Method("worker.poll", Poll, PollResponse, Role.NODE)
MODEL_FILES: Final = Method("worker.model-files", AskFiles, ModelFiles, Role.NODE)
PLAN_DONE: Final = Method("worker.plan-done", PlanDone, Empty, Role.NODE)
TASK_DONE: Final = Method("worker.task-done", TaskDone, Empty, Role.NODE)
DATASET_TASK_DONE: Final = Method("worker.dataset-task-done", DatasetTaskDone, Empty, Role.NODE)
ATTEMPT_FAILED: Final = Method("worker.attempt-failed", AttemptFailed, Empty, Role.NODE)
WORKER_REPORT: Final = Method("worker.report", WorkerReport, Empty, Role.NODE)
DEMAND: Final = Method("worker.demand", Demands, Empty, Role.NODE)
