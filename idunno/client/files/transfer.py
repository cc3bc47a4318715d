# Helpers for moving content: local files as sources and sinks, several
# transfers at once, and their progress.
#
# Rule 1: small files and memory are read on the loop, large files in a thread. A source that may
#         never give anything (a terminal, a pipe) is read in a daemon thread, for which the program
#         does not wait at its end. So Ctrl-C works while nothing comes.
from __future__ import annotations

import asyncio
import io
import os
import stat
import threading
from collections.abc import Callable, Coroutine, Iterable
from concurrent.futures import Future
from typing import IO, Any, Final, Protocol

from idunno.base.descriptors import set_direct, start_writing, write_direct
from idunno.base.disk import Buffer
from idunno.base.tasks import in_thread
from idunno.client.files.local_files import unchanged_check
from idunno.client.files.sources import as_buffer
from idunno.client.files.sparse import write_sparse
from idunno.coordinator.state_machine.schema.records import SMALL_BYTES_MAX
from idunno.sdfs.client.download import Sink
from idunno.sdfs.client.upload import Source

Progress = Callable[[int, int], None]
"""Is called with (bytes done, bytes in all). The second is 0 when unknown."""

TOGETHER: Final = 64
"""The number of files in flight at once that are small enough to travel in a command each. One
round and one sync of the log carry many of them."""
SMALL_FILE_BYTES: Final = 1024 * 1024
"""Eight files of up to this size are transferred at once, which hides round trips and disk syncs.
Larger ones go alone, so that only one transfer takes memory."""
ASIDE_BYTES: Final = 256 * 1024
"""Content of at least this size is read and written in a thread. That takes longer than the
hand-over to the thread, and the blocks before it go on meanwhile."""


def share_of(size: int) -> int:
    """How many of the TOGETHER places a transfer of that size takes."""
    return 1 if size <= SMALL_BYTES_MAX else TOGETHER // 8 if size <= SMALL_FILE_BYTES else TOGETHER


async def several[T](todo: Iterable[tuple[int, Callable[[], Coroutine[Any, Any, T]]]]) -> list[T]:
    """Run transfers given as (size in bytes, start), the small ones at the same time.

    Returns their results in order. The first error cancels the others and is raised as it is.
    """
    slots = asyncio.Semaphore(TOGETHER)

    async def run(start: Callable[[], Coroutine[Any, Any, T]], taken: int) -> T:
        try:
            return await start()
        finally:
            for _ in range(taken):
                slots.release()

    tasks: list[asyncio.Task[T]] = []
    try:
        async with asyncio.TaskGroup() as group:
            for size, start in todo:
                taken = share_of(size)
                for _ in range(taken):  # only this loop acquires, so two large files cannot block each other
                    await slots.acquire()
                tasks.append(group.create_task(run(start, taken)))
    except BaseExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return [task.result() for task in tasks]


class Writable(Protocol):
    def write(self, data: Any, /) -> object: ...


def source_of(file: IO[bytes]) -> tuple[Source, int | None]:
    """A source for the content of `file` from its current position, and the size if it is known."""
    if isinstance(file, io.BytesIO):
        return _at_once(file), None
    if _reads_as_stored(file) and stat.S_ISREG((about := os.fstat(file.fileno())).st_mode):
        size = max(0, about.st_size - file.tell())
        return _steady(file, aside=size >= ASIDE_BYTES), size

    async def read(length: int) -> Buffer:
        return as_buffer(await _in_daemon(lambda: file.read(length)))

    return read, None


def _reads_as_stored(file: IO[bytes]) -> bool:
    """Whether reading `file` gives the bytes that its descriptor has.

    It does not for gzip.open, whose descriptor is that of the compressed file. Many objects
    have none.
    """
    inner = getattr(file, "file", file)  # tempfile wraps the real one
    return isinstance(getattr(inner, "raw", inner), io.FileIO)


def _at_once(file: IO[bytes]) -> Source:
    async def read(length: int) -> Buffer:
        return file.read(length)

    return read


def _steady(file: IO[bytes], *, aside: bool) -> Source:
    """The source of a regular file. The file must not change before its end was read.

    That read is the last step before the commit. `aside`: read in a thread. This is for large
    files: the earlier blocks go on while the next one is read.
    """
    check = unchanged_check(file)

    def take(length: int) -> Buffer:
        content = file.read(length)
        check()
        return content

    async def read(length: int) -> Buffer:
        return await asyncio.to_thread(take, length) if aside else take(length)

    return read


async def _in_daemon(work: Callable[[], bytes]) -> bytes:
    """Run `work` in a daemon thread. Unlike the thread of an executor, it does not hold up the end
    of the program."""
    done = Future[bytes]()
    done.set_running_or_notify_cancel()  # so that it takes the outcome also after its caller was cancelled

    def run() -> None:
        try:
            done.set_result(work())
        except Exception as error:  # noqa: BLE001 - the caller gets whatever a program's own file raises
            done.set_exception(error)

    threading.Thread(target=run, name="idunno-read", daemon=True).start()
    return await asyncio.wrap_future(done)


def sink_of(file: Writable) -> Sink:
    """A sink that writes all content to `file`, in order.

    Large pieces for a regular file are written in a thread, and the device starts on them at once.
    """

    def write(content: Buffer) -> None:
        view = memoryview(content)
        while view:  # an unbuffered file may take less than it is given
            taken = file.write(view)
            view = view[taken if isinstance(taken, int) else len(view) :]

    def write_and_start(descriptor: int, offset: int, content: Buffer) -> None:
        write(content)
        start_writing(descriptor, offset, len(content))

    async def take(offset: int, content: Buffer) -> None:
        if regular is None or len(content) < ASIDE_BYTES:
            write(content)
        else:
            await in_thread(write_and_start, regular, offset, content)

    regular = _regular(file)
    return take


def sink_into(file: IO[bytes]) -> Sink:
    """A sink that writes the whole content of `file`, which is a new file that we made.

    Large content bypasses the system's cache, as in the store. The cache would cost a copy of each
    byte into fresh pages, and would push out what the machine's other work has there.
    """
    regular = _regular(file)
    if regular is None:
        return sink_of(file)

    async def take(offset: int, content: Buffer) -> None:
        if len(content) < ASIDE_BYTES:
            write_direct(regular, offset, [content])
            return
        if offset == 0:
            set_direct(regular)
        await in_thread(write_sparse, regular, offset, content)

    return take


def _regular(file: object) -> int | None:
    """The descriptor of a regular file; None for anything else."""
    try:
        descriptor: int = file.fileno()  # type: ignore[attr-defined]
        return descriptor if stat.S_ISREG(os.fstat(descriptor).st_mode) else None
    except AttributeError, OSError:
        return None


class Tally:
    """Adds up the progress of many transfers into one."""

    def __init__(self, progress: Progress | None, total: int) -> None:
        self._progress = progress
        self._total = total
        self._done = 0

    def part(self) -> Progress | None:
        """The progress of one more transfer."""
        report = self._progress
        if report is None:
            return None
        before = 0

        def on_progress(done: int, _: int) -> None:
            nonlocal before
            self._done += done - before  # a retried block makes this smaller, and that is right
            before = done
            report(self._done, self._total)

        return on_progress


class LineEnds:
    """Writes to a binary file, and remembers whether the last byte ended a line."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._last = b"\n"

    def write(self, data: Buffer, /) -> object:
        self._last = bytes(data[-1:]) or self._last
        return self._file.write(data)

    def end_line(self) -> None:
        if self._last != b"\n":
            self.write(b"\n")
