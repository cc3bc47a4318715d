# Runs the process that deploys the models in the folder which `models` in node.toml names
# (features/watched_folder/main.py), and logs its output.
#
# Rule 1: `models` is read again whenever node.toml changes, so `idunno up --models` needs no
#         restart.
from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.tasks import RUN_MODULE, begin, end, kill_process, start_process, until_beat_s
from idunno.features.watched_folder.api import SKIPPED
from idunno.node.directory.config import CONFIG_FILE, load_config

log = logging.getLogger("idunno.node")

POLL_S: Final = 1.0
AGAIN_S: Final = 10.0
"""The delay before restarting a process that has exited."""


async def follow_folder(directory: Path, slowdown: Callable[[], int] = lambda: 1) -> None:
    """Keep a watcher running for the configured folder, until cancelled."""
    folder, read_ns = "", 0
    running: asyncio.Task[None] | None = None
    try:
        while True:
            with suppress(OSError, InvalidArgument):  # it is being edited; the next start reports errors
                changed_ns = (await asyncio.to_thread((directory / CONFIG_FILE).stat)).st_mtime_ns
                named = folder if changed_ns == read_ns else (await asyncio.to_thread(load_config, directory)).models
                if named != folder:
                    await end(running)
                    running = begin(_run(directory, named), "folder of models") if named else None
                folder, read_ns = named, changed_ns
            await asyncio.sleep(until_beat_s(slowdown() * POLL_S))
    finally:
        await end(running)


async def _run(directory: Path, folder: str) -> None:
    while True:
        process = await start_process(
            *RUN_MODULE,
            "idunno.features.watched_folder.main",
            *(directory / Path(folder).expanduser(), directory),  # noqa: ASYNC240 - it only reads $HOME
            stderr=asyncio.subprocess.STDOUT,
        )
        assert process.stdout is not None
        try:
            async for line in process.stdout:
                _log(line)
        finally:
            kill_process(process)
            await process.wait()
        log.error("folder of models is not watched", extra={"path": folder, "status": process.returncode})
        await asyncio.sleep(AGAIN_S)


def _log(line: bytes) -> None:
    try:
        fields = dict(json.loads(line))
    except ValueError, TypeError:  # a line of a traceback
        fields = {"state": "failed", "why": line.decode(errors="replace").rstrip()}
    level = logging.WARNING if fields.get("state") in ("failed", SKIPPED) else logging.INFO
    log.log(level, "folder of models", extra=fields)
