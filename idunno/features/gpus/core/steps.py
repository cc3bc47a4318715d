"""The steps by which a model gets onto a GPU. Each failure names one."""

from __future__ import annotations

import re
from enum import StrEnum


class Step(StrEnum):
    DISCOVERY = "discovery"
    SANDBOX = "sandbox"
    DEVICE_FILES = "device files"
    DRIVER = "driver"
    PROVIDER = "provider"
    SESSION = "session"
    COMPARISON = "comparison"

    @property
    def label(self) -> str:
        return f'GPU step "{self}"'


def step_in(error: str) -> Step | None:
    """The last step that an error names. That of a crash or a timeout has the process's last lines,
    and the process prints the label of each step that it begins."""
    labels = {step.label: step for step in Step}
    named = re.findall("|".join(labels), error)
    return labels[named[-1]] if named else None
