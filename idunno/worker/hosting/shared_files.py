# Passes files between the agent and a model's process, which can open only its own folder.
#
# Rule 1: files are hard links, except the external data of ONNX files for code that has the package
#         onnx. That package refuses a file with several links.
from __future__ import annotations

import itertools
import os
import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

from idunno.ipc.control import SOURCES_MAX
from idunno.sandbox.host import folders
from idunno.sandbox.host.limits import DISK_RESERVE
from idunno.sandbox.host.sandboxes import Sandbox
from idunno.worker.storage.stored_files import on_disk

OUTPUT: Final = "idunno-output.jsonl"
PIECE_BYTES: Final = 1024 * 1024
_LOCATION: Final = re.compile(rb"\n\x08location\x12([\x01-\x7f])")
"""The key of a tensor's external data in protobuf, and the length of its value."""


class SharedFiles:
    """All methods raise DiskFailed."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.output = f"{sandbox.own}/{OUTPUT}"
        """Where the process writes the output of a task."""
        self._folders = (f"{sandbox.given}/{number}" for number in itertools.count())
        self._path = sandbox.path
        self._inputs: dict[str, tuple[str, object]] = {}  # least recently used first

    async def share_model(self, folder: str, *, runs_code: bool) -> str:
        """The path at which the process finds the model's folder."""
        sandbox_path = next(self._folders)
        await on_disk(lambda: folders.link(folder, sandbox_path))
        if runs_code and await on_disk(lambda: any(os.path.isdir(f"{one}/onnx") for one in self._path)):
            await on_disk(lambda: copy_external_data(Path(sandbox_path)))
        return sandbox_path

    async def share_input(self, path: str, kept: int = SOURCES_MAX) -> str:
        """The path at which the process finds an input. It is stable while the process has it
        open. `kept`: how many inputs stay in its folder."""
        sandbox_path, copied = self._inputs.pop(path, ("", None))
        if copied is not None and copied != await on_disk(lambda: _version(path)):  # it has got more blocks
            await on_disk(lambda: folders.remove(os.path.dirname(sandbox_path)))
            sandbox_path = ""
        if not sandbox_path:
            while len(self._inputs) >= kept:
                oldest, _ = self._inputs.pop(next(iter(self._inputs)))
                await on_disk(partial(folders.remove, os.path.dirname(oldest)))
            sandbox_path = f"{next(self._folders)}/{os.path.basename(path)}"
            copied = await on_disk(lambda: _share(path, sandbox_path))
        self._inputs[path] = sandbox_path, copied
        return sandbox_path

    async def take_output(self, path: str, size: int) -> bool:
        """Move the output to `path`. Returns False if the process has left none of that size."""
        return await on_disk(lambda: folders.take(self.output, path, size))


def copy_external_data(folder: Path) -> None:
    """Replace the links that the folder's ONNX files name by copies, as far as the disk has room.
    The names are the user's, so they only select among the folder's files."""
    import shutil

    files = {path for path in folder.rglob("*") if path.is_file()}
    named = (path for graph in files if graph.suffix == ".onnx" for path in _external_data(graph))
    for path in files.intersection(named):
        if shutil.disk_usage(folder).free - path.stat().st_size > DISK_RESERVE:
            shutil.copy2(path, folder.with_suffix(".copy"))
            folder.with_suffix(".copy").replace(path)


def _external_data(graph: Path) -> Iterator[Path]:
    with open(graph, "rb") as file:
        piece = b""
        while more := file.read(PIECE_BYTES):
            piece = piece[-256:] + more  # a key and its value are shorter
            for match in _LOCATION.finditer(piece):
                yield graph.parent / os.fsdecode(piece[match.end() : match.end() + match[1][0]])


def _version(path: str) -> object:
    found = os.stat(path)
    return found.st_mtime_ns, found.st_blocks


def _share(path: str, target: str) -> object:
    """The version that was copied, on a file system without hard links; else None."""
    version = _version(path)
    folders.link(path, target)
    return None if os.path.samefile(path, target) else version
