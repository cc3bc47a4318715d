"""The client method that runs a command in an app's container."""

from __future__ import annotations

import io
import shlex
from collections.abc import Sequence
from typing import BinaryIO

from idunno.base.errors import InvalidArgument
from idunno.client.connection.base import Base
from idunno.features.exec.api import ExecRequest, ExecResult


class Exec(Base):
    async def exec(
        self,
        model: str,
        command: str | Sequence[str],
        *,
        stdin: bytes | str | BinaryIO | None = None,
        stdout: BinaryIO | None = None,
        stderr: BinaryIO | None = None,
        detach: bool = False,
    ) -> ExecResult:
        """Run a command in a container of the serving version, at most once, as `docker exec` does.

        A string is split into words, but no shell runs it. The result has the command's
        `exit_code`, which raises nothing, and up to 64 MiB of each output that has no file. With
        `detach`, it returns at the start, and the output goes to the model's log. Raises
        PermissionDenied, Conflict unless the version is a container that may run, and Unconfirmed
        if the command was cut off. See `idunno docs exec`.

        >>> (await cluster.exec("api", "python manage.py migrate")).exit_code
        """
        from idunno.features.exec.client.session import ExecSession

        words = _words(command)
        if detach and any(one is not None for one in (stdin, stdout, stderr)):
            raise InvalidArgument("a detached command has no input, and prints to the model's log: pass no streams")
        if any(isinstance(one, io.TextIOBase) for one in (stdin, stdout, stderr)):
            raise InvalidArgument("the streams of a command are bytes: open files with 'b', or use `sys.stdout.buffer`")
        if stdin is None or isinstance(stdin, str | bytes):
            stdin = io.BytesIO(stdin.encode() if isinstance(stdin, str) else stdin or b"")
        return await ExecSession(self, stdin, stdout, stderr).run(ExecRequest(model, words, detach=detach))


def _words(command: str | Sequence[str]) -> list[str]:
    try:
        words = shlex.split(command) if isinstance(command, str) else list(command)
    except ValueError as error:
        raise InvalidArgument(f"the command cannot be split into words ({error}): pass a list") from None
    if not all(isinstance(word, str) for word in words):
        raise InvalidArgument("each word of a command must be a str: convert paths and numbers with str()")
    return words
