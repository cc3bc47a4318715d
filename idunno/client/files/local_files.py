# Files on the user's own machine.
#
# Rule 1: a fetched file is written atomically: temporary file in the target's directory, sync,
#         rename, sync. If the file system allows it, the temporary file has no name until it is
#         whole, so that a killed process leaves nothing behind.
# Rule 2: a target that is not a regular file (a device, a pipe) is written to directly, never
#         replaced.
# Rule 3: a regular file that changes while it is read is refused. A mix of old and new bytes was
#         never its content.
# Rule 4: an output never replaces an input. Files are compared by device and inode, not by name.
from __future__ import annotations

import contextlib
import errno
import os
import secrets
import stat
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from pathlib import Path, PurePosixPath
from typing import IO, Final

from idunno.base.errors import InvalidArgument
from idunno.base.os_errors import naming
from idunno.base.tasks import in_thread


def target_path(name: str, local: str | os.PathLike[str]) -> Path:
    """Where to write the file `name`: to `local`, or into it if it is a directory, as `cp` does.

    Raises NotADirectoryError.
    """
    path = Path(local)
    if path.is_dir():
        return path / PurePosixPath(name).name
    if os.fspath(local).endswith("/"):
        raise NotADirectoryError(errno.ENOTDIR, "there is no such directory; make it first", os.fspath(local))
    return path


@contextlib.contextmanager
def replacing(path: Path, *, private: bool = False) -> Iterator[IO[bytes]]:
    """Open a new file for writing. On success it replaces `path`; after an error it is deleted.

    `private`: other users can never read the new file, even if they could read the old one.
    Raises OSError.
    """
    place = _Place(path, private=private)
    try:
        with naming(path):
            yield place.file
            place.finish()
    except BaseException:
        place.discard()
        raise


@contextlib.asynccontextmanager
async def replacing_aside(path: Path, *, private: bool = False) -> AsyncIterator[IO[bytes]]:
    """Like `replacing`, for asyncio programs. The loop goes on while the device syncs, so that many
    files can sync at once."""
    place = _Place(path, private=private)
    try:
        with naming(path):
            yield place.file
            await in_thread(place.finish)  # even a cancelled caller goes on only when this is decided
    except BaseException:
        place.discard()
        raise


_WRITE_NEW: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
_COPY_BYTES: Final = 1024 * 1024
_NO_NAMELESS: Final = (errno.EOPNOTSUPP, errno.EISDIR, errno.EINVAL)
"""The errors of file systems and old kernels that do not support files without a name."""


def _nameless(directory: Path, mode: int) -> int | None:
    """Open a new file in `directory` that has no name yet. Raises OSError.

    Returns None where such files are not supported, or could not be given a name later.
    """
    flag = getattr(os, "O_TMPFILE", None)  # only Linux has it
    if flag is None or not os.path.exists("/proc/self/fd"):
        return None
    try:
        return os.open(directory, flag | os.O_WRONLY | os.O_CLOEXEC, mode)
    except OSError as error:
        if error.errno in _NO_NAMELESS:
            return None
        raise


def _take_after(new: int, old: os.stat_result) -> None:
    """Give a new file the permissions of the old one and, as far as we may, its owner and group.

    Users who could read the old file can still read the new one. The right to act as the owner
    (setuid) is not copied, because it was given to other content.
    """
    for owner in (old.st_uid, -1):  # only root may change the owner; other users may set one of their groups
        with contextlib.suppress(OSError):
            os.fchown(new, owner, old.st_gid)
            break
    os.fchmod(new, old.st_mode & 0o777)


def check_place(path: Path) -> None:
    """Raises OSError if no file could be written to `path` now. Call it before long work whose
    result is to go there."""
    if path.is_dir():
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), str(path))
    # A pipe must not be opened twice: its reader would take the first close for the end.
    if is_replaceable(path):
        _Place(path).discard()


def is_replaceable(path: Path) -> bool:
    """Whether `replacing` writes to a temporary file, and not to a device or a pipe."""
    return path.is_file() or not path.exists()


def find_same_file(output: Path | int, inputs: Iterable[Path | int]) -> Path | int | None:
    """The first of `inputs` that is the regular file which writing to `output` would change. A
    number is a file descriptor. Raises OSError."""
    # The path is resolved as `replacing` does it, for which missing/../name is name.
    written = _regular_file(output if isinstance(output, int) else Path(os.path.realpath(output)))
    return None if written is None else next((one for one in inputs if _regular_file(one) == written), None)


