"""The back end for CUDA. NVML may support no reading of a card, not even its memory."""

from __future__ import annotations

import ctypes
import os
import sys
import uuid
from collections.abc import Callable
from importlib.util import find_spec
from typing import Any, Final

from idunno.base.errors import ModelFailed
from idunno.base.installing.python import extra_command, python_command
from idunno.features.gpus.core.readings import Reading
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
        ctypes.CDLL("libcuda.so.1").cuInit(0)  # if that fails, the node reports the missing file
    return [_card(index, driver) for index in range(count)]


def start_driver() -> list[Device]:
    library = ctypes.CDLL("libcuda.so.1")

    def call(function: str, *arguments: object) -> None:
        if status := getattr(library, function)(*arguments):
            hint = ", a failed system call: the sandbox may be too narrow for this driver" if status == 304 else ""
            raise ModelFailed(f"{function} returned error {status}{hint}")

    def device(index: int) -> Device:
        handle, name, identity = ctypes.c_int(), ctypes.create_string_buffer(256), ctypes.create_string_buffer(16)
        call("cuDeviceGet", ctypes.byref(handle), index)
        call("cuDeviceGetName", name, len(name), handle)
        call("cuDeviceGetUuid", identity, handle)
        return Device(f"{CUDA}:GPU-{uuid.UUID(bytes=identity.raw)}", name.value.decode(errors="replace"), CUDA, 0)

    count = ctypes.c_int()
    call("cuInit", 0)
    call("cuDeviceGetCount", ctypes.byref(count))
    return list(map(device, range(count.value)))


def load_provider() -> None:
    import onnxruntime as ort

    ort.preload_dlls()
    if PROVIDER not in ort.get_available_providers():
        raise ModelFailed(f"this onnxruntime is built without CUDA: {FALLBACK_ADVICE}")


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
