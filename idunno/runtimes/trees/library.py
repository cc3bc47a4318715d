"""Loads the compiled tree kernel of this installation. As a program, it reports on the kernel for
`idunno doctor`."""

from __future__ import annotations

import ctypes
import json
import sys
from functools import cache

from idunno.base.installing.python import python_command
from idunno.runtimes.trees import build


class Missing(Exception):
    """There is no tree kernel to load. The argument says why; the message adds how to get it."""

    def __str__(self) -> str:
        return f"{self.args[0]}: {_how_to_build()}"


@cache
def load() -> ctypes.CDLL:
    """The kernel, whose `variants()` returns bytes. A failure is not cached, so a kernel that is
    built later is found."""
    path = build.library_path()
    try:
        library = ctypes.CDLL(str(path))
    except OSError as error:
        if path.exists():
            why = f"does not load on this machine ({str(error).removeprefix(f'{path}: ')})"
        elif any(build.FOLDER.glob(build.LIBRARIES)):
            why = "was built from other sources"
        else:
            why = "was not built when idunno was installed"
        raise Missing(f"the tree kernel {why}") from error
    library.variants.argtypes = ()
    library.variants.restype = ctypes.c_char_p
    return library


def _how_to_build() -> str:
    command = python_command("-P", "-m", build.__name__)  # -P: not a checkout in the current folder
    return f"with gcc or clang installed, run `{command}`"


def _report() -> dict[str, str]:
    """The fields of TreeKernel in idunno/features/doctor/core/findings.py."""
    try:
        return {"variant": load().variants().decode().split()[0]}
    except Missing as missing:
        return {
            "why_missing": f"{missing.args[0]}, so tree models run more slowly",
            "next": f"{_how_to_build()}, then restart the node",
        }


if __name__ == "__main__":
    json.dump(_report(), sys.stdout)
