# The names of a training's files in the store. Its inputs and the model that it produces are stored
# among the files of its model.
from __future__ import annotations

from typing import Final

from idunno.coordinator.state_machine.schema.names import SYSTEM, model_directory, model_of

TRAININGS: Final = f"{SYSTEM}trainings/"


def record_name(training: str) -> str:
    return f"{TRAININGS}{training}.json"


def printed_name(training: str) -> str:
    return f"{TRAININGS}{training}.printed"


def given_folder(model: str, training: str) -> str:
    return f"{model_directory(model)}{training}/"


def made_folder(model: str, training: str, attempt: int) -> str:
    return f"{model_directory(model)}{training}.{attempt}/"


def record_of(name: str) -> str:
    """The record of the training that would hold this file; "" if none can."""
    return record_name(name.split("/")[3].partition(".")[0]) if model_of(name) is not None else ""
