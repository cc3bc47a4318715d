"""Runs `idunno deploy --dry-run` as a user without a cluster does, and measures it."""

from __future__ import annotations

import os
import resource
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

NAME = "x"
WALL_S_PER_CPU_S = 20
"""The deadline of a process that waits, and so never reaches its CPU limit."""


class DryRun(NamedTuple):
    """The output of both streams, and its cost."""

    lines: list[str]
    cpu_s: float
    was_stopped: bool = False

    @property
    def warnings(self) -> int:
        return sum(line.startswith("warning:") for line in self.lines)

    @property
    def first_command(self) -> list[str]:
        """The first printed deploy, after the settings that directly precede it."""
        settings = []
        for line in map(str.strip, self.lines):
            if line.startswith("idunno deploy "):
                return [*settings, line]
            settings = [*settings, line] if line.startswith("idunno config ") else []
        return []


def dry_run(idunno: Sequence[str], folder: Path, limit_s: int) -> DryRun:
    """`limit_s`: of CPU time. Raises OSError, TimeoutExpired."""

    def set_limits() -> None:
        resource.setrlimit(resource.RLIMIT_CPU, (limit_s, limit_s + 1))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))

    before_s = _children_cpu_s()
    with tempfile.TemporaryDirectory() as home:
        done = subprocess.run(
            [*idunno, "deploy", NAME, ".", "--dry-run"],
            cwd=folder,
            env={"PATH": os.environ["PATH"], "HOME": home},  # Compose files read the shell's variables
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=limit_s * WALL_S_PER_CPU_S,
            preexec_fn=set_limits,
            check=False,
        )
    was_stopped = -done.returncode in (signal.SIGXCPU, signal.SIGKILL)
    return DryRun(done.stdout.splitlines(), _children_cpu_s() - before_s, was_stopped)


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
