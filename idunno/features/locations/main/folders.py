"""Transfers to and from a `file://` location. They run in threads, because a mount may hang."""

from __future__ import annotations

import os
import re
import time
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import groupby, islice
from os.path import basename, dirname
from pathlib import Path
from typing import Final

from idunno.base.descriptors import closing_descriptor
from idunno.base.errors import InvalidArgument, NotFound, PermissionDenied, Unavailable
from idunno.base.tasks import for_each, in_thread, stop_if_cancelled
from idunno.features.locations.core.messages import PAGE_FILES, SAMPLE_FILES
from idunno.features.locations.main.copying import PLAIN, copy_range, local_file, new_staged_name, os_error, read_digest
from idunno.features.locations.main.creating import refuses_second_create, rename_if_absent, reserve_and_rename, unlink
from idunno.features.locations.main.walking import directory_at, entry_at, entry_of, is_empty, sync, walk
from idunno.jobs.store import (
    ABSENT,
    SPECIAL,
    STAGED,
    Copy,
    Entry,
    check_read,
    check_replaces,
    written_meanwhile,
)
from idunno.jobs.urls import FILE, contains, split

THREADS_PER_REQUEST: Final = 4
"""They hide the round trips of a network file system."""
COPIES_PER_STEP: Final = 64
COARSEST_TIME_NS: Final = 2_000_000_000
_LOG_ENTRY: Final = re.compile(r".*/_delta_log/\d+\.json")


class SharedFolder:
    """Its methods are those of `Store` and `External`, with the listing in pages."""

    def __init__(self, root: str, node_directory: Path) -> None:
        self._root, self._node_directory = root, node_directory

    async def pages(self, folder: str) -> AsyncGenerator[list[Entry]]:
        with closing(walk(self._root, folder)) as files:
            while page := await in_thread(lambda: list(islice(files, PAGE_FILES))):
                yield page

    async def sample(self, root: str) -> list[Entry]:
        own = FILE + str(await in_thread(self._node_directory.resolve))
        if contains(root, own) or contains(own, root):
            raise PermissionDenied(f"{root} overlaps the node's directory: name a folder beside it")
        with closing(walk(root, root, skips_denied=True)) as files:  # such as a mount's lost+found
            plain = (file for file in islice(files, PAGE_FILES) if file.version != SPECIAL)
            return await in_thread(lambda: list(islice(plain, SAMPLE_FILES)))

    async def stat(self, folder: str, name: str) -> Entry | None:
        def stat() -> Entry | None:
            with self._parent(folder + name) as directory:
                return _present(directory, name)

        return await in_thread(stat)

    async def fetch(self, folder: str, copies: Sequence[Copy], path: str) -> None:
        steps = [copies[at : at + COPIES_PER_STEP] for at in range(0, len(copies), COPIES_PER_STEP)]
        with local_file(self._node_directory / path, os.O_WRONLY) as target:
            try:
                await for_each(steps, lambda step: in_thread(self._fetch, folder, step, target), THREADS_PER_REQUEST)
            except NotFound:
                await in_thread(self._check_mounted)
                raise

    async def digests(self, folder: str, files: Sequence[Entry]) -> list[str]:
        steps = [files[at : at + COPIES_PER_STEP] for at in range(0, len(files), COPIES_PER_STEP)]
        found: dict[Entry, str] = {}

        async def read(step: Sequence[Entry]) -> None:
            found.update(await in_thread(self._digests, folder, step))

        try:
            await for_each(steps, read, THREADS_PER_REQUEST)
        except NotFound:
            await in_thread(self._check_mounted)
            raise
        return [found[file] for file in files]

    async def stage(self, folder: str, name: str, path: str) -> str:
        staged = new_staged_name()
        with local_file(self._node_directory / path, os.O_RDONLY) as source:
            await in_thread(self._stage, folder + name, source, staged)
        return staged

    async def publish(self, folder: str, name: str, staged: str, replaces: str) -> str:
        return await in_thread(self._publish, folder + name, _checked(staged), replaces)

    async def discard(self, folder: str, name: str, staged: str) -> None:
        await self.delete(folder, [Entry(os.path.join(dirname(name), _checked(staged)), 0, ABSENT)])

    async def delete(self, folder: str, files: Sequence[Entry]) -> None:
        for parent, siblings in groupby(files, lambda file: split(folder + file.name)[0]):
            await in_thread(self._delete, parent, list(siblings))
            await in_thread(self._remove_empty, folder, parent)

    async def probe_conditions(self, folder: str) -> bool:
        def probe() -> bool:
            name = new_staged_name()
            with self._parent(folder + name, create=True) as directory:
                assert directory is not None
                return refuses_second_create(directory, new_staged_name(), name)

        return await in_thread(probe)

    @contextmanager
    def _parent(self, url: str, *, create: bool = False) -> Iterator[int | None]:
        try:
            with directory_at(self._root, split(url)[0], create=create) as directory:
                yield directory
        except OSError as error:
            raise os_error(error, url) from None

    def _check_mounted(self) -> None:
        """Another node may have the file, if this one sees only the mount point."""
        with directory_at(self._root, self._root) as directory:
            if directory is None or is_empty(directory):
                raise Unavailable(f"{self._root} is empty on this node: check that it is mounted")

    def _fetch(self, folder: str, copies: Sequence[Copy], target: int) -> None:
        for parent, siblings in groupby(copies, lambda copy: dirname(copy.file.name)):
            with directory_at(self._root, os.path.join(folder, parent, "")) as directory:
                for file, ranges in groupby(siblings, lambda copy: copy.file):
                    with _reading(directory, folder, file) as source:
                        for copy in ranges:
                            copy_range(source, copy.start, copy.end, target, copy.offset)

    def _digests(self, folder: str, files: Sequence[Entry]) -> dict[Entry, str]:
        found = {}
        for parent, siblings in groupby(files, lambda file: dirname(file.name)):
            with directory_at(self._root, os.path.join(folder, parent, "")) as directory:
                for file in siblings:
                    with _reading(directory, folder, file) as source:
                        found[file] = read_digest(source)
        return found

    def _stage(self, url: str, source: int, staged: str) -> None:
        with self._parent(url, create=True) as directory:
            assert directory is not None
            target = os.open(staged, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666, dir_fd=directory)
            try:
                with closing_descriptor(target):
                    copy_range(source, 0, os.fstat(source).st_size, target, 0)
                    # The kernel's own stamps advance only every few milliseconds.
                    with suppress(PermissionError):  # a share that maps all files to one owner
                        os.utime(target, ns=(time.time_ns(),) * 2)
                    os.fsync(target)
                stop_if_cancelled()
            except BaseException:
                unlink(directory, staged)
                raise

    def _publish(self, url: str, staged: str, replaces: str) -> str:
        with self._parent(url) as directory, suppress(FileNotFoundError):
            if directory is not None:
                status = os.lstat(staged, dir_fd=directory)
                if entry_of(staged, status).version == replaces:
                    later_ns = status.st_mtime_ns + COARSEST_TIME_NS
                    os.utime(staged, ns=(later_ns, later_ns), dir_fd=directory, follow_symlinks=False)
                    status = os.lstat(staged, dir_fd=directory)
                if replaces != ABSENT or not _create(directory, staged, url):
                    check_replaces(url, replaces, _present(directory, url))
                    os.rename(staged, basename(url), src_dir_fd=directory, dst_dir_fd=directory)
                sync(directory)
                # SMB shows the staged file with a time that only this client knows.
                with closing_descriptor(os.open(basename(url), PLAIN, dir_fd=directory)) as file:
                    published = os.fstat(file)
                is_own = published.st_ino == status.st_ino  # else another writer has followed
                return entry_of(staged, published if is_own else status).version
        raise NotFound(f"the staged file of {url} was deleted: run the job again")

    def _delete(self, parent: str, files: Sequence[Entry]) -> None:
        with directory_at(self._root, parent) as directory:
            if directory is None:
                return
            for file in files:
                stop_if_cancelled()
                name = basename(file.name)
                present = _present(directory, name)
                # A staged file may have grown since the listing, and its name never comes again.
                if present is not None and (present.version == file.version or STAGED.fullmatch(name)):
                    unlink(directory, name)
            sync(directory)

    def _remove_empty(self, kept: str, folder: str) -> None:
        while folder != kept:
            folder, name = split(folder)
            with directory_at(self._root, folder) as directory:
                if directory is None:
                    return
                try:
                    os.rmdir(name, dir_fd=directory)
                except OSError:  # usually it is not empty, and an empty folder does no harm
                    return


