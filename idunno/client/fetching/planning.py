"""Decides where a new version's fetched files come from. Every deploy imports this."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from idunno.base.errors import IdunnoError, InvalidArgument, PermissionDenied
from idunno.client.connection.base import Base
from idunno.client.fetching.stored import has_fetched, index_of, other_fetcher
from idunno.client.serving.stored import serving_version
from idunno.models.fetched.fitting import Misfit, check_way, hash_of
from idunno.models.fetched.record import INDEX_PATH, Index
from idunno.models.fetched.warm import WarmRequest, warm_requests
from idunno.planner.runs.options import ProjectOptions


@dataclass(frozen=True, slots=True)
class Earlier:
    """The fetched files of the serving version."""

    version: int
    index: Index
    other_fetcher: str = ""

    def check(self, *, is_container: bool) -> None:
        """They may be code, which would get the deployer's secrets and rights. Raises Misfit."""
        if self.other_fetcher and self.index.files:
            how = "" if self.index.warm == hash_of(()) else " (with `--warm` requests, which you must repeat)"
            raise Misfit(f"{self.other_fetcher} has fetched them{how}, and a version has only its deployer's files")
        check_way(self.index, is_container=is_container)


async def earlier_files(
    client: Base, model: str, options: ProjectOptions, *, is_declared: bool = False
) -> Earlier | None:
    """None if there are none that this deploy could keep. A cluster file keeps them in spite of its
    `fetch`, or each change of code would download them."""
    if options.fetch is False or (options.fetches and not is_declared):
        return None
    stored = await serving_version(client, model)
    if stored is None or not has_fetched(stored):
        return None
    try:
        return Earlier(stored.settings.version, await index_of(client, stored), await other_fetcher(client, stored))
    except PermissionDenied:
        raise PermissionDenied(f"{model} belongs to {stored.owner}: ask for a share, or choose another name") from None


async def was_warmed(client: Base, model: str) -> bool:
    """Whether the serving version's files were fetched with warm requests."""
    stored = await serving_version(client, model)
    if stored is not None and has_fetched(stored):
        with suppress(IdunnoError):  # `--fetch` is the remedy for a lost or damaged index
            return (await index_of(client, stored)).warm != hash_of(())
    return False


async def check_can_fetch(client: Base, options: ProjectOptions, *, is_unattended: bool) -> None:
    """Raises InvalidArgument, PermissionDenied, OSError."""
    if is_unattended or not client._may_build:
        raise PermissionDenied("a node starts no project with a network: run `idunno deploy` on your own machine")
    checked_requests(options)


def checked_requests(options: ProjectOptions) -> list[WarmRequest]:
    """Raises InvalidArgument, OSError."""
    if options.fetch is False and options.fetches:
        flag = "--warm" if options.warm else "--fetch-only"
        raise InvalidArgument(f"`{flag}` is for the start that fetches: omit it, or omit `--no-fetch`")
    return warm_requests(options.warm, options.warm_folder or Path())


def export_at(path: object) -> Path | None:
    """The model's folder, if `export --models` has written it with fetched files."""
    if not isinstance(path, str | os.PathLike):
        return None
    folder = Path(path).parent if os.path.isfile(path) else Path(path)
    return folder if os.path.isfile(folder / INDEX_PATH) else None
