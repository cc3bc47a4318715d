# The client RPCs for applications, rollouts and model settings. They are stable: fields may be
# added, but none is removed or changed.
from __future__ import annotations

from typing import Any, Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.jobs.pipeline import Pipeline
from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.needs import ANY_NODE, Needs
from idunno.scheduler.api.calls import ByModel, FileVersion, ModelInfo
from idunno.wire.calls import Empty, Method, Role


class Variant(msgspec.Struct, AsDataclass, frozen=True):
    """A model that a stage may call."""

    model: str
    version: int = 0
    """0: the serving version."""
    weight: int = 1
    """Its share of the requests, relative to the weights of the other variants."""
    shadow: bool = False
    """It is called after the response is sent, and its output is only compared with that."""
    when: str = ""
    """In a `choose` stage: the previous output that selects it. "": any other output."""

    def __str__(self) -> str:
        return f"{self.model}@{self.version}" if self.version else self.model


class Stage(msgspec.Struct, AsDataclass, frozen=True):
    """A step of an application."""

    variants: list[Variant]
    mode: str = "split"
    """split: one variant is picked by weight. join: all run, and their outputs for a row become one
    object. choose: the previous stage's output selects the variant that gets that stage's input.
    vote: all run, and the class with the most weight wins. mean: all run, and their numbers or
    probabilities are averaged."""
    output: str = ""
    """The part of each output that is passed on, such as "label". "": all of it."""
    weights: list[float] = []
    """Of a vote or a mean, one for each variant. Empty: they count equally."""


class Application(msgspec.Struct, AsDataclass, frozen=True):
    """A pipeline that is called like a model. Each stage's output is the next stage's input."""

    name: str
    stages: list[Stage] = []
    labels: dict[str, str] = {}
    input_type: str = ""
    """bytes | integers | floats | doubles | strings: other requests are refused. "": any."""
    latency_ms: float = 0.0
    """The latency SLO. After this time, the default or an error is returned. 0: no limit."""
    default: Any = None
    """The output for each row if the models are late or down: a JSON value. None: an error."""
    cache_s: int = 0
    """For this many seconds, an identical request gets the cached response."""
    durable: bool = False
    """Requests survive the loss of nodes, once they are acknowledged."""
    # The cluster fills in what follows.
    owner: str = ""
    trial: bool = False
    """True if it represents the canary or shadow of the model with this name."""
    reason: str = ""
    """Which of its models cannot serve, and why."""
    awaited: list[str] = []
    """Its models that were undeployed. It does not call a stranger's model of that name."""
    tracked: bool = False
    """Its own predictions are kept, as `track` has asked."""

    def variants(self) -> list[Variant]:
        """The variants of all stages."""
        return [variant for stage in self.stages for variant in stage.variants]


class VariantStats(msgspec.Struct, AsDataclass):
    """The statistics of a variant. It counts requests, but compares rows."""

    stage: int
    model: str
    version: int
    shadow: bool = False
    answered: int = 0
    failed: int = 0
    seconds: float = 0.0
    """The total latency of its successful requests."""
    compared: int = 0
    """Rows for which another version has produced an output too."""
    different: int = 0
    """Compared rows with a different label, string, integer or shape."""
    deviating: int = 0
    """Other compared rows, with a float that differs by more than a thousandth."""
    skipped: int = 0
    """Requests that skipped it, because it was not ready or was a shadow that lagged far behind."""


class ApplicationStats(msgspec.Struct, AsDataclass):
    """The request statistics since the nodes' gateways started."""

    answered: int = 0
    defaults: int = 0
    """Successful requests that got the default."""
    failed: int = 0
    variants: list[VariantStats] = []
    unreachable: list[str] = []
    """Nodes whose statistics are missing."""


def trial_of(model: str, version: int, percent: int) -> Application:
    """A canary or shadow as an application. `percent` is 0 for a shadow."""
    tried = Variant(model, version, percent) if percent else Variant(model, version, shadow=True)
    return Application(model, [Stage([Variant(model, 0, 100 - percent), tried])], trial=True)


class PutApplication(msgspec.Struct, frozen=True):
    application: Application
    request: str
    only_new: bool = False
    # Whether it may name models that are not deployed yet. Otherwise it accepts the deployed ones,
    # also those that it awaits.
    missing_models: bool = False


class Changed(msgspec.Struct, frozen=True):
    changed: bool


class ByApplication(msgspec.Struct, frozen=True):
    name: str
    trial: bool = False


class DeleteApplication(msgspec.Struct, frozen=True):
    name: str
    request: str


class ListApplications(msgspec.Struct, frozen=True):
    skip: int = 0  # for paging
    name: str = ""  # only those of this name
    model: str = ""  # only the applications that name this model


class Applications(msgspec.Struct, frozen=True):
    """Sorted by name. An application comes before the rollout of a model with its name."""

    applications: list[Application]
    more: bool = False
    asker: str = ""  # the name under which the caller owns things


