"""The client RPCs about GPUs. They are stable: fields may be added, but not removed or changed."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.features.doctor.api import Findings
from idunno.models.hosted.devices import DeviceUse
from idunno.wire.calls import Method, Role

TRIAL_S: Final = 60.0
"""For the tiny model on one GPU. A first start of CUDA reads a gigabyte of libraries."""
CONTAINER_TRIAL_S: Final = 60.0
"""For the driver's start in a container. All cards of a machine are tried at once."""
CHECK_S: Final = TRIAL_S + CONTAINER_TRIAL_S + 45.0
"""For a node's check, with the start and the end of its processes."""


class CheckGpus(msgspec.Struct, frozen=True):
    wait_s: float = CHECK_S  # a client does not repeat the request before that


class AskDevices(msgspec.Struct, frozen=True):
    model: str
    version: int


class Devices(msgspec.Struct, frozen=True):
    by_worker: dict[str, DeviceUse] = {}
    unopened_on: list[str] = []  # the workers on which a container has yet to open its GPUs


CHECK_GPUS: Final = Method("gpus.check", CheckGpus, Findings, Role.ADMIN, provisional=True)
MODEL_DEVICES: Final = Method("model.devices", AskDevices, Devices, Role.READER, provisional=True)
