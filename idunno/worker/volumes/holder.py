"""All volumes of this node: renews their leases, and removes the folders that the log has given up.

Rule 1: Both follow only from a read that a quorum has confirmed.
Rule 2: A folder stays if it may have writes that no other place has: after `volume restore`, and if
        the cluster itself was restored, since its log may then be older than the folder. After a
        promotion, it stays until the new holder's files are in a second place.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.os_errors import exists
from idunno.base.tasks import Tasks, is_set_within
from idunno.coordinator.state_machine.schema.volumes import VolumeRecord
from idunno.models.hosted.volumes import LEASE_S
from idunno.sandbox.volumes.layout import RELEASED
from idunno.worker.storage.stored_files import on_disk
from idunno.worker.volumes.folders import Epoch, VolumeFolder, epochs_in
from idunno.worker.volumes.held import HeldVolume
from idunno.worker.volumes.holding import HolderNode, Holding, lease_clock_s
from idunno.worker.volumes.loans import Loans

log = logging.getLogger("idunno.worker")

RENEW_S: Final = 3.0
RETRY_S: Final = 0.5
KILL_S: Final = 2.0
"""The process is killed this long before its lease runs out."""
SWEEP_S: Final = 60.0


class Holder:
    """Call `on_change` when a volume's record may have changed."""

    def __init__(self, node: HolderNode) -> None:
        self._node, self._machine = node, node.cluster.machine
        self.held: dict[str, HeldVolume] = {}
        self._must_read, self._must_sweep = asyncio.Event(), asyncio.Event()
        self._kept: set[Epoch] = set()  # by rule 2, and logged
        self._tasks = Tasks()
        self._tasks.begin(self._renew_for_ever(), "leases of volumes")
        self._tasks.begin(self._sweep_for_ever(), "sweep of volumes")

    def on_change(self, model: str) -> None:
        if (volume := self.held.get(model)) is not None:
            volume.changed.set()
            volume.writer.protection.on_change()
            if not volume.holding.is_current:
                volume.writer.kill_for("its volume was deleted, or another node holds it now")
        self._must_read.set()
        self._must_sweep.set()

    async def hand_over(self) -> None:
        """The node stops, and has ended its processes. Let the secondaries take over."""

        async def hand_over(volume: HeldVolume) -> None:
            try:
                await volume.hand_over()
            except IdunnoError as error:
                log.warning("volume not handed over", extra={"model": volume.holding.model, "error": str(error)})

        await asyncio.gather(*map(hand_over, self.held.values()))

    async def sync(self) -> None:
        """The node stops. Raises DiskFailed."""
        for volume in list(self.held.values()):
            if volume.writer.running is None:
                await volume.writer.protection.sync()

    async def close(self) -> None:
        await self._tasks.end()
        for volume in self.held.values():
            await volume.close()

    async def _renew_for_ever(self) -> None:
        while True:
            self._must_read.clear()
            try:
                if self.held or self._machine.volumes.held_by(self._node.id):
                    await self._renew()
            except IdunnoError:  # there is no leader, which the status reports
                await asyncio.sleep(RETRY_S)
            else:
                await is_set_within(self._must_read, RENEW_S)

    async def _renew(self) -> None:
        for model, volume in list(self.held.items()):
            if not volume.holding.is_current:
                self.on_change(model)
                await volume.close()
                del self.held[model]
                self._must_sweep.set()
        began_s = lease_clock_s()
        await self._node.cluster.read(2 * RENEW_S)
        for record in self._machine.volumes.held_by(self._node.id):
            if record.model not in self.held and not self._machine.is_lost(record):
                self.held[record.model] = HeldVolume(Holding(self._node, Epoch(record.model, record.id, record.epoch)))
        for volume in self.held.values():
            if volume.holding.is_current:
                volume.holding.lease_ends_s = began_s + LEASE_S - KILL_S

    async def _sweep_for_ever(self) -> None:
        while True:
            self._must_sweep.clear()
            with _logged():
                for epoch in await on_disk(lambda: epochs_in(self._node.folder)):
                    with _logged():  # so that one folder cannot keep the others
                        await self.sweep(epoch)
            await is_set_within(self._must_sweep, SWEEP_S)

    async def sweep(self, epoch: Epoch) -> None:
        """Remove its folder, if the rules allow that. Raises IdunnoError."""
        if self._is_in_use(epoch):
            return
        await self._node.cluster.read(SWEEP_S)
        if self._is_in_use(epoch):
            return
        folder, record = VolumeFolder(self._node.folder, epoch), self._machine.volumes.find(epoch.model)
        await folder.remove_incomplete()
        if not await on_disk(lambda: exists(folder.path)):
            return
        is_ours = await folder.cluster() == self._machine.roster.cluster
        is_released = is_ours and await folder.has_mark(RELEASED)
        if self._machine.volumes.was_deleted(epoch.id) or (is_released and _has_arrived(epoch, record)):
            await folder.remove()
            log.info("folder of a volume removed", extra={"path": str(folder.path)})
        elif is_ours and record is not None and record.id == epoch.id and epoch.epoch in record.promoted_epochs:
            if _is_safe_elsewhere(record):
                async with folder.locked():
                    await Loans(folder, self._node.sets).give_up_set()
                await folder.remove()
                log.info("folder of a volume removed after a promotion", extra={"path": str(folder.path)})
        elif not is_released and epoch not in self._kept:
            async with folder.locked():
                await Loans(folder, self._node.sets).end()
            self._kept.add(epoch)
            log.warning("unused folder of a volume kept: it may have newer files", extra={"path": str(folder.path)})

    def _is_in_use(self, epoch: Epoch) -> bool:
        is_open = any(volume.holding.epoch == epoch for volume in self.held.values())
        return is_open or Holding(self._node, epoch).is_current


@contextmanager
def _logged() -> Iterator[None]:
    try:
        yield
    except IdunnoError as error:
        log.warning("folder of a volume not removed", extra={"error": str(error)})


def _is_safe_elsewhere(record: VolumeRecord) -> bool:
    """Whether a secondary or a copy has the files of a holder that was promoted."""
    has_copy = any(copy.at_ms >= record.unpaired_ms for copy in record.copies)
    return not record.is_missing and (record.secondary is not None or has_copy)


def _has_arrived(folder: Epoch, record: VolumeRecord | None) -> bool:
    """Whether a later holder has unpacked the volume."""
    return record is not None and record.id == folder.id and record.epoch > folder.epoch and record.is_open
