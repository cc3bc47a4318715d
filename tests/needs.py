"""What some tests need of the system. Without it they are skipped, with the command that installs
it. `scripts/test` lists these reasons at its end, and `.ci/run` fails for any."""

from __future__ import annotations

import ctypes
import importlib.abc
import shutil
import sys

import pytest

from idunno.runtimes.trees import build

NO_COMPILER = "there is no C compiler: `apt-get install gcc libc6-dev`"


def not_installed(what: str, package: str) -> str:
    return f"{what} is not installed: `apt-get install {package}`"


def needs(program: str, package: str = "") -> pytest.MarkDecorator:
    return pytest.mark.skipif(not shutil.which(program), reason=not_installed(program, package or program))


HAS_COMPILER = any(map(shutil.which, build.COMPILERS))
needs_compiler = pytest.mark.skipif(not HAS_COMPILER, reason=NO_COMPILER)
needs_kernel = pytest.mark.skipif(not (HAS_COMPILER or build.library_path().exists()), reason=NO_COMPILER)
"""With a compiler, a tree kernel that was not built is a failure."""


def skip_lightgbm_without_openmp() -> None:
    """LightGBM's wheel takes libgomp from the system. Without that, its import skips the test."""
    if sys.platform == "linux":
        sys.meta_path.insert(0, _OpenMpCheck())


class _OpenMpCheck(importlib.abc.MetaPathFinder):
    """It looks at a submodule, so that asking whether LightGBM is installed skips nothing."""

    def find_spec(self, name, path, target=None):
        if name == "lightgbm.libpath":
            try:
                ctypes.CDLL("libgomp.so.1")
            except OSError:
                pytest.skip(not_installed("libgomp, which LightGBM needs,", "libgomp1"), allow_module_level=True)
