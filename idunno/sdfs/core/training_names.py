# The names of a training's files in the store. Its inputs and the model that it produces are stored
# among the files of its model.
from __future__ import annotations

from typing import Final

from idunno.coordinator.state_machine.schema.names import SYSTEM, model_directory, model_of

TRAININGS: Final = f"{SYSTEM}trainings/"
CONVERSIONS: Final = f"{SYSTEM}conversions/"
"""Apart from trainings, because a node of an older release would run one as a training."""


def records_folder(training: str) -> str:
    """Takes an id, or its prefix."""
    return CONVERSIONS if training.startswith("convert-") else TRAININGS


def record_name(training: str) -> str:
    return f"{records_folder(training)}{training}.json"


def printed_name(training: str) -> str:
    return f"{records_folder(training)}{training}.printed"


def given_folder(model: str, training: str) -> str:
    return f"{model_directory(model)}{training}/"


def made_folder(model: str, training: str, attempt: int) -> str:
    return f"{model_directory(model)}{training}.{attempt}/"


def record_of(name: str) -> str:
    """The record of the training that would hold this file; "" if none can. A conversion holds
    none, because its deploy follows at once."""
    return f"{TRAININGS}{name.split('/')[3].partition('.')[0]}.json" if model_of(name) is not None else ""
