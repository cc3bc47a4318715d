"""A node's Podman. Its files in the node's directory belong to subordinate ids."""

from __future__ import annotations

import asyncio
import errno
import itertools
import logging
import os
import socket
import subprocess
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.base.errors import ModelFailed
from idunno.base.tasks import abandon, start_process
from idunno.ipc.patience import Patience
from idunno.sandbox.caches import plan as caches
from idunno.sandbox.child.container import helper_command
from idunno.sandbox.containers.configuration import error_in, search_path
from idunno.sandbox.containers.requirements import why_not, why_old_podman, with_fix
from idunno.sandbox.volumes.layout import CONTAINERS, DISCARDED, FILES, RECORD, SUBORDINATE, VOLUMES

__all__ = ["FOLDER", "Podman", "helper_variables", "remove_all", "why_not"]

log = logging.getLogger("idunno.worker")

Serve = Callable[[socket.socket], Awaitable[None]]
"""Responds at a listener as a registry does, until it is cancelled."""

FOLDER: Final = CONTAINERS
COMMAND_S: Final = 60.0
REMOVAL_S: Final = 600.0
_SCRATCH: Final = "scratch-"
_THIS_RUN: Final = f"{_SCRATCH}{os.urandom(4).hex()}"
_NUMBERS: Final = itertools.count(1)


class Podman:
    """`directory`: the node's."""

    def __init__(self, directory: str | Path) -> None:
        self._folder = Path(directory, FOLDER).absolute()
        self.images = str(self._folder / "images")
        """The image store. It does not know which of its images run."""
        self.caches = str(self._folder / caches.FOLDER)

    def new_scratch(self) -> str:
        """A path for what one container or command writes. `remove` it."""
        return str(self._folder / f"{_THIS_RUN}-{next(_NUMBERS)}")

    async def run(self, arguments: Sequence[str], *, timeout_s: float = COMMAND_S) -> str:
        """Run a command on the image store, and return its output. Raises ModelFailed."""
        return await self._in_scratch("run", [self.images, *arguments], timeout_s)

    async def pull(self, name: str, serve: Serve, *, timeout_s: float) -> None:
        """Pull the named image from `serve`. Raises ModelFailed, and the errors of `serve`."""
        ours, theirs = socket.socketpair()
        with ours, theirs:
            serving = asyncio.create_task(_serve_at_listener_from(ours, serve))
            pulling = asyncio.create_task(self._in_scratch("pull", [self.images, name], timeout_s, theirs.fileno()))
            try:
                await asyncio.wait([serving, pulling], return_when=asyncio.FIRST_COMPLETED)
                (serving if serving.done() else pulling).result()  # the registry's error is the cause of Podman's
            finally:
                await abandon(serving, pulling)

    async def trial(self) -> str:
        """Start a real container. Returns the fault with its fix, or ""."""
        if why := await asyncio.to_thread(lambda: why_not() or why_old_podman()):
            return why
        try:
            await self._in_scratch("trial", [], COMMAND_S)
        except ModelFailed as error:
            return with_fix(str(error))
        return ""

    async def remove(self, scratch: str) -> None:
        try:
            if await asyncio.to_thread(lambda: os.path.exists(scratch) and not os.path.exists(f"{scratch}/{RECORD}")):
                await _call(["remove", scratch], REMOVAL_S)
        except ModelFailed as error:  # the next start of the node tries again
            log.warning("folder of a container not removed", extra={"path": scratch, "error": str(error)})

    async def remove_leftovers(self) -> None:
        """Remove what the containers of a killed run of the node have written."""
        for left in await asyncio.to_thread(lambda: list(self._folder.glob(f"{_SCRATCH}*"))):
            if not left.name.startswith(_THIS_RUN):
                await self.remove(str(left))

    async def _in_scratch(
        self, job: str, arguments: Sequence[str], timeout_s: float, stdin: int = subprocess.DEVNULL
    ) -> str:
        scratch = self.new_scratch()
        try:
            return await _call([job, scratch, *arguments], timeout_s, stdin)
        finally:
            await self.remove(scratch)  # a killed job leaves it


def remove_all(directory: str | Path) -> None:
    """Remove the images and containers' files of a node that does not run, also those in its
    volumes and sets. Raises OSError."""
    for mark in Path(directory, VOLUMES).glob(f"*/{SUBORDINATE}"):
        _remove_now(mark.with_name(FILES).absolute())
    for mark in list(Path(directory, DISCARDED).glob(f"*/{SUBORDINATE}")):
        _remove_now(mark.parent.absolute())
    folder = Path(directory, FOLDER).absolute()
    if not folder.exists():
        return
    if not any(folder.iterdir()):
        folder.rmdir()
        return
    _remove_now(folder)


def _remove_now(folder: Path) -> None:
    command = _command(["remove", str(folder)])
    try:
        subprocess.run(command, env=helper_variables(), capture_output=True, timeout=REMOVAL_S, check=True)
    except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
        raise OSError(f"{folder} cannot be removed: {error_in(error.stderr or b'')}") from None


async def _serve_at_listener_from(channel: socket.socket, serve: Serve) -> None:
    loop, has_arrived = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(channel.fileno(), has_arrived.set)
    try:
        await has_arrived.wait()
    finally:
        loop.remove_reader(channel.fileno())
    descriptors = socket.recv_fds(channel, 1, 1)[1]
    if not descriptors:  # the kernel drops what would pass the limit
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
    with socket.socket(fileno=descriptors[0]) as listener:
        listener.set_inheritable(False)
        listener.setblocking(False)
        await serve(listener)


async def _call(arguments: Sequence[str], timeout_s: float, stdin: int = subprocess.DEVNULL) -> str:
    pipe = asyncio.subprocess.PIPE
    try:
        process = await start_process(
            *_command(arguments), stdin=stdin, stdout=pipe, stderr=pipe, env=helper_variables()
        )
    except OSError as error:
        raise ModelFailed(f"Podman cannot be started: {error}") from error
    patience = Patience(timeout_s)
    try:
        async with patience.timeout(process.pid):
            output, errors = await process.communicate()
    except TimeoutError:
        raise ModelFailed(f"Podman did not finish within {patience.limit_text}") from None
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
    if process.returncode:
        raise ModelFailed(error_in(errors))
    return output.decode(errors="replace")


def _command(arguments: Sequence[str]) -> list[str]:
    return helper_command("commands", str(os.getpid()), *arguments)


def helper_variables() -> dict[str, str]:
    return {"PATH": search_path(), "LD_LIBRARY_PATH": os.environ.get("LD_LIBRARY_PATH", "")}
