# Gives a version's processes their settings, and replaces them in turn when those have changed
# or a user asks for it.
#
# Rule 1: A process ends only after its replacement has loaded, unless there is no memory for both,
#         or it has a volume or reserved GPUs.
# Rule 2: If the model does not load with new values, its processes stay, and further ones get the
#         last values that worked. The new ones are tried again with backoff: a database may learn
#         of a password after the cluster does. Not where each try is an outage.
# Rule 3: That must not keep a port open whose grant has ended: such a process ends all the same.
# Rule 4: While the disk could not take a new process, the old one stays, and new values wait.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base import tasks
from idunno.base.errors import IdunnoError, ModelFailed
from idunno.scheduler.core.common.messages import Assignment
from idunno.worker.core.model_memory import Key
from idunno.worker.core.process_spec import ProcessSettings, Revision
from idunno.worker.hosting.volume_access import VolumeAccess
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process, ProcessTable
from idunno.worker.processes.reasons import Reason
from idunno.worker.storage.start_room import NoRoomToStart

log = logging.getLogger("idunno.worker")

RETRY_FIRST_S: Final = 10.0
RETRY_MAX_S: Final = 600.0
ROOM_CHECK_S: Final = 3.0


class SettingsSource:
    """Where processes get their settings. The default: no secrets, and no name has settings."""

    volumes = VolumeAccess()

    def revision(self, key: Key) -> object:
        """Changes when the version's processes must restart. None: they need not."""
        return None

    async def read(self, assignment: Assignment) -> Revision:
        """Raises ModelFailed if a key is missing, and PermissionDenied if a right is."""
        return Revision(None, ProcessSettings(ports=assignment.access.ports))

    def targets(self, model: str) -> list[str]:
        """The deployments that the model's links call."""
        return []

    def allows(self, key: Key, settings: ProcessSettings) -> bool:
        """Whether a process may still have these earlier settings."""
        return True

    def why_unassigned(self, key: Key) -> Reason:
        return reasons.UNASSIGNED


