# The files that pass between the agent and a model's process, which
# can open nothing outside its own folder.
from __future__ import annotations

import itertools
import os
from typing import Final

from idunno.ipc.control import SOURCES_MAX
from idunno.sandbox.host import folders
from idunno.sandbox.host.sandboxes import Sandbox
from idunno.worker.storage.stored_files import on_disk

OUTPUT: Final = "idunno-output.jsonl"


class SharedFiles:
    """All methods raise DiskFailed."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.output = f"{sandbox.own}/{OUTPUT}"
        """Where the process writes the output of a task."""
        self._folders = (f"{sandbox.given}/{number}" for number in itertools.count())
        self._inputs: dict[str, str] = {}  # least recently used first

    async def model(self, folder: str) -> str:
        """The path at which the process finds the model's folder."""
        there = next(self._folders)
        await on_disk(lambda: folders.link(folder, there))
        return there

    async def input(self, path: str) -> str:
        """The same for an input. It keeps its path for as long as the process keeps it open."""
        there = self._inputs.pop(path, "")
        if not there:
            if len(self._inputs) >= SOURCES_MAX:
                oldest = self._inputs.pop(next(iter(self._inputs)))
                await on_disk(lambda: folders.remove(os.path.dirname(oldest)))
            there = f"{next(self._folders)}/{os.path.basename(path)}"
            await on_disk(lambda: folders.link(path, there))
        self._inputs[path] = there
        return there

    async def take_output(self, path: str, size: int) -> bool:
        """Move the output to `path`. Returns False if the process has left none of that size."""
        return await on_disk(lambda: folders.take(self.output, path, size))
