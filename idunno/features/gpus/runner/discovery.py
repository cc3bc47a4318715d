"""The process that lists a machine's GPUs, outside the sandbox."""

from __future__ import annotations

import os
import platform
import sys
import tempfile
from importlib.metadata import distributions
from typing import Final

import msgspec

from idunno.base.errors import ModelFailed
from idunno.base.version import VERSION
from idunno.features.gpus.core.settings import Discovered
from idunno.features.gpus.runner import cuda
from idunno.features.gpus.runner.backend import backend_named
from idunno.models.hosted.devices import CUDA
from idunno.sandbox.child.confine import landlock_version

PACKAGES: Final = ("onnxruntime", "onnxruntime-ep-webgpu", "onnxruntime-gpu", "nvidia-ml-py")


def main() -> None:
    backend, packages = sys.argv[1:]
    path = [*filter(None, [packages]), *sys.path]
    installed = [f"{name} {found.version}" for name in PACKAGES for found in distributions(name=name, path=path)]
    versions = {
        "idunno": f"{VERSION} on Python {platform.python_version()}",
        "system": f"{platform.platform()}, Landlock {max(0, landlock_version())}",
        "packages": ", ".join(installed),
        "back end": backend,
    }
    os.environ["XDG_RUNTIME_DIR"] = tempfile.gettempdir()  # as in a sandbox; Mesa makes an unnamed file there
    with os.fdopen(os.dup(1), "wb") as output:
        os.dup2(2, 1)  # drivers print
        try:
            runs_onnx = backend != CUDA or bool(packages) or cuda.has_provider()
            discovered = Discovered(tuple(backend_named(backend).discover()), versions=versions, runs_onnx=runs_onnx)
        except ModelFailed as error:
            discovered = Discovered(problems=(str(error),), versions=versions)
        output.write(msgspec.json.encode(discovered))


if __name__ == "__main__":
    main()
