"""Hatchling's hook that compiles the tree kernel for a wheel or an editable install.

It never fails an install: without the kernel, the models' own libraries run them.
"""

from __future__ import annotations

import importlib.util
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from packaging.tags import platform_tags

PACKAGE = "idunno/runtimes/trees"


class KernelHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        # By its path: the project is not importable in a build environment.
        spec = importlib.util.spec_from_file_location("kernel_build", Path(self.root, PACKAGE, "build.py"))
        build = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(build)
        self.scratch = tempfile.TemporaryDirectory()
        try:
            if version == "editable":
                build.install()
            else:
                library = build.build_into(Path(self.scratch.name))
                build_data["force_include"][str(library)] = f"{PACKAGE}/{library.name}"
                build_data["pure_python"] = False
                build_data["tag"] = f"py3-none-{platform_tag()}"  # ctypes loads it, so it fits every Python
        except build.BuildError as error:
            self.app.display_warning(f"idunno is built without its tree kernel: {error}")

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self.scratch.cleanup()


def platform_tag() -> str:
    """This machine's, without the promises of manylinux and musllinux: auditwheel checks those."""
    return next(tag for tag in platform_tags() if not tag.startswith(("manylinux", "musllinux")))
