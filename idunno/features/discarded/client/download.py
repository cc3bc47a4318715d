"""Writes the sets of a deployment into a local folder."""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path

from idunno.base.errors import IdunnoError, NotFound, PermissionDenied, Unavailable, from_code
from idunno.base.text import escaped, some_of
from idunno.client.connection.base import TRANSFER_S, Base, log
from idunno.features.discarded.api import DISCARDED, READ_SET, AskSets, BySet, DiscardedReport
from idunno.features.volumes.api import DiscardedSet
from idunno.formats.volume_copies import extract
from idunno.models.hosted.volumes import DISCARDED_DAYS, listed


async def sets_of(client: Base, model: str) -> DiscardedReport:
    """The model's sets. A warning names the nodes whose sets are missing."""
    report = await client._call(DISCARDED, AskSets(model))
    if report.unknown:
        log.warning("warning: the discarded files on %s are not known: see `idunno members`", some_of(report.unknown))
    if report.ending:
        log.warning("warning: a process on %s is still ending, so its set comes later", some_of(report.ending))
    return report


async def download_sets(client: Base, model: str, folder: Path) -> list[DiscardedSet]:
    """As `Cluster.get_discarded`."""
    report = await sets_of(client, model)
    for one in report.sets:
        if one.not_kept:
            log.warning("warning: %s", _lost(one))
        elif one.is_kept and not one.is_readable:
            log.warning("warning: only an admin can get %s: its version has a GPU or another user's secrets", one.name)
    wanted = [one for one in report.sets if one.is_kept and one.is_readable]
    if not wanted:
        raise _why_none(model, report)
    await asyncio.to_thread(folder.mkdir, mode=0o700, parents=True, exist_ok=True)
    failures: dict[str, IdunnoError] = {}
    for one in wanted:
        try:
            await _download(client, BySet(model, one.name), folder)
        except IdunnoError as error:  # the others may be on other nodes
            failures[one.name] = error
    if failures:
        first = next(iter(failures.values()))
        saved = f"{len(wanted) - len(failures)} of {len(wanted)} sets are saved in {folder}"
        raise from_code(first.code, f"{saved}, but not {some_of(list(failures))}: {first}")
    return wanted


def _lost(one: DiscardedSet) -> str:
    which = f"{listed(one.files) or 'its files'} of version {one.version}"
    return f"a set is not kept, because {one.not_kept}: {which}, which ended on {one.node} at {one.ended[:19]}Z"


def _why_none(model: str, report: DiscardedReport) -> IdunnoError:
    if any(one.is_kept for one in report.sets):
        return PermissionDenied(f"you may not read the discarded files of {model}: ask an admin")
    if report.unknown or report.ending:
        return Unavailable(f"no discarded files of {model} can be fetched now: try again later")
    hint = f"; those of a running process come when it ends, as at `idunno stop {model}`" if report.running else ""
    return NotFound(f"{model} has no discarded files from the last {DISCARDED_DAYS} days{hint}")


async def _download(client: Base, request: BySet, folder: Path) -> None:
    """No file appears before the whole set has arrived."""
    timeout_s = client._deadline(TRANSFER_S).left_s("the download")
    with tempfile.TemporaryFile(dir=folder) as joined:  # it has no name there, and /tmp may be small
        async with client.session.open(READ_SET, request, timeout_s=timeout_s) as stream:
            while (item := await stream.receive()) is not None:
                await asyncio.to_thread(joined.write, item.body)
            await stream.response()
        joined.seek(0)
        left_out = await asyncio.to_thread(extract, joined, folder / Path(request.name).name)
    if left_out:
        log.info("these links lead out of %s, and are left out: %s", request.name, escaped(some_of(left_out)))
