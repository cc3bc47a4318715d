# Starts the process of one node in the background. Its output
# goes to a file.
from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import BinaryIO, Final, Protocol

from idunno.base.ids import without_login

MODULE: Final = "idunno.node"
FULL_BYTES: Final = 64 * 1024
"""With less free space than this, a node cannot write the files that it needs to start."""


class NodeProcess(Protocol):
    """The part of subprocess.Popen that a node's start needs."""

    def poll(self) -> int | None: ...

    def terminate(self) -> None: ...


def arguments_of(node: Path) -> list[str]:
    return ["--quiet", "--dir", str(node)]


def open_output(node: Path) -> BinaryIO:
    (node / "logs").mkdir(exist_ok=True)
    return open(node / "logs" / "stderr.log", "ab")


def spawn(node: Path, *options: str, attended: bool = False) -> subprocess.Popen[bytes]:
    """Run the node of a directory. Signals that a terminal sends do not reach it.

    `attended`: the node stops when its standard input is closed, and so when this process ends for
    any reason.
    """
    options = (*options, "--attended") if attended else options
    with open_output(node) as output:
        return subprocess.Popen(
            [sys.executable, "-m", MODULE, *arguments_of(node), *options],
            stdin=subprocess.PIPE if attended else subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
            cwd="/",
            env=without_login(),
        )


def last_output(node: Path) -> str:
    """The last line that the process wrote to standard error, at most 300 characters."""
    try:
        with open(node / "logs" / "stderr.log", "rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - 4096))
            lines = [line for line in file.read().decode(errors="replace").splitlines() if line.strip()]
    except FileNotFoundError:
        lines = []
    if lines:
        return lines[-1][:300]
    free = shutil.disk_usage(node).free
    if free < FULL_BYTES:  # there was no room for its output either
        return f"the disk of {node} is full ({free:,} bytes free); free some space there"
    return f"it wrote no reason; see {node}/logs/"
