"""What some tests need of the system. Without it they are skipped, with the command that installs
it. `scripts/test` lists these reasons at its end, and `.ci/run` fails for any."""

from __future__ import annotations

import ctypes
import importlib.abc
import os
import shutil
import sys

import pytest

from idunno.runtimes.trees import build, library

NO_COMPILER = "there is no C compiler: `apt-get install gcc libc6-dev`"


def not_installed(what: str, package: str) -> str:
    return f"{what} is not installed: `apt-get install {package}`"


def needs(program: str, package: str = "") -> pytest.MarkDecorator:
    return pytest.mark.skipif(not shutil.which(program), reason=not_installed(program, package or program))


HAS_COMPILER = any(map(shutil.which, build.COMPILERS))
needs_compiler = pytest.mark.skipif(not HAS_COMPILER, reason=NO_COMPILER)
needs_time_zones = pytest.mark.skipif(
    not os.path.isdir("/usr/share/zoneinfo"), reason=not_installed("the time zone database", "tzdata")
)


def lack_for_links() -> str:
    """Why this machine cannot have the real links of tests/links, or nothing."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "network namespaces need root on Linux"
    if not os.path.exists("/dev/net/tun"):
        return "there is no /dev/net/tun: `modprobe tun`"
    return "" if shutil.which("ip") else not_installed("ip", "iproute2")


def skip_at_missing_libraries() -> None:
    """Any test is skipped when it first uses a native library that this machine cannot have."""
    if not (HAS_COMPILER or build.library_path().exists()):  # with a compiler, that is a failure
        library.load = lambda: pytest.skip(NO_COMPILER)
    if sys.platform == "linux":
        sys.meta_path.insert(0, _OpenMpCheck())


class _OpenMpCheck(importlib.abc.MetaPathFinder):
    """The wheels of LightGBM and llama.cpp take libgomp from the system. It looks at submodules, so
    that asking whether they are installed skips nothing."""

    def find_spec(self, name, path, target=None):
        if name in ("lightgbm.libpath", "xllamacpp.xllamacpp"):
            try:
                ctypes.CDLL("libgomp.so.1")
            except OSError:
                pytest.skip(not_installed("libgomp", "libgomp1"), allow_module_level=True)
