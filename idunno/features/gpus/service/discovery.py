"""Finds the GPUs that a node's models may use. A driver can crash or hang, so a child asks it."""

from __future__ import annotations

import logging
import os
import subprocess
import sys
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.os_errors import reason
from idunno.base.text import one_line
from idunno.features.gpus.core.settings import Discovered, GpuSettings, allowed
from idunno.ipc.spawn import child_environment, ending
from idunno.models.hosted.devices import Gpu, missing_file
from idunno.sandbox.child.readable import holder_of

log = logging.getLogger("idunno.node")

DISCOVERY_S: Final = 15.0
"""NVML takes a second or two for each card that was idle."""
EXIT_S: Final = 1.0
INHERITED: Final = ("VK_DRIVER_FILES", "VK_ICD_FILENAMES")


def discover(settings: GpuSettings, directory: str, timeout_s: float = DISCOVERY_S) -> Discovered:
    """It blocks, and raises nothing: a node without its GPUs still serves. `directory`: the
    node's."""
    try:
        found = allowed(_ask_child(settings, timeout_s), settings)
    except OSError as error:
        found = Discovered(problems=(f"no process can be started: {reason(error)}",))
    gpus = tuple(replace(gpu, problem=gpu.problem or _access_problem(gpu, directory)) for gpu in found.gpus)
    return replace(found, gpus=gpus)


def _ask_child(settings: GpuSettings, timeout_s: float) -> Discovered:
    child = subprocess.Popen(
        [sys.executable, "-P", "-m", "idunno.features.gpus.runner.discovery", settings.backend, settings.packages],
        env=child_environment(os.environ) | {name: os.environ[name] for name in INHERITED if name in os.environ},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    try:
        output, printed = child.communicate(timeout=timeout_s)
    except subprocess.TimeoutExpired:
        child.kill()
        try:
            child.communicate(timeout=EXIT_S)
        except subprocess.TimeoutExpired:  # `subprocess.run` would wait for ever
            log.warning("process hangs in the GPU's driver", extra={"pid": child.pid})
        problem = f"the driver did not respond within {timeout_s:g} s: see `dmesg`"
        return Discovered(problems=(problem,), has_hung=child.poll() is None)
    try:
        return msgspec.json.decode(output, type=Discovered)
    except msgspec.DecodeError:
        last_lines = one_line(printed[-200:].decode(errors="replace"))
        return Discovered(problems=(f"asking the driver ended with {ending(child.returncode)}. {last_lines}".strip(),))


def _access_problem(gpu: Gpu, directory: str) -> str:
    if gpu.packages and not os.path.isdir(f"{gpu.packages}/onnxruntime"):
        return f"{gpu.packages} has no onnxruntime: correct cuda_packages in node.toml"
    if holder := holder_of(directory, [*gpu.read, *filter(None, [gpu.packages])]):
        return f"its models would read {holder}, which contains the node's directory: move one of them"
    for path in gpu.files:
        if not os.path.exists(path):  # a sandboxed process cannot have it created
            return missing_file(path)
        if not os.access(path, os.R_OK | os.W_OK):
            return f"the node's user cannot open {path}: add it to that file's group"
    return ""
