"""Runs each delivery in a child process, which can be killed, and takes its memory with it."""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from idunno.base.tasks import RUN_MODULE, kill_process, start_process

DELIVER_S: Final = 20
"""Enough for a slow mail server, and less than a client waits for `notify test`."""


async def deliver(url: str, message: object) -> str:
    """Returns the error, or ""."""
    try:
        child = await start_process(*RUN_MODULE, "idunno.features.notify.main", start_new_session=False)
    except OSError as error:
        return f"the sending process did not start: {error.strerror}"
    try:
        output, _ = await asyncio.wait_for(child.communicate(msgspec.json.encode([url, message])), DELIVER_S)
        return f"the sending process ended with status {child.returncode}" if child.returncode else output.decode()
    except TimeoutError:
        return f"there was no response within {DELIVER_S} s"
    finally:
        kill_process(child)
        await child.wait()
