"""Reads the responses of a model's process, within timeouts that count only a task's own time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from idunno.base.errors import DiskFailed, IdunnoError, InvalidArgument, ModelFailed, RowsInteract, from_code
from idunno.base.text import one_line
from idunno.ipc import control
from idunno.ipc.control import Refused, Response
from idunno.worker.processes.runner import CodeFailed

EXTENSION_MIN_S: Final = 0.01
"""A task's timeout is extended by the time spent on online requests, if it is at least this."""
EXTENSION_MAX: Final = 10
"""The longest extended timeout, as a multiple of the original: a task is owed a tenth of the time,
and the time spent on requests is self-reported by the process."""
ALLOWED_ERRORS: Final = (InvalidArgument.code, ModelFailed.code, DiskFailed.code)
"""The error codes that a child may return. With others, above all "not ready", it could make a task
retry forever, because no attempt would be counted."""


def error_of(response: Refused) -> IdunnoError:
    text = one_line(response.text, characters_max=1000)
    code = response.code if response.code in ALLOWED_ERRORS else ModelFailed.code
    if response.recurs and code == ModelFailed.code:
        return CodeFailed(text, response.recurs)
    return RowsInteract(text) if response.rows_interact else from_code(code, text)


def charged_s(turn_s: float, requests_s: float) -> float:
    """How much of a task's timeout a turn uses up, of which `requests_s` went to requests."""
    return max(turn_s - requests_s, turn_s / EXTENSION_MAX)


class Responses:
    """The responses on a process's stdout."""

    def __init__(self, stdout: asyncio.StreamReader) -> None:
        self._stdout = stdout
        self._header = b""  # of a response whose body has not been read yet

    async def read(self) -> Response:
        """Read a response. After a cancellation, the next call resumes the same one."""
        if not self._header:
            self._header = await self._stdout.readexactly(control.LENGTH.size)
        payload = await self._stdout.readexactly(control.frame_length(self._header))
        self._header = b""
        return control.decode_response(payload)

    async def read_within(self, timeout_s: float, requests_s: Callable[[], float]) -> Response:
        """The next response. Time spent on online requests does not count. Raises TimeoutError.
        `requests_s`: the total of that time so far; 0 once the process has ended."""
        now_s = asyncio.get_running_loop().time
        left_s, latest_s = timeout_s, now_s() + EXTENSION_MAX * timeout_s
        while True:
            before_s = requests_s()
            try:
                async with asyncio.timeout_at(min(latest_s, now_s() + left_s)):
                    return await self.read()
            except TimeoutError:
                left_s = requests_s() - before_s
                if left_s < EXTENSION_MIN_S or now_s() >= latest_s:
                    raise
