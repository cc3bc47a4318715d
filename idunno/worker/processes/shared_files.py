# Passes files between the agent and a model's process, which can open only its own folder.
#
# Rule 1: files are hard links, except the external data of ONNX files for code that has the package
#         onnx. That package refuses a file with several links.
# Rule 2: a version that may write gets a copy of its folder besides (working_folder.py).
from __future__ import annotations

import itertools
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from idunno.base.errors import NoRoom
from idunno.ipc.control import SOURCES_MAX, WORKING_FOLDER
from idunno.sandbox.host import folders
from idunno.sandbox.host.limits import DISK_RESERVE
from idunno.sandbox.host.sandboxes import Sandbox
from idunno.worker.core.process_spec import Fetched
from idunno.worker.storage.external_data import external_data
from idunno.worker.storage.stored_files import on_disk
from idunno.worker.storage.working_folder import make_copy

OUTPUT: Final = "idunno-output.jsonl"


class SharedFiles:
    """All methods raise DiskFailed."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.output = f"{sandbox.own}/{OUTPUT}"
        """Where the process writes the output of a task."""
        self._folders = (f"{sandbox.given}/{number}" for number in itertools.count())
        self._sandbox = sandbox
        self._inputs: dict[str, tuple[str, object]] = {}  # least recently used first

    async def share_model(
        self, folder: str, *, runs_code: bool, is_writable: bool = False, fetched: Fetched | None = None
    ) -> str:
        """The path at which the process finds the model's folder."""
        sandbox_path = next(self._folders)
        await self._on_disk(lambda: folders.link(folder, sandbox_path))
        if fetched is not None and fetched.folders:
            return await self._on_disk(lambda: self._share_with_fetched(sandbox_path, fetched))
        if is_writable and (working := await self._on_disk(lambda: self._share_copy(sandbox_path))):
            return working
        if runs_code and await self._on_disk(lambda: any(os.path.isdir(f"{one}/onnx") for one in self._sandbox.path)):
            await self._on_disk(lambda: copy_external_data(Path(sandbox_path)))
        return sandbox_path

    def _share_copy(self, folder: str) -> str:
        """The path of a writable copy; "" if there is no room. It is made where the process cannot
        write, because code in its packages may be running already, and could redirect the node."""
        staged, working = next(self._folders), f"{self._sandbox.own}/{WORKING_FOLDER}"
        if not make_copy(Path(folder), Path(staged)):
            return ""
        self._sandbox.copied_bytes = folders.stored_bytes(staged)
        os.rename(staged, working)
        return working

    def _share_with_fetched(self, folder: str, fetched: Fetched) -> str:
        """As `_share_copy`, with a view of the fetched files in the copy and in the home."""
        from idunno.worker.storage.fetched_view import (  # they would slow the start
            add_view,
            link_into_temporary,
            move_into,
        )

        home, read_only = Path(next(self._folders)), Path(next(self._folders))
        if not make_copy(Path(folder), home / WORKING_FOLDER):
            raise NoRoom(
                "a writable copy of the model's folder has no room: free disk space, or send smaller ONNX files"
            )
        add_view(fetched.folders, home, read_only)
        link_into_temporary(home)
        self._sandbox.copied_bytes = folders.stored_bytes(str(home))
        move_into(home, Path(self._sandbox.own))
        return f"{self._sandbox.own}/{WORKING_FOLDER}"

    async def share_input(self, path: str, kept: int = SOURCES_MAX) -> str:
        """The path at which the process finds an input. It is stable while the process has it
        open. `kept`: how many inputs stay in its folder."""
        sandbox_path, copied = self._inputs.pop(path, ("", None))
        if copied is not None and copied != await self._on_disk(lambda: _version(path)):  # it has got more blocks
            await self._on_disk(lambda: folders.remove(os.path.dirname(sandbox_path)))
            sandbox_path = ""
        if not sandbox_path:
            while len(self._inputs) >= kept:
                oldest, _ = self._inputs.pop(next(iter(self._inputs)))
                await self._on_disk(partial(folders.remove, os.path.dirname(oldest)))
            sandbox_path = f"{next(self._folders)}/{os.path.basename(path)}"
            copied = await self._on_disk(lambda: _share(path, sandbox_path))
        self._inputs[path] = sandbox_path, copied
        return sandbox_path

    async def take_output(self, path: str, size: int) -> bool:
        """Move the output to `path`. Returns False if the process has left none of that size."""
        take = folders.take_copy if self._sandbox.has_mount else folders.take
        return await self._on_disk(lambda: take(self.output, path, size))

    async def _on_disk[T](self, work: Callable[[], T]) -> T:
        """With a volume, the next process has the same paths."""
        return await on_disk(partial(self._sandbox.folder.use, work) if self._sandbox.volume else work)


def copy_external_data(folder: Path) -> None:
    """Replace the links that the folder's ONNX files name by copies, as far as the disk has room.
    The names are the user's, so they only select among the folder's files."""
    import shutil

    files = {path for path in folder.rglob("*") if path.is_file()}
    named = (path for graph in files if graph.suffix == ".onnx" for path in external_data(graph))
    for path in files.intersection(named):
        if shutil.disk_usage(folder).free - path.stat().st_size > DISK_RESERVE:
            shutil.copy2(path, folder.with_suffix(".copy"))
            folder.with_suffix(".copy").replace(path)


def _version(path: str) -> object:
    found = os.stat(path)
    return found.st_mtime_ns, found.st_blocks


def _share(path: str, target: str) -> object:
    """The version that was copied, on a file system without hard links; else None."""
    version = _version(path)
    folders.link(path, target)
    return None if os.path.samefile(path, target) else version
