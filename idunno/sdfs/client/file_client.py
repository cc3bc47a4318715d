# The file client of the command line, of Python programs, and of workers through their node.
#
# Rule 1: content streams: a put or get holds at most 32 MiB, whatever the file's size (upload.py,
#         download.py).
# Rule 2: one put has one id. All repeated calls keep it, so a put makes one version at most.
# Rule 3: this code touches no files, threads or clocks. Content comes from a `Source` and goes to a
#         `Sink`, and `offload` runs the hashing.
from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import dataclass
from typing import Final

import msgspec

from idunno.base.disk import Buffer
from idunno.base.errors import (
    Conflict,
    Corrupt,
    Exhausted,
    IdunnoError,
    InvalidArgument,
    NotReady,
    Unavailable,
)
from idunno.base.ids import check_file_name
from idunno.coordinator.state_machine.schema.records import COPIES_WANTED, SMALL_BYTES_MAX, Block
from idunno.sdfs.client.download import Sink, download, fetch
from idunno.sdfs.client.file_calls import REQUEST_S, FileCalls
from idunno.sdfs.client.retry import PATIENCE_S, Asker, EntryNode, Waits
from idunno.sdfs.client.upload import Source, Upload, check_file_size, next_block
from idunno.sdfs.core.api import (
    ABORT,
    COMMIT,
    DELETE,
    LIST,
    PUT_SMALL,
    RETAIN,
    STAT,
    Abort,
    Begin,
    BlockCopies,
    Commit,
    Delete,
    DeleteResponse,
    FileInfo,
    List,
    ListResponse,
    PutResponse,
    PutSmallFile,
    Retain,
    RetainRow,
    Stat,
)
from idunno.sdfs.core.block_id import Offload, block_id

Progress = Callable[[int, int], None]
"""Called with (bytes done, bytes in all; 0 when unknown)."""

TRANSFER_S: Final = 3_600.0
"""For a file: 360 GB at 100 MB/s."""
ROWS_MAX: Final = 1_000
"""For one page of a listing: no response has more."""
REPAIRS_MAX: Final = 100
"""A put is given up after so many commits were refused for too few copies, because nodes came while
it was in progress."""

ABORT_S: Final = 5.0
"""For ending a put that has failed: the user is still waiting for its error."""
CANCELLED_S: Final = 2.0
"""The same after a cancellation: long enough for a cluster that responds, short for a user who
waits for the end."""
REASON_MAX: Final = 200  # characters


@dataclass(frozen=True, slots=True)
class Uploaded:
    """Blocks that are stored under an open put, for a command that commits them (`complete`)."""

    put: str
    size: int
    blocks: tuple[Block, ...]


def source_of(content: Buffer) -> Source:
    """A Source of bytes in memory."""
    view = memoryview(content)

    async def read(length: int) -> Buffer:
        nonlocal view
        piece, view = view[:length], view[length:]
        return piece

    return read


def appending_to(content: bytearray) -> Sink:
    """A Sink that collects the bytes in memory."""

    async def append(offset: int, piece: Buffer) -> None:
        content.extend(piece)

    return append


