"""All volumes of which this node is the secondary: accepts holders, and removes ended folders.

Rule 1: A role of an earlier run is taken up, and a folder removed, only after a confirmed read.
Rule 2: The folder of a dropped secondary stays while its holder is away, since it may then be the
        newest that anybody has.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import shutil
from collections import defaultdict
from functools import partial
from typing import Final

from idunno.base.errors import Conflict, DiskFailed, IdunnoError, PermissionDenied
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks, is_set_within
from idunno.coordinator.state_machine.schema.volumes import VolumeRecord
from idunno.sandbox.host.limits import DISK_RESERVE, megabytes
from idunno.sandbox.volumes.layout import SUBORDINATE
from idunno.scheduler.core.placement.assignments import assignment_of
from idunno.worker.hosting.model_code import ModelCode
from idunno.worker.secondaries import api
from idunno.worker.secondaries.folders import SECONDARIES, SHARED_MARKS, SecondaryFolder
from idunno.worker.secondaries.installed import Installed
from idunno.worker.secondaries.links import Entrance
from idunno.worker.secondaries.roles import Pairing, SecondaryRole, pairing_of
from idunno.worker.secondaries.secondary import Secondary
from idunno.worker.secondaries.surroundings import Surroundings
from idunno.worker.storage.cache import Cache
from idunno.worker.storage.stored_files import on_disk
from idunno.worker.volumes.folders import Epoch, epochs_in
from idunno.worker.volumes.holding import HolderNode, lease_clock_s

log = logging.getLogger("idunno.worker")

KEY_BYTES: Final = 32
READ_S: Final = 10.0
RETRY_S: Final = 0.5
SWEEP_S: Final = 60.0
SEAL_S: Final = 2.0
"""How long a stopping node waits for its receivers to sync their files."""


class Secondaries:
    """Call `on_change` when a record or the roster may have changed."""

    def __init__(self, node: HolderNode, surroundings: Surroundings, code: ModelCode, cache: Cache) -> None:
        self._node, self._machine, self._surroundings = node, node.cluster.machine, surroundings
        self._code, self._cache = code, cache
        self.entrance = Entrance()
        self._active: dict[str, Secondary] = {}
        self._tokens: dict[str, bytes] = {}
        self._installed: dict[str, Installed] = {}  # they outlast a pairing while this node may need them
        self._turns = defaultdict[str, asyncio.Lock](asyncio.Lock)  # held while a name's folders change
        self._must_tidy, self._is_closed = asyncio.Event(), False
        self._tasks = Tasks()
        self._tasks.begin(self._tidy_for_ever(), "sweep of secondaries")

    def on_change(self) -> None:
        for secondary in self._active.values():
            secondary.changed.set()
        if self._forgotten():
            self._must_tidy.set()

    async def accept(self, caller: NodeId | None, request: api.AskToPair) -> api.Invitation:
        """Raises IdunnoError."""
        pairing = Pairing(request.model, request.id, request.epoch, request.pairing)
        await self._node.cluster.read(READ_S)
        self._check_caller(caller, pairing)
        async with self._turns[pairing.model]:
            self._check_caller(caller, pairing)
            for version in self._machine.volume_versions(pairing.model)[-1:]:
                await self._code.admit(assignment_of(version))
            await self._forget(pairing.model)
            secondary = self._new(SecondaryRole(self._node.id, pairing))
            await secondary.folder.discard()
            await self._check_room(request.size)
            marks: list[str] = [mark for mark in SHARED_MARKS if mark in request.marks]
            await secondary.prepare(marks, is_subordinate=SUBORDINATE in marks)
            self._begin(secondary)
            key = secrets.token_bytes(KEY_BYTES)
            self._tokens[pairing.model] = token = self.entrance.expect(partial(secondary.connect, key))
        self._tasks.begin(self._probe(in_container=SUBORDINATE in marks), "probe of mounts")
        return api.Invitation(token, key)

    def begin_stop(self) -> None:
        """Take nothing over any more, and let the holders find other secondaries."""
        self._is_closed = True
        for secondary in self._active.values():
            secondary.role.leave()
            secondary.changed.set()

    async def close(self) -> None:
        self.begin_stop()
        await asyncio.gather(self._tasks.end(), self.entrance.close())
        await asyncio.gather(*(one.wait_for_seal(SEAL_S) for one in self._active.values()))
        for model in list(self._active):
            await self._forget(model)
        while self._installed:
            await self._installed.popitem()[1].close()

    def _check_caller(self, caller: NodeId | None, pairing: Pairing) -> None:
        record, present = self._machine.volumes.get(pairing.model), self._active.get(pairing.model)
        if caller is None or caller != record.holder or caller == self._node.id:
            raise PermissionDenied(f"only the holder of {pairing.model} chooses its secondary")
        has_stream = present is not None and present.pairing == pairing and not present.awaits_link
        if pairing_of(record) != pairing or record.secondary is not None or has_stream:
            raise Conflict("the request is outdated")
        if self._is_closed:
            raise Conflict("it is stopping")

    async def _check_room(self, size: int) -> None:
        free = await on_disk(lambda: shutil.disk_usage(self._node.folder.parent).free)
        if free < size + DISK_RESERVE:
            raise DiskFailed(f"its disk has {megabytes(free)} free, and needs {megabytes(size + DISK_RESERVE)}")

    async def _probe(self, *, in_container: bool) -> None:
        """So that the first start after a promotion need not wait for it."""
        await self._surroundings.why_no_mount(in_container=in_container)

    def _new(self, role: SecondaryRole) -> Secondary:
        installed = self._installed.setdefault(role.pairing.model, Installed(self._code, self._cache))
        return Secondary(self._node, role, installed, self._must_tidy.set)

    def _begin(self, secondary: Secondary) -> None:
        self._active[secondary.pairing.model] = secondary
        if self._is_closed:
            secondary.role.leave()
        secondary.begin()

    async def _forget(self, model: str) -> None:
        self.entrance.revoke(self._tokens.pop(model, b""))
        if (secondary := self._active.pop(model, None)) is not None:
            await secondary.close()

    def _forgotten(self) -> list[VolumeRecord]:
        """The records that name this node for a role of an earlier run."""
        return [one for one in self._machine.volumes.mirrored_by(self._node.id) if one.model not in self._active]

    async def _tidy_for_ever(self) -> None:
        while True:
            self._must_tidy.clear()
            pause_s = SWEEP_S
            try:
                await self._tidy()
            except IdunnoError as error:
                log.info("secondaries not tidied", extra={"error": str(error)})
                pause_s = SWEEP_S if isinstance(error, DiskFailed) else RETRY_S
            await is_set_within(self._must_tidy, pause_s)

    async def _tidy(self) -> None:
        for model in [model for model, one in self._active.items() if one.is_over]:
            async with self._turns[model]:
                if (secondary := self._active.get(model)) is not None and secondary.is_over:
                    await self._forget(model)
        epochs = [
            one for one in await on_disk(lambda: epochs_in(self._node.folder / SECONDARIES)) if self._is_idle(one)
        ]
        if epochs or self._forgotten():
            await self._node.cluster.read(READ_S)
            for record in self._forgotten():
                await self._take_up(record)
            for epoch in epochs:
                await self._sweep(epoch)
        for model in [model for model in self._installed if not self._needs_versions(model)]:
            if not self._needs_versions(model):
                await self._installed.pop(model).close()

    def _needs_versions(self, model: str) -> bool:
        """After a promotion, the version's own host needs a moment to hold them."""
        record = self._machine.volumes.find(model)
        if model in self._active or self._turns[model].locked():
            return True
        is_promoted = record is not None and record.holder == self._node.id
        return is_promoted and record is not None and self._node.now_ms() < record.unpaired_ms + SWEEP_S * 1000

    async def _take_up(self, record: VolumeRecord) -> None:
        async with self._turns[record.model]:
            if record.model not in self._active:
                folder = SecondaryFolder(self._node.folder, Epoch(record.model, record.id, record.epoch))
                is_sealed = await folder.is_sealed(record.pairing)  # also before `idunno recover`
                pairing, now_s = pairing_of(record), lease_clock_s()
                self._begin(self._new(SecondaryRole.after_restart(self._node.id, pairing, now_s, is_sealed=is_sealed)))

    def _is_idle(self, epoch: Epoch) -> bool:
        return epoch.model not in self._active or self._active[epoch.model].epoch != epoch

    async def _sweep(self, epoch: Epoch) -> None:
        async with self._turns[epoch.model]:
            if self._is_idle(epoch) and not self._may_be_needed(epoch):
                await SecondaryFolder(self._node.folder, epoch).discard()

    def _may_be_needed(self, epoch: Epoch) -> bool:
        record = self._machine.volumes.find(epoch.model)
        if record is None or record.id != epoch.id:
            return False
        if record.epoch == epoch.epoch:  # rule 2
            is_held = record.holder in self._machine.roster.present_nodes() and not record.is_missing
            return record.secondary == self._node.id or not is_held
        is_promoted = record.holder == self._node.id and record.promoted_pairing is not None
        return is_promoted and record.epoch == epoch.epoch + 1
