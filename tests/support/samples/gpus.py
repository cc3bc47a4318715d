"""Mesa's software device, a stub of NVIDIA's driver, and models for both."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import onnx
import onnx.parser
import pytest

from idunno.features.gpus.service.checks import TINY_MODEL
from tests.needs import NO_COMPILER

MESA = Path(__file__).parents[3] / ".venv-vulkan"
TINY = str(TINY_MODEL / "model.onnx")
SOFTWARE = {"gpus": "vulkan", "gpu_memory": "1 GB", "gpu_software": True}
"""Settings of node.toml. Two models do not fit together."""


def software_device() -> dict[str, str]:
    """The variables with which a node finds it."""
    if not (manifests := MESA / "share/vulkan/icd.d").exists():
        pytest.skip("there is no software Vulkan device: .ci/run installs it")
    return {"VK_DRIVER_FILES": str(manifests), "LD_LIBRARY_PATH": str(MESA / "lib")}


def nvidia_stub(folder: Path, on_init: str = "", cu_init: int | str = 0) -> dict[str, str]:
    """Likewise. Plain files in `folder` stand in for the device files."""
    if shutil.which("cc") is None:
        pytest.skip(NO_COMPILER)
    (libraries := folder / "lib").mkdir()
    source, nvml = Path(__file__).with_name("nvidia_stub.c"), libraries / "libnvidia-ml.so.1"
    subprocess.run(
        ["cc", "-shared", "-fPIC", f"-DON_INIT={on_init}", f"-DCU_INIT={cu_init}", source, "-o", nvml], check=True
    )
    shutil.copy(nvml, libraries / "libcuda.so.1")
    for suffix in ("ctl", "-uvm", "-uvm-tools", 5, 6, 7):
        (folder / f"nvidia{suffix}").touch()
    (libraries / "sitecustomize.py").write_text(
        f"from idunno.features.gpus.runner import cuda\ncuda.DEVICE_PREFIX = {str(folder / 'nvidia')!r}\n"
    )
    return {"LD_LIBRARY_PATH": str(libraries), "PYTHONPATH": str(libraries)}


def graph_file(path: Path, graph: str) -> str:
    """`graph`: in ONNX's text syntax."""
    onnx.save(onnx.parser.parse_model(f'<ir_version: 8, opset_import: ["": 17]> g {graph}'), path)
    return str(path)
