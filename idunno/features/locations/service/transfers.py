"""Starts the transfer helper (features/locations/main) on demand, and sends it requests.

The helper gets the node's whole environment, which holds secrets. So its output is discarded: a
library may print anything. The node ends an idle helper itself, so that no request meets its exit.
"""

from __future__ import annotations

import asyncio
import builtins
import logging
import socket
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count, pairwise
from operator import attrgetter
from pathlib import Path
from typing import Final

from idunno.base.errors import Unavailable, from_code
from idunno.base.os_errors import reason
from idunno.base.tasks import RUN_MODULE, Tasks, is_set_within, kill_process, start_process
from idunno.features.locations.core import messages
from idunno.features.locations.core.messages import PAGE_FILES, REQUESTS_MAX, Operation, Request, Response
from idunno.ipc.spawn import ending
from idunno.jobs.store import Copy, Entry, Store

log = logging.getLogger("idunno.node")

IDLE_S: Final = 300.0
REQUEST_S: Final = 1000.0
"""Above the timeouts of S3, whose errors say more."""
DIGEST_BYTES: Final = 1024**3
"""What one request reads, unless a single file is larger. So it ends within REQUEST_S."""
END_S: Final = 2.0
"""For a cancelled request or a killed process to end. A mount that hangs can prevent both."""


@dataclass
class _Result:
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    files: list[Entry] = field(default_factory=list)
    is_sorted: bool = True
    text: str = ""
    error: str = ""
    has_conditions: bool = False

    def add(self, response: Response) -> None:
        self.is_sorted &= all(a.name < b.name for a, b in pairwise(self.files[-1:] + response.files))
        self.files += response.files
        if response.is_last:
            self.text, self.error, self.has_conditions = response.text, response.error, response.has_conditions
            self.ended.set()


class _Helper:
    """One process. Requests may be made before it has started."""

    def __init__(self) -> None:
        self.is_usable = True
        self.unanswered: dict[int, _Result] = {}
        self._outbox = asyncio.Queue[Request]()  # at most two for each unanswered request
        self._numbers = count()
        self._callers = 0

    async def call(self, root: str, operation: Operation) -> _Result:
        number = next(self._numbers)
        result = self.unanswered[number] = _Result()
        self._outbox.put_nowait(Request(number, root, operation))
        self._callers += 1
        try:
            await result.ended.wait()
        except asyncio.CancelledError:
            self._outbox.put_nowait(Request(number))
            await is_set_within(result.ended, END_S)  # until then it may use the caller's file
            raise
        finally:
            self._callers -= 1
        return result

    async def run(self, directory: Path) -> None:
        why = "was stopped"
        try:
            why = f"has ended with {await self._run_process(directory)}"
        except OSError as error:
            why = f"cannot start: {reason(error)}"
        finally:
            self.is_usable = False
            text = f"the node's transfer helper {why}; try again"
            for number, result in self.unanswered.items():
                result.add(Response(number, text=text, error=Unavailable.code))
        if self.unanswered:
            log.warning("transfer helper failed", extra={"error": why})

    async def _run_process(self, directory: Path) -> str:
        near, far = socket.socketpair()
        with far:
            reader, writer = await asyncio.open_unix_connection(sock=near)
            try:
                process = await start_process(
                    *RUN_MODULE,
                    "idunno.features.locations.main",
                    directory,
                    stdin=far.fileno(),
                    stdout=asyncio.subprocess.DEVNULL,
                )
            except BaseException:
                writer.close()
                raise
        tasks = Tasks()
        try:
            both = [tasks.begin(self._send(writer), "to helper"), tasks.begin(self._receive(reader), "from helper")]
            await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self.is_usable = False
            tasks.cancel()
            writer.close()
            kill_process(process)
            with suppress(TimeoutError):  # `ending` says so
                await asyncio.wait_for(process.wait(), END_S)
        return ending(process.returncode)

    async def _send(self, writer: asyncio.StreamWriter) -> None:
        """Returns when the helper is idle."""
        while self.is_usable:
            try:
                async with asyncio.timeout(IDLE_S):
                    request = await self._outbox.get()
                if not writer.is_closing():
                    writer.write(messages.encode(request))
            except TimeoutError:
                self.is_usable = self._callers > 0

    async def _receive(self, reader: asyncio.StreamReader) -> None:
        """Returns when the process has ended."""
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                response = await messages.receive(reader.readexactly, Response)
                self.unanswered[response.number].add(response)
                if response.is_last:
                    del self.unanswered[response.number]


