# The client RPCs for models and jobs. They are stable: fields may be added, but none is removed or
# changed.
from __future__ import annotations

from typing import Final, Literal

import msgspec

from idunno.base.causes import stored_records
from idunno.base.structs import AsDataclass
from idunno.coordinator.api import Attention
from idunno.jobs.datasets.spec import DatasetInfo
from idunno.jobs.pipeline import Pipeline
from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.needs import CPU, GPU, Needs, StatedNeeds
from idunno.scheduler.api.canary import CanaryRule
from idunno.scheduler.api.replay import Replay
from idunno.wire.calls import Empty, Method, Role

# -- models ----------------------------------------------------------------------------------------


class FileVersion(msgspec.Struct, frozen=True):
    """A file of a model that the client has already put into the store."""

    path: str
    name: str
    version: int


FROM_FILE: Final = "file:"
"""Begins the `followed` of all that `apply` deploys. Any alias comes after it."""


class DeployModel(msgspec.Struct, frozen=True):
    model: str
    runtime: str
    files: list[FileVersion]
    request: str
    workers: int = 0
    batch_size: int = 0
    weight: float = 1.0
    workers_min: int = 0
    workers_max: int = 0
    # The version runs as a canary with this percentage of the requests; 0: as a shadow.
    trial: int | None = None
    strict: bool = False  # the version must pass its replay
    rule: CanaryRule | None = None  # only with `trial`
    keep_owner: bool = False  # the model keeps its owner
    # As in the command Deploy.
    source: str = ""
    fingerprint: str = ""
    followed: str = ""
    has_example: bool = False  # it serves only after CHECK_EXAMPLE
    needs: StatedNeeds = StatedNeeds()  # the serving version supplies the rest
    is_unattended: bool = False  # the files are from a watched folder, to which not only admins may write
    must_answer: bool = False  # as in ModelRecord
    access: Access = NO_ACCESS
    sealed_env: bytes = b""  # the values of `access.env_file`, from `secret.seal`
    replication: str = ""  # as in ModelRecord
    is_upload: bool = False  # it came over HTTP; the node that receives it says so
    knows_fetched: bool = False  # a node of 0.8.0 needs it to be true
    settings: ModelConfig | None = None  # as in ModelRecord; needs state machine version 12
    accepts_conflicts: bool = False  # the deployer knows which of these files the app's own ones hide


class CheckNeeds(msgspec.Struct, frozen=True):
    """Raises what a deploy with these needs would, before any file is sent."""

    model: str
    needs: StatedNeeds


class ModelWorker(msgspec.Struct, AsDataclass, frozen=True):
    node: str  # name
    state: str  # assigned | ready | failed | away
    error: str = ""
    loaded: bool = False  # a ready worker that has not loaded the model does so for its next task
    asleep: bool = False  # it has said that the model sleeps there


class ReplicaInfo(msgspec.Struct, AsDataclass, frozen=True):
    """One container of a version on its reserved GPUs."""

    node: str  # name
    cards: list[str]  # as in Device.id
    state: str  # loading | ready | failed | away
    error: str = ""


class ModelInfo(msgspec.Struct, AsDataclass, frozen=True):
    model: str
    version: int
    state: str  # undeployed | deployed | failed
    workers: list[ModelWorker]
    batch_size: int
    weight: float
    runtime: str
    reason: str = ""
    failures: list[str] = []
    outage_s: float = 0.0  # for how long no worker could serve while this version was set up
    owner: str = ""
    created: str = ""  # when the oldest version that is kept was deployed
    updated: str = ""  # when this one was
    loading: bool = False  # workers are loading it; `state` is "undeployed" until they finish
    replay: Replay | None = None  # how it did on recent rows of the version before; None: it had no replay
    source: str = ""  # where it came from, such as "models:/churn/3"; "": from local files
    require: list[str] = []  # the labels that its nodes must have
    device: str = CPU  # cpu | gpu
    one_process: bool = False  # it is a web app without replicas
    # Only a container on GPUs has these.
    gpus: int = 0  # the cards of each replica
    gpu_memory: int = 0  # the bytes that it reserves of each; 0: all
    replicas: list[ReplicaInfo] = []
    rolling: bool = False  # it serves, and replicas are still starting or being replaced
    causes_outage: bool = False  # it has stopped the only replica of the serving version
    stopped: bool = False  # until `idunno start`; `state` is "undeployed" meanwhile
    sleep_after_s: int = 0  # it sleeps when it has been idle for so long; 0: never
    # Only the scheduler knows these, from the polls of workers.
    asleep: bool = False  # all workers of its versions in use have said so; `state` stays "deployed"
    wake_s: float = 0.0  # how long its last start took; 0: not known
    why_awake: str = ""  # why it does not sleep although it is idle
    unanswered: str | None = None  # how it did, if it is refused for failing all replayed rows; None: from 0.8.0


