"""What the processes of a cluster know about a GPU, and how much of its memory a model needs."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

VULKAN: Final = "vulkan"
CUDA: Final = "cuda"
KINDS: Final = ("onnx", "encoder")
"""The kinds of models that run on a GPU. The hub's image models are exported to ONNX."""
MEMORY_BASE: Final = 512 * 2**20
"""For the driver's context and intermediate values."""


class Device(msgspec.Struct, frozen=True):
    """A GPU as its node reports it to the cluster."""

    id: str  # BACKEND:UUID; unique on its node
    name: str  # as the driver gives it
    backend: str
    memory_bytes: int  # that models may use together
    is_software: bool = False


class Gpu(msgspec.Struct, frozen=True):
    """A device, and what a sandboxed process needs to use it. This never leaves the node."""

    device: Device
    driver: str = ""  # its name and version
    files: tuple[str, ...] = ()  # device files
    is_nvidia: bool = False  # they are those of NVIDIA's own kernel driver
    read: tuple[str, ...] = ()
    variables: dict[str, str] = {}
    packages: str = ""  # a folder whose onnxruntime replaces the node's
    problem: str = ""  # why models cannot use it, and what to do


class DeviceUse(msgspec.Struct, frozen=True):
    """What a model's process found when it loaded the model."""

    id: str
    name: Annotated[str, msgspec.Meta(max_length=256)]
    operators_on_device: int
    operators: int
    difference: float  # from the CPU's outputs, as a fraction of their largest value
    is_software: bool = False
    memory_bytes: int = 0  # from the process: as measured, or 0; from its worker: what it counts as
    left_to_cpu: Annotated[str, msgspec.Meta(max_length=500)] = ""  # as in "6 Shape, 1 Cast"
    unchecked_lookups: int = 0  # in which an index outside its table causes no error


def estimate_gpu_memory(file_bytes: int) -> int:
    """The bytes that a model will need on its device, by the size of its files."""
    return file_bytes * 12 // 10 + MEMORY_BASE


def why_not_on_gpu(kind: str) -> str:
    """The refusal of a model of this kind; "" if it can run on a GPU."""
    if kind in KINDS:
        return ""
    return (
        f"a model of the kind {kind} cannot run on a GPU, only ONNX models and the hub's encoders and image models: "
        "deploy it with `--device cpu`, export it to ONNX, or register a server of your own (`idunno docs openai-api`)"
    )
