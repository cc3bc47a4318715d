"""One pairing on its secondary: runs the receiver, and carries out its role (roles.py)."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from typing import Any, Final

from idunno.base.errors import IdunnoError
from idunno.base.tasks import Tasks, is_set_within, until_beat_s
from idunno.coordinator.state_machine.schema.volumes import DropSecondary, PromoteSecondary, VolumeRecord
from idunno.sandbox.secondary import messages
from idunno.worker.secondaries.folders import SecondaryFolder
from idunno.worker.secondaries.helper import StreamHelper
from idunno.worker.secondaries.installed import Installed
from idunno.worker.secondaries.roles import Act, SecondaryRole
from idunno.worker.volumes.folders import Epoch
from idunno.worker.volumes.holding import HolderNode, lease_clock_s

log = logging.getLogger("idunno.worker")

CHECK_S: Final = 5.0
SILENT_CHECK_S: Final = 0.1
RETRY_S: Final = 0.2


class Secondary:
    """It works in the background from `begin` on, until its role is over or it is closed. Its
    folder outlasts both. `on_end` is called when the role is over."""

    def __init__(self, node: HolderNode, role: SecondaryRole, installed: Installed, on_end: Callable[[], None]) -> None:
        self._node, self._machine, self._installed, self._on_end = node, node.cluster.machine, installed, on_end
        self.role, self.pairing = role, role.pairing
        self.epoch = Epoch(*role.pairing[:3])
        self.folder = SecondaryFolder(node.folder, self.epoch)
        self.changed = asyncio.Event()
        """Set it when the record or the roster may have changed."""
        self.awaits_link = self.is_over = False
        self._receiver: StreamHelper | None = None
        self._is_heard = False
        self._is_at_rest = asyncio.Event()  # its folder is sealed, or cannot be
        self._tasks = Tasks()

    async def prepare(self, marks: list[str], *, is_subordinate: bool) -> None:
        """Make an empty folder, and start the receiver. Raises DiskFailed."""
        await self.folder.begin(self._machine.roster.cluster, marks)
        self._receiver = await StreamHelper.start(
            "receiver", self.folder.path, self._hear, self._on_receiver_ended, is_subordinate=is_subordinate
        )
        self.awaits_link = True
        self.role.on_silent(lease_clock_s())

    def begin(self) -> None:
        self._tasks.begin(self._act_until_over(), f"secondary of {self.pairing.model}")

    def connect(self, key: bytes, link: socket.socket) -> None:
        if self._receiver is None or not self.awaits_link:
            link.close()
            return
        self.awaits_link = False
        self._hear([messages.HEARD])
        self._receiver.send(messages.PAIR, key.hex(), link=link)

    async def wait_for_seal(self, timeout_s: float) -> None:
        """Once its role has left. A sealed folder may still take over after the next start."""
        await is_set_within(self._is_at_rest, timeout_s)

    async def close(self) -> None:
        await self._tasks.end()
        await self._end_receiver()

    def _hear(self, message: list[Any]) -> None:
        match message:
            case [messages.SILENT, *_]:
                self._is_heard = False
                self.role.on_silent(lease_clock_s())
            case [messages.HEARD]:
                self._is_heard = True
                self.role.on_heard()
            case [messages.BROKEN, why]:
                self._on_broken(why)
            case [messages.STOPPED, lease_end_ns]:
                self._is_heard = False
                self.role.on_stopped(lease_end_ns)
                self.role.on_silent(lease_clock_s())
        self.changed.set()

    def _on_receiver_ended(self, why: str) -> None:
        if not self.role.is_stopped:
            self._on_broken(f"its receiver has ended: {why}")

    def _on_broken(self, why: str) -> None:
        log.warning("secondary of a volume broken", extra={"model": self.pairing.model, "error": why})
        self.role.on_broken(f"{self._machine.roster.name(self._node.id)} was dropped: {why}")
        self._is_at_rest.set()
        self.changed.set()

    async def _end_receiver(self) -> None:
        receiver, self._receiver = self._receiver, None
        if receiver is not None:
            await receiver.close()

    async def _act_until_over(self) -> None:
        while not self.is_over:
            self.changed.clear()
            try:
                await self._act()
            except IdunnoError as error:
                log.info("step of a secondary failed", extra={"model": self.pairing.model, "error": str(error)})
                await asyncio.sleep(RETRY_S)
            else:
                if not self.is_over:
                    await is_set_within(self.changed, until_beat_s(CHECK_S) if self._is_heard else SILENT_CHECK_S)
        self._is_at_rest.set()
        self._on_end()

    async def _act(self) -> None:
        self._installed.keep(self._machine.volume_versions(self.pairing.model))
        if self.role.is_stopped and not self._is_at_rest.is_set():
            await self._end_receiver()
            await self.folder.seal(self.pairing.pairing)
            self._is_at_rest.set()
        record = self._machine.volumes.find(self.pairing.model)
        match step := self.role.step(record, lease_clock_s(), is_holder_alive=self._is_holder_alive(record)):
            case Act.STOP:
                if self._receiver is not None:
                    self._receiver.send(messages.STOP)
            case Act.DISCARD | Act.TAKE_OVER:
                await self._end_receiver()
                self.is_over = True
            case PromoteSecondary() if record is not None:
                await self.folder.note_handover(is_yielded=record.is_yielded)
                await self._node.propose(step)
                log.info("secondary of a volume promoted", extra={"model": record.model, "from": record.holder_name})
            case DropSecondary():
                await self._node.propose(step)

    def _is_holder_alive(self, record: VolumeRecord | None) -> bool:
        holder = self._machine.roster.find(record.holder) if record is not None and record.holder else None
        return holder is not None and holder.presence == "present"
