"""The requests that open, read and write files. All handles of a file share one descriptor."""

from __future__ import annotations

import errno
import os
import resource
import stat
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Final

from idunno.sandbox.fuse import protocol, system_calls
from idunno.sandbox.fuse.backing import Backing, path_to
from idunno.sandbox.fuse.channel import Channel, code_of, refusal
from idunno.sandbox.fuse.mounting import DATA_BYTES_MAX
from idunno.sandbox.fuse.names import Names
from idunno.sandbox.fuse.nodes import Node
from idunno.sandbox.fuse.notices import Notices
from idunno.sandbox.fuse.observer import Observer
from idunno.sandbox.fuse.pools import Pool
from idunno.sandbox.fuse.protocol import COUNT, TRANSFER_IN

READING_THREADS: Final = 4
SPARE_DESCRIPTORS: Final = 256
"""The app cannot use these up, so the rest of the helper keeps working."""
HOLE_BYTES_MAX: Final = 64 << 20
"""The observer gets a hole as zeros. A larger one is refused."""
_SETUID: Final = stat.S_ISUID | stat.S_ISGID
_KEEP_SIZE, _PUNCH_HOLE = 1, 3  # modes of fallocate


@dataclass(slots=True)
class _OpenFile:
    descriptor: int
    is_writable: bool
    mode: int
    handles: int = 0
    writers: int = 0


@dataclass(slots=True)
class _Handle:
    file: _OpenFile
    is_writer: bool
    has_written: bool = False


