"""The hardware that the name of a Dockerfile, a stage, an image or a service stands for."""

from __future__ import annotations

import re
from enum import IntEnum
from typing import Final

_CPU: Final = re.compile(r"cpu|(no|non|without)[_-]?(gpu|cuda)")
_OTHER: Final = re.compile(
    r"gpu|cuda|nvidia|nvcr\.io|rocm|tensorrt|jetson|blackwell|vulkan|openvino|aarch64|windows"
    r"|(?<![a-z])(cu\d+|trt|amd(?!64)|intel|xpu|hpu|npu|tpu|mps|arm(v\d)?)(?![a-z])"
)


class Hardware(IntEnum):
    """A worker suits the lower ones better."""

    CPU = 0
    UNSTATED = 1
    OTHER = 2  # an accelerator, or a special platform


def hardware_in(*names: str) -> Hardware:
    text = " ".join(names).lower()
    if _CPU.search(text):
        return Hardware.CPU
    return Hardware.OTHER if _OTHER.search(text) else Hardware.UNSTATED
