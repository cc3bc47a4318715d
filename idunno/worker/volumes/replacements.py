"""Replaces the files of a held volume with a copy or an upload (decision 101), or resets some."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from idunno.base.errors import IdunnoError
from idunno.coordinator.state_machine.schema.volumes import EndReplacement, Replacement
from idunno.models.hosted.volumes import SIZE_MAX
from idunno.sandbox.volumes import incoming
from idunno.worker.storage.helper import helper_for
from idunno.worker.storage.start_room import check_stop_and_start
from idunno.worker.storage.stored_files import on_disk
from idunno.worker.storage.working_folder import COPIED_BYTES_MAX
from idunno.worker.volumes.copies import Copies
from idunno.worker.volumes.holding import Holding


class Replacements:
    """Those of one volume. Each method raises IdunnoError, and may be repeated after that or after
    a crash."""

    def __init__(self, holding: Holding, copies: Copies) -> None:
        self._holding, self._copies = holding, copies
        self._ending: EndReplacement | None = None

    async def recover(self) -> bool:
        """Complete an exchange of the folders that has begun. Returns whether one has."""
        if (replacement := self._holding.record.open_replacement) is None:
            return False
        return await on_disk(lambda: incoming.finish_exchange(self._holding.folder.path, replacement.request))

    async def carry_out(self, replacement: Replacement) -> None:
        # A report of failure may still reach the log, so no second attempt follows one.
        if self._ending is None or self._ending.request != replacement.request:
            if replacement.reset:
                error = await self._reset(replacement)
            else:
                error = "" if await self.recover() else await self._attempt(replacement)
            self._ending = EndReplacement(*self._holding.epoch, replacement.request, error)
        await self._holding.propose(self._ending)

    async def remove_leftovers(self) -> None:
        """Call it only while no exchange awaits its report."""
        folder = self._holding.folder.path
        if await on_disk(lambda: incoming.leftovers(folder)):
            async with helper_for(folder) as helper:
                await helper.call("remove_leftovers")

    @asynccontextmanager
    async def _at_rest(self) -> AsyncIterator[None]:
        """As `Copies.before_restore`. The app is not stopped if it could not start again."""
        await on_disk(lambda: check_stop_and_start(self._holding.folder.path, other_bytes=COPIED_BYTES_MAX))
        async with self._copies.before_restore():
            yield

    async def _reset(self, replacement: Replacement) -> str:
        """Returns why it has failed, or "". The mark of an exchange shows that the copy is made."""
        folder = self._holding.folder.path
        try:
            if not await self.recover():
                await self.remove_leftovers()
                async with self._at_rest():
                    await on_disk(lambda: incoming.mark_begun(folder, replacement.request))
        except IdunnoError as error:
            return f"its files are unchanged: {error}"
        try:
            async with self._holding.folder.locked(), helper_for(folder) as helper:
                await helper.call("reset", replacement.reset)
        except IdunnoError as error:
            return f"only some of them may be reset, and copy {self._holding.record.newest_copy} has all: {error}"
        return ""

    async def _attempt(self, replacement: Replacement) -> str:
        """Returns why the files stay; "" if they are replaced."""
        folder = self._holding.folder.path
        limit = SIZE_MAX if replacement.copy else self._holding.limit  # a copy may be of a full volume
        try:
            await self.remove_leftovers()
            async with helper_for(folder) as helper:
                await helper.send("unpack_incoming", limit)
                await self._copies.feed(replacement.files, helper)
            async with self._at_rest():
                await on_disk(lambda: incoming.exchange(folder, replacement.request))
        except IdunnoError as error:
            if not await self.recover():
                return f"its files are unchanged: {error}"
        return ""