class Restarts:
    """`replace` puts a new process in the place of one."""

    def __init__(
        self,
        assignment: Assignment,
        source: SettingsSource,
        processes: ProcessTable,
        replace: Callable[[Process, Reason], Awaitable[None]],
    ) -> None:
        self._assignment, self._source, self._processes, self._replace = assignment, source, processes, replace
        self._key = assignment.model, assignment.version
        self.volumes = source.volumes
        self._working = Revision(None, ProcessSettings(ports=assignment.access.ports))
        self._failure: tuple[object, str] = None, ""  # a revision, and why it did not load
        self._delay = ""  # as in rule 4
        self._hosts: tuple[str, ...] = ()
        self._changed = asyncio.Event()
        self.turn = asyncio.Lock()  # held while processes are replaced
        self._task: asyncio.Task[None] | None = None
        self._is_closed = self._is_healing = False

    @property
    def is_replacing(self) -> bool:
        return self.turn.locked()

    @property
    def stops_first(self) -> bool:
        """Whether no second process can start beside one."""
        return self.volumes.is_needed(self._key) or bool(self._assignment.needs.gpus)

    @property
    def error(self) -> str:
        """Why the model does not load with the current values; "" if that is not known."""
        revision, error = self._failure
        return error if error and revision == self._source.revision(self._key) else ""

    @property
    def why_outdated(self) -> str:
        """Why a process keeps earlier values; "" if none does, or its replacement is under way."""
        return self.error or (self._delay if self._outdated() is not None else "")

    @property
    def is_pending(self) -> bool:
        return self.is_replacing or self._outdated() is not None

    @property
    def is_untried(self) -> bool:
        """Whether the settings have changed, and no load has tried them yet."""
        return not self.error and self._source.revision(self._key) not in (None, self._working.id)

    @property
    def settings(self) -> ProcessSettings:
        """The last ones that worked, or else those at the set-up."""
        return self._working.settings

    async def prepare(self) -> None:
        """Read the settings at the set-up, which may load nothing. Raises as their source does."""
        self._working = await self.read()

    async def read(self) -> Revision:
        """The current settings. Raises as their source does."""
        return await self._source.read(self._assignment)

    async def load(
        self, process: Process, load: Callable[[ProcessSettings], Awaitable[None]], *, may_fall_back: bool
    ) -> None:
        """Let `load` start the process with the settings."""
        self._delay = ""
        if self._is_healing and self.error and self._source.allows(self._key, self.settings):
            used = self._working
            await load(used.settings)
            self.adopt(process, used)
            return
        revision = self._source.revision(self._key)
        try:
            used = await self.read()
            await load(used.settings)
            self._working, self._failure = used, (None, "")
        except ModelFailed as error:
            has_earlier = revision not in (None, self._working.id) and self._source.allows(self._key, self.settings)
            if not (may_fall_back and has_earlier):
                raise
            used, self._failure = self._working, (revision, str(error))
            await load(used.settings)
        self.adopt(process, used)

    def adopt(self, process: Process, used: Revision) -> None:
        """It has loaded with these settings, which may be outdated by now."""
        process.revision = used
        self.check()

    def is_forbidden(self, process: Process) -> bool:
        """Whether rule 3 applies to it."""
        return process in self._forbidden()

    def on_hosts(self, hosts: tuple[str, ...]) -> None:
        """With other host names, a health path that has failed may pass. Call `check` next."""
        if hosts != self._hosts:
            self._hosts, self._failure = hosts, (None, "")

    def check(self) -> None:
        """Call this when the revision may have changed."""
        if not self.error:
            self._failure = None, ""  # or the same values would count as failed when they are set again
        if not self.error or self._forbidden():
            self._changed.set()
        if not self._is_closed and (self._task is None or self._task.done()) and self._outdated() is not None:
            self._task = tasks.begin(self._replace_all(), f"restart model {self._key[0]}")

    async def replace_now(self) -> None:
        """Replace each process once. Raises ModelFailed at the first that fails."""
        async with self.turn:
            for old, _ in self._loaded():
                try:
                    await self._replace(old, reasons.RESTART)
                except IdunnoError as error:
                    outcome = "; the old processes keep serving" if old.is_alive else ""
                    raise ModelFailed(f"{error}{outcome}") from None
                if self.error and self.stops_first:
                    raise ModelFailed(f"{self.error}; it has started again with its earlier settings")

    async def replace_sick(self, old: Process, reason: Reason) -> None:
        """Replace one process, also while the current settings do not load. Raises IdunnoError."""
        async with self.turn:
            if self._is_closed or old.state != "serving":
                return
            self._is_healing = True
            try:
                await self._replace(old, reason)
            except IdunnoError:
                self._changed.set()  # the earlier settings have failed, so the current ones may work by now
                raise
            finally:
                self._is_healing = False

    async def close(self) -> None:
        self._is_closed = True
        await tasks.end(self._task)

    def _loaded(self) -> list[tuple[Process, Revision]]:
        """The processes that are not about to end, with their settings."""
        staying = (one for one in self._processes.records if one.is_alive and not one.is_leaving)
        return [(one, one.revision) for one in staying if one.revision is not None]

    def _outdated(self) -> Process | None:
        revision = self._source.revision(self._key)
        return next((one for one, its in self._loaded() if revision not in (None, its.id)), None)

    def _forbidden(self) -> list[Process]:
        return [one for one, its in self._loaded() if not self._source.allows(self._key, its.settings)]

    async def _replace_all(self) -> None:
        pause_s = RETRY_FIRST_S
        while (old := self._outdated()) is not None:
            revision = self._source.revision(self._key)
            try:
                if not (self.error and self.stops_first):
                    async with self.turn:
                        await self._replace(old, reasons.SETTINGS)
            except NoRoomToStart as error:
                self._delay = f"{error}; it then restarts by itself"
                await self._processes.end(self._forbidden(), reasons.SETTINGS)
                await asyncio.sleep(ROOM_CHECK_S)
                continue
            except IdunnoError as error:
                self._failure = revision, str(error)
            if self.error:
                log.warning("model not restarted with new settings", extra={"model": self._key[0]})
                self._changed.clear()
                await self._processes.end(self._forbidden(), reasons.SETTINGS)
                retry_s = None if self.stops_first else pause_s
                has_changed = await tasks.is_set_within(self._changed, retry_s)
                pause_s = RETRY_FIRST_S if has_changed else min(2 * pause_s, RETRY_MAX_S)
