"""The steps by which a model or a container gets onto a GPU. Each failure names one."""

from __future__ import annotations

import re
from enum import StrEnum
from typing import Final

import msgspec


class Step(StrEnum):
    DISCOVERY = "discovery"
    SANDBOX = "sandbox"
    DEVICE_FILES = "device files"
    DRIVER = "driver"
    PROVIDER = "provider"
    SESSION = "session"
    COMPARISON = "comparison"
    CDI_FILE = "CDI file"
    CONTAINER = "container"
    LIBRARY = "library"

    @property
    def label(self) -> str:
        return f'GPU step "{self}"'


OF_ONNX: Final = (
    Step.DISCOVERY, Step.SANDBOX, Step.DEVICE_FILES, Step.DRIVER, Step.PROVIDER, Step.SESSION, Step.COMPARISON,
)  # fmt: skip
OF_CONTAINERS: Final = (Step.DISCOVERY, Step.CDI_FILE, Step.CONTAINER, Step.LIBRARY, Step.DRIVER)


class ContainerTrial(msgspec.Struct, frozen=True):
    """How far the trial of a card in a container has come."""

    step: Step = Step.CDI_FILE
    error: str = ""
    facts: dict[str, str] = {}  # for the report


def step_in(error: str) -> Step | None:
    """The last step that an error names. That of a crash or a timeout has the process's last lines,
    and the process prints the label of each step that it begins."""
    labels = {step.label: step for step in Step}
    named = re.findall("|".join(labels), error)
    return labels[named[-1]] if named else None