def _present(directory: int | None, name: str) -> Entry | None:
    """Opens the file, because only then does NFS ask its server for size and time."""
    entry = None if directory is None else entry_at(directory, name)
    if entry is None or entry.version == SPECIAL:
        return entry
    try:
        with closing_descriptor(os.open(basename(name), PLAIN, dir_fd=directory)) as file:
            return entry_of(name, os.fstat(file))
    except FileNotFoundError:
        return None
    except PermissionError:
        return entry


@contextmanager
def _reading(directory: int | None, folder: str, file: Entry) -> Iterator[int]:
    if directory is None:
        check_read(folder, file, None)
    assert directory is not None
    try:
        with closing_descriptor(os.open(basename(file.name), PLAIN, dir_fd=directory)) as source:
            check_read(folder, file, entry_of(file.name, os.fstat(source)))
            yield source
    except OSError as error:
        check_read(folder, file, _present(directory, file.name))
        raise os_error(error, folder + file.name) from None
    check_read(folder, file, _present(directory, file.name))


def _create(directory: int, staged: str, url: str) -> bool:
    """A rename that replaces nothing. False: the file system has none, so the caller compares."""
    try:
        if rename_if_absent(directory, staged, basename(url)):
            return True
        # Other programs write a log too. A run's own files must rather never be seen empty.
        if _LOG_ENTRY.fullmatch(url):
            reserve_and_rename(directory, staged, basename(url))
            return True
    except FileExistsError:
        raise written_meanwhile(url) from None
    return False


def _checked(staged: str) -> str:
    if not STAGED.fullmatch(staged):
        raise InvalidArgument(f"{staged[:80]!r} is not a staged file: pass what `stage` has returned")
    return staged