class PromoteVersion(msgspec.Struct, frozen=True):
    model: str
    percent: int
    request: str


class ByVersion(msgspec.Struct, frozen=True):
    model: str
    version: int = 0  # 0: the one that serves


class ModelSettings(msgspec.Struct, AsDataclass, frozen=True):
    """What a version was deployed with, or was given since."""

    model: str
    version: int
    workers: int = 0
    batch_size: int = 0
    weight: float = 1.0
    workers_min: int = 0
    workers_max: int = 0
    workers_ready: int = 0
    """The cluster fills this in."""


class Deployed(msgspec.Struct, frozen=True):
    """A version in a model's history, as in the state machine's PastDeploy."""

    version: int
    fingerprint: str
    followed: str = ""
    rejected: str = ""


class DeployHistory(msgspec.Struct, frozen=True):
    deploys: list[Deployed] = []  # ascending
    serving: int = 0  # 0: no version has served, or it has failed
    coming: int = 0  # the new version that is loading or in a rollout


class StoredModel(msgspec.Struct, frozen=True):
    settings: ModelSettings
    owner: str
    files: list[FileVersion]
    blocks: list[list[tuple[str, int]]]  # of each file: their names, which are hashes, and sizes
    # Of the whole model.
    versions: list[int] = []  # all that are kept, ascending
    with_reference: list[int] = []  # those that have a reference table for drift
    is_tracked: bool = False
    has_description: bool = False
    unloaded_by: str = ""
    changes_owner: bool = False  # the caller may deploy a version, and would become the owner
    # Of the version.
    runtime: str = ""
    other_authors: list[str] | None = None  # the users but the caller who have deployed it or stored a file of it
    history: DeployHistory = DeployHistory()  # of the whole model
    awaits_example: bool = False  # it has not passed the check on its example
    # Release 0.8.0 expects `container` apart from the other needs.
    labels_and_device: Needs = msgspec.field(default=ANY_NODE, name="needs")
    access: Access = NO_ACCESS
    replication: str = ""
    # Such as an image's. They are not in `files`, because the names of their blocks are secret too.
    private_files: list[FileVersion] = []
    fetched_blocks: dict[str, list[tuple[str, int]]] = {}  # by path, of the fetched files that the caller may read
    container: str = ""  # as in Needs
    has_weaker_author: bool = False  # it is from someone who could not deploy it as the caller can
    has_failed_to_start: bool = False  # it has failed, and never served
    linked_from: list[str] = []  # the names with an open link to the model
    own_settings: ModelConfig | None = None  # the `settings` of its ModelRecord
    ceded: tuple[str, ...] = ()  # as there
    before: int = 0  # as there

    @property
    def needs(self) -> Needs:
        return msgspec.structs.replace(self.labels_and_device, container=self.container)


class Removal(msgspec.Struct, AsDataclass, frozen=True):
    """What an undeploy deletes, and what stops working."""

    model: str
    versions: list[int]  # empty if the name has only settings
    also_deleted: list[str]  # accuracy | drift references | description | settings | volume
    applications: list[str]  # those that call the model
    streams: list[str]  # those that call it, or one of these applications
    schedules: list[str] = []  # those that run it; only admins see other users'
    links: list[str] = []  # the deployments that have a link to it
    files: list[str] = []  # a few of those that it has written outside a volume


class ConfigureModel(msgspec.Struct, frozen=True):
    settings: ModelSettings
    request: str


SET_APPLICATION: Final = Method("application.set", PutApplication, Changed, Role.USER, known_by="request")
REMOVE_APPLICATION: Final = Method("application.rm", DeleteApplication, Empty, Role.USER, known_by="request")
APPLICATIONS: Final = Method("application.ls", ListApplications, Applications, Role.READER)
APPLICATION_STATS: Final = Method("application.figures", ByApplication, ApplicationStats, Role.READER)
PROMOTE: Final = Method("model.promote", PromoteVersion, ModelInfo, Role.USER, known_by="request")
STORED_MODEL: Final = Method("model.stored", ByVersion, StoredModel, Role.READER)
CHECK_UNDEPLOY: Final = Method("model.check-undeploy", ByModel, Empty, Role.USER)
"""Raises what an undeploy would raise now."""
CONFIGURE: Final = Method("model.configure", ConfigureModel, Changed, Role.USER, known_by="request")
SPREAD_NEWS: Final = Method("routes.spread", Empty, Empty, Role.USER, provisional=True)
"""It returns when every node's gateway has seen all changes that were acknowledged before."""
HEAR_S: Final = 2.0
"""How long SPREAD_NEWS waits for a node. A dead one is detected after about this time."""


class GetPipeline(msgspec.Struct, frozen=True):
    name: str


class FoundPipeline(msgspec.Struct, frozen=True):
    pipeline: Pipeline | None  # None: a job takes the name for that of a model


GET_PIPELINE: Final = Method("job.pipeline", GetPipeline, FoundPipeline, Role.READER)
