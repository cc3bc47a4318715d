"""Client methods for volumes. They import late what would slow the start of every command."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from pathlib import Path

from idunno.base.errors import Conflict
from idunno.base.text import escaped, some_of
from idunno.client.connection.base import TRANSFER_S, Base, log, new_request
from idunno.features.volumes import api
from idunno.features.volumes.api import DiscardedSet, VolumeCopyInfo, VolumeInfo
from idunno.features.volumes.client import volumes_of
from idunno.scheduler.api.calls import ByModel


class Volumes(Base):
    async def volumes(self) -> list[VolumeInfo]:
        """List the volumes of your models, without their sizes. Admins get all.

        An app gets one when it first writes data: see `idunno docs volumes`.

        >>> {one.model: one.node for one in await cluster.volumes()}
        """
        return await volumes_of(self)

    async def volume(self, model: str) -> VolumeInfo:
        """Return a model's volume, with its size and copies. Raises NotFound, PermissionDenied.

        >>> (await cluster.volume("notes")).copies
        """
        return await self._call(api.GET_VOLUME, ByModel(model))

    async def get_volume(self, model: str, folder: str | os.PathLike[str], *, copy: int = 0) -> VolumeCopyInfo:
        """Save the files of a model's volume in a new or empty folder, and return their copy.

        The worker makes a fresh copy, unless `copy` is the number of a stored one. Raises NotFound,
        PermissionDenied, Conflict, OSError.

        >>> await cluster.get_volume("notes", "saved")
        """
        from idunno.features.volumes.client.download import check_empty, download
        from idunno.features.volumes.client.notices import warn_if_marked

        await asyncio.to_thread(check_empty, Path(folder))
        deadline = self._deadline(TRANSFER_S)
        stored = await self._call(api.GET_COPY, api.ByCopy(model, copy), deadline)
        if left_out := await download(self, stored.files, Path(folder), deadline):
            log.warning("warning: these links lead out of the volume, and are left out: %s", escaped(some_of(left_out)))
        await warn_if_marked(self, model, stored.info)
        return stored.info

    async def discarded(self, model: str) -> list[DiscardedSet]:
        """List the sets of files that the ended processes of an app have written outside a volume.

        The oldest comes first: see `idunno docs volumes`. A node that does not respond is
        logged. Raises NotFound, PermissionDenied.

        >>> [one.files for one in await cluster.discarded("notes")]
        """
        from idunno.features.discarded.client.download import sets_of

        return (await sets_of(self, model)).sets

    async def get_discarded(self, model: str, folder: str | os.PathLike[str]) -> list[DiscardedSet]:
        """Save the sets of `discarded` in a new or empty folder, one subfolder each.

        Returns those that are saved, and logs why any other is not. Raises NotFound (also if there
        is none), PermissionDenied, Unavailable, OSError.

        >>> await cluster.get_discarded("notes", "rescued")  # doctest: +SKIP
        """
        from idunno.features.discarded.client.download import download_sets
        from idunno.features.volumes.client.download import check_empty

        await asyncio.to_thread(check_empty, Path(folder))
        return await download_sets(self, model, Path(folder))

    async def put_volume(
        self, model: str, folder: str | os.PathLike[str], *, confirm: Callable[[], None] | None = None
    ) -> None:
        """Replace all files of a model's volume with a folder like that of `get_volume`.

        An app without a volume gets one. The model stops, its present files become a copy, and it
        starts again. `confirm` is called after the checks and before any change, and may raise.
        Raises NotFound, PermissionDenied, InvalidArgument, Conflict, ModelFailed, OSError.

        >>> await cluster.put_volume("notes", "saved")
        """
        from idunno.coordinator.state_machine.schema.names import upload_name
        from idunno.features.stops.client import reporting_kills
        from idunno.features.volumes.client import upload

        top, request = Path(folder), new_request()
        layout = await self._call(api.PLAN_PUT, ByModel(model))
        volume = None if layout.first_limit else await self.volume(model)
        entries = await asyncio.to_thread(upload.entries_of, top, volume.limit if volume else layout.first_limit)
        for warning in upload.layout_warnings(top, entries, layout.places, keeps=volume is None or volume.keeps):
            log.warning("warning: %s", warning)
        if confirm is not None:
            confirm()
        deadline = self._deadline(TRANSFER_S)
        source, name = upload.source_of(top, entries), upload_name(model, request)
        await self.file_client.put(source, name, system=True, timeout_s=deadline.left_s("the upload"))
        async with reporting_kills(self, model, log.warning):
            await self._call(api.PUT_VOLUME, api.Put(model, request), deadline)
        await self._spread_news()
        try:
            await self._call(api.GET_COPY, api.ByCopy(model), deadline)
        except Conflict as error:
            log.warning("warning: the new files have no copy yet, so keep %s: %s", top, error)

    async def reset_volume(self, model: str, *paths: str, yes: bool = False) -> list[str]:
        """Give an app the shipped files or folders at these paths, in the place of its own.

        A file that its version does not ship is deleted, and one that the app has deleted is back.
        The other files of a store, such as SQLite's journals, go too. The app stops, its present
        files become a copy, and it starts again. This needs `yes`. Returns the paths, with up to
        100 in all of those other files. Raises NotFound (a path is not kept), PermissionDenied,
        InvalidArgument, Conflict, ModelFailed.

        >>> await cluster.reset_volume("notes", "data/prices.csv", yes=True)  # doctest: +SKIP
        """
        from idunno.features.stops.client import reporting_kills
        from idunno.features.volumes.core.words import some_paths

        request = partial(api.Reset, model, new_request(), list(paths))
        planned = await self._call(api.RESET_VOLUME, request(dry_run=True), self._deadline(TRANSFER_S))
        self._confirm(f"restart {model} without its own {some_paths(planned)}", yes=yes)
        async with reporting_kills(self, model, log.warning):
            await self._call(api.RESET_VOLUME, request(), self._deadline(TRANSFER_S))
        await self._spread_news()
        return planned.paths

    async def move_volume(self, model: str, to: str | None = None, *, yes: bool = False) -> VolumeInfo:
        """Move a model with its volume to another node, and wait until it serves there.

        No write is lost, and requests wait. Naming its present node calls a move off. A move that
        changes the app's absolute paths needs `yes`. Raises NotFound, PermissionDenied, Conflict,
        ModelFailed.

        >>> (await cluster.move_volume("notes")).node
        """
        from idunno.features.stops.client import reporting_kills
        from idunno.features.volumes.client.path_changes import warn_of_paths

        volume = await self.volume(model)
        if to != volume.node and await warn_of_paths(self, model, to or ""):
            self._confirm(f"change the paths of {model}", yes=yes)
        request = api.Move(model, volume.epoch, new_request(), to or "")
        async with reporting_kills(self, model, log.warning):
            return await self._call(api.MOVE_VOLUME, request, self._deadline(TRANSFER_S))

    async def restore_volume(
        self, model: str, *, copy: int = 0, dry_run: bool = False, overwrite: bool = False, rollback: bool = False
    ) -> VolumeCopyInfo:
        """Start a model from a copy of its volume, and return that copy.

        A running holder needs `copy` and `overwrite`, and first copies its present files. With
        `rollback`, the version that served at the copy serves again.

        A lost volume starts from `copy` or the last one, and later writes are lost. An admin must
        have removed its node, and this waits until 35 seconds after that.

        With `dry_run`, nothing changes. Raises NotFound, PermissionDenied, Conflict, ModelFailed.

        >>> (await cluster.restore_volume("notes", dry_run=True)).age_s
        >>> await cluster.restore_volume("notes", copy=4, overwrite=True)
        """
        from idunno.features.stops.client import reporting_kills

        request = api.Restore(model, new_request(), copy, dry_run, overwrite=overwrite, rollback=rollback)
        async with nullcontext() if dry_run else reporting_kills(self, model, log.warning):
            restored = await self._call(api.RESTORE_VOLUME, request, self._deadline(TRANSFER_S))
        await self._spread_news()
        return restored

    async def delete_volume_copy(self, model: str, copy: int) -> None:
        """Permanently delete one copy of a model's volume, other than the last.

        Raises NotFound, PermissionDenied, Conflict.

        >>> await cluster.delete_volume_copy("notes", 4)
        """
        await self._call(api.DELETE_COPY, api.DeleteCopy(model, new_request(), copy))

    async def delete_volume(self, model: str) -> None:
        """Permanently delete the files and copies of a model's volume.

        A model that uses it restarts without them. Raises NotFound, PermissionDenied.

        >>> await cluster.delete_volume("notes")
        """
        await self._change_routes(api.DELETE_VOLUME, api.Delete(model, new_request()))
