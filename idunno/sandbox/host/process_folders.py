"""The folders of a node's sandboxed processes. Each begins empty, and ends with its process.

An app may store absolute paths in its volume. So its processes all get the same path, in turns.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

from idunno.base.tasks import in_thread
from idunno.sandbox.child.packages import LIBRARIES
from idunno.sandbox.host import folders
from idunno.sandbox.volumes.layout import GIVEN, OWN, RECORD, SANDBOXES, TEMPORARY

log = logging.getLogger("idunno.worker")

FOLDER: Final = SANDBOXES
FIXED: Final = "volume-"
"""Before a model's name. Apps have stored these paths, so they must never change."""
TURN_S: Final = 120.0
"""The previous process may have left gigabytes of small files."""


class ProcessFolder:
    """One process's turn at a path. `remove` ends it."""

    def __init__(self, path: str, on_removed: Callable[[], None]) -> None:
        self.path, self._on_removed = path, on_removed
        self.given, self.own = f"{path}/{GIVEN}", f"{path}/{OWN}"  # to read, and to write
        self.temporary = f"{self.own}/{TEMPORARY}"
        self._in_use, self._is_removed = threading.Lock(), False

    def use[T](self, work: Callable[[], T]) -> T:
        """Call it in a thread. That may outlast a cancelled caller, and must not reach the files of
        the next process. Raises OSError."""
        with self._in_use:
            if self._is_removed:
                raise OSError("the model's process has ended")
            return work()

    def make(self, environment: str, *, has_tmpdir: bool = False) -> str:
        """Returns the empty folder for `packages.use_libraries`; "" if the environment has no
        shared libraries. Raises OSError."""
        if os.path.exists(f"{self.path}/{RECORD}"):
            raise OSError("the files of the previous process are not put away yet: see the node's log")
        folders.remove(self.path)  # a killed node leaves it
        for path in (self.given, self.own):
            os.makedirs(path, 0o700)
        if has_tmpdir:
            os.mkdir(self.temporary, 0o700)
        if not environment or not os.path.isdir(f"{environment}/{LIBRARIES}"):
            return ""
        os.mkdir(libraries := f"{self.own}/{LIBRARIES}")
        return libraries

    async def remove(self) -> None:
        try:
            await in_thread(self._remove)
        except OSError as error:  # the next start of the node tries again
            log.warning("folder of a process not removed", extra={"path": self.path, "error": str(error)})
        finally:
            self._on_removed()

    def _remove(self) -> None:
        with self._in_use:
            self._is_removed = True
        if not os.path.exists(f"{self.path}/{RECORD}"):
            folders.remove(self.path)


class ProcessFolders:
    """Those below a node's directory."""

    def __init__(self, directory: str) -> None:
        self._parent = Path(directory, FOLDER)
        self._taken: dict[str, asyncio.Event] = {}  # each is set when its name is free again
        # A volume brings its folder's name to other nodes, which may be forks of the same process.
        self._this_run, self._numbers = os.urandom(4).hex(), itertools.count(1)

    def new(self) -> ProcessFolder:
        return self._take(f"{self._this_run}-{next(self._numbers)}")

    async def fixed(self, model: str, home: str = "") -> ProcessFolder:
        """Waits until that of the model's previous process is removed. `home`: as in VolumeRecord.
        Raises OSError."""
        name = home or FIXED + model
        try:
            async with asyncio.timeout(TURN_S):
                while name in self._taken:
                    await self._taken[name].wait()
        except TimeoutError:
            raise OSError(f"the folder of the previous process is still in use after {TURN_S:g} s") from None
        return self._take(name)

    async def remove_leftovers(self) -> None:
        for left in await asyncio.to_thread(lambda: list(self._parent.glob("*"))):
            if not left.name.startswith(self._this_run) and left.name not in self._taken:
                await self._take(left.name).remove()

    def _take(self, name: str) -> ProcessFolder:
        self._taken[name] = asyncio.Event()
        return ProcessFolder(str(self._parent / name), lambda: self._taken.pop(name).set())
