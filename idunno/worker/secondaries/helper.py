"""The node's side of a sender or a receiver (sandbox/secondary/messages.py)."""

from __future__ import annotations

import asyncio
import os
import socket
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, Self

from idunno.base.errors import DiskFailed
from idunno.base.os_errors import reason
from idunno.base.tasks import begin, kill_process, start_process
from idunno.sandbox.child.container import helper_command
from idunno.sandbox.containers.configuration import error_in
from idunno.sandbox.containers.podman import helper_variables
from idunno.sandbox.secondary import messages

ERROR_BYTES_MAX: Final = 4_096

type OnMessage = Callable[[list[Any]], None]


class StreamHelper:
    """A helper at one end of a stream. `on_end` gets the reason if it ends before `close`."""

    def __init__(
        self, process: Process, link: socket.socket, on_message: OnMessage, on_end: Callable[[str], None]
    ) -> None:
        self._process, self._link, self._on_message, self._on_end = process, link, on_message, on_end
        self._is_closed = False
        link.setblocking(False)
        asyncio.get_running_loop().add_reader(link.fileno(), self._read)
        self._watch = begin(self._wait_for_end(), "helper of a volume's stream")

    @classmethod
    async def start(
        cls, module: str, folder: Path, on_message: OnMessage, on_end: Callable[[str], None], *, is_subordinate: bool
    ) -> Self:
        """Raises DiskFailed."""
        arguments = str(os.getpid()), str(folder), "yes" if is_subordinate else ""
        command = helper_command(module, *arguments, package="secondary")
        try:
            ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
            with ours, theirs:
                process = await start_process(
                    *command, stdin=theirs.fileno(), stdout=DEVNULL, stderr=PIPE, env=helper_variables()
                )
                return cls(process, socket.socket(fileno=ours.detach()), on_message, on_end)
        except OSError as error:
            raise DiskFailed(f"the volume's {module} does not start: {reason(error)}; see `idunno doctor`") from None

    def send(self, *message: object, link: socket.socket | None = None) -> None:
        """`link` is closed here. A helper that takes no message is ended, as `on_end` reports."""
        try:
            messages.send(self._link, *message, descriptor=None if link is None else link.fileno())
        except OSError:
            self.kill()
        finally:
            if link is not None:
                link.close()

    def kill(self) -> None:
        kill_process(self._process)

    async def close(self) -> None:
        self._is_closed = True
        self.kill()
        await asyncio.wait([self._watch])

    def _read(self) -> None:
        try:
            message, _ = messages.receive(self._link)
        except BlockingIOError:
            return
        except OSError, ValueError:
            message = []
        if not message:
            self._close_link()  # a helper ends when this does
        elif not self._is_closed:
            self._on_message(message)

    def _close_link(self) -> None:
        if self._link.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._link.fileno())
            self._link.close()

    async def _wait_for_end(self) -> None:
        assert self._process.stderr is not None
        errors = b""
        while piece := await self._process.stderr.read(ERROR_BYTES_MAX):
            errors = (errors + piece)[-ERROR_BYTES_MAX:]
        await self._process.wait()
        self._close_link()
        if not self._is_closed:
            self._on_end(error_in(errors))
