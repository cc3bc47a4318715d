# Finds in the folder of a model's process what the sandbox has refused (decision 18).
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import NamedTuple

from idunno.ipc import refusals
from idunno.ipc.control import Load, Loaded
from idunno.ipc.masking import Mask
from idunno.models.findings import Finding
from idunno.sandbox.host.sandboxes import Sandbox
from idunno.worker.core.reports import reported_in
from idunno.worker.processes.runner import ProcessRole, Runner

log = logging.getLogger("idunno.worker")


class Findings(NamedTuple):
    refusals: list[Finding]
    causes: list[Finding]
    """Of the exceptions in its code."""


class OwnFolder:
    """The folder in which one process writes."""

    def __init__(self, model: str, version: int, path: str, mask: Mask) -> None:
        self.model, self.version, self._path, self._mask = model, version, path, mask

    async def inspect(self) -> Findings:
        try:
            return await asyncio.to_thread(lambda: Findings(*reported_in(refusals.read(self._path), self._mask)))
        except OSError as error:
            log.warning("folder of a process not inspected", extra={"model": self.model, "error": error.strerror})
            return Findings([], [])


class Writes:
    """What follows the files that one process writes. The default: nothing does."""

    async def on_loaded(self, loaded: Loaded) -> bool:
        """Returns `Loaded.has_written`. Raises IdunnoError."""
        return False

    async def unsaved(self) -> list[str]:
        """As `Runner.unsaved_files`."""
        return []


class WriteFollower:
    """The node's. worker/discarded/ implements it."""

    async def follow(self, runner: Runner, sandbox: Sandbox, request: Load, role: ProcessRole, mask: Mask) -> Writes:
        """Call it when the process has its version's files, before the load. Raises IdunnoError."""
        return Writes()


class OwnFolders:
    """Those of a node's processes that run a model's code."""

    def __init__(self) -> None:
        self.on_discard: Callable[[OwnFolder, Findings], None] = lambda folder, found: None
        """Called before a folder with findings is removed."""
        self.writes = WriteFollower()
        self._folders: list[OwnFolder] = []

    def of(self, model: str) -> list[OwnFolder]:
        return [folder for folder in self._folders if folder.model == model]

    def add(self, folder: OwnFolder, sandbox: Sandbox) -> None:
        """Keep it until its sandbox is closed."""

        async def report() -> None:
            found = await folder.inspect()
            self._folders.remove(folder)
            if found.refusals or found.causes:
                self.on_discard(folder, found)

        self._folders.append(folder)
        sandbox.before_removal.append(report)
