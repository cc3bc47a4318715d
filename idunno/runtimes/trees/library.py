"""Loads the compiled tree kernel of this installation."""

from __future__ import annotations

import ctypes
import shlex
import sys
from functools import cache

from idunno.runtimes.trees import build


class Missing(Exception):
    """There is no tree kernel to load. The message says why, and how to get it."""


@cache
def load() -> ctypes.CDLL:
    """The kernel, whose `variants()` returns bytes. A failure is not cached, so a kernel that is
    built later is found."""
    path = build.library_path()
    try:
        return build.open_library(path)
    except OSError as error:
        if path.exists():
            why = f"does not load on this machine ({str(error).removeprefix(f'{path}: ')})"
        elif any(build.FOLDER.glob(build.LIBRARIES)):
            why = "was built from other sources"
        else:
            why = "was not built when idunno was installed"
        command = shlex.join([sys.executable, "-P", "-m", build.__name__])  # -P: not a checkout in the current folder
        raise Missing(f"the tree kernel {why}: with gcc or clang installed, run `{command}`") from error
