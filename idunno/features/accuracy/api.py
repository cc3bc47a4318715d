# The client RPCs for a model's accuracy (docs/reference/drift-and-accuracy.md). They are stable:
# fields may be added, but not removed or changed. All are for the model's owner and for admins.
from __future__ import annotations

import math
from typing import Any, Final

import msgspec
from msgspec.structs import asdict

from idunno.base.structs import AsDataclass
from idunno.features.dashboard.api import Metrics
from idunno.wire.calls import Empty, Method, Role

CLASSIFICATION: Final = "classification"
REGRESSION: Final = "regression"
DAYS: Final = 30
DAYS_MAX: Final = 400
MEGABYTES: Final = 256
MEGABYTES_MAX: Final = 2_000
"""That makes 4,000 segments, whose names fit into one response."""
SCORES_MAX: Final = 32_768
"""In one call, whose header may have a megabyte."""


class Tracking(msgspec.Struct, AsDataclass, frozen=True):
    """How a model's predictions are kept, and compared with labels."""

    task: str  # classification | regression
    days: int = DAYS  # predictions are kept for the rest of their day, and this many more
    megabytes: int = MEGABYTES  # beyond this, the oldest expire early
    output_name: str = ""  # the one that is compared, if the model has several
    threshold: float | None = None  # a score from here on is class 1, and a lower one class 0


class AccuracyDay(msgspec.Struct, AsDataclass, frozen=True):
    """The labelled rows that one version predicted on one day. A wrong or missing class is an error
    of 1."""

    day: str  # in UTC
    version: int  # 0 for an application
    rows: int
    correct: int  # rows with an error of 0
    absolute_error: float  # the sum over the rows
    squared_error: float  # the sum over the rows
    unanswered: int = 0  # more labelled rows of a regression, which have no prediction and so no error

    @property
    def accuracy(self) -> float:
        return self.correct / (self.rows + self.unanswered)

    @property
    def mae(self) -> float:
        return self.absolute_error / self.rows if self.rows else math.nan

    @property
    def rmse(self) -> float:
        return math.sqrt(self.squared_error / self.rows) if self.rows else math.nan


class Accuracy(msgspec.Struct, AsDataclass, frozen=True):
    """A model's accuracy or error, by version and day."""

    model: str
    task: str = ""  # classification | regression; "": the model is not tracked
    days: list[AccuracyDay] = []  # the newest first; requests, shadow requests and jobs together
    online: list[AccuracyDay] = []  # the same without jobs, and during a rollout only since its deploy
    tracking: Tracking | None = None
    stored_bytes: int = 0  # of predictions and their errors

    def document(self) -> dict[str, Any]:
        """As JSON has it: each day also has its `accuracy`, or its `mae` and `rmse`."""
        names = ("mae", "rmse") if self.task == REGRESSION else ("accuracy",)
        return asdict(self) | {
            field: [asdict(day) | {name: getattr(day, name) for name in names} for day in days]
            for field, days in (("days", self.days), ("online", self.online))
        }


class Feedback(msgspec.Struct, AsDataclass, frozen=True):
    """What became of the rows of a table of labels. Each is in one of the five counts."""

    model: str
    matched: int  # compared with their predictions, and stored
    unknown: int  # their ids or keys are unknown, or have expired
    empty: int  # without a label
    repeated: int  # a later row has the same id or key, and replaces them
    unanswered: int  # the model failed on their rows, or returned no value; that counts against it
    unknown_ids: list[str]  # the first few
    job: str = ""  # the job whose rows were labelled
    note: str = ""


class GetAccuracy(msgspec.Struct, frozen=True):
    model: str
    all_days: bool = False  # without it, a node of 0.8.0 leaves out days with only unanswered rows


class Track(msgspec.Struct, frozen=True):
    model: str
    tracking: Tracking | None  # None: stop, and delete everything


class ListSegments(msgspec.Struct, frozen=True):
    model: str
    flush: bool = False  # all nodes first store the predictions that they hold


class Segments(msgspec.Struct, frozen=True):
    tracking: Tracking
    names: list[str]  # core/segments.py
    unreachable: list[str] = []  # nodes that could not flush
    is_application: bool = False
    deciders: list[tuple[str, int]] = []  # of an application: the versions whose classes it returns
    is_blind: bool = False  # the labels come from a limited key, which may learn nothing of the outputs


class GetSegment(msgspec.Struct, frozen=True):
    model: str
    name: str


class Score(msgspec.Struct, frozen=True):
    """The errors of some rows of one segment, or of one job."""

    model: str
    errors: dict[int, dict[int, float]]  # by version, and by `row_key` or the row's number in the job
    segment: str = ""
    job: str = ""
    unanswered: dict[int, list[int]] = {}  # by version: the rows of a regression that have no error


class Scored(msgspec.Struct, frozen=True):
    expired: bool


ACCURACY: Final = Method("model.accuracy", GetAccuracy, Accuracy, Role.READER)
"""Any node answers, and nodes may call it."""
TRACK: Final = Method("accuracy.track", Track, Empty, Role.USER, known_by="model")
SEGMENTS: Final = Method("accuracy.segments", ListSegments, Segments, Role.READER)
SEGMENT: Final = Method("accuracy.segment", GetSegment, Empty, Role.READER)
"""The response stream has its content, which is empty if it has expired."""
SCORE: Final = Method("accuracy.score", Score, Scored, Role.USER, known_by="model")
ACCURACY_METRICS: Final = Method("accuracy.metrics", Empty, Metrics, Role.READER)
"""Of the models whose accuracy the caller may see."""
