# Finds in the folder of a model's process what the sandbox has refused, and which files it has
# changed (decision 18).
#
# Rule 1: only changes after the load count. What a load writes, the next one writes again.
from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.errors import InvalidArgument, Unavailable
from idunno.base.os_errors import reason
from idunno.base.text import one_line
from idunno.ipc import refusals
from idunno.ipc.control import WORKING_FOLDER
from idunno.ipc.masking import Mask
from idunno.models.findings import Finding
from idunno.models.hosted.changed_files import NAMES_SHOWN, has_sources, how_to_keep, listed, path_to_keep
from idunno.models.hosted.companions import is_duckdb_file
from idunno.models.kinds.run_files import RunFiles
from idunno.sandbox.child.container_usage import UsageFile
from idunno.sandbox.host import folders
from idunno.sandbox.host.sandboxes import ContainerFiles, Sandbox
from idunno.sandbox.volumes.changes import Change, change_of, most_telling
from idunno.worker.core.reports import reported_in
from idunno.worker.processes.runner import Runner
from idunno.worker.processes.shared_files import OUTPUT

log = logging.getLogger("idunno.worker")

PATH_CHARACTERS_MAX: Final = 120
FOREIGN: Final = (OUTPUT, refusals.FILE)
"""The files in the folder that are not the model's."""
LISTING_S: Final = 30.0
"""The time that a container's supervisor has to list its changes."""
LISTING_POLL_S: Final = 0.05


class Findings(NamedTuple):
    refusals: list[Finding]
    causes: list[Finding]
    """Of the exceptions in its code."""
    changed: list[str]
    """A few of the files."""
    to_keep: list[str]
    """The paths for a volume that would keep them."""
    has_database: bool = False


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
        self.loaded_ns: int | None = None  # None: changes do not count
        self.leaves_set = False  # its node keeps its files when it ends
        self._one_scan = asyncio.Lock()  # the node has few threads

    async def count_changes_from_now(self) -> None:
        try:
            self.loaded_ns = await asyncio.to_thread(self._last_change_ns)
        except OSError as error:
            self._log(error)

    async def inspect(self) -> Findings:
        try:
            async with self._one_scan:
                return await asyncio.to_thread(self._findings)
        except OSError as error:
            self._log(error)
            return Findings([], [], [], [])

    async def catch_up(self) -> None:
        """Let `inspect` know of all writes before this call. Raises Unavailable."""
        if self._container is not None and self.loaded_ns is not None:
            await _renew_changes(self._container.usage)

    async def changed_now(self) -> list[str]:
        """A few of the changed files, with all writes before this call. Raises Unavailable."""
        if self.loaded_ns is None:
            raise Unavailable("its files could not be inspected after its load")
        try:
            async with self._one_scan:
                changed = await asyncio.to_thread(self._changed)
            if not changed and self._container is not None:
                await self.catch_up()
                changed = self._changed()
        except OSError as error:
            raise Unavailable(f"its files cannot be inspected: {reason(error)}") from error
        return [one.path for one in changed[: NAMES_SHOWN + 1]]

    def _findings(self) -> Findings:
        changed = self._changed()
        names = [*sorted(one.path for one in changed[:NAMES_SHOWN]), *(one.path for one in changed[NAMES_SHOWN:])]
        paths = {one.to_keep for one in changed if self._masked(one.to_keep) == one.to_keep}
        has_database = any(one.is_database for one in changed)
        return Findings(*reported_in(refusals.read(self._path), self._mask), names, sorted(paths), has_database)

    def _log(self, error: OSError) -> None:
        log.warning("folder of a process not inspected", extra={"model": self.model, "error": error.strerror})

    def _last_change_ns(self) -> int:
        """By the file system's clock, which lags the node's."""
        if self._container is not None:  # the list of its changes lags even more
            return time.time_ns()
        return max((found.st_ctime_ns for _, found in folders.entries(self._path)), default=0)

    def _changed(self) -> list[Change]:
        """As from `most_telling`, with the paths that the model's owner knows."""
        if self.loaded_ns is None:
            return []
        if self._container is not None:
            changes = self._container.usage.read_changes()
            return [one._replace(path=self._masked(one.path)) for one in changes if one.time_ns > self.loaded_ns]
        return [
            one._replace(path=self._shown(one.path), to_keep=self._to_keep(f"{self._path}/{one.path}"))
            for one in most_telling(self._written(self.loaded_ns))
        ]

    def _written(self, since_ns: int) -> Iterator[Change | None]:
        for path, found in folders.entries(self._path):
            if found.st_ctime_ns > since_ns and (name := os.path.relpath(path, self._path)) not in FOREIGN:
                yield change_of(name, found, path)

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
        self.on_loaded: Callable[[OwnFolder, Sandbox, Runner], Awaitable[None]] = lambda *_: asyncio.sleep(0)
        """Awaited when a process that may have state has loaded."""
        self.is_ephemeral: Callable[[str], bool] = lambda model: False
        """Whether a deployment's owner has said that its files need not last."""
        self._folders: list[OwnFolder] = []

    def of(self, model: str) -> list[OwnFolder]:
        return [folder for folder in self._folders if folder.model == model]

    def add(self, folder: OwnFolder, sandbox: Sandbox, write_log: Callable[[list[str]], None]) -> None:
        """Keep it until its sandbox is closed."""

        async def report() -> None:
            found = await folder.inspect()
            self._folders.remove(folder)
            if found.changed and not self.is_ephemeral(folder.model):
                files, remedy = listed(found.changed), how_to_keep(folder.model, found.to_keep)
                loss = f"warning: this process has ended, and its changes to {files} are discarded: {remedy}"
                rescue = f"; `idunno volume get {folder.model} FOLDER --discarded` fetches them" * folder.leaves_set
                write_log([loss + rescue])
            if found.refusals or found.causes or found.changed:
                self.on_discard(folder, found)

        self._folders.append(folder)
        sandbox.before_removal.append(report)
