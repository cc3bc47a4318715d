"""The back end for WebGPU over Vulkan.

onnxruntime's plug-in chooses its adapter itself, and does not say which. So devices are listed by
the Vulkan loader, with the layouts of <vulkan/vulkan_core.h> on 64-bit systems, and a process gets
the manifest of only one driver.
"""

from __future__ import annotations

import ctypes
import json
import os
import re
import struct
import uuid
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final, NamedTuple

from idunno.base.errors import ModelFailed
from idunno.base.installing.python import extra_command
from idunno.models.hosted.devices import VULKAN, Device, Gpu

PROVIDER: Final = "WebGpuExecutionProvider"
FALLBACK_ADVICE: Final = "update the Vulkan driver"
MANIFEST_FOLDERS: Final = "/etc/vulkan/icd.d:/usr/local/share/vulkan/icd.d:/usr/share/vulkan/icd.d"
DRIVER_VARIABLES: Final = ("VK_DRIVER_FILES", "VK_ICD_FILENAMES")  # older loaders know only the second
VARIABLES: Final = {
    "VK_LOADER_LAYERS_DISABLE": "~all~",  # overlays and device selectors of a desktop
    "MESA_SHADER_CACHE_DISABLE": "true",  # it would end with the process's folder
    # The plug-in's own test only looks for some card on the PCI bus. `start_driver` replaces it.
    "ORT_WEBGPU_EP_ALLOW_SOFTWARE_ADAPTER": "1",
}

_API_1_1: Final = 1 << 22 | 1 << 12
_PROPERTIES, _ID, _DRIVER, _PCI, _DRM = 1000059001, 1000071004, 1000196000, 1000212000, 1000353000
_TYPE_CPU, _NVIDIA_PROPRIETARY, _DEVICE_LOCAL = 4, 4, 1
_STRUCT_BYTES: Final = 1024  # more than any of them has
_DEVICES_MAX: Final = 64


class Adapter(NamedTuple):
    device: Device
    driver: str
    render_node: str
    nvidia_bus: str  # its PCI address, if it has NVIDIA's own driver


def discover() -> list[Gpu]:
    if find_spec("onnxruntime_ep_webgpu") is None:
        raise ModelFailed(f"onnxruntime-ep-webgpu is not installed: run `{extra_command('vulkan')}`")
    loader, manifests = _loader(), _manifests()
    by_card: dict[object, Gpu] = {}  # two drivers may serve one card
    errors = []
    for manifest in manifests:
        os.environ.update(_variables(manifest))
        try:
            for gpu in [gpu_of(adapter, manifest) for adapter in _adapters(loader)]:
                by_card.setdefault(gpu.files or gpu.device.id, gpu)
        except ModelFailed as error:  # usual: a system has drivers for all makers
            errors.append(f"{manifest.name}: {error}")
    if not by_card:
        raise ModelFailed(
            "Vulkan finds no device: install the GPU's Vulkan driver, and let the node's user open /dev/dri "
            f"({'; '.join(errors) or f'{len(manifests)} drivers are installed'})"
        )
    return list(by_card.values())


def start_driver() -> list[Device]:
    return [adapter.device for adapter in _adapters(_loader())]


def load_provider() -> None:
    import onnxruntime as ort
    import onnxruntime_ep_webgpu

    ort.set_default_logger_severity(3)  # its warning about software adapters would end up in errors
    ort.register_execution_provider_library("webgpu", onnxruntime_ep_webgpu.get_library_path())


def open_session(model: str | bytes, options: Any, cpu_nodes: list[str]) -> Any:
    import onnxruntime as ort

    devices = [device for device in ort.get_ep_devices() if device.ep_name == PROVIDER]
    # With the process's shared allocators, the plug-in gives wrong outputs from its release 0.5 on.
    options.add_session_config_entry("session.use_env_allocators", "0")
    # Without robustness, an index in a request could read memory outside its tensor.
    options.add_provider_for_devices(devices[:1], {"enableRobustness": "1", "forceCpuNodeNames": "\n".join(cpu_nodes)})
    return ort.InferenceSession(model, options, enable_fallback=0)


def used_bytes(device: Device) -> None:
    return None