def unanswered_replay(info: ModelInfo) -> str:
    """Why a version with `must_answer` is refused; "" if it has not failed so."""
    return stored_records.cause_of_setup(info.reason).reason if info.unanswered is None else info.unanswered


def outage_in_words(seconds: float) -> str:
    return f"the only worker had no room for both versions, so the model was unavailable for {seconds:.1f} s"


def gpu_outage_in_words(model: str) -> str:
    return (
        f"warning: an outage of {model} begins: its last replica stops, and requests get 503 until the next version "
        "has loaded on that GPU. If that fails, the serving version starts again"
    )


def gpus_in_words(info: ModelInfo) -> str:
    """What each replica of a container reserves."""
    return Needs(device=GPU, gpus=info.gpus, gpu_memory=info.gpu_memory).gpu_text


class GetModel(msgspec.Struct, frozen=True):
    """Without `seen`: the version that serves. With it: that version, until it is deployed or has
    failed; wait (long poll) until it differs from `seen`, at most `wait_s`."""

    model: str
    wait_s: float = 0.0
    seen: ModelInfo | None = None


class ByModel(msgspec.Struct, frozen=True):
    model: str


class ListModels(msgspec.Struct, frozen=True):
    after: str = ""  # names greater than this: for paging
    own: bool = False  # from the called node's own state, which needs no quorum


class Models(msgspec.Struct, frozen=True):
    """The models, sorted by name."""

    models: list[ModelInfo]
    more: bool = False  # True: ask again, with the last model's name as `after`


class UndeployModel(msgspec.Struct, frozen=True):
    model: str
    request: str
    delete_volume: bool = False  # else a name with one is refused


class RollbackModel(msgspec.Struct, frozen=True):
    model: str
    request: str
    to: int = 0  # 0: the version before


class LoadModel(msgspec.Struct, frozen=True):
    """`loaded` False: the model serves no requests until it is loaded again. Unfinished jobs go
    on."""

    model: str
    loaded: bool
    request: str


class StopModel(msgspec.Struct, frozen=True):
    """`stopped` True: all its processes end, and its jobs wait. False: it starts again."""

    model: str
    stopped: bool
    request: str


class Deployment(msgspec.Struct, AsDataclass, frozen=True):
    """Who has deployed a kept version, and when."""

    version: int
    deployer: str
    time: str  # ISO 8601, in UTC
    source: str = ""  # in a registry or the file store
    require: list[str] = []  # these two as in ModelInfo
    device: str = CPU
    secrets: list[str] = []  # their names, with those of its .env file
    network: list[int] = []  # TCP ports


class Versions(msgspec.Struct, frozen=True):
    """Those that can serve, ascending: the current one, and the earlier ones whose files are
    kept."""

    versions: list[int]
    deployments: list[Deployment] = []  # also of a canary, or a version that is loading
    co_owners: list[str] = []


class BatchSize(msgspec.Struct, frozen=True):
    model: str
    batch_size: int
    request: str


type Streaming = Literal["no", "preferred", "required"]
"""With "preferred", an ordinary response comes where a stream is not possible."""
CHUNK_NOTE: Final = b"chunk"
"""The note of an item of PREDICT whose lines are chunks of a stream, not outputs of rows."""


class PredictFile(msgspec.Struct, frozen=True):
    """Predict the rows of a file online. Its content is the caller's stream."""

    model: str
    version: int = 0  # 0: the one that serves
    kind: str = ""  # as of job inputs: a hint, because the first bytes decide
    traceparent: str = ""  # of W3C Trace Context
    may_wait: bool = False  # the caller's timeout is only a default: see Prediction.needs_s
    streaming: Streaming = "no"
    step_s: float = 0.0  # with streaming: the timeout for each chunk, since that of the call is for all
    options: bytes = b""  # models/options.py
    tensors: bool = False  # the caller prefers the outputs as tensors
    row_errors: bool = False  # it prefers an error for each bad row to a failure


class OutputTensor(msgspec.Struct, frozen=True):
    """One output of all rows. Numbers are row-major and little-endian; "text" and "json" are a JSON
    list of all items."""

    name: str
    type: str
    shape: tuple[int, ...]
    size: int  # in bytes


