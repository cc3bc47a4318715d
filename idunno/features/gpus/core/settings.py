"""What a node's owner allows in node.toml, and which of the discovered GPUs that leaves."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.models.hosted.devices import CUDA, VULKAN, Gpu

GPUS_MAX: Final = 16


class Discovered(msgspec.Struct, frozen=True):
    gpus: tuple[Gpu, ...] = ()
    problems: tuple[str, ...] = ()  # each with what to do
    versions: dict[str, str] = {}  # of the system and the packages, for a report
    runs_onnx: bool = True  # False: it has no onnxruntime for them, so they are for containers
    has_hung: bool = False  # the process that has asked the driver could not be killed

    @property
    def usable(self) -> tuple[Gpu, ...]:
        return tuple(gpu for gpu in self.gpus if not gpu.problem)[:GPUS_MAX]

    @property
    def all_problems(self) -> list[str]:
        return [*self.problems, *(f"{gpu.device.name}: {gpu.problem}" for gpu in self.gpus if gpu.problem)]

    def updated(self, later: Discovered) -> Discovered:
        """A later discovery, with the GPUs that are usable in this one."""
        kept = {gpu.device.id for gpu in self.usable}
        base = later if later.gpus or not kept else replace(self, problems=later.problems, has_hung=later.has_hung)
        return replace(base, gpus=(*self.usable, *(gpu for gpu in base.gpus if gpu.device.id not in kept)))


class GpuSettings(NamedTuple):
    backend: str
    ids: Sequence[str] = ()  # empty: all
    memory_bytes: int = 0
    allows_software: bool = False
    packages: str = ""


def parse_settings(gpus: str, memory_bytes: int, *, allows_software: bool, packages: str) -> GpuSettings:
    """Raises InvalidArgument."""
    ids = [entry.strip() for entry in gpus.split(",")]
    backend = ids[0].partition(":")[0]
    ids = [] if ids == [backend] else ids
    if backend not in (VULKAN, CUDA) or not all(re.fullmatch(rf"{backend}:[\w-]+", entry) for entry in ids):
        raise InvalidArgument(
            f'gpus={gpus[:80]!r} in node.toml must be "{VULKAN}", "{CUDA}", or ids of one of them, as `idunno doctor` '
            "then shows them"
        )
    if backend == VULKAN and not memory_bytes:
        raise InvalidArgument(
            'with Vulkan, node.toml must state what models may use of a GPU, as in gpu_memory = "8 GB"'
        )
    return GpuSettings(backend, ids, memory_bytes, allows_software, packages if backend == CUDA else "")


def allowed(found: Discovered, settings: GpuSettings) -> Discovered:
    """The GPUs that the settings name, each with its budget."""
    ids = [gpu.device.id for gpu in found.gpus]
    missing = [
        f"{name} was not found, only {', '.join(ids)}: correct gpus in node.toml"
        for name in settings.ids
        if ids and name not in ids
    ]
    gpus = [gpu for gpu in found.gpus if not settings.ids or gpu.device.id in settings.ids]
    if not settings.ids:  # Mesa installs its software device beside the real ones
        gpus = [gpu for gpu in gpus if not gpu.device.is_software] or gpus
    return replace(found, gpus=tuple(_limited(gpu, settings) for gpu in gpus), problems=(*found.problems, *missing))


def _limited(gpu: Gpu, settings: GpuSettings) -> Gpu:
    budget = min(filter(None, (settings.memory_bytes, gpu.device.memory_bytes)), default=0)
    problem = "" if budget else "its driver does not report its memory: set gpu_memory in node.toml"
    if gpu.device.is_software and not settings.allows_software:
        problem = (
            "it is a software device, which computes on the CPU: install the GPU's Vulkan driver and let the node's "
            "user open /dev/dri, or set gpu_software = true in node.toml for a trial"
        )
    device = replace(gpu.device, memory_bytes=budget)
    return replace(gpu, device=device, packages=settings.packages, problem=gpu.problem or problem)
