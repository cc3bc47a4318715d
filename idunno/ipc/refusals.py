"""The file in which a model's process tells its node what the sandbox has refused, and what its
exceptions ask for. Each line is an Advice as JSON."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import Final

from idunno.models.hosted.link_advice import Advice

FILE: Final = ".idunno-refusals"
REFUSALS_MAX: Final = 16
"""For each process. Callers may be able to make an app try any number of ports."""
BYTES_MAX: Final = 64 * 1024
WITHDRAWN: Final = "-"
"""Before a line that no longer applies."""


def append(folder: str, advice: Advice, *, is_withdrawn: bool = False) -> None:
    """It follows no link, since a container's supervisor is not sandboxed. Raises OSError."""
    descriptor = os.open(os.path.join(folder, FILE), os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    with open(descriptor, "w", encoding="utf-8") as file:
        file.write(f"{WITHDRAWN if is_withdrawn else ''}{json.dumps(advice)}\n")


def warn(folder: str, text: str) -> None:
    """Show it with the refusals, and in the model's log."""
    with suppress(OSError):  # the disk is full
        append(folder, Advice(text))
    os.write(2, f"warning: {text}\n".encode())


def read(folder: str) -> list[str]:
    """Its lines. The process may have put anything there, also a link. Raises OSError."""
    try:
        descriptor = os.open(os.path.join(folder, FILE), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except FileNotFoundError:
        return []
    try:
        content = os.read(descriptor, BYTES_MAX)
    finally:
        os.close(descriptor)
    lines = content.decode(errors="replace").splitlines()
    withdrawn = {line.removeprefix(WITHDRAWN) for line in lines if line.startswith(WITHDRAWN)}
    return [line for line in lines if line.removeprefix(WITHDRAWN) not in withdrawn]
