"""The records of schedules, in small files of the store. Every change is a compare-and-swap.

Users write a schedule's settings, and the leader writes the state of its runs. The store keeps all
versions of a system file until it is deleted. So that state goes to two files in turn: the older
one can be deleted at any time, and a crash before the next write loses nothing."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import NotFound
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.names import SCHEDULES, schedule_name
from idunno.features.schedules.api import ScheduleSpec
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.storage.versioned_records import Versioned, VersionedRecords

VERSIONS_KEPT: Final = 16
CLOCKS_DIFFER_MS: Final = 30_000
"""More than the cluster's time differs between two nodes."""


class Settings(Versioned, frozen=True, kw_only=True):
    spec: ScheduleSpec
    owner: str
    runs_as: str  # whoever has last changed or accepted it
    model_owners: list[str]  # whose code may see the input: anyone may take the name of a removed model
    cluster: str  # the id of the one in which it may run
    created_ms: int  # tells it from a removed schedule of the same name
    after_ms: int  # when it was added, resumed or got other times: only later times are due
    paused: bool = False
    earlier_writers: tuple[str, ...] = ()  # whom it has run as before, with this output


class Outcome(msgspec.Struct, frozen=True):
    job: str  # "": it could not start
    state: str  # success | failed | cancelled
    error: str
    ended_ms: int


class Runs(Versioned, frozen=True, kw_only=True):
    """Its `version` is that of the file to be written next."""

    serial: int = 0  # counts the writes
    created_ms: int = 0  # of the settings
    after_ms: int = 0  # when the last run was claimed: only later times are due
    claimed: str = ""  # the job of the run in progress, which may not be submitted yet
    last: Outcome | None = None
    success_ms: int = 0
    jobs: tuple[str, ...] = ()  # of the last runs, the oldest first


class Schedule(msgspec.Struct, frozen=True):
    settings: Settings
    runs: Runs

    @property
    def name(self) -> str:
        return self.settings.spec.name


class ScheduleRecords:
    """All methods raise IdunnoError. What they return is at least as new as the state machine."""

    def __init__(self, files: FileClient, machine: ClusterStateMachine) -> None:
        self._files = files
        self._machine = machine
        self._records = VersionedRecords(files, machine)

    def names(self) -> list[str]:
        return self._records.names(SCHEDULES)

    async def all(self) -> list[Schedule]:
        return [schedule for name in self.names() if (schedule := await self.find(name)) is not None]

    async def find(self, name: str) -> Schedule | None:
        settings = await self._find(schedule_name(name), Settings)
        if settings is None:
            return None
        both = [await self._find(_runs_file(name, serial), Runs) or Runs() for serial in (0, 1)]
        older, runs = sorted(both, key=lambda runs: runs.serial)
        if runs.created_ms != settings.created_ms:
            runs = Runs(serial=runs.serial, created_ms=settings.created_ms)
        return Schedule(settings, replace(runs, version=older.version))

    async def get(self, name: str) -> Schedule:
        if (schedule := await self.find(name)) is None:
            raise NotFound(f"there is no schedule {name}: see `idunno schedule ls`")
        return schedule

    async def put_settings(self, settings: Settings) -> None:
        """Raises Conflict if they have changed since they were read."""
        await self._records.write(schedule_name(settings.spec.name), settings)

    async def put_runs(self, name: str, runs: Runs) -> None:
        """Raises Conflict if they have changed since they were read."""
        file = _runs_file(name, runs.serial + 1)
        history = self._machine.namespace.history(file)
        if len(history) >= VERSIONS_KEPT and history[-1].version == runs.version:
            await self._files.delete(file)
            runs = replace(runs, version=0)
        await self._records.write(file, replace(runs, serial=runs.serial + 1))

    async def remove(self, name: str) -> None:
        await self._files.delete(schedule_name(name))

    async def remove_orphans(self) -> None:
        """Delete the runs of removed schedules."""
        for file in self._machine.namespace.below(SCHEDULES):
            name, _, suffix = file.removeprefix(SCHEDULES).rpartition(".")
            if suffix != "json" and self._machine.namespace.find(schedule_name(name)) is None:
                with suppress(NotFound):  # the previous leader has deleted it
                    await self._files.delete(file)

    async def _find[R: (Settings, Runs)](self, file: str, kind: type[R]) -> R | None:
        record = await self._records.find(file, kind)
        stored = self._machine.namespace.find(file)
        if record is None or stored is None or stored.version != record.version:
            return record
        # When the cluster's time is set back, the times of files follow, but not their contents.
        is_set_back = record.after_ms > stored.created_ms + CLOCKS_DIFFER_MS
        return replace(record, after_ms=stored.created_ms) if is_set_back else record


def _runs_file(name: str, serial: int) -> str:
    return f"{SCHEDULES}{name}.runs{serial % 2}"
