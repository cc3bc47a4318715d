"""Copies a model from the cluster's file store, so that it can be deployed as a local one."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path, PurePosixPath

from idunno.base.errors import InvalidArgument, NotFound, TooLarge
from idunno.base.ids import check_file_name
from idunno.client.connection.base import TRANSFER_S, Base
from idunno.client.files.files import get_file
from idunno.client.files.local_files import replacing_aside
from idunno.client.files.transfer import Progress, Tally, several, sink_into
from idunno.client.sources.side_files import OF_A_FOLDER, side_names
from idunno.formats.archive_names import wanted
from idunno.models.kinds.folders import LISTED_MAX
from idunno.models.kinds.ignore_file import IGNORE
from idunno.sdfs.core.api import ListRow


async def fetch_model(client: Base, name: str, folder: Path, progress: Progress | None) -> Path:
    """Copy each file of the model to its name below `folder`. Returns what to deploy."""
    if PurePosixPath(name).name in OF_A_FOLDER:
        name = name.removesuffix(PurePosixPath(name).name)
    if not name:
        raise InvalidArgument("the whole file store is no model: write sdfs:FILE or sdfs:FOLDER/")
    rows = await _file_or_below(client, name)
    if not rows:
        raise NotFound(f"there is no stored file or folder {name[:200]!r}; see `idunno ls`")
    await _copy(client, rows, folder, progress)
    model = folder / name
    if rows[0].name == name:
        start = name.removesuffix(model.name)
        alike = (await client.file_client.ls_page(f"{start}{model.stem}.")).files
        async for side in side_names(model, [row.name.removeprefix(start) for row in alike]):
            if side != model.name:
                await _copy(client, await _file_or_below(client, start + side), folder, None)
    return model


async def _file_or_below(client: Base, name: str) -> list[ListRow]:
    first = (await client.file_client.ls_page(name, limit=1)).files
    if not first or first[0].name == name:
        return first
    prefix = name.rstrip("/") + "/"
    rows: list[ListRow] = []
    while len(rows) <= LISTED_MAX:
        page = await client.file_client.ls_page(prefix, rows[-1].name if rows else "")
        rows += page.files
        if not page.more:
            return [row for row in rows if wanted(row.name.removeprefix(prefix)) or row.name == prefix + IGNORE]
    raise TooLarge(f"sdfs:{prefix} has more than {LISTED_MAX:,} files: give the folder of one model")


async def _copy(client: Base, rows: Sequence[ListRow], folder: Path, progress: Progress | None) -> None:
    deadline = client._deadline(TRANSFER_S)
    tally = Tally(progress, sum(row.size for row in rows))

    async def copy(row: ListRow) -> None:
        path = folder / check_file_name(row.name, system=True)
        path.parent.mkdir(parents=True, exist_ok=True)
        async with replacing_aside(path) as file:
            await get_file(
                client, row.name, sink_into(file), deadline=deadline, version=row.version, progress=tally.part()
            )

    await several([(row.size, partial(copy, row)) for row in rows])
