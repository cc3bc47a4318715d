# Gets a model from the Hugging Face Hub, by a process of its own (process.py).
#
# Why a process: huggingface_hub cannot cancel a download, has calls without a timeout, and keeps
# its settings in globals, which belong to the user's program. And this one never reads the token.
from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.errors import Exhausted, InternalError, InvalidArgument, NotFound, PermissionDenied, Unavailable
from idunno.base.ids import without_login
from idunno.base.tasks import RUN_MODULE, kill_process, start_process
from idunno.client.hub.messages import Failed, Fetched, Note, Progress, Report, Request
from idunno.client.hub.sources import Source
from idunno.client.hub.timeouts import capped_timeouts, check_timeouts
from idunno.models.kinds import FoundModel, assemble, kind
from idunno.models.kinds.files import model_file
from idunno.models.kinds.repositories import Choices

STALL_S: Final = 600.0
"""The timeout without any progress. The hub's rate limits make a download wait up to 5 minutes."""
END_S: Final = 2.0
"""For the process to delete its partial file after Ctrl-C."""
LINE_BYTES_MAX: Final = 32 * 1024 * 1024
"""A kind's settings may hold 21,000 labels."""
VARIABLES: Final = {"HF_HUB_DISABLE_TELEMETRY": "1", "HF_HUB_DISABLE_PROGRESS_BARS": "1"}
_ERRORS: Final = {error.code: error for error in (InvalidArgument, NotFound, PermissionDenied, Unavailable, Exhausted)}


async def download(
    source: Source,
    choices: Choices,
    stall_s: float,
    told: Callable[[str], None],
    progress: Callable[[int, int], None] | None,
) -> FoundModel:
    """The model, with its files in the user's cache of the hub. Raises InvalidArgument, NotFound,
    PermissionDenied, Unavailable, Exhausted."""
    fetched = await _run(Request(source, choices, download=True), stall_s, told, progress)

    def found() -> FoundModel:
        files = [model_file(Path(path), name) for name, path in fetched.paths.items()]
        pinned = str(replace(source, revision=fetched.commit))
        return assemble(kind(fetched.kind), fetched.selection, files, pinned, choices)

    return await asyncio.to_thread(found)


async def pin(source: Source, choices: Choices, stall_s: float, told: Callable[[str], None]) -> Source:
    """The source at its commit. It is checked as by `download`, but no weights are fetched."""
    return replace(source, revision=(await _run(Request(source, choices, download=False), stall_s, told, None)).commit)


async def _run(
    request: Request, stall_s: float, told: Callable[[str], None], progress: Callable[[int, int], None] | None
) -> Fetched:
    check_timeouts(os.environ)
    process = await start_process(
        *RUN_MODULE,
        "idunno.client.hub.process",
        msgspec.json.encode(request).decode(),
        stderr=asyncio.subprocess.STDOUT,
        env={
            **without_login(),
            **VARIABLES,
            **capped_timeouts(os.environ),
            "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path)),
        },
        limit=LINE_BYTES_MAX,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    last = ""
    try:
        while line := await asyncio.wait_for(process.stdout.readline(), stall_s):
            try:
                report: Report = msgspec.json.decode(line, type=Report)
            except msgspec.MsgspecError:  # what Python or a library has printed
                last = line.decode(errors="replace").strip()[:200] or last
                continue
            match report:
                case Fetched():
                    return report
                case Failed(code, text):
                    raise _ERRORS.get(code, InternalError)(text)
                case Note(text):
                    told(text)
                case Progress(done, total) if progress is not None:
                    progress(done, total)
        raise Unavailable(f"the download of {request.source} has ended early ({last or 'killed'}): try again")
    except TimeoutError:
        raise Unavailable(f"the hub has sent nothing of {request.source} for {stall_s:g} s: try again") from None
    finally:
        process.stdin.close()  # which ends it
        try:
            with suppress(TimeoutError):
                await asyncio.wait_for(process.wait(), END_S)
        finally:
            kill_process(process)
            await process.wait()
