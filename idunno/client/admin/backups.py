# `snapshot`: writes a whole cluster to an archive (archive.py), or only its metadata to a file.
#
# Rule 1: the file is written atomically, and no other user may read it (0600).
# Rule 2: keys are encrypted in this process. The passphrase never leaves it, and the keys never
#         reach the disk unencrypted.
# Rule 3: backup_file is imported where it is used. It imports the state machine and the
#         cryptography, which would cost every command 40 ms.
from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

import msgspec

from idunno.base.disk import Buffer
from idunno.base.errors import Corrupt, DecodeError, IdunnoError, InvalidArgument, NotFound, Unavailable
from idunno.base.ids import BlockId
from idunno.base.os_errors import naming
from idunno.base.structs import AsDataclass
from idunno.base.tasks import in_thread
from idunno.client.connection.base import TRANSFER_S, Base, Deadline
from idunno.client.files.local_files import replacing
from idunno.client.files.transfer import Progress
from idunno.coordinator.api import TAKE_BACKUP, BackupTaken, TakeBackup
from idunno.coordinator.state_machine.schema.records import Block
from idunno.plugins.connectors.registry import scheme_of
from idunno.wire.calls import Item, Stream

if TYPE_CHECKING:
    from idunno.client.admin.archive import Archive

SNAPSHOT_S: Final = 3_600.0
SILENCE_S: Final = 300.0
"""A node that sends nothing for this long has stalled. Shorter pauses are normal: it fetches small
files from other nodes, which takes up to 30 s each."""
SNAPSHOTS_MAX: Final = 5
"""For one backup. Each further one needs only the blocks that came since the last."""


@contextlib.contextmanager
def private(target: str | os.PathLike[str]) -> Iterator[IO[bytes]]:
    """Open a file for writing. It appears atomically, and no other user can read it.

    Raises InvalidArgument, OSError.
    """
    path = Path(target)
    if path.is_dir():
        raise InvalidArgument(f"{path} is a folder: name the file to write")
    with naming(path), replacing(path, private=True) as file:  # also names the file if closing fails after an error
        yield file


class Snapshot(msgspec.Struct, AsDataclass, frozen=True):
    """A backup that `snapshot` wrote."""

    cluster: str
    index: int
    files: int
    size: int
    keys: bool
    smalls_missing: int
    location: str = ""
    """What `idunno restore` takes."""
    blocks: int = 0
    """How many blocks the backup holds. This and the next two are 0 with `metadata_only`."""
    block_bytes: int = 0
    copied_bytes: int = 0
    """The part of `block_bytes` that no earlier backup had stored."""


class _Unreadable(Exception):
    """The cluster does not give a block."""

    def __init__(self, block: BlockId, error: IdunnoError) -> None:
        self.block, self.error = block, error


