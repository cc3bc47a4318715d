"""Serves the node's requests from standard input, a socket. The node has checked rights."""

from __future__ import annotations

import asyncio
import os
import socket
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from idunno.base.errors import Cancelled, IdunnoError, InternalError
from idunno.features.locations.core import messages
from idunno.features.locations.core.messages import REQUESTS_MAX, Operation, Request, Response
from idunno.features.locations.main.copying import os_error
from idunno.features.locations.main.folders import THREADS_PER_REQUEST, SharedFolder
from idunno.jobs.store import check_count
from idunno.jobs.urls import FILE

if TYPE_CHECKING:
    from idunno.features.locations.main.objects import ObjectStore


async def run(directory: Path) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(REQUESTS_MAX * THREADS_PER_REQUEST))
    connection = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)  # a credential_process must not inherit it
    reader, writer = await asyncio.open_unix_connection(sock=connection)
    transfers = Transfers(directory, writer)
    try:
        while True:
            transfers.take(await messages.receive(reader.readexactly, Request))
    except asyncio.IncompleteReadError, ConnectionError:
        os._exit(0)  # without waiting for threads, which a mount may block


class Transfers:
    def __init__(self, directory: Path, writer: asyncio.StreamWriter) -> None:
        self._directory, self._writer = directory, writer
        self._running: dict[int, asyncio.Task[Response]] = {}
        self._objects: ObjectStore | None = None

    def take(self, request: Request) -> None:
        number, operation = request.number, request.operation
        if operation is not None:
            self._running[number] = asyncio.create_task(self._serve(number, request.root, operation))
            self._running[number].add_done_callback(partial(self._respond, number, operation))
        elif number in self._running:
            self._running[number].cancel()

    def _respond(self, number: int, operation: Operation, task: asyncio.Task[Response]) -> None:
        del self._running[number]
        failure = Cancelled("the transfer was cancelled") if task.cancelled() else task.exception()
        if failure is None:
            response = task.result()
        else:
            error = _translated(failure, operation)
            response = Response(number, text=str(error).encode(errors="replace").decode(), error=error.code)
        self._writer.write(messages.encode(response))

    async def _serve(self, number: int, root: str, operation: Operation) -> Response:
        store = self._store(root)
        match operation:
            case messages.List(folder):
                count = 0
                async with aclosing(store.pages(folder)) as pages:
                    async for page in pages:
                        count += len(page)
                        check_count(folder, count)
                        self._writer.write(messages.encode(Response(number, page, is_last=False)))
                        await self._writer.drain()
            case messages.Sample(folder):
                return Response(number, await store.sample(folder))
            case messages.Stat(folder, name):
                entry = await store.stat(folder, name)
                return Response(number, [] if entry is None else [entry])
            case messages.Fetch(folder, copies, path):
                await store.fetch(folder, copies, path)
            case messages.Digests(folder, files):
                return Response(number, text=" ".join(await store.digests(folder, files)))
            case messages.Stage(folder, name, path):
                return Response(number, text=await store.stage(folder, name, path))
            case messages.Publish(folder, name, staged, replaces):
                return Response(number, text=await store.publish(folder, name, staged, replaces))
            case messages.Discard(folder, name, staged):
                await store.discard(folder, name, staged)
            case messages.Delete(folder, files):
                await store.delete(folder, files)
            case messages.ProbeConditions(folder):
                return Response(number, has_conditions=await store.probe_conditions(folder))
        return Response(number)

    def _store(self, root: str) -> SharedFolder | ObjectStore:
        if root.startswith(FILE):
            return SharedFolder(root, self._directory)
        if self._objects is None:
            from idunno.features.locations.main.objects import ObjectStore

            self._objects = ObjectStore(self._directory)
        return self._objects


def _translated(error: BaseException, operation: Operation) -> IdunnoError:
    if isinstance(error, IdunnoError):
        return error
    if isinstance(error, OSError) and error.errno:
        return os_error(error, operation.folder)
    place = traceback.extract_tb(error.__traceback__)[-1]  # the message may quote a credential
    return InternalError(f"{type(error).__name__} in the transfer helper, {Path(place.filename).name}:{place.lineno}")
