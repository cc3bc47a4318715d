"""Whether this process is a fork in which OpenMP may wait for ever for the threads of its parent.

A hook cannot tell: the parent may have trained a model without ever importing this package.
"""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

_FORKED_WITHOUT_EXEC: Final = 0x40
_OPENMP: Final = re.compile(rb"/lib[gi]?omp")
_IMPORTED_BY: Final = os.getpid()


def may_have_lost_threads() -> bool:
    """Spark's workers are forks too, but of a process without OpenMP."""
    try:
        flags = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[6])
    except OSError:  # not Linux
        return os.getpid() != _IMPORTED_BY
    if not flags & _FORKED_WITHOUT_EXEC or not _has_openmp("self"):
        return False
    try:
        return not os.path.samefile("/proc/self/exe", f"/proc/{os.getppid()}/exe") or _has_openmp(os.getppid())
    except OSError:  # the parent has gone, and another process has adopted this one
        return True


def _has_openmp(process: int | str) -> bool:
    return _OPENMP.search(Path(f"/proc/{process}/maps").read_bytes()) is not None