class Backups(Base):
    async def snapshot(
        self,
        target: str | os.PathLike[str],
        *,
        passphrase: str | None = None,
        metadata_only: bool = False,
        progress: Progress | None = None,
    ) -> Snapshot:
        """Back up the cluster to `target`, for `idunno restore`.

        `target` is a folder or `s3://BUCKET/PREFIX`, and gets all files, models, volumes and jobs.
        Only contents that it lacks are copied; `progress(done, total)` gets their bytes. With
        `metadata_only`, it is a local file without contents above 4 KiB. With a `passphrase` the
        backup includes the cluster's keys, encrypted. Each volume gets a fresh copy first. Raises
        PermissionDenied, InvalidArgument, NoQuorum, Unavailable, OSError.

        >>> await cluster.snapshot("backups", passphrase="correct horse battery")
        >>> await cluster.snapshot("s3://backups/idunno")
        """
        import tempfile

        from idunno.features.volumes.client.notices import refresh_copies

        if passphrase is not None:
            from idunno.coordinator.backup_file import check_passphrase

            check_passphrase(passphrase)
        if metadata_only and scheme_of(target):
            raise InvalidArgument("the metadata alone is written to a local file: name one")
        if not metadata_only and os.path.isfile(target):  # noqa: ASYNC240 (one stat)
            raise InvalidArgument(
                f"{target} is a file, but a backup is a folder: name another, or give `--metadata-only`"
            )
        try:
            if not metadata_only:
                from idunno.client.admin.archive import open_archive

                archive = await open_archive(target)
                await refresh_copies(self)
                with tempfile.TemporaryDirectory(prefix="idunno-") as folder:
                    return await self._back_up(archive, Path(folder, "snapshot"), passphrase, progress)
            with private(target) as file:
                await refresh_copies(self)
                return msgspec.structs.replace(await self._write_snapshot(file, passphrase), location=os.fspath(target))
        except IdunnoError as error:
            if not error.may_have_happened:
                raise
            raise Unavailable(f"the snapshot was cut off: {error}; no backup was made, try again") from error

    async def _back_up(
        self, archive: Archive, path: Path, passphrase: str | None, progress: Progress | None
    ) -> Snapshot:
        """Take a snapshot to `path`, and add its blocks and then itself to the archive."""
        from idunno.coordinator.backup_contents import contents_of, users_of
        from idunno.sdfs.client.many_blocks import move_all

        deadline, copied = self._deadline(TRANSFER_S), dict[BlockId, int]()

        async def copy(block: Block) -> None:
            await archive.add_block(block.block, await self._read_block(block, deadline))
            copied[block.block] = block.size
            deadline.renew_default()

        failed: _Unreadable | None = None
        for _ in range(SNAPSHOTS_MAX):
            with private(path) as file:
                taken = await self._write_snapshot(file, passphrase)
            blocks, lost = await in_thread(contents_of, path)
            if failed is not None and failed.block in blocks:
                lost.add(failed.block)
            if lost:
                raise Unavailable(
                    f"no backup was made, because no node gives the content of {await in_thread(users_of, path, lost)}: "
                    "start the nodes that are down (see `idunno repair`), or delete what is lost and run "
                    "`idunno trash empty`"
                ) from (failed and failed.error)
            try:
                await move_all(await archive.lacking(blocks), copy, progress)
            except _Unreadable as error:
                failed = error  # the next snapshot shows whether it was deleted meanwhile
                continue
            return msgspec.structs.replace(
                taken,
                location=await archive.add_snapshot(path, taken.cluster, taken.index),
                blocks=len(blocks),
                block_bytes=sum(blocks.values()),
                copied_bytes=sum(size for block, size in copied.items() if block in blocks),
            )
        raise Unavailable(
            f"no backup was made, because files were deleted before they were copied, {SNAPSHOTS_MAX} times: "
            "try again, which keeps what was copied"
        )

    async def _read_block(self, block: Block, deadline: Deadline) -> bytes:
        pieces = []

        async def keep(offset: int, content: Buffer) -> None:
            pieces.append(bytes(content))

        try:
            await self._file_client.fetch([block], keep, what="the backup", timeout_s=deadline.left_s("the backup"))
        except (Unavailable, NotFound, Corrupt) as error:
            raise _Unreadable(block.block, error) from error
        return pieces[0]

    async def _write_snapshot(self, file: IO[bytes], passphrase: str | None) -> Snapshot:
        from idunno.coordinator import backup_file as b

        deadline = self._deadline(SNAPSHOT_S)
        writer, head, size = b.Writer(), None, 0
        keys = bytearray()
        request = TakeBackup(keys=passphrase is not None)
        async with self.session.open(TAKE_BACKUP, request, timeout_s=deadline.left_s("snapshot")) as stream:
            while (item := await _next(stream)) is not None:
                if item.note == b.HEAD:
                    head = b.decode_head(bytes(item.body), "the node's response")
                    size += file.write(writer.begin(head))
                elif item.note == b.KEYS and len(keys) + len(item.body) <= b.BYTES_MAX[b.KEYS] // 2:
                    keys += item.body
                elif item.note in (b.MACHINE, b.SMALL) and head is not None and item.body:
                    size += file.write(writer.record(item.note, bytes(item.body)))
                else:
                    raise DecodeError(
                        f"the snapshot has an item of unknown kind {item.note[:8]!r}: does the "
                        "node run a newer version?"
                    )
            taken: BackupTaken = await stream.response()
        if head is None or bool(keys) != (passphrase is not None):
            raise Corrupt("the node's response is incomplete: try again")
        if passphrase is not None:
            size += file.write(writer.record(b.KEYS, b.seal_keys(bytes(keys), passphrase, head, secrets.token_bytes)))
        size += file.write(writer.end())
        return Snapshot(taken.cluster, taken.index, taken.files, size, passphrase is not None, taken.smalls_missing)


async def _next(stream: Stream[BackupTaken]) -> Item | None:
    try:
        async with asyncio.timeout(SILENCE_S):
            return await stream.receive()
    except TimeoutError:
        raise Unavailable(f"the node sent nothing for {SILENCE_S:g} s; nothing was written, try another one") from None