def gpu_of(adapter: Adapter, manifest: Path, nvidia_cards: Path = Path("/proc/driver/nvidia/gpus")) -> Gpu:
    files = [adapter.render_node] if os.path.exists(adapter.render_node) else []
    if adapter.nvidia_bus:
        information = (nvidia_cards / adapter.nvidia_bus / "information").read_text()
        files += ["/dev/nvidiactl", *(f"/dev/nvidia{n}" for n in re.findall(r"Device Minor:\s*(\d+)", information))]
    read = [str(manifest), "/sys/class/drm"]
    if "/" in (library := json.loads(manifest.read_bytes())["ICD"]["library_path"]):
        read.append(str((manifest.parent / library).resolve().parent))
    problem = "" if files or adapter.device.is_software else "its driver names no device file: update the driver"
    is_nvidia = bool(adapter.nvidia_bus)
    return Gpu(
        adapter.device, adapter.driver, tuple(files), is_nvidia, tuple(read), _variables(manifest), problem=problem
    )


def _variables(manifest: Path) -> dict[str, str]:
    return VARIABLES | dict.fromkeys(DRIVER_VARIABLES, str(manifest))


def _manifests() -> list[Path]:
    listed = next(filter(None, map(os.environ.get, DRIVER_VARIABLES)), MANIFEST_FOLDERS)
    paths = [Path(entry).absolute() for entry in listed.split(":") if entry]
    return [file for path in paths for file in ([path] if path.is_file() else sorted(path.glob("*.json")))]


def _loader() -> ctypes.CDLL:
    try:
        return ctypes.CDLL("libvulkan.so.1")
    except OSError as error:
        raise ModelFailed(f"{error}: install the Vulkan loader (libvulkan1 on Debian and Ubuntu)") from None


def _adapters(loader: ctypes.CDLL) -> list[Adapter]:
    application = ctypes.create_string_buffer(struct.pack("IPPIPII", 0, 0, 0, 0, 0, 0, _API_1_1))
    request = struct.pack("IPIPIPIP", 1, 0, 0, ctypes.addressof(application), 0, 0, 0, 0)
    instance, count, handles = ctypes.c_void_p(), ctypes.c_uint32(_DEVICES_MAX), (ctypes.c_void_p * _DEVICES_MAX)()
    if status := loader.vkCreateInstance(request, None, ctypes.byref(instance)):
        raise ModelFailed(f"vkCreateInstance returned {status}")
    try:
        if status := loader.vkEnumeratePhysicalDevices(instance, ctypes.byref(count), handles):
            raise ModelFailed(f"vkEnumeratePhysicalDevices returned {status}")
        return [_adapter(loader, ctypes.c_void_p(handle)) for handle in handles[: count.value]]
    finally:
        loader.vkDestroyInstance(instance, None)


def _adapter(loader: ctypes.CDLL, handle: ctypes.c_void_p) -> Adapter:
    chain, following = {}, 0  # a driver skips the structures that it does not know
    for structure in (_DRM, _PCI, _DRIVER, _ID, _PROPERTIES):
        chain[structure] = ctypes.create_string_buffer(struct.pack("IP", structure, following), _STRUCT_BYTES)
        following = ctypes.addressof(chain[structure])
    loader.vkGetPhysicalDeviceProperties2(handle, chain[_PROPERTIES])
    device_type, name = struct.unpack_from("32xI256s", chain[_PROPERTIES])
    driver_id, driver_name, driver_version = struct.unpack_from("16xI256s256s", chain[_DRIVER])
    has_render, render_minor = struct.unpack_from("20xI24xq", chain[_DRM])
    bus = "{:04x}:{:02x}:{:02x}.{:x}".format(*struct.unpack_from("16x4I", chain[_PCI]))

    memory = ctypes.create_string_buffer(_STRUCT_BYTES)
    loader.vkGetPhysicalDeviceMemoryProperties(handle, memory)
    heaps = struct.iter_unpack("QI4x", memory.raw[264:520])
    size = sum(size for size, flags in heaps if flags & _DEVICE_LOCAL)

    device_id = f"{VULKAN}:{uuid.UUID(bytes=chain[_ID].raw[16:32])}"
    return Adapter(
        Device(device_id, _text(name), VULKAN, size, is_software=device_type == _TYPE_CPU),
        driver=f"{_text(driver_name)} {_text(driver_version)}",
        render_node=f"/dev/dri/renderD{render_minor}" if has_render else "",
        nvidia_bus=bus if driver_id == _NVIDIA_PROPRIETARY else "",
    )


def _text(field: bytes) -> str:
    return field.partition(b"\0")[0].decode(errors="replace")
