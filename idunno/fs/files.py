# Open files.
#
# Rule 1: a file that is open for reading stays at its version, whatever is written meanwhile.
# Rule 2: a file that is open for writing becomes a version at `close`, in one step. It stores
#         nothing when an exception leaves its `with`, or when it is dropped without `close`.
# Rule 3: only whole blocks are fetched, because only they can be verified. The last one is kept.
from __future__ import annotations

import atexit
import errno
import io
import os
import sys
from bisect import bisect_right
from copy import copy
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakValueDictionary

from fsspec.spec import AbstractBufferedFile

from idunno.base.disk import Buffer
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.fs.connection import Connection
from idunno.fs.exception_in_with import left_by, warn_user, why_lost
from idunno.fs.listing import file_entry
from idunno.fs.streams import Reader, Writer, joined
from idunno.sdfs.client.upload import Source
from idunno.sdfs.core.api import FileInfo, PutResponse

if TYPE_CHECKING:
    from idunno.fs.filesystem import IdunnoFileSystem

LINE_BYTES: Final = 64 * 1024
"""How much is read at a time to find the end of a line."""
CLOSE_IT: Final = "open it in a `with`, or close it"


class ReadFile(AbstractBufferedFile):  # type: ignore[misc]
    """A version, open for reading.

    Only fsspec's own caches use `block_size`, and by default a file has none of them.
    """

    def __init__(self, fs: IdunnoFileSystem, info: FileInfo, **buffering: Any) -> None:
        self._info = info
        self._starts = [0, *accumulate(block.size for block in info.blocks)]
        self._reader: Reader | None = None
        self._connection: Connection | None = None  # the reader's
        self._held_at, self._held = 0, memoryview(b"")
        self.details = file_entry(info.name, info)
        # fsspec pickles `version`, so an unpickled copy stays at this version.
        super().__init__(fs, info.name, "rb", size=info.size, version=info.version, **buffering)

    def readuntil(self, char: bytes = b"\n", blocks: int | None = None) -> bytes:
        found: bytes = super().readuntil(char, blocks or LINE_BYTES)
        return found

    def close(self) -> None:
        if self._reader is not None and self._connection is not None:
            self._connection.post(self._reader.drop)
        self._reader, self._held = None, memoryview(b"")
        super().close()

    def _fetch_range(self, start: int, end: int) -> bytes:
        end = min(end, self._info.size)
        out = io.BytesIO()
        while start < end:
            if not self._held_at <= start < self._held_at + len(self._held):
                self._hold(start, end)
            start += out.write(self._held[start - self._held_at : end - self._held_at])
        return out.getvalue()

    def _hold(self, start: int, end: int) -> None:
        """Fetch the block of the byte at `start`, for a read to `end`."""
        connection = self.fs.connection()
        if self._reader is None or self._connection != connection:
            # The first read, or the first after a fork.
            self._reader = Reader(connection.cluster.file_client, self._info, self.fs.transfer_s)
            self._connection = connection
        number, last = (bisect_right(self._starts, at) - 1 for at in (start, end - 1))
        self._held = memoryview(b"")
        self._held = memoryview(connection.run(self.path, self._reader.block(number, last)))
        self._held_at = self._starts[number]


