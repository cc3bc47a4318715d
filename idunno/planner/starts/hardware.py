"""The hardware that the name of a Dockerfile, a stage, an image or a service stands for."""

from __future__ import annotations

import re
from enum import Enum
from typing import Final

CARD_VARIABLES: Final = ("CUDA_VISIBLE_DEVICES", "NVIDIA_VISIBLE_DEVICES", "NVIDIA_DRIVER_CAPABILITIES")
"""They choose among the cards of the owner's machine. A container has only its own."""
_CPU: Final = re.compile(r"cpu|(no|non|without)[_-]?(gpu|cuda)")
_NVIDIA: Final = re.compile(r"gpu|cuda|nvidia|nvcr\.io|tensorrt|blackwell|(?<![a-z])(cu\d+|trt)(?![a-z])")
_OTHER: Final = re.compile(
    r"rocm|jetson|vulkan|openvino|aarch64|windows|(?<![a-z])(amd(?!64)|intel|xpu|hpu|npu|tpu|mps|arm(v\d)?)(?![a-z])"
)


class Hardware(Enum):
    """The hardware that a build is for. `gpus`: the cards that the planned container gets."""

    CPU = "cpu"
    UNSTATED = "unstated"
    NVIDIA = "nvidia"
    OTHER = "other"  # another accelerator, or a special platform

    @classmethod
    def of(cls, gpus: int) -> Hardware:
        return cls.NVIDIA if gpus else cls.CPU

    def suits(self, gpus: int) -> bool:
        return self in (self.of(gpus), Hardware.UNSTATED)

    def rank(self, gpus: int) -> int:
        """The lowest is the best. A build for CPUs at least runs beside a GPU."""
        order = (self.of(gpus), Hardware.UNSTATED, Hardware.CPU)
        return order.index(self) if self in order else len(order)


def has_only_cpu_torch(text: str) -> bool:
    """Whether this text names PyTorch's CPU build or its index, and none for CUDA."""
    return bool(re.search(r"(\+|/whl/)cpu\b", text)) and not re.search(r"(\+|/whl/)cu\d", text)


def is_switched_on(value: str) -> bool:
    """Whether a build argument's value is a yes, so that its name says what is built."""
    return value.lower() in ("1", "true", "on")


def hardware_of_argument(name: str, value: str) -> Hardware:
    """Of a build argument, as in DEVICE=cuda or USE_CUDA=1."""
    return hardware_in(name if is_switched_on(value) else value)


def hardware_in(*names: str) -> Hardware:
    text = " ".join(names).lower()
    patterns = {Hardware.CPU: _CPU, Hardware.OTHER: _OTHER, Hardware.NVIDIA: _NVIDIA}
    return next((hardware for hardware, pattern in patterns.items() if pattern.search(text)), Hardware.UNSTATED)