class Prediction(msgspec.Struct, frozen=True):
    """The stream has a line of JSON for each row: what a job writes as its `output`."""

    model: str
    version: int
    rows: int
    note: str = ""
    variants: list[str] = []  # of an application: the models that have responded
    default: str = ""  # why the outputs are an application's default; "": they are not
    request: str = ""  # its id, for a trace
    needs_s: float = 0.0  # nothing was run, since the model may take longer: send it again with this timeout
    labels: tuple[str, ...] = ()  # the classes that name the columns of the outputs as a table
    tensors: list[OutputTensor] = []  # the stream has these, one after another, and no lines
    errors_size: int = 0  # the stream ends with a JSON object of this size: the errors of the other rows, by position


DEPLOY: Final = Method("model.deploy", DeployModel, ModelInfo, Role.USER, known_by="request")
DEPLOY_GUARDED: Final = Method("model.deploy-guarded", DeployModel, ModelInfo, Role.USER, known_by="request")
"""The same call, under a name that release 0.8.0 uses."""
CHECK_NEEDS: Final = Method("model.check-needs", CheckNeeds, Empty, Role.READER)
GET_MODEL: Final = Method("model.get", GetModel, ModelInfo, Role.READER)
MODELS: Final = Method("model.ls", ListModels, Models, Role.READER)
UNDEPLOY: Final = Method("model.undeploy", UndeployModel, Empty, Role.USER, known_by="request")
ROLLBACK: Final = Method("model.rollback", RollbackModel, ModelInfo, Role.USER, known_by="request")
LOAD: Final = Method("model.load", LoadModel, ModelInfo, Role.USER, known_by="request")
SET_STOPPED: Final = Method("model.set-stopped", StopModel, ModelInfo, Role.USER, known_by="request")
"""It responds when the change is stored, and does not wait for the processes. NotReady: the model
is started, but has no room yet."""
VERSIONS: Final = Method("model.versions", ByModel, Versions, Role.READER)
PREDICT: Final = Method("model.predict", PredictFile, Prediction, Role.USER, provisional=True)
PREDICT_WITH_OPTIONS: Final = Method("model.predict-with-options", PredictFile, Prediction, Role.USER, provisional=True)
"""The same call, under a name that release 0.8.0 uses."""
BATCH_SIZE: Final = Method("model.batch-size", BatchSize, ModelInfo, Role.USER, known_by="request")

# -- jobs ------------------------------------------------------------------------------------------


JOB_ID_CHARS: Final = 32
"""The length of the ids that our clients make. A shorter string may be the beginning of an id, in
calls that only look at a job."""


class Submit(msgspec.Struct, frozen=True):
    job: str  # the request id: a retry finds the job
    model: str
    input_name: str  # in SDFS
    input_version: int
    input_kind: str
    batch_size: int = 0
    options: bytes = b""  # models/options.py
    kept_ms: int = 0  # 0: the cluster's retention
    application: bool = False  # `model` names one, as GET_PIPELINE has said
    max_errors: str = "0"  # jobs/error_limit.py; it applies from state machine version 12 on


class TaskCounts(msgspec.Struct, AsDataclass, frozen=True):
    ready: int = 0
    waiting: int = 0
    success: int = 0
    failed: int = 0


class JobInfo(msgspec.Struct, AsDataclass, frozen=True):
    job: str
    client: str
    model: str
    state: str  # planning | running | success | failed | cancelled
    queries: int
    done: int  # rows processed, with an output or an error of their own
    errors: int  # of those, with an error
    tasks: TaskCounts
    submitted: str
    finished: str | None
    seconds: float
    reason: str = ""  # why it failed, or what it waits for
    note: str = ""  # a warning about how the input was read
    # When the finished job is forgotten with its results; None: when a user forgets it.
    kept_until: str | None = None
    is_request: bool = False  # it is a durable request
    dataset: DatasetInfo | None = None  # of a dataset job, whose `queries` is an estimate until it ends
    stored_bytes: int | None = None  # one copy of its uploaded input and its results; None: not known

    @property
    def id(self) -> str:
        """So that it can be passed wherever a Job can."""
        return self.job


class GetJob(msgspec.Struct, frozen=True):
    """Wait (long poll) until the job has changed since `seen`, at most `wait_s`."""

    job: str
    wait_s: float = 0.0
    seen: JobInfo | None = None
    end_only: bool = False  # wait for its end, not for any change


class ListJobs(msgspec.Struct, frozen=True):
    all: bool = False


class Jobs(msgspec.Struct, frozen=True):
    """The jobs in the order in which they were submitted. If there are more than JOBS_SHOWN
    (scheduler/handlers/jobs.py), only the newest, and `more`."""

    jobs: list[JobInfo]
    more: bool = False


