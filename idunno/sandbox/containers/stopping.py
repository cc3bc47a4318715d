"""Stops a container whose first process would not notice SIGTERM.

The kernel drops a signal for which process 1 has no handler. A plain Python server or a shell has
none, so its stop would take the whole grace time. Each process here is a folder of /proc.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.sandbox.containers.pidfds import pidfd_send_signal

ENDED: Final = (FileNotFoundError, ProcessLookupError)
"""The errors from the folder of a process that has just ended."""
_SIGTERM_BIT: Final = 1 << (signal.SIGTERM - 1)


def terminate(first: Path) -> None:
    """Send SIGTERM to the process, or else to its children. Without any, kill it."""
    with suppress(*ENDED):
        if _notices_sigterm(first):
            _send(first, signal.SIGTERM)
        elif children := _children(first):
            for child in children:
                _send(child, signal.SIGTERM)
        else:
            _send(first, signal.SIGKILL)


def _notices_sigterm(process: Path) -> bool:
    if any(int(_status(process, mask), 16) & _SIGTERM_BIT for mask in ("SigCgt", "SigBlk")):
        return True
    waits_in = process / "wchan"  # neither mask has the signals for which tini waits
    return waits_in.exists() and "sigtimedwait" in waits_in.read_text()


def _children(parent: Path) -> list[Path]:
    children = []
    for name in filter(str.isdigit, os.listdir(parent.parent)):
        with suppress(*ENDED):
            if _status(parent.with_name(name), "PPid") == parent.name:
                children.append(parent.with_name(name))
    return children


def _status(process: Path, field: str) -> str:
    text = (process / "status").read_bytes().decode(errors="replace")
    return text.partition(f"\n{field}:")[2].split()[0]


def _send(process: Path, number: int) -> None:
    with suppress(*ENDED):
        descriptor = os.open(process, os.O_RDONLY)
        try:
            pidfd_send_signal(descriptor, number)
        finally:
            os.close(descriptor)
