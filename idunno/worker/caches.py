# Names the cache directories of versions, and removes those that no version has (decision 91).
#
# Rule 1: a folder's name has the id that the state machine gave its path. No id is used twice, so
#         a later deployment of the same name never finds an earlier one's files.
# Rule 2: engines load code from their caches, and keep tokens there. So admins' versions share
#         theirs only with each other, and every other deployer's versions have their own.
# Rule 3: a folder is removed only after a read that a quorum has confirmed, and while it is unused.
from __future__ import annotations

import asyncio
import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

from idunno.base.descriptors import closing_descriptor, try_lock
from idunno.base.errors import IdunnoError
from idunno.base.tasks import is_set_within
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.coordinator.state_machine.schema.records import ModelRecord, deployer_of
from idunno.sandbox.caches.plan import Caches

if TYPE_CHECKING:
    from idunno.sandbox.containers.podman import Podman

log = logging.getLogger("idunno.worker")

READ_S: Final = 30.0
SWEEP_S: Final = 60.0
"""A container with earlier settings may create a folder after the last change."""
RETRY_S: Final = 1.0


def caches_of(machine: MachineState, version: ModelRecord) -> Caches | None:
    """None if it has none."""
    settings = machine.configs.record(version.model)
    if not (version.needs.container and settings.cache_ids):
        return None
    # A user's variable can make an admin's image run other code.
    writer = "admins" if version.by_admin and not settings.is_by_user else f"user-{deployer_of(version)}"
    paths = {f"{version.model}.{number}.{writer}": path for path, number in settings.cache_ids.items()}
    return Caches(paths, settings.config.cache_limit)


def cache_writer(model: str, folder: str) -> str:
    """Whose code writes to a folder of `caches_of`: "admins", or "user-NAME"."""
    return folder.removeprefix(f"{model}.").partition(".")[2]


class CacheSweeper:
    """The task that removes unused cache directories. Call `on_change` when a model has changed."""

    def __init__(self, podman: Podman, cluster: Log) -> None:
        self._podman, self._cluster = podman, cluster
        self._changed = asyncio.Event()

    def on_change(self) -> None:
        self._changed.set()

    async def sweep_for_ever(self) -> None:
        while True:
            self._changed.clear()
            try:
                is_done = await self._sweep()
            except (IdunnoError, OSError) as error:
                log.warning("unused cache directories not removed", extra={"error": str(error)})
                is_done = True
            await asyncio.sleep(RETRY_S)
            if is_done:
                await is_set_within(self._changed, SWEEP_S)

    async def _sweep(self) -> bool:
        """Returns False if a container still uses a folder that must go."""
        folders = await asyncio.to_thread(lambda: list(Path(self._podman.caches).glob("*")))
        if not _unnamed(folders, self._cluster.machine):
            return True
        machine = await self._cluster.read(READ_S)  # a node that has just started knows no model yet
        return all([await self._remove_unless_used(folder) for folder in _unnamed(folders, machine)])

    async def _remove_unless_used(self, folder: Path) -> bool:
        scratch = self._podman.new_scratch()  # the node's next start removes what a kill leaves there
        if not await asyncio.to_thread(_move_unless_used, folder, scratch):
            return False
        await self._podman.remove(scratch)
        log.info("cache directory removed", extra={"path": str(folder)})
        return True


def _unnamed(folders: list[Path], machine: MachineState) -> list[Path]:
    if not folders:
        return []
    of_versions = (caches_of(machine, version) for version in machine.registry.all_versions())
    names = {name for caches in of_versions if caches is not None for name in caches.paths}
    return [folder for folder in folders if folder.name not in names]


def _move_unless_used(folder: Path, target: str) -> bool:
    with closing_descriptor(os.open(folder, os.O_RDONLY)) as lock:
        if not try_lock(lock):
            return False
        folder.rename(target)
    return True
