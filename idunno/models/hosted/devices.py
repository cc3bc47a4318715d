"""What the processes of a cluster know about a GPU, and what a model needs or reserves of it."""

from __future__ import annotations

from typing import Annotated, Final, NamedTuple

import msgspec

VULKAN: Final = "vulkan"
CUDA: Final = "cuda"
KINDS: Final = ("onnx", "encoder")
"""The kinds of models that run on a GPU. The hub's image models are exported to ONNX."""
MEMORY_BASE: Final = 512 * 2**20
"""For the driver's context and intermediate values."""
RESERVATIONS_SINCE: Final = 10
"""The state machine version that records reservations (decision 107)."""
CARDS_MAX: Final = 64
"""For one replica; the largest machines have 16."""
WHOLE: Final = 1 << 60
"""In place of the bytes of a whole card: more than any has, whatever size its node reports."""
UNOPENED: Final = (
    "no process of the container has opened its GPU, so it may compute on the CPU: unless the app opens it later, "
    "use an image that is built with CUDA, and see `idunno logs` for why it finds no device"
)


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


class Slot(msgspec.Struct, frozen=True):
    """One replica of a version on a worker, which runs exactly one container for it."""

    number: int  # unique among the replicas of its deployment
    cards: tuple[str, ...]  # as in Device.id
    may_restart: bool = False  # it is its turn to stop, and start with new settings


class Cards(NamedTuple):
    """The GPUs of one container. This never leaves the node."""

    gpus: tuple[Gpu, ...] = ()
    is_shared: bool = False  # it has a share of each, so other containers may run on them


NO_CARDS: Final = Cards()


class CardHolder(msgspec.Struct, frozen=True):
    """A version that has reserved a card, or a share of it."""

    model: str
    version: int
    memory_bytes: int  # reserved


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


def missing_file(path: str) -> str:
    """The problem of a GPU without this device file, and its fix."""
    return f"{path} is missing: run `nvidia-modprobe -u -c 0`, or pass the file to the container"