class JobRequest(msgspec.Struct, frozen=True):
    job: str
    request: str = ""
    first: int = 0  # OUTPUTS only: begin with the task that holds this row
    columnar: bool = False  # OUTPUTS only: the caller reads both formats of models/results.py


class OutputInfo(msgspec.Struct, AsDataclass, frozen=True):
    """A task's part of the results. A failed task has no file: `error` is the result of each of its
    rows."""

    task: int
    first: int
    last: int
    name: str = ""
    size: int = 0
    error: str = ""
    errors: int = -1  # errors among the rows in the file; -1: it has no file


class Outputs(msgspec.Struct, frozen=True):
    """The tasks that have ended, in the order of the input."""

    job: JobInfo
    outputs: list[OutputInfo]
    # True: there are later tasks; ask again with the last one's `last` as `first`.
    more: bool = False
    options: bytes = b""  # the job's
    model_version: int = 0  # 0: the version that ran the job is no longer kept
    application: Pipeline | None = None  # then `job.model` is its name; versions that are not kept are 0


SUBMIT: Final = Method("job.submit", Submit, JobInfo, Role.USER, known_by="job")
SUBMIT_WITH_OPTIONS: Final = Method("job.submit-with-options", Submit, JobInfo, Role.USER, known_by="job")
"""The same call, under a name that release 0.8.0 uses."""
GET_JOB: Final = Method("job.get", GetJob, JobInfo, Role.READER)
JOBS: Final = Method("job.ls", ListJobs, Jobs, Role.READER)
CANCEL: Final = Method("job.cancel", JobRequest, JobInfo, Role.USER, known_by="request")
FORGET: Final = Method("job.forget", JobRequest, Empty, Role.USER, known_by="request")
OUTPUTS: Final = Method("job.outputs", JobRequest, Outputs, Role.READER)

# -- statistics ------------------------------------------------------------------------------------


class ModelRate(msgspec.Struct, AsDataclass, frozen=True):
    model: str
    rate: float  # queries/s over the last 10 s, or over `Rates.window_s`
    queries_done: int
    workers: int
    waiting: int  # rows not yet processed


class Turns(msgspec.Struct, AsDataclass, frozen=True):
    """Models with jobs that do not fit into a worker's memory together."""

    models: list[str]
    load_s: float  # the sum of their load times
    fair_window_s: float  # over which their rates are within 20 %: 60, or more if they are many or load slowly


class Rates(msgspec.Struct, AsDataclass, frozen=True):
    models: list[ModelRate]
    spread: float
    window_s: float = 10.0  # of `spread`, and of the rates that it compares: up to 60 while models take turns
    turns: Turns | None = None


class Times(msgspec.Struct, AsDataclass, frozen=True):
    """Processing time of a row, in seconds."""

    model: str
    count: int
    mean: float
    std: float
    median: float
    p90: float
    p95: float
    p99: float


class WorkerRow(msgspec.Struct, AsDataclass, frozen=True):
    node: str
    role: str
    models: list[str]
    task: str | None  # "JOB/TASK" running now
    since: str | None
    state: str = "active"
    paused: str = ""  # by whom, since when and until when; "" when the node gets work
    loaded: list[str] = []  # those of `models` that are loaded now; tasks load the others
    memory_used: int = 0  # bytes that the loaded models need
    memory: int = 0  # bytes that the node may use for models


class ListAssignments(msgspec.Struct, frozen=True):
    after: str = ""  # only nodes with greater names than this: for paging


class Assignments(msgspec.Struct, frozen=True):
    """The workers, sorted by name."""

    workers: list[WorkerRow]
    more: bool = False  # True: ask again, with the last worker's name as `after`


class Explain(msgspec.Struct, frozen=True):
    what: str


class Decision(msgspec.Struct, AsDataclass, frozen=True):
    time: str  # when the last of them was made
    about: str
    why: str
    times: int = 1  # how many decisions differed only in their numbers


class Explanation(msgspec.Struct, AsDataclass, frozen=True):
    what: str
    waits_for: str
    decisions: list[Decision]  # newest first
    restarts: int = 0  # a model's processes that crashed or were killed, since their nodes started
    attention: list[Attention] = []  # its open problems, as in the status


RATES: Final = Method("stats.rates", Empty, Rates, Role.READER)
TIMES: Final = Method("stats.times", ByModel, Times, Role.READER)
ASSIGNMENTS: Final = Method("stats.assignments", ListAssignments, Assignments, Role.READER)
EXPLAIN: Final = Method("stats.explain", Explain, Explanation, Role.READER)
