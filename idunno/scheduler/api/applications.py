# The calls of clients about applications, trials, and the
# settings of models. They are promised: fields may be added, and none goes or changes.
from __future__ import annotations

from typing import Any, Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.scheduler.api.calls import FileVersion, ModelInfo
from idunno.wire.calls import Empty, Method, Role


class Variant(msgspec.Struct, AsDataclass, frozen=True):
    """A model that a stage may ask."""

    model: str
    version: int = 0
    """0: the one that serves."""
    weight: int = 1
    """Its share of the requests, against the weights of the others."""
    shadow: bool = False
    """It is asked after the answer has left, and only compared with that."""
    when: str = ""
    """In a stage that is chosen: the answer that chooses it. "": all other answers."""

    def __str__(self) -> str:
        return f"{self.model}@{self.version}" if self.version else self.model


class Stage(msgspec.Struct, AsDataclass, frozen=True):
    """A step of an application."""

    variants: list[Variant]
    mode: str = "split"
    """split: one variant answers, by the weights. join: all do, and the answers to a row become one
    object. choose: the answer of the stage before says which variant gets that stage's input."""
    output: str = ""
    """The part of each answer that goes on, such as "label". "": all of it."""


class Application(msgspec.Struct, AsDataclass, frozen=True):
    """A name that is asked like a model. The answer of each stage is the input of the next."""

    name: str
    stages: list[Stage] = []
    labels: dict[str, str] = {}
    input_type: str = ""
    """bytes | integers | floats | doubles | strings: other requests are refused. "": any."""
    latency_ms: float = 0.0
    """After this time the default is answered, or an error. 0: there is no bound."""
    default: Any = None
    """The answer to each row if the models are late or away: a JSON value. None: an error."""
    cache_s: int = 0
    """For so long an equal request gets the same answer."""
    durable: bool = False
    """Requests survive the loss of nodes, once they are acknowledged."""
    # The cluster fills in what follows.
    owner: str = ""
    trial: bool = False
    """It stands for the canary or shadow of the model with this name."""
    reason: str = ""
    """Which of its models do not answer, and why."""

    def variants(self) -> list[Variant]:
        """Of all stages."""
        return [variant for stage in self.stages for variant in stage.variants]


class VariantStats(msgspec.Struct, AsDataclass):
    """What a variant came to. It counts requests, but compares rows."""

    stage: int
    model: str
    version: int
    shadow: bool = False
    answered: int = 0
    failed: int = 0
    seconds: float = 0.0
    """For all that it answered."""
    compared: int = 0
    """Rows that another version has answered, too."""
    different: int = 0
    """Of these, with another label, text, whole number or shape."""
    deviating: int = 0
    """Of the others, with a float that is off by more than a thousandth."""
    skipped: int = 0
    """Requests that have passed it by, because it was not ready, or as a shadow far behind."""


class ApplicationStats(msgspec.Struct, AsDataclass):
    """What the requests came to, since the gateways of the nodes began."""

    answered: int = 0
    defaults: int = 0
    """Of those that were answered."""
    failed: int = 0
    variants: list[VariantStats] = []
    unreachable: list[str] = []
    """Nodes whose figures are missing."""


def trial_of(model: str, version: int, percent: int) -> Application:
    """A trial as an application. `percent` is 0 for a shadow."""
    tried = Variant(model, version, percent) if percent else Variant(model, version, shadow=True)
    return Application(model, [Stage([Variant(model, 0, 100 - percent), tried])], trial=True)


class PutApplication(msgspec.Struct, frozen=True):
    application: Application
    request: str
    only_new: bool = False
    missing_models: bool = False  # whether it may name models that are not deployed yet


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


class Applications(msgspec.Struct, frozen=True):
    """Sorted by name. An application comes before the trial of a model with its name."""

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


class StoredModel(msgspec.Struct, frozen=True):
    settings: ModelSettings
    owner: str
    files: list[FileVersion]
    blocks: list[list[tuple[str, int]]]  # of each file: their names, which are hashes, and sizes


class ConfigureModel(msgspec.Struct, frozen=True):
    settings: ModelSettings
    request: str


SET_APPLICATION: Final = Method("application.set", PutApplication, Changed, Role.USER, known_by="request")
REMOVE_APPLICATION: Final = Method("application.rm", DeleteApplication, Empty, Role.USER, known_by="request")
APPLICATIONS: Final = Method("application.ls", ListApplications, Applications, Role.READER)
APPLICATION_FIGURES: Final = Method("application.figures", ByApplication, ApplicationStats, Role.READER)
PROMOTE: Final = Method("model.promote", PromoteVersion, ModelInfo, Role.USER, known_by="request")
STORED_MODEL: Final = Method("model.stored", ByVersion, StoredModel, Role.READER)
CONFIGURE: Final = Method("model.configure", ConfigureModel, Changed, Role.USER, known_by="request")
SPREAD_NEWS: Final = Method("routes.spread", Empty, Empty, Role.USER, provisional=True)
"""It is answered when every node's gateway knows all that was acknowledged before."""
HEAR_S: Final = 2.0
"""So long SPREAD_NEWS waits for a node. A dead one is known to be dead after about this time."""