class TransferProcess:
    """The real `External`. `directory` is the node's."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory.absolute()
        self._helper: _Helper | None = None
        self._tasks = Tasks()
        # The other half is for cancelled requests that have not ended.
        self._slots = asyncio.Semaphore(REQUESTS_MAX // 2)
        self._is_stopped = False

    def at(self, root: str) -> Store:
        return _HelperStore(self, root)

    async def sample(self, root: str) -> Sequence[Entry]:
        return (await self.call(root, messages.Sample(root))).files

    async def stop(self) -> None:
        self._is_stopped = True
        await asyncio.sleep(0)  # a task that is cancelled before its first step tells no caller
        await self._tasks.end()

    async def call(self, root: str, operation: Operation) -> _Result:
        try:
            async with asyncio.timeout(REQUEST_S), self._slots:
                result = await self._running().call(root, operation)
        except TimeoutError:
            raise Unavailable(f"{root} did not respond within {REQUEST_S:g} s: see `idunno doctor`") from None
        if result.error:
            raise from_code(result.error, result.text)
        return result

    def _running(self) -> _Helper:
        if self._is_stopped:
            raise Unavailable("this node is stopping: use another one")
        if self._helper is None or not self._helper.is_usable or len(self._helper.unanswered) >= REQUESTS_MAX:
            self._tasks.cancel()
            self._helper = _Helper()
            self._tasks.begin(self._helper.run(self._directory), "transfer helper")
        return self._helper


class _HelperStore:
    def __init__(self, process: TransferProcess, root: str) -> None:
        self._process, self._root = process, root

    async def list(self, folder: str) -> Sequence[Entry]:
        result = await self._call(messages.List(folder))
        if not result.is_sorted:  # not every S3 server lists in order
            result.files.sort(key=attrgetter("name"))
        return result.files

    async def stat(self, folder: str, name: str) -> Entry | None:
        return next(iter((await self._call(messages.Stat(folder, name))).files), None)

    async def fetch(self, folder: str, copies: Sequence[Copy], path: str) -> None:
        for at in range(0, len(copies), PAGE_FILES):
            await self._call(messages.Fetch(folder, copies[at : at + PAGE_FILES], path))

    async def digests(self, folder: str, files: Sequence[Entry]) -> builtins.list[str]:
        found = []
        for page in _digest_pages(files):
            found += (await self._call(messages.Digests(folder, page))).text.split()
        return found

    async def stage(self, folder: str, name: str, path: str) -> str:
        return (await self._call(messages.Stage(folder, name, path))).text

    async def publish(self, folder: str, name: str, staged: str, replaces: str) -> str:
        return (await self._call(messages.Publish(folder, name, staged, replaces))).text

    async def discard(self, folder: str, name: str, staged: str) -> None:
        await self._call(messages.Discard(folder, name, staged))

    async def delete(self, folder: str, files: Sequence[Entry]) -> None:
        for at in range(0, len(files), PAGE_FILES):
            await self._call(messages.Delete(folder, files[at : at + PAGE_FILES]))

    async def probe_conditions(self, folder: str) -> bool:
        return (await self._call(messages.ProbeConditions(folder))).has_conditions

    async def _call(self, operation: Operation) -> _Result:
        return await self._process.call(self._root, operation)


def _digest_pages(files: Sequence[Entry]) -> Iterator[Sequence[Entry]]:
    start = size = 0
    for at, file in enumerate(files):
        if at > start and (at - start == PAGE_FILES or size + file.size > DIGEST_BYTES):
            yield files[start:at]
            start, size = at, 0
        size += file.size
    if files:
        yield files[start:]
