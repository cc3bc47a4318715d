"""Runs a command of a container engine, and passes on what it prints."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import subprocess
import sys
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.errors import Unavailable
from idunno.base.ids import without_login
from idunno.base.text import escaped
from idunno.client.connection.base import Deadline
from idunno.client.containers.podman_dockerfile import CACHE_KEY

LINES_KEPT: Final = 25
"""Enough for pip's or a compiler's error above the engine's own summary."""
LINE_BYTES_MAX: Final = 2000
STOP_S: Final = 10.0
"""How long an interrupted engine has to clean up."""
_COLOUR: Final = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
_PRIVATE: Final = re.compile(rf"(?<=://)[^\s/]+(?=@)|(?<={CACHE_KEY})\w+")
"""The login in a URL, and the hash of build arguments, which could reveal a weak password."""


class Outcome(NamedTuple):
    """How a command has ended."""

    succeeded: bool
    lines: list[str]  # the last ones, of both streams

    @property
    def indented(self) -> str:
        return "\n".join(f"  {line}" for line in self.lines)


async def run_command(
    words: Sequence[str],
    deadline: Deadline,
    on_line: Callable[[str], None] | None = None,
    variables: Mapping[str, str] | None = None,
    source: Path | None = None,
    output: int | None = None,
) -> Outcome:
    """Each line renews a default deadline. The command ends with this call, also if that is
    cancelled. `source`: its input. `output`: a descriptor for its standard output. Raises
    Unavailable at the deadline, and OSError."""
    with open(source or os.devnull, "rb") as given:  # noqa: ASYNC230
        process = await asyncio.create_subprocess_exec(
            *words,
            stdin=given,
            stdout=subprocess.PIPE if output is None else output,
            stderr=subprocess.STDOUT if output is None else subprocess.PIPE,
            env={**without_login(), **(variables or {})},
            start_new_session=True,  # so that one signal reaches its helpers too
        )
    printed = process.stdout or process.stderr
    assert printed is not None
    lines = deque[str](maxlen=LINES_KEPT)
    try:
        async for line in _lines(printed, deadline):
            lines.append(line)
            if on_line is not None:
                on_line(line)
        status = await asyncio.wait_for(process.wait(), STOP_S)
    except TimeoutError:
        last = f", at `{lines[-1]}`" if lines else ""
        raise Unavailable(
            f"`{' '.join(words[:2])}` was stopped after waiting {deadline.total_s:g} s{last}: give a longer timeout"
        ) from None
    finally:
        await _stop(process)
    return Outcome(status == 0, list(lines))


@asynccontextmanager
async def piped_command(words: Sequence[str]) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """The output and the input of a command, which should end with its input. Raises OSError."""
    process = await asyncio.create_subprocess_exec(
        *words,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        env=without_login(),
        start_new_session=True,
    )
    assert process.stdout is not None
    assert process.stdin is not None
    try:
        yield process.stdout, process.stdin
    finally:
        process.stdin.close()
        try:
            await _await_end(process)
        finally:
            await _stop(process)


async def _lines(stream: asyncio.StreamReader, deadline: Deadline) -> AsyncIterator[str]:
    """The lines that are not empty. Raises TimeoutError."""
    rest = b""
    while True:
        async with asyncio.timeout(deadline.remaining_s):
            piece = await stream.read(64 * 1024)
        deadline.renew_default()
        *whole, rest = re.split(rb"[\r\n]", rest[:LINE_BYTES_MAX] + (piece or b"\n"))
        for line in filter(None, map(_printable, whole)):
            yield line
        if not piece:
            return


def _printable(line: bytes) -> str:
    text = _COLOUR.sub("", line[:LINE_BYTES_MAX].decode(errors="replace"))
    return escaped(_PRIVATE.sub("***", text).rstrip())


async def _stop(process: asyncio.subprocess.Process) -> None:
    if process.returncode is not None:
        return
    try:
        if _stop_run_steps(process.pid):
            await _await_end(process)
        _signal(process, force=False)
        await _await_end(process)
    finally:
        _signal(process, force=True)


async def _await_end(process: asyncio.subprocess.Process) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(process.communicate(), STOP_S)


def _stop_run_steps(session: int) -> bool:
    """Podman removes its working containers after a failed step, but not after a signal. So this
    ends the RUN steps of our command first, and returns whether there were any."""
    has_stopped = False
    for folder in Path("/proc").glob("[0-9]*"):
        pid = int(folder.name)
        with suppress(OSError):  # it has ended
            if os.getsid(pid) == session and (folder / "cmdline").read_bytes().startswith(b"buildah-oci-runtime"):
                os.kill(pid, signal.SIGTERM)
                has_stopped = True
    return has_stopped


def _signal(process: asyncio.subprocess.Process, *, force: bool) -> None:
    with suppress(ProcessLookupError, PermissionError):  # it has ended
        if sys.platform == "win32":
            process.kill()
        else:
            os.killpg(process.pid, signal.SIGKILL if force else signal.SIGTERM)
