"""The back end for CUDA. NVML may support no reading of a card, not even its memory."""

from __future__ import annotations

import ctypes
import os
import sys
from collections.abc import Callable
from importlib.util import find_spec
from typing import Any, Final

from idunno.base.errors import ModelFailed
from idunno.base.installing.python import extra_command, python_command
from idunno.features.gpus.core.readings import Reading
from idunno.features.gpus.runner import libcuda
from idunno.models.hosted.devices import CUDA, Device, Gpu

PROVIDER: Final = "CUDAExecutionProvider"
FALLBACK_ADVICE: Final = (
    f"run `{python_command('-m', 'pip', 'install', '--target', 'DIR', 'onnxruntime-gpu[cuda,cudnn]')}` "
    'in a version that the driver supports, and set cuda_packages = "DIR" in node.toml'
)
DEVICE_PREFIX: Final = "/dev/nvidia"
WSL_DEVICE: Final = "/dev/dxg"
"""Under WSL2 all cards share this file, so the sandbox cannot give a model just one."""
WSL_PROBLEM: Final = "CUDA is not supported under WSL2: run the node on Linux itself, or see `idunno docs openai-api`"
OPTIONS: Final = {
    "use_tf32": "0",  # it would round the operands of float32 products to 10 bits
    "arena_extend_strategy": "kSameAsRequested",  # not doubling: other models share the card
    "cudnn_conv_algo_search": "HEURISTIC",  # not a benchmark for each new batch size
}


def discover() -> list[Gpu]:
    if os.path.exists(WSL_DEVICE) and not os.path.exists(f"{DEVICE_PREFIX}ctl"):
        raise ModelFailed(WSL_PROBLEM)
    if find_spec("pynvml") is None:
        raise ModelFailed(f"nvidia-ml-py is not installed: run `{extra_command('cuda')}`")
    import pynvml

    try:
        pynvml.nvmlInit()
        driver, count = f"NVIDIA {pynvml.nvmlSystemGetDriverVersion()}", pynvml.nvmlDeviceGetCount()
    except pynvml.NVMLError as error:
        raise ModelFailed(f"{error}: install NVIDIA's driver, so that `nvidia-smi` works") from None
    if not count:
        raise ModelFailed("NVIDIA's driver finds no card: see `nvidia-smi`")
    if not os.path.exists(f"{DEVICE_PREFIX}-uvm"):  # after a boot, the first use of CUDA creates it
        ctypes.CDLL(libcuda.NAME).cuInit(0)  # if that fails, the node reports the missing file
    return [_card(index, driver) for index in range(count)]


def has_provider() -> bool:
    """Whether the node's own onnxruntime is built with CUDA. Importing it would take a second."""
    package = find_spec("onnxruntime")
    folders = (package and package.submodule_search_locations) or ()
    return any(os.path.exists(f"{folder}/capi/libonnxruntime_providers_cuda.so") for folder in folders)


def start_driver() -> list[Device]:
    cards = libcuda.visible_cards(ctypes.CDLL(libcuda.NAME))
    return [Device(f"{CUDA}:{identity}", name, CUDA, 0) for identity, name in cards.items()]


def load_provider() -> None:
    import onnxruntime as ort

    ort.preload_dlls()
    if PROVIDER not in ort.get_available_providers():
        raise ModelFailed(
            f"this onnxruntime is built without CUDA, so the node's GPUs serve only containers: {FALLBACK_ADVICE}"
        )


def open_session(model: str | bytes, options: Any, cpu_nodes: list[str]) -> Any:
    import onnxruntime as ort

    return ort.InferenceSession(model, options, providers=[(PROVIDER, OPTIONS)], enable_fallback=0)


def used_bytes(device: Device) -> int | None:
    return reading(device.id).used_bytes


def reading(card: str) -> Reading:
    """`card`: its Device.id."""
    import pynvml

    try:
        pynvml.nvmlInit()
        handle = pynvml.nvmlDeviceGetHandleByUUID(card.partition(":")[2])
        return Reading(
            _optional(lambda: pynvml.nvmlDeviceGetMemoryInfo(handle).used),
            _optional(lambda: pynvml.nvmlDeviceGetUtilizationRates(handle).gpu / 100),
        )
    except pynvml.NVMLError as error:
        sys.stderr.write(f"use of {card} not measured: {error}\n")
        return Reading()


def _optional(read: Callable[[], Any]) -> Any:
    import pynvml

    try:
        return read()
    except (pynvml.NVMLError_NotSupported, pynvml.NVMLError_FunctionNotFound):
        return None


def _card(index: int, driver: str) -> Gpu:
    import pynvml

    try:
        handle = pynvml.nvmlDeviceGetHandleByIndex(index)
        identity = pynvml.nvmlDeviceGetUUID(handle)
        minor = _optional(lambda: pynvml.nvmlDeviceGetMinorNumber(handle))
        name = _optional(lambda: pynvml.nvmlDeviceGetName(handle)) or f"card {index}"
        size = _optional(lambda: pynvml.nvmlDeviceGetMemoryInfo(handle).total) or 0
        is_mig = _optional(lambda: pynvml.nvmlDeviceGetMigMode(handle)[0])
    except pynvml.NVMLError as error:
        return Gpu(Device(f"{CUDA}:{index}", f"card {index}", CUDA, 0), driver, problem=f"{error}: see `nvidia-smi`")
    device = Device(f"{CUDA}:{identity}", name, CUDA, size)
    if minor is None:
        return Gpu(device, driver, problem=f"its driver gives it no device file. {WSL_PROBLEM}")
    return Gpu(
        device,
        driver,
        files=tuple(f"{DEVICE_PREFIX}{suffix}" for suffix in ("ctl", "-uvm", "-uvm-tools", minor)),
        is_nvidia=True,
        variables={"CUDA_VISIBLE_DEVICES": identity},  # not the index, which can change
        problem="it is divided by MIG, which is not supported: turn that off" if is_mig else "",
    )
