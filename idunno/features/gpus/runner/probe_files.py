"""Copies this Python with libcuda.py into a folder, so that it runs in an empty image.

Mounting the machine's own folders would not do: they have the driver, which the CDI file must add.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from idunno.features.gpus.runner import libcuda

FOLDER: Final = "/probe"
"""Where the container has them."""
COMMAND: Final = (
    *(f"{FOLDER}/loader", "--library-path", f"{FOLDER}/libraries"),
    *(f"{FOLDER}/python", "-S", "-B", "-X", "utf8", "-m", "libcuda"),
)
VARIABLES: Final = {"PYTHONHOME": FOLDER, "PYTHONPATH": f"{FOLDER}/modules"}
_OF_DRIVER: Final = ("libdl.so.2", "libm.so.6", "libpthread.so.0", "librt.so.1")
"""The parts of the C library that NVIDIA's driver needs."""
_LIST_MODULES: Final = """
import json, runpy, sys
sys.path.append(sys.argv[1])
import libcuda
specs = [getattr(module, "__spec__", None) for module in sys.modules.values()]
print(json.dumps({spec.name: spec.origin for spec in specs if spec and spec.has_location}))
"""


def copy_to(folder: Path) -> None:
    """Raises OSError."""
    for target, source in _sources().items():
        (folder / target).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, folder / target)
        (folder / target).chmod(0o755)


def _sources() -> dict[str, str]:
    """By their paths in the folder."""
    files = {"python": sys.executable}
    listed = _output(
        sys.executable, "-I", "-S", "-B", "-X", "utf8", "-c", _LIST_MODULES, os.path.dirname(libcuda.__file__)
    )
    for name, source in json.loads(listed).items():
        file = os.path.basename(source)
        packages = name.split(".") if file.startswith("__init__.") else name.split(".")[:-1]
        files[os.path.join("modules", *packages, file)] = source
    # `ldd` resolves a program's own library path only by its real one.
    needed = _output("ldd", os.path.realpath(sys.executable), *(one for one in files.values() if one.endswith(".so")))
    libraries = dict(re.findall(r"^\t([^/\s]+) => (/.*) \(0x", needed, re.MULTILINE))
    loader = re.search(r"^\t(/\S+).* \(0x", needed, re.MULTILINE)
    if loader is None or "libc.so.6" not in libraries:
        raise OSError("the node's Python does not use glibc, so the driver cannot be tried with it")
    libraries |= {name: os.path.join(os.path.dirname(libraries["libc.so.6"]), name) for name in _OF_DRIVER}
    return {**files, "loader": loader[1], **{f"libraries/{name}": source for name, source in libraries.items()}}


def _output(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(f"{command[0]} failed: {done.stderr[-200:]}")
    return done.stdout