class WriteFile(AbstractBufferedFile):  # type: ignore[misc]
    """The next version of a file while it is written. `version` is set when it is stored."""

    closed: bool

    def __init__(
        self,
        fs: IdunnoFileSystem,
        path: str,
        mode: str,
        *,
        if_version: int | None,
        before: FileInfo | None = None,
        **buffering: Any,
    ) -> None:
        """`before`: the version whose content the new one begins with."""
        self.version: int | None = None
        self._if_version, self._before = if_version, before
        self._writer: Writer | None = None
        self._connection: Connection | None = None  # the writer's
        self._failed: OSError | None = None
        self._process, self._opened_while = os.getpid(), left_by()
        self._warned = self._dropped = self._wrapper_dropped = False
        _written[id(self)] = self
        super().__init__(fs, path, mode, **buffering)
        self.loc = before.size if before is not None else 0

    def write(self, data: Buffer) -> int:
        view = memoryview(data).cast("B")
        if self._dropped:  # a compressor may be collected after this file, and writes its end then
            return len(view)
        self._check()
        for at in range(0, len(view), BLOCK_BYTES_MAX):  # never copy a huge piece as a whole
            super().write(view[at : at + BLOCK_BYTES_MAX])
        return len(view)

    def commit(self) -> None:
        """Make the version of a file that `close` does not store (fsspec's transactions)."""
        if not self.closed:
            self.discard()
            self.closed = True
            raise ValueError(f"{self.path}: still open at the end of its transaction, so it was not stored")
        if self._writer is not None:
            self._run(final=True)

    def discard(self) -> None:
        """Store nothing of this file."""
        self.forced = True  # makes fsspec write nothing more
        writer, self._writer = self._writer, None
        if writer is not None and self._connection is not None and self._connection.alive:
            self._connection.run(self.path, writer.discard())

    def close(self) -> None:
        # Python closes a text file over this one when it throws that away. Whoever still holds this
        # one decides, and if nobody does, it is dropped too.
        if self._wrapper_dropped:
            self._wrapper_dropped = False
            return
        if sys.is_finalizing():
            self.drop()
        failure = left_by() if not self.closed else None
        if failure is None or failure == self._opened_while:
            super().close()
            return
        self.discard()
        super().close()
        if self._failed is None:  # otherwise that error has already reported it
            self.warn_lost(why_lost(failure))

    def __exit__(self, *about: object) -> None:
        self.close()

    def __del__(self) -> None:
        self.drop()

    def _dealloc_warn(self, wrapper: object) -> None:
        """Python's text and buffered files call this before they close this file because they were
        dropped. Nothing public tells that from a user's `close`."""
        self._wrapper_dropped = True

    def drop(self) -> None:
        """Discard a file that nobody closed, without waiting, and warn the user."""
        if self.closed:
            return
        self.closed = self._dropped = True
        if self._writer is not None and self._connection is not None:
            self._connection.post(self._writer.give_up)
        self.warn_lost(f"never closed, so it was not stored: {CLOSE_IT}")

    def warn_lost(self, what: str) -> None:
        """Warn once of lost content. A fork's child loses nothing: the file is its parent's."""
        if not self._warned and self._process == os.getpid():
            self._warned = True
            warn_user(f"{self.path}: {what}")

    def _upload_chunk(self, final: bool = False) -> None:
        # `getvalue` shares the buffer's bytes without a copy. Unlike a view, they may outlive it.
        self._run(self.buffer.getvalue(), final=final and self.autocommit)

    def _run(self, piece: Buffer = b"", *, final: bool) -> None:
        self._check()
        try:
            if self._process != os.getpid():
                raise OSError(errno.EIO, "this file was opened before a fork: open it again", self.path)
            connection = self._connection = self._connection or self.fs.connection()
            if not connection.alive:
                raise OSError(errno.EIO, "this file was opened on a closed connection: open it again", self.path)
            response = connection.run(self.path, self._send(connection, piece, final=final), create="x" in self.mode)
        except BaseException as error:
            # This includes interrupts: nobody knows then whether the piece was taken, and a second
            # try could store it twice.
            self.fail(error)
            raise
        if response is not None:
            self._writer = None
            self.version = response.version

    def fail(self, error: BaseException) -> None:
        """Give the file up, because a piece may be missing. Later writes and `close` raise."""
        given_up = OSError(
            errno.EIO, "writing this file was interrupted, and it was not stored: write it again", self.path
        )
        # Keep a copy: the traceback of the error itself refers to this file, which would then not
        # be collected when it is dropped.
        self._failed = copy(error) if isinstance(error, OSError) else given_up
        if self._writer is not None and self._connection is not None:
            self._connection.post(self._writer.give_up)

    def _check(self) -> None:
        """Raises the first error again.

        The piece that failed is still in the buffer, and a second try could store it twice.
        """
        if self._failed is not None:
            raise copy(self._failed)

    async def _send(self, connection: Connection, piece: Buffer, *, final: bool) -> PutResponse | None:
        if self._writer is None:
            files, timeout_s = connection.cluster.file_client, self.fs.transfer_s
            path, before, if_version = self.path, self._before, self._if_version

            # This function does not refer to `self`, so a dropped file is collected, and noticed.
            async def put(source: Source) -> PutResponse:
                if before is not None:
                    source = joined(Reader(files, before, timeout_s).source(), source)
                return await files.put(source, path, if_version=if_version, timeout_s=timeout_s, own_pace=True)

            self._writer = Writer(put)
        await self._writer.write(piece)
        return await self._writer.finish() if final else None


_written: Final[WeakValueDictionary[int, WriteFile]] = WeakValueDictionary()


@atexit.register
def _warn_of_open_files() -> None:
    """Warn of files that are still open. Python does not call every `__del__` when it ends."""
    for reference in _written.valuerefs():
        file = reference()
        # A later function of `atexit` may still close the file.
        if file is not None and not file.closed:
            file.warn_lost(f"still open at the end of the program, so it was not stored: {CLOSE_IT}")


class TextFile(io.TextIOWrapper):
    """A text file over one of the files above.

    Its `__exit__` is a Python function, unlike that of the C class. So exception_in_with.py also
    sees a `with` that ends well while an outer one is being left by an exception.
    """

    def __exit__(self, *about: object) -> None:
        self.close()

    def __del__(self) -> None:
        """Unlike the base class, do not close: dropped text stores nothing, as the file below
        says."""


class CompressedFile(io.BufferedIOBase):
    """Writes through a compressor. Closes the file below too, which most compressors leave open."""

    def __init__(self, compressor: Any, file: WriteFile) -> None:
        self._compressor, self._file = compressor, file
        self._ended = False

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        size = memoryview(data).nbytes
        try:
            self._compressor.write(data)
        except BaseException as error:
            # A text file closes this one even if its last piece was interrupted.
            self._file.fail(error)
            raise
        return size

    def flush(self) -> None:
        if not self._ended:
            self._compressor.flush()

    def close(self) -> None:
        if self._ended:
            return
        self._ended = True
        try:
            self._compressor.close()
            self._file.close()
        finally:
            super().close()

    def __exit__(self, *about: object) -> None:
        self.close()

    def __del__(self) -> None:
        """Unlike the base class, do not close: dropped content stores nothing."""
        if not self._ended:
            self._file.drop()  # first, because a compressor that is dropped writes its end
