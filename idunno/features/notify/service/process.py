"""Runs each delivery in a child process, which can be killed, and takes its memory with it."""

from __future__ import annotations

import asyncio
import sys
from asyncio.subprocess import DEVNULL, PIPE
from typing import Final

import msgspec

DELIVER_S: Final = 20
"""Enough for a slow mail server, and less than a client waits for `notify test`."""


async def deliver(url: str, message: object) -> str:
    """Returns the error, or ""."""
    command = sys.executable, "-P", "-m", "idunno.features.notify.main"
    try:
        child = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=DEVNULL)
    except OSError as error:
        return f"the sending process did not start: {error.strerror}"
    try:
        output, _ = await asyncio.wait_for(child.communicate(msgspec.json.encode([url, message])), DELIVER_S)
        return f"the sending process ended with status {child.returncode}" if child.returncode else output.decode()
    except TimeoutError:
        return f"there was no response within {DELIVER_S} s"
    finally:
        if child.returncode is None:
            child.kill()
        await child.wait()