class FileClient(FileCalls):
    """Files in SDFS.

    `caller()` gives any living node, a new one each time. `offload` runs the hashing of whole
    blocks elsewhere. `rng` gives put ids: seed it from the system, because two clients with equal
    ids would meet each other's puts. `waits` hears why requests wait.
    """

    def __init__(
        self,
        caller: Callable[[], EntryNode],
        *,
        offload: Offload,
        rng: random.Random,
        waits: Waits = lambda error, waited_s: None,
    ) -> None:
        self._caller, self._offload, self._rng, self._waits = caller, offload, rng, waits
        self._request_s = REQUEST_S

    def within(self, timeout_s: float) -> FileClient:
        """The same client, whose calls (file_calls.py) have this time limit."""
        limited = copy(self)
        limited._request_s = timeout_s
        return limited

    async def put(
        self,
        source: Source,
        name: str,
        *,
        size: int | None = None,
        write_quorum: int | None = None,
        if_version: int | None = None,
        progress: Progress | None = None,
        timeout_s: float = TRANSFER_S,
        system: bool = False,
        put: str = "",
        own_pace: bool = False,
    ) -> PutResponse:
        """Store what `source` gives as the next version of `name`; acknowledged when a quorum has
        synced every block.

        `size` is a hint for placement and progress. `put`: the id, for a caller that retries by
        itself. `own_pace`: `source` waits for the program itself, and that time does not count.
        Raises InvalidArgument, Conflict, Exhausted, PermissionDenied; Unconfirmed when it may have
        happened.
        """
        check_file_name(name, system=system)
        check_write_quorum(write_quorum)
        check_file_size(name, size or 0)
        asker = self._asker(f"put of {name}", timeout_s)
        asker.own_pace = own_pace
        put = put or asker.new_id()
        # `send` takes the block out of this list. Otherwise it would be held here until the last
        # one is stored.
        first = [await next_block(asker, source)]
        if (length := len(first[0])) <= SMALL_BYTES_MAX:
            request = PutSmallFile(put, name, if_version, write_quorum, system)
            response = await asker.ask(PUT_SMALL, request, body=bytes(first[0]), patience_s=PATIENCE_S)
            if progress is not None:
                progress(length, length)
            return response
        begin = Begin(put, name, if_version, size, system)
        upload = Upload(asker, begin, self._offload, write_quorum=write_quorum, sent=_counter(progress, size or 0))
        try:
            return await self._put_blocks(asker, upload, begin, first, source, write_quorum)
        except asyncio.CancelledError:
            # Ctrl-C: nobody will go on with this put. After a commit the abort changes nothing.
            await self._abort(put, "the client gave it up", CANCELLED_S)
            raise

    async def _put_blocks(
        self, asker: Asker, upload: Upload, begin: Begin, first: list[Buffer], source: Source, write_quorum: int | None
    ) -> PutResponse:
        try:
            placed = await upload.begin()
        except IdunnoError as error:
            # The put is opened before the leader says which nodes can take it, and the response to
            # a first attempt may have been lost.
            if error.may_have_happened or isinstance(error, (Exhausted, Conflict)):
                await self._abort(begin.put, str(error))
            raise
        if placed.committed is not None:  # an earlier try of the caller has committed it
            return await asker.ask(COMMIT, _commit_again(begin, placed.committed, write_quorum))
        if why := upload.lacking():
            await self._abort(begin.put, "not enough nodes")
            raise Exhausted(why)
        try:
            await upload.send(first, source)
        except Exception as error:
            # This holds for a timeout, too: nothing was committed yet, so the put cannot succeed
            # later.
            await self._abort(begin.put, str(error))
            raise
        try:
            return await self._commit(asker, upload, begin, write_quorum)
        except Exception as error:
            if isinstance(error, IdunnoError) and error.may_have_happened and asker.lost(COMMIT):
                raise
            await self._abort(begin.put, str(error))
            if isinstance(error, IdunnoError):
                asker.doubt(COMMIT, error)
            raise

    async def upload(
        self,
        source: Source,
        name: str,
        *,
        size: int | None = None,
        timeout_s: float = TRANSFER_S,
        system: bool = True,
        put: str = "",
    ) -> Uploaded:
        """Store blocks under an open put, and leave it open for a command that commits it, such as
        a task's completion.

        A put that cannot be stored, or is given up, is aborted, and its id is void then. Raises as
        `put`.
        """
        check_file_name(name, system=system)
        asker = self._asker(f"upload of {name}", timeout_s)
        begin = Begin(put or asker.new_id(), name, None, size, system)
        upload = Upload(asker, begin, self._offload, write_quorum=None, sent=_counter(None, 0))
        try:
            await upload.begin()
            await upload.send([await next_block(asker, source)], source)
        except asyncio.CancelledError:  # the caller's task was cancelled, or its node stops
            await self._abort(begin.put, "the client gave it up", CANCELLED_S)
            raise
        except Exception as error:
            await self._abort(begin.put, str(error))
            raise
        return Uploaded(begin.put, upload.size, tuple(upload.blocks))

    async def get(
        self,
        name: str,
        sink: Sink,
        *,
        version: int | None = None,
        as_of_ms: int | None = None,
        progress: Progress | None = None,
        timeout_s: float = TRANSFER_S,
    ) -> FileInfo:
        """Give the bytes of a version (the latest by default), verified, to `sink`, in order. The
        response has no content.

        Raises NotFound, Unavailable (no live copy), Corrupt, DeadlineExceeded, and what `sink`
        raises.
        """
        asker = self._asker(f"get of {name}", timeout_s)
        info = (await asker.ask(STAT, Stat(name, version, as_of_ms), patience_s=PATIENCE_S)).stored()
        count = _counter(progress, info.size)

        async def counted(offset: int, content: Buffer) -> None:
            await sink(offset, content)
            count(len(content))

        if info.content is None:
            try:
                await download(asker, info.blocks, counted, self._offload)
            except Unavailable as error:
                raise Unavailable(f"{name} version {info.version}: {error}; see `idunno repair`") from error
        else:
            await counted(0, _verified(info, info.content))
        # The sink has it, so do not keep it in memory.
        return msgspec.structs.replace(info, content=None)

    async def read(self, info: FileInfo, offset: int, length: int, *, timeout_s: float = TRANSFER_S) -> Buffer:
        """Bytes [offset, offset + length) of a version that `stat` gave, up to its end.

        Only a whole block can be verified, so all blocks that the range touches are fetched whole.
        Raises as `get`.
        """
        end = min(offset + length, info.size)
        if info.content is not None:
            return _verified(info, info.content)[offset:end]
        asker = self._asker(f"read of {info.name}", timeout_s)
        wanted: list[BlockCopies] = []
        base = at = 0  # offsets of the first wanted block, and of this one
        for block in info.blocks:
            if at < end and at + block.size > offset:
                base = base if wanted else at
                wanted.append(block)
            at += block.size
        pieces: list[bytes] = []

        async def keep(at: int, content: Buffer) -> None:
            pieces.append(bytes(memoryview(content)[max(0, offset - base - at) : end - base - at]))

        await download(asker, wanted, keep, self._offload)
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    async def fetch(self, blocks: Sequence[Block], sink: Sink, *, what: str, timeout_s: float = TRANSFER_S) -> None:
        """Give the bytes of blocks that a model or a job pins, even if the file is gone. `what` is
        for messages."""
        asker = self._asker(what, timeout_s)
        await download(asker, [BlockCopies(b.block, b.size, []) for b in blocks if b.size], sink, self._offload)

    async def ls_page(self, prefix: str = "", after: str = "", *, limit: int = ROWS_MAX) -> ListResponse:
        """The first `limit` files with that prefix and a name greater than `after`, by name."""
        return await self._asker(f"ls {prefix}").ask(LIST, List(prefix, after, limit))

    async def delete(self, name: str, *, timeout_s: float | None = None) -> DeleteResponse:
        asker = self._asker(f"delete of {name}", timeout_s)
        return await asker.ask(DELETE, Delete(name, asker.new_id()))

    async def retain(
        self, prefix: str, *, versions: int = 0, age_ms: int = 0, show: bool = False, timeout_s: float | None = None
    ) -> list[RetainRow]:
        """Set how many versions of each file below `prefix` are kept, and how long superseded ones
        are (both 0: no rule). With `show`, only return the rules that hold there."""
        asker = self._asker(f"retention of {prefix}", timeout_s)
        return (await asker.ask(RETAIN, Retain(prefix, asker.new_id(), versions, age_ms, show))).rules

    # ----------------------------------------------------------------------------------------------

    def _asker(self, what: str, timeout_s: float | None = None) -> Asker:
        return Asker(self._caller, what, self._request_s if timeout_s is None else timeout_s, self._rng, self._waits)

    async def _commit(self, asker: Asker, upload: Upload, begin: Begin, write_quorum: int | None) -> PutResponse:
        for attempt in range(REPAIRS_MAX):
            for block in upload.short():
                # More copies are needed than when the block was sent, because more nodes are
                # present, or a node that had it is gone. So fetch the content again.
                holders = next(copies for copies in upload.copies() if copies.block == block.block)
                await upload.store(block.block, await fetch(asker, holders, self._offload))
            request = Commit(
                begin.put, begin.name, upload.size, upload.copies(), write_quorum, if_version=begin.if_version
            )
            try:
                return await asker.ask(COMMIT, request, final=False)
            except NotReady:
                asker.left_s("more copies of its blocks are needed")
                await asker.pause(attempt)
                placed = await upload.begin(proven=True)
                if placed.committed is not None:  # by an earlier call whose response was lost
                    return await asker.ask(COMMIT, _commit_again(begin, placed.committed, write_quorum))
        raise NotReady(f"put of {begin.name}: nodes joined or left {REPAIRS_MAX} times during the commit; try again")

    async def _abort(self, put: str, reason: str, timeout_s: float = ABORT_S) -> None:
        """End a put that has failed, so that nothing waits for it. If that fails, the leader does
        it later."""
        with contextlib.suppress(IdunnoError):
            # The caller raises the reason of the failure, which matters more.
            await self._asker(f"abort of put {put}", timeout_s).ask(ABORT, Abort(put, reason[:REASON_MAX]))


def _commit_again(begin: Begin, done: FileInfo, write_quorum: int | None) -> Commit:
    """The commit of a put that was committed before: the same command finds the version that it
    made."""
    return Commit(begin.put, begin.name, done.size, done.blocks, write_quorum, begin.if_version)


def _verified(info: FileInfo, content: bytes) -> bytes:
    """A small file's content. Raises Corrupt."""
    if len(info.blocks) != 1 or block_id(content) != info.blocks[0].block:
        raise Corrupt(f"{info.name} version {info.version} came with the wrong content; use another node")
    return content


def check_write_quorum(write_quorum: int | None) -> None:
    """Raises InvalidArgument."""
    if write_quorum is not None and not 1 <= write_quorum <= COPIES_WANTED:
        raise InvalidArgument(f"a write quorum has 1 to {COPIES_WANTED} copies, not {write_quorum}")


def _counter(progress: Progress | None, total: int) -> Callable[[int], None]:
    done = 0

    def count(length: int) -> None:
        nonlocal done
        done += length
        if progress is not None:
            progress(done, total)

    return count
