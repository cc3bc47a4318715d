# Passes files between the agent and a model's process, which can open only its own folder.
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

    async def share_model(self, folder: str) -> str:
        """The path at which the process finds the model's folder."""
        sandbox_path = next(self._folders)
        await on_disk(lambda: folders.link(folder, sandbox_path))
        return sandbox_path

    async def share_input(self, path: str) -> str:
        """The path at which the process finds an input. It is stable while the process has it
        open."""
        sandbox_path = self._inputs.pop(path, "")
        if not sandbox_path:
            if len(self._inputs) >= SOURCES_MAX:
                oldest = self._inputs.pop(next(iter(self._inputs)))
                await on_disk(lambda: folders.remove(os.path.dirname(oldest)))
            sandbox_path = f"{next(self._folders)}/{os.path.basename(path)}"
            await on_disk(lambda: folders.link(path, sandbox_path))
        self._inputs[path] = sandbox_path
        return sandbox_path

    async def take_output(self, path: str, size: int) -> bool:
        """Move the output to `path`. Returns False if the process has left none of that size."""
        return await on_disk(lambda: folders.take(self.output, path, size))
