"""The holder's side of a volume's secondary: runs the sender, and carries out its role (roles.py).

Rule 1: A sender knows its files only if it has seen each change. One that may have missed some is
        stale: it gets no stream, and the next rest replaces it.
Rule 2: Only a volume that could have a secondary gets a sender. Its processes then get a mount.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import DiskFailed, IdunnoError, NotReady
from idunno.base.ids import NodeId
from idunno.base.os_errors import reason
from idunno.base.tasks import Tasks, is_set_within, until_beat_s
from idunno.coordinator.state_machine.schema.volumes import AddSecondary, DropSecondary, ReportSecondary
from idunno.coordinator.state_machine.state.registry import ERROR_MAX
from idunno.models.hosted.volumes import SECONDARIES_SINCE
from idunno.sandbox.volumes.layout import SUBORDINATE
from idunno.worker.secondaries import folders, roles
from idunno.worker.secondaries.search import Lack, Search
from idunno.worker.secondaries.sender import Sender
from idunno.worker.secondaries.surroundings import Surroundings
from idunno.worker.volumes.holding import Holding, lease_clock_s
from idunno.worker.volumes.protection import Mounting, Protected, Protection

log = logging.getLogger("idunno.worker")

CHECK_S: Final = 5.0
SEARCH_S: Final = 1.0
RETRY_S: Final = 0.2
COMMIT_S: Final = 30.0
"""How long a start or a restore waits for the end of a pairing."""
FIND_S: Final = 10.0
OBSTRUCTED_S: Final = 2.0
"""How long a hand-over waits for a stream to begin: usually, and after a search in vain."""
POLL_S: Final = 0.05
CRASHES_MAX: Final = 3
CRASHES_S: Final = 600.0
"""After so many ends of its sender within this time, the app runs on plain folders."""
NO_MOUNT: Final = "it gets one when the app next starts: run `idunno restart {}`"
SENDER_ENDED: Final = "the helper that serves its files has ended"
BEING_PREPARED: Final = "one is being chosen"


class Pairings(Protection):
    """Those of one epoch, one after another. It works in the background until it is closed."""

    def __init__(self, surroundings: Surroundings, holding: Holding, volume: Protected) -> None:
        self._holding, self._volume, self._folder = holding, volume, holding.folder
        self._surroundings, self._search = surroundings, Search(surroundings, holding)
        self.role: roles.HolderRole | None = None  # None: the cluster is older than secondaries
        self._sender: Sender | None = None
        self._why_stale = ""  # rule 1
        self._has_process = False  # since the last rest
        self._crashes = deque[tuple[float, str]](maxlen=CRASHES_MAX)
        self._must_act, self._must_search, self._has_acted = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._tasks = Tasks()

    @property
    def progress(self) -> tuple[int, int]:
        return (0, 0) if self._sender is None else self._sender.progress

    async def open(self) -> None:
        holding = self._holding
        if self.role is None and holding.machine.roster.machine_version >= SECONDARIES_SINCE:
            if (pairing := holding.record.promoted_pairing) is not None:
                await folders.take_over(self._folder, holding.epoch, pairing)
            may_lack_writes = await folders.may_lack_writes(self._folder)
            self.role = roles.HolderRole(holding.record, may_lack_writes=may_lack_writes)
            self._tasks.begin(self._act_for_ever(self.role), f"role of the holder of {holding.model}")
            self._tasks.begin(self._search_for_ever(self.role), f"search for a secondary of {holding.model}")
        await self._until(lambda role: not role.may_lack_writes)

    async def needs_rest(self) -> bool:
        if self.role is None:
            return False
        if self._sender is None:
            return not await self._why_no_sender()
        return bool(self._has_process or self._why_stale or await self._why_no_sender())

    async def rest(self) -> None:
        if self.role is None or not await self._folder.exists():
            return
        why_not, marks = await self._why_no_sender(), await folders.marks_of(self._folder)
        if self._sender is not None and (why_not or marks != self._sender.marks):
            await self.suspend(why_not or "its files have changed their form")
        if self._sender is not None and self._has_process and not self._why_stale:
            await self._sender.rest()
        if self._sender is not None and self._why_stale:
            await self.suspend(self._why_stale)
            await self._end_sender()
        await self._until(lambda role: role.may_run)
        if self._sender is None and not why_not:
            await self._start_sender(marks)
        self._has_process = False
        self._must_search.set()

    @asynccontextmanager
    async def starting(self, *, has_network: bool) -> AsyncIterator[Mounting]:
        earlier = await self._earlier_directories()
        await self._until(lambda role: role.may_run)
        self._has_process = True
        self._must_search.set()
        with ExitStack() as stack:
            try:
                sender = self._sender
                mounting = stack.enter_context(sender.mounting(has_network=has_network)) if sender else Mounting()
            except OSError as error:
                raise DiskFailed(f"the volume's mount cannot be prepared: {reason(error)}") from None
            yield mounting._replace(earlier=earlier)

    async def _earlier_directories(self) -> list[str]:
        """As in VolumeMount. A container's paths are the same on every node."""
        earlier = [one for one in self._holding.record.directories if one != self._surroundings.directory]
        if not earlier or await self._folder.has_mark(SUBORDINATE):
            return []
        return [] if await self._surroundings.why_no_mount(in_container=False) else earlier

    async def on_loaded(self) -> None:
        if self._sender is not None:
            await self._sender.on_loaded()

    async def suspend(self, why: str) -> None:
        if self._sender is not None:
            self._why_stale = self._why_stale or why
        if self.role is not None:
            self.role.drop(why)
            await self._until(lambda role: role.is_alone)

    async def on_missing(self) -> None:
        await self._end_sender()  # so the gate is closed before the yield
        if self.role is not None:
            self.role.on_folder_lost()
        self.on_change()

    async def find_successor(self, target: NodeId | None = None) -> bool:
        if (role := self.role) is None or self._sender is None:
            return False
        if target is not None and role.node not in (None, target) and self._search.is_near(target):
            role.drop("its volume moves to another node")
            await self._until(lambda role: role.is_alone)
        last_pairing, began_s = self._holding.record.pairing + 1, lease_clock_s()
        while self._sender is not None and not self._why_stale:
            record = self._holding.record
            has_missed = target is not None and (record.target != target or role.node not in (None, target))
            if has_missed or record.pairing > last_pairing:
                break
            if role.is_paired and record.secondary is not None:
                return True
            if role.is_alone and lease_clock_s() > began_s + (OBSTRUCTED_S if record.is_obstructed else FIND_S):
                break
            await asyncio.sleep(POLL_S)
        return False

    async def hand_over(self) -> bool:
        role, sender = self.role, self._sender
        if role is None or sender is None or self._why_stale:
            return False
        if role.is_paired and not sender.has_sent_all:  # it was still being filled at the last rest
            await sender.rest()
        if not (role.is_paired and sender.has_sent_all and self._holding.record.secondary):
            return False
        role.hand_over(lease_clock_s())
        await self._until(lambda role: not self._holding.is_current or role.is_alone)
        return not self._holding.is_current

    async def sync(self) -> None:
        """Without a secondary, the next start has nobody to yield to."""
        if self.role is not None and not (self.role.is_alone or self.role.may_lack_writes) and self._holding.is_current:
            await folders.sync(self._folder)

    def on_change(self) -> None:
        self._has_acted.set()  # the holding may be over
        self._must_act.set()
        self._must_search.set()

    async def close(self) -> None:
        await self._tasks.end()
        await self._end_sender()

    # -- the sender --------------------------------------------------------------------------------

    async def _why_no_sender(self) -> str:
        return (await self._obstacle()).why

    async def _obstacle(self) -> Lack:
        """Rule 2."""
        if self._holding.record.open_replacement is not None:
            return Lack("its files are being replaced")
        if len(self._crashes) == CRASHES_MAX and lease_clock_s() < self._crashes[0][0] + CRASHES_S:
            return Lack(f"{SENDER_ENDED} {CRASHES_MAX} times: {self._crashes[-1][1]}", is_obstructed=True)
        return await self._search.obstacle(in_container=await self._folder.has_mark(SUBORDINATE))

    async def _start_sender(self, marks: list[str]) -> None:
        """It is stale until it knows its files."""
        sender = Sender(marks, self.on_change, self._on_sender_ended)
        await sender.start(self._folder.path)
        self._sender, self._why_stale = sender, BEING_PREPARED
        await sender.rest()
        if sender.has_ended:
            await self._end_sender()
        else:
            self._why_stale = ""

    async def _end_sender(self) -> None:
        sender, self._sender, self._why_stale = self._sender, None, ""
        if sender is not None:
            await sender.close()

    def _on_sender_ended(self, why: str) -> None:
        assert self.role is not None
        log.warning("sender of a volume ended", extra={"model": self._holding.model, "error": why})
        self._crashes.append((lease_clock_s(), why))
        self._why_stale = f"{SENDER_ENDED}: {why}"
        self.role.on_sender_ended(self._why_stale)
        self._volume.kill(self._why_stale)
        self._volume.on_change()
        self.on_change()

    # -- the role ----------------------------------------------------------------------------------

    async def _until(self, is_reached: Callable[[roles.HolderRole], bool]) -> None:
        """Raises NotReady, Conflict."""
        deadline_s = lease_clock_s() + COMMIT_S
        while self.role is not None and not is_reached(self.role):
            record = self._holding.record
            self._has_acted.clear()
            self._must_act.set()
            if not await is_set_within(self._has_acted, deadline_s - lease_clock_s()):
                if record.is_yielded:
                    raise NotReady(
                        f"this node may lack the last writes, so {record.secondary_name} has to take over: start "
                        f"that node, or give its writes up with `idunno remove {record.secondary_name}`"
                    )
                raise NotReady("no leader has confirmed the end of its secondary: see `idunno status`")

    async def _act_for_ever(self, role: roles.HolderRole) -> None:
        while self._holding.is_current:
            self._must_act.clear()
            try:
                await self._act(role)
            except IdunnoError as error:
                log.info("step of a holder failed", extra={"model": self._holding.model, "error": str(error)})
                await asyncio.sleep(RETRY_S)
            else:
                await is_set_within(self._must_act, until_beat_s(CHECK_S))
        self._has_acted.set()

    async def _act(self, role: roles.HolderRole) -> None:
        while True:
            self._tell(role)
            node, record = role.node, self._holding.record
            step = role.step(record, lease_clock_s())
            if step is None:
                return
            if isinstance(step, DropSecondary):  # a holder that cannot hear the log must keep its secondary
                await self._holding.node.cluster.read(COMMIT_S)
            if isinstance(step, AddSecondary):
                step = replace(step, directory=self._surroundings.directory)
            if not isinstance(step, roles.Act):
                await self._holding.propose(step)
                continue
            if self._sender is not None and node is not None:
                self._sender.go_alone()
                log.info("secondary of a volume dropped", extra={"model": record.model, "why": record.no_secondary})
                if not self._why_stale:
                    self._search.on_failed(node, record.no_secondary)
            self._has_acted.set()
            self._must_search.set()

    def _tell(self, role: roles.HolderRole) -> None:
        """Report the state of its stream."""
        if self._sender is None or role.node is None:
            return
        name = self._holding.machine.roster.name(role.node)
        if self._sender.why_broken:
            role.drop(f"{name} was dropped: {self._sender.why_broken}")
        elif self._search.has_better_than(role.node):
            role.drop(f"{name} cannot run the version that serves")
        elif self._sender.is_filled:
            role.on_filled()

    # -- the next secondary ------------------------------------------------------------------------

    async def _search_for_ever(self, role: roles.HolderRole) -> None:
        while self._holding.is_current:
            self._must_search.clear()
            try:
                if role.is_alone:
                    await self._report(await self._pair(role))
            except IdunnoError as error:
                log.info("no secondary found", extra={"model": self._holding.model, "error": str(error)})
            is_searching = role.is_alone and self._sender is not None
            await is_set_within(self._must_search, until_beat_s(SEARCH_S if is_searching else CHECK_S))

    async def _pair(self, role: roles.HolderRole) -> Lack:
        sender, pairing = self._sender, roles.pairing_of(self._holding.record)
        if (obstacle := await self._obstacle()).why:
            return obstacle
        if sender is None or self._why_stale:
            has_process = self._volume.is_running() or sender is None  # the first one may not be taken over yet
            return Lack(NO_MOUNT.format(pairing.model) if has_process else BEING_PREPARED)
        await folders.note_boot(self._folder)
        found = await self._search.connect(pairing, self._volume.size(), sender.marks)
        if isinstance(found, Lack):
            return found
        with found.link:
            record = self._holding.record
            if sender is not self._sender or self._why_stale or pairing != roles.pairing_of(record):
                return Lack(BEING_PREPARED)
            role.pair(record, found.node.node)
            sender.pair(found.key, found.link)
        return Lack(f"{found.node.name} is being filled", record.is_obstructed, found.node.node)

    async def _report(self, lack: Lack) -> None:
        record, lack = self._holding.record, lack._replace(why=lack.why[:ERROR_MAX])
        if record.secondary is None and lack != Lack(record.no_secondary, record.is_obstructed, record.filling):
            await self._holding.propose(ReportSecondary(*roles.pairing_of(record), *lack))