def _regular_file(file: Path | int) -> tuple[int, int] | None:
    """Its device and inode; None if it does not exist, or is something else."""
    try:
        found = os.stat(file)
    except FileNotFoundError, NotADirectoryError:
        return None
    return (found.st_dev, found.st_ino) if stat.S_ISREG(found.st_mode) else None


class _Place:
    """A temporary file that will replace `path`."""

    def __init__(self, path: Path, *, private: bool = False) -> None:
        self._temporary: Path | None = None
        try:
            old: os.stat_result | None = path.stat()
        except FileNotFoundError:
            old = None
        if old is not None and not stat.S_ISREG(old.st_mode):
            # Use the name that was given: /dev/stdout leads to a pipe that no other name opens.
            self.file: IO[bytes] = open(path, "wb")  # noqa: SIM115 (closed by finish or discard)
            return
        self._path = Path(os.path.realpath(path))  # a link stays a link
        # File systems limit the length of a name in bytes, so this cuts by bytes. Half a character
        # at the end is left out, because some file systems take only whole ones.
        start = os.fsencode(self._path.name)[:100].decode(errors="ignore")
        self._temporary = self._path.with_name(f".{start}.{secrets.token_hex(6)}.part")
        mode = 0o600 if private else 0o666
        try:
            nameless = _nameless(self._path.parent, mode)
            self._named = nameless is None
            # mkstemp is not used, so that the new file gets the mode that the user's umask asks
            # for.
            handle = os.open(self._temporary, _WRITE_NEW, mode) if nameless is None else nameless
        except OSError as error:  # name the path that was given, not our temporary one
            raise OSError(error.errno, error.strerror, str(path)) from None
        self.file = os.fdopen(handle, "wb")
        if old is not None and not private:
            _take_after(handle, old)

    def finish(self) -> None:
        """Put the file in its place. It is durable when this returns."""
        with self.file as file:
            file.flush()
            if self._temporary is None:
                return
            os.fsync(file.fileno())
            directory = os.open(self._path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                if not self._named:
                    self._give_name(file.fileno(), self._temporary, directory)
                os.replace(self._temporary, self._path)
                self._temporary = None
                os.fsync(directory)
            except OSError as error:  # name the path that was given, not our temporary one
                raise OSError(error.errno, error.strerror, str(self._path)) from None
            finally:
                os.close(directory)

    def _give_name(self, content: int, name: Path, directory: int) -> None:
        import shutil

        self._named = True
        entry = f"/proc/self/fd/{content}"
        try:
            # Pass the directory's descriptor: only then does the name go to the file that the link
            # in /proc leads to, and not to that link.
            os.link(entry, name.name, dst_dir_fd=directory)
        except OSError:  # copy the content instead, whatever the reason, so that it is not fetched again
            with open(entry, "rb") as source, open(os.open(name, _WRITE_NEW, 0o600), "wb") as copy:
                shutil.copyfileobj(source, copy, _COPY_BYTES)
                copy.flush()
                _take_after(copy.fileno(), os.fstat(content))
                os.fsync(copy.fileno())

    def discard(self) -> None:
        try:
            self.file.close()
        finally:
            if self._temporary is not None:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(self._temporary)


def open_file(path: Path) -> IO[bytes]:
    """Open a file for reading. Raises InvalidArgument for a folder, OSError."""
    if path.is_dir():
        raise InvalidArgument(f"{path} is a folder: give a file")
    return open(path, "rb")


def unchanged_check(file: IO[bytes]) -> Callable[[], None]:
    """Return a check to call after each read of the regular file `file`.

    The check raises InvalidArgument once the file is not as it was when `unchanged_check` was
    called. An append counts too, because its size and time look like those of a file that is
    rewritten in place. A file that is replaced by another one (`mv`) does not change for a program
    that has it open.
    """
    descriptor, first = file.fileno(), os.fstat(file.fileno())
    name = file.name if isinstance(file.name, (str, bytes)) else "what is put"  # standard input has a number for a name

    def check() -> None:
        now = os.fstat(descriptor)
        if (now.st_size, now.st_mtime_ns) != (first.st_size, first.st_mtime_ns):
            raise InvalidArgument(
                f"{os.fsdecode(name)} changed while it was read ({first.st_size:,} bytes at "
                f"first, {now.st_size:,} now): put it again when nothing writes to it"
            )

    return check