class Contents:
    def __init__(self, channel: Channel, backing: Backing, names: Names, notices: Notices, observer: Observer) -> None:
        self._channel = channel
        self._backing = backing
        self._names = names
        self._notices = notices
        self._observer = observer
        self._files: dict[Node, _OpenFile] = {}
        self._handles: dict[int, _Handle] = {}
        self._numbers = count(1)
        self._descriptors_max = resource.getrlimit(resource.RLIMIT_NOFILE)[0] - SPARE_DESCRIPTORS
        self._read_buffer = memoryview(bytearray(DATA_BYTES_MAX))
        self._readers = Pool(READING_THREADS)

    def create(self, folder: Node) -> bytes:
        (flags, mode), (name,) = self._channel.fields(protocol.CREATE_IN), self._channel.names(protocol.CREATE_IN)
        self._check_descriptors()
        try:
            above = self._backing.folder(folder)
            descriptor = os.open(name, os.O_RDWR | os.O_CREAT | os.O_EXCL, mode & ~_SETUID, dir_fd=above)
        except FileExistsError:
            raise refusal(errno.EEXIST if flags & os.O_EXCL else errno.ESTALE) from None
        try:
            node, entry = self._names.created(folder, name, mode)
        except OSError:
            os.close(descriptor)
            raise
        self._backing.open_files[node] = descriptor
        self._files[node] = _OpenFile(descriptor, is_writable=True, mode=mode)
        return entry + self._opened(node, self._add_handle(node, is_writer=flags & os.O_ACCMODE != os.O_RDONLY))

    def open(self, node: Node) -> bytes:
        flags, fuse_flags = self._channel.fields(protocol.OPEN_IN)
        number = self._open(node, is_writer=bool(flags & (os.O_ACCMODE | os.O_TRUNC)))
        if flags & os.O_TRUNC:
            try:
                self.resize(node, 0, number)
                self._settle_mode(node, drops_setuid=fuse_flags & protocol.OPEN_DROPS_SETUID)
            except OSError:
                self._release(node, number)
                raise
        return self._opened(node, number)

    def release(self, node: Node) -> bytes:
        self._release(node, *self._channel.fields(protocol.NUMBER))
        return b""

    def read(self, node: Node) -> memoryview | None:
        _, offset, size, *_ = self._channel.fields(TRANSFER_IN)
        descriptor = self._files[node].descriptor
        if (data := self._read_cached(descriptor, offset, size)) is None:
            self._readers.submit(partial(self._read_from_disk, self._channel.number, descriptor, offset, size))
        return data

    def write(self, node: Node) -> bytes:
        """The kernel finds the offset for O_APPEND, and sends an FSYNC for O_SYNC."""
        number, offset, size, flags, open_flags = self._channel.fields(TRANSFER_IN)
        data, handle = self._channel.data(TRANSFER_IN), self._handles[number]
        file = handle.file
        self._backing.on_change(node)
        if open_flags & os.O_APPEND and self._backing.nodes.twins(node):
            offset = self._end_of(node, expected=offset)
        written = 0
        try:
            if (written := os.pwrite(file.descriptor, data, offset)) < size:
                written += self._write_rest(file.descriptor, data[written:], offset + written)
                data = data[:written]
        finally:
            if written < size and not flags & protocol.WRITE_OF_MAPPING:
                # The kernel has put all of it into its pages, and the newest ones leave it there.
                self._notices.drop_pages(node, offset + written, size - written)
        handle.has_written = True
        self._observer.on_write(node, offset, data)
        if file.mode & _SETUID:
            self._settle_mode(node, drops_setuid=flags & protocol.WRITE_DROPS_SETUID)
        return COUNT.pack(written)

    def fallocate(self, node: Node) -> bytes:
        offset, size, mode = self._channel.fields(protocol.FALLOCATE_IN)
        descriptor = self._files[node].descriptor
        before = os.fstat(descriptor).st_size
        zeroed = range(offset, min(offset + size, before), DATA_BYTES_MAX) if mode == _PUNCH_HOLE else range(0)
        if mode not in (0, _KEEP_SIZE, _PUNCH_HOLE) or zeroed.stop - zeroed.start > HOLE_BYTES_MAX:
            raise refusal(errno.EOPNOTSUPP)
        self._backing.on_change(node)
        try:
            system_calls.allocate(descriptor, mode, offset, size)
        finally:  # a full disk may stop it halfway
            if (after := os.fstat(descriptor).st_size) != before:
                self._observer.on_resize(node, after, begins_rewrite=False)
                self._notices.drop_status(node)
        for start in zeroed:
            self._observer.on_write(node, start, memoryview(bytes(min(DATA_BYTES_MAX, zeroed.stop - start))))
        return b""

    def lseek(self, node: Node) -> bytes:
        """Finds data or a hole. A file with a writer shows no holes: a mapping may have filled one,
        without our knowing yet."""
        offset, whence = self._channel.fields(protocol.LSEEK_IN)
        file = self._files[node]
        if file.writers and 0 <= offset < (size := os.fstat(file.descriptor).st_size):
            return protocol.NUMBER.pack(offset if whence == os.SEEK_DATA else size)
        return protocol.NUMBER.pack(os.lseek(file.descriptor, offset, whence))

    def resize(self, node: Node, size: int, number: int) -> None:
        """`number`: the caller's handle, or 0."""
        handle = self._handles.get(number)
        descriptor = handle.file.descriptor if handle else self._backing.open(node, os.O_WRONLY)
        try:
            is_rewrite = bool(not size and handle and not handle.has_written and os.fstat(descriptor).st_size)
            self._backing.on_change(node)
            os.ftruncate(descriptor, size)
        finally:
            if not handle:
                os.close(descriptor)
        self._observer.on_resize(node, size, begins_rewrite=is_rewrite)

    def note_mode(self, node: Node, mode: int) -> None:
        if file := self._files.get(node):
            file.mode = mode

    def close(self) -> None:
        self._readers.close()
        self._handles.clear()
        while self._files:
            node, file = self._files.popitem()
            if file.writers:
                self._observer.on_close(node)
            os.close(self._backing.open_files.pop(node))

    def _open(self, node: Node, *, is_writer: bool) -> int:
        if (file := self._files.get(node)) is None:
            self._check_descriptors()
            descriptor = self._backing.open(node, os.O_RDWR if is_writer else os.O_RDONLY)
            self._backing.open_files[node] = descriptor
            file = self._files[node] = _OpenFile(descriptor, is_writer, mode=0)
        elif is_writer and not file.is_writable:
            descriptor = self._backing.open(node, os.O_RDWR)
            os.dup2(descriptor, file.descriptor, inheritable=False)  # a thread may be using that number
            os.close(descriptor)
            file.is_writable = True
        if is_writer and not file.writers:
            file.mode = os.fstat(file.descriptor).st_mode
        return self._add_handle(node, is_writer=is_writer)

    def _add_handle(self, node: Node, *, is_writer: bool) -> int:
        file, number = self._files[node], next(self._numbers)
        file.handles += 1
        file.writers += is_writer
        self._handles[number] = _Handle(file, is_writer)
        return number

    def _opened(self, node: Node, number: int) -> bytes:
        stale = self._backing.with_stale_pages
        if not self._backing.timeout_s:
            stale.add(node)  # the node may still change it
        elif node in stale:
            stale.remove(node)
        else:
            return protocol.OPEN_OUT.pack(number, protocol.KEEP_CACHE)
        return protocol.OPEN_OUT.pack(number, 0)

    def _release(self, node: Node, number: int) -> None:
        handle = self._handles.pop(number)
        file = handle.file
        file.handles -= 1
        file.writers -= handle.is_writer
        if handle.is_writer and not file.writers:
            self._observer.on_close(node)
        if not file.handles:
            del self._files[node]
            os.close(self._backing.open_files.pop(node))

    def _check_descriptors(self) -> None:
        if self._backing.count_descriptors() >= self._descriptors_max:
            raise refusal(errno.ENFILE)

    def _read_cached(self, descriptor: int, offset: int, size: int) -> memoryview | None:
        """None: it needs the disk. A short reply would mean the end of the file."""
        done = 0
        try:
            while done < size and (
                more := system_calls.read_cached(descriptor, self._read_buffer[done:size], offset + done)
            ):
                done += more
        except OSError as error:
            if error.errno in (errno.EAGAIN, errno.EOPNOTSUPP):
                return None
            raise
        return self._read_buffer[:done]

    def _read_from_disk(self, number: int, descriptor: int, offset: int, size: int) -> None:
        data = b""
        try:
            while len(data) < size and (more := os.pread(descriptor, size - len(data), offset + len(data))):
                data += more
        except OSError as error:
            self._channel.reply_later(number, code=code_of(error))
        else:
            self._channel.reply_later(number, data)

    def _end_of(self, node: Node, *, expected: int) -> int:
        """The kernel does not know that a twin has moved it."""
        if (end := os.fstat(self._files[node].descriptor).st_size) != expected:
            self._backing.drop_cache(node)
        return end

    def _write_rest(self, descriptor: int, data: memoryview, offset: int) -> int:
        """After a short write. If this fails, the caller's next write gets the error."""
        try:
            return os.pwrite(descriptor, data, offset) if self._backing.free_deleted() else 0
        except OSError:
            return 0

    def _settle_mode(self, node: Node, *, drops_setuid: bool) -> None:
        """After a change of the content, which may cost the file its setuid and setgid bits."""
        file = self._files[node]
        if not file.mode & _SETUID:
            return
        if drops_setuid:
            drop_setuid(file.descriptor)
        if (mode := os.fstat(file.descriptor).st_mode) != file.mode:
            file.mode = mode
            self._observer.on_status(node)
            self._notices.drop_status(node)


def drop_setuid(descriptor: int) -> bool:
    """As a disk does when a user without privileges changes a file. Returns whether it had to."""
    mode = os.fstat(descriptor).st_mode
    dropped = mode & (_SETUID if mode & stat.S_IXGRP else stat.S_ISUID) if stat.S_ISREG(mode) else 0
    if dropped:
        os.chmod(path_to(descriptor), stat.S_IMODE(mode) & ~dropped)
    return bool(dropped)
