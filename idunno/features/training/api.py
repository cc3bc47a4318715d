# The client RPCs for trainings. They are stable: fields may only be added.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.structs import AsDataclass
from idunno.scheduler.api.calls import FileVersion
from idunno.wire.calls import Method, Role

PREFIX: Final = "train-"
"""The id of a training is this and 32 hex digits."""
CONVERSION: Final = "convert-"
"""The same for a conversion, which keeps the files that it makes and deploys nothing."""
ENDED: Final = ("success", "failed", "cancelled")
FILES_MAX: Final = 1_000
CONVERSION_S: Final = 3_600.0
"""The time limit of a conversion. The export of a model of 1.6 GB takes minutes on one core."""


class Train(msgspec.Struct, frozen=True):
    training: str
    model: str
    script: str  # the path of one of the files; for a conversion "module:function"
    files: list[FileVersion]
    limit_s: float = 0.0  # 0: none
    keep_owner: bool = False  # as in DeployModel
    yes: bool = False  # its version takes over even if it breaks callers


class TrainingInfo(msgspec.Struct, AsDataclass, frozen=True):
    training: str
    model: str
    owner: str
    state: str  # waiting | running | deploying | success | failed | cancelled
    submitted: str
    finished: str | None = None
    node: str = ""  # the name of its last worker
    attempt: int = 0  # how often a worker has started it
    version: int = 0  # of the model that it has deployed
    reason: str = ""  # why it failed, or what it waits for


class Printed(msgspec.Struct, frozen=True):
    """A part of what an attempt has printed."""

    attempt: int = 0
    offset: int = 0
    text: bytes = b""
    reason: str = ""  # why it is slow at the moment


class GetTraining(msgspec.Struct, frozen=True):
    """With `wait_s`: wait until it has printed more than `offset` bytes, or has changed."""

    training: str
    attempt: int = 0
    offset: int = -1  # -1: no output is wanted
    wait_s: float = 0.0


class TrainingResponse(msgspec.Struct, frozen=True):
    info: TrainingInfo
    printed: Printed = Printed()
    made: list[FileVersion] = []  # by a conversion that has succeeded


class CancelTraining(msgspec.Struct, frozen=True):
    training: str


class ListTrainings(msgspec.Struct, frozen=True):
    own: bool = False  # list only the caller's, even for an admin or reader


class Trainings(msgspec.Struct, frozen=True):
    trainings: list[TrainingInfo]


TRAIN: Final = Method("training.submit", Train, TrainingInfo, Role.USER, known_by="training")
CONVERT: Final = Method("training.convert", Train, TrainingInfo, Role.USER, known_by="training")
GET_TRAINING: Final = Method("training.get", GetTraining, TrainingResponse, Role.READER)
TRAININGS: Final = Method("training.ls", ListTrainings, Trainings, Role.READER)
CANCEL_TRAINING: Final = Method("training.cancel", CancelTraining, TrainingInfo, Role.USER, known_by="training")
