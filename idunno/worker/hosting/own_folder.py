# Finds in the folder of a model's process what the sandbox has refused, and which files it has
# changed (decision 18).
#
# Rule 1: only changes after the load count. What a load writes, the next one writes again.
from __future__ import annotations

import asyncio
import logging
import os
import stat
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument, Unavailable
from idunno.base.os_errors import reason
from idunno.base.text import one_line
from idunno.ipc import refusals
from idunno.ipc.control import WORKING_FOLDER
from idunno.ipc.masking import Mask
from idunno.models.findings import Finding
from idunno.models.hosted.changed_files import NAMES_SHOWN, has_sources, how_to_keep, is_data, listed, path_to_keep
from idunno.models.hosted.companions import is_duckdb_file
from idunno.models.kinds.run_files import RunFiles
from idunno.sandbox.child.container_usage import UsageFile
from idunno.sandbox.host import folders
from idunno.sandbox.host.sandboxes import ContainerFiles, Sandbox
from idunno.worker.core.reports import reported_in
from idunno.worker.hosting.shared_files import OUTPUT

log = logging.getLogger("idunno.worker")

PATH_CHARACTERS_MAX: Final = 120
SQLITE_WAL: Final = "-wal"
"""SQLite keeps a database's new rows in this file beside it. A reader creates an empty one."""
LISTING_S: Final = 30.0
"""The time that a container's supervisor has to list its changes."""
LISTING_POLL_S: Final = 0.05


class Findings(NamedTuple):
    refusals: list[Finding]
    causes: list[Finding]
    """Of the exceptions in its code."""
    changed: list[str]
    """The first few files."""
    to_keep: list[str]
    """The paths for a volume that would keep them."""


class OwnFolder:
    """The folder in which one process writes. `original`: the model's read-only folder."""

    def __init__(
        self,
        model: str,
        version: int,
        path: str,
        mask: Mask,
        container: ContainerFiles | None = None,
        original: str = "",
    ) -> None:
        self._container, self._original = container, original
        self.model, self.version, self._path, self._mask = model, version, path, mask
        self._loaded_ns: int | None = None  # None: changes do not count
        self._one_scan = asyncio.Lock()  # the node has few threads

    async def count_changes_from_now(self) -> None:
        try:
            self._loaded_ns = await asyncio.to_thread(self._last_change_ns)
        except OSError as error:
            self._log(error)

    async def inspect(self) -> Findings:
        try:
            async with self._one_scan:
                return await asyncio.to_thread(self._findings)
        except OSError as error:
            self._log(error)
            return Findings([], [], [], [])

    async def changed_now(self) -> list[str]:
        """The first few changed files, with all writes before this call. Raises Unavailable."""
        if self._loaded_ns is None:
            raise Unavailable("its files could not be inspected after its load")
        try:
            async with self._one_scan:
                changed = await asyncio.to_thread(self._changed)
            if not changed and self._container is not None:
                await _renew_changes(self._container.usage)
                changed = self._changed()
        except OSError as error:
            raise Unavailable(f"its files cannot be inspected: {reason(error)}") from error
        return sorted(changed)[: NAMES_SHOWN + 1]

    def _findings(self) -> Findings:
        changed = self._changed()
        names = sorted(changed)[: NAMES_SHOWN + 1]
        paths = {path for path in changed.values() if self._masked(path) == path}
        return Findings(*reported_in(refusals.read(self._path), self._mask), names, sorted(paths))

    def _log(self, error: OSError) -> None:
        log.warning("folder of a process not inspected", extra={"model": self.model, "error": error.strerror})

    def _last_change_ns(self) -> int:
        """By the file system's clock, which lags the node's."""
        if self._container is not None:  # the list of its changes lags even more
            return time.time_ns()
        return max((found.st_ctime_ns for _, found in folders.entries(self._path)), default=0)

    def _changed(self) -> dict[str, str]:
        """Some changed files, each with its path for a volume."""
        if self._loaded_ns is None:
            return {}
        if self._container is not None:
            changes = [one for one in self._container.usage.read_changes() if one.time_ns > self._loaded_ns]
            return {self._masked(one.path.removesuffix(SQLITE_WAL)): one.to_keep for one in changes}
        names = {}
        for path, found in folders.entries(self._path):
            if not stat.S_ISREG(found.st_mode) or found.st_ctime_ns <= self._loaded_ns:
                continue
            name = os.path.relpath(path, self._path)
            is_empty_wal = name.endswith(SQLITE_WAL) and not found.st_size
            if name not in (OUTPUT, refusals.FILE) and not is_empty_wal and is_data(name):
                names[self._shown(name.removesuffix(SQLITE_WAL))] = self._to_keep(path.removesuffix(SQLITE_WAL))
            if len(names) > NAMES_SHOWN:
                break
        return names

    def _to_keep(self, file: str) -> str:
        try:
            directory = RunFiles.in_folder(Path(self._original)).launch.directory if self._original else ""
        except InvalidArgument:  # its load has reported that
            directory = ""
        working = str(Path(self._path, WORKING_FOLDER, directory))
        return path_to_keep(file, working, self._path, has_sources, is_duckdb=is_duckdb_file(file))

    def _shown(self, name: str) -> str:
        """The path as the model's owner knows it."""
        first, _, rest = name.partition("/")
        return self._masked(rest if first == WORKING_FOLDER else f"~/{name}")

    def _masked(self, path: str) -> str:
        return one_line(self._mask.text(path), characters_max=PATH_CHARACTERS_MAX)


async def _renew_changes(usage: UsageFile) -> None:
    """Have a container's supervisor list its changes, which it rarely does at rest."""
    now_s = asyncio.get_running_loop().time
    number, deadline_s = usage.ask_for_changes(), now_s() + LISTING_S
    while usage.answered() < number:
        if usage.is_closed:
            raise Unavailable("its container has ended")
        if now_s() >= deadline_s:
            raise Unavailable(f"the files of its container were not listed within {LISTING_S:g} s")
        await asyncio.sleep(LISTING_POLL_S)


class OwnFolders:
    """Those of a node's processes that run a model's code."""

    def __init__(self) -> None:
        self.on_discard: Callable[[OwnFolder, Findings], None] = lambda folder, found: None
        """Called before a folder with findings is removed."""
        self._folders: list[OwnFolder] = []

    def of(self, model: str) -> list[OwnFolder]:
        return [folder for folder in self._folders if folder.model == model]

    def add(self, folder: OwnFolder, sandbox: Sandbox, write_log: Callable[[list[str]], None]) -> None:
        """Keep it until its sandbox is closed."""

        async def report() -> None:
            found = await folder.inspect()
            self._folders.remove(folder)
            if found.changed:
                files, remedy = listed(found.changed), how_to_keep(folder.model, found.to_keep)
                write_log([f"warning: this process has ended, and its changes to {files} are discarded: {remedy}"])
            if found.refusals or found.causes or found.changed:
                self.on_discard(folder, found)

        self._folders.append(folder)
        sandbox.before_removal.append(report)
