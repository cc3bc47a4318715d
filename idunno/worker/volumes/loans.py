"""The node's side of a volume's loans (sandbox/kept/loans.py). All methods raise IdunnoError."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from idunno.base.errors import DiskFailed
from idunno.sandbox.kept.loans import Loan
from idunno.sandbox.volumes.layout import LOAN, SUBORDINATE
from idunno.worker.discarded.processes import AppProcess
from idunno.worker.discarded.records import SetRecord, new_name
from idunno.worker.discarded.sets import DiscardedSets
from idunno.worker.storage.helper import helper_for
from idunno.worker.storage.stored_files import on_disk
from idunno.worker.volumes.folders import VolumeFolder

INCOMPLETE: Final = "incomplete-files"
"""What FILES is called once the lent ones are lost. The volume then counts as missing."""


class Loans:
    """Those of the volume in one folder."""

    def __init__(self, folder: VolumeFolder, sets: DiscardedSets) -> None:
        self._folder, self._sets, self._one_at_a_time = folder, sets, asyncio.Lock()

    async def is_open(self) -> bool:
        return await self._folder.has_mark(LOAN)

    async def begin(self, model: str, version: int, paths: Sequence[str], *, keeps: bool) -> str:
        """Returns the name of the process that is about to start. The last loan must have ended."""
        name = new_name(model, version)
        async with self._one_at_a_time, helper_for(self._folder.path) as helper:
            await helper.call("begin_loan", name, paths, keeps)
        return name

    def has_unclaimed(self, name: str, paths: Sequence[str]) -> bool:
        """Whether `take_over` has something to do, now or after the present loan."""
        return self._unclaimed(name, paths) is not None

    async def take_over(self, name: str, paths: Sequence[str], *, keeps: bool) -> AppProcess | None:
        """Claim the files of this process or set, unless that is done, or must wait for the end of
        another loan. Returns the process if it runs, and has started without the volume."""
        if not self.has_unclaimed(name, paths):
            return None
        async with self._one_at_a_time:
            loan = await on_disk(lambda: Loan.of(self._folder.path))
            if (record := self._unclaimed(name, paths)) is None or (loan is not None and loan.process != name):
                return None
            if record.in_container:
                await self._folder.add_mark(SUBORDINATE)
            async with helper_for(self._folder.path) as helper:
                await helper.call("begin_takeover", name, paths, keeps)
            await self._sets.on_claimed(name, self._folder.path.name, paths)
            process = self._sets.processes.get(name)
            return process if process is not None and not process.has_exited and not record.lent_by else None

    async def end(self) -> None:
        """Take the files back. Call it with the volume's lock, once the process has exited."""
        async with self._one_at_a_time:
            if (loan := await on_disk(lambda: Loan.of(self._folder.path))) is None:
                return
            async with self._sets.taking(loan.process) as record, helper_for(self._folder.path) as helper:
                is_whole = await helper.call("end_loan", record.loaded_ns if record else 0)
            if not is_whole:
                await on_disk(self._give_up)
                raise DiskFailed("the folder of the app's last process is gone, with its kept files")

    async def give_up_set(self) -> None:
        """Remove the set with the lent files of an obsolete volume. Call it as `end`."""
        if (loan := await on_disk(lambda: Loan.of(self._folder.path))) is not None:
            await self._sets.remove_lent(loan.process)

    def _unclaimed(self, name: str, paths: Sequence[str]) -> SetRecord | None:
        record = self._sets.record_of(name)
        is_done = record is None or record.is_gone or (record.offered_to and set(paths) <= set(record.offered_to))
        return None if is_done else record

    def _give_up(self) -> None:
        self._folder.files.rename(self._folder.path / INCOMPLETE)
        (self._folder.path / LOAN).unlink()
