"""What a command says and asks before it ends processes that have files outside a volume."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.text import some_of
from idunno.client.connection.base import Base, log
from idunno.features.discarded import api
from idunno.features.discarded.client import words
from idunno.models.hosted.changed_files import listed

REPORT_S: Final = 10.0
FILES_MAX: Final = 16
Warn = Callable[[str], None]


async def report_of(client: Base, model: str, *, with_own_paths: bool = False) -> api.DiscardedReport:
    """The model's sets, for a notice. An error gives an empty report, so the command goes on."""
    try:
        return await client.session.call(api.DISCARDED, api.AskSets(model, with_own_paths), timeout_s=REPORT_S)
    except IdunnoError as error:
        log.debug("the discarded files of %s are not known: %s", model, error)
        return api.DiscardedReport(why_no_takeover="the node that you have called cannot tell where they are")


async def before_nodes_end(client: Base, warn: Warn, *, leaving: str) -> list[str]:
    """The apps whose files only the node that is `leaving` has."""
    return (await client._call(api.NODE_APPS, api.ByNode(leaving))).with_sets


async def files_of(client: Base, model: str) -> list[str]:
    """A few of the files outside a volume that its processes and sets have."""
    report = await report_of(client, model)
    of_sets = [file for one in report.sets if one.is_kept for file in one.files or [one.name]]
    return list(dict.fromkeys(of_sets))[:FILES_MAX]


async def report_takeover(client: Base, model: str, name: str, inform: Warn, warn: Warn) -> None:
    """After paths were added: what the volume has of the set of this name, and what it lacks."""
    report = await report_of(client, model)
    for one in report.sets:
        if one.name == name and one.taken_over:
            inform(f"the volume has taken over {some_of(one.taken_over)}")
        elif one.name == name and one.is_kept and not report.running:
            inform(f"at its next start, the volume takes over what its paths have of {listed(one.files)}")
    for line in words.set_lines(model, report):
        warn(f"warning: {line}")
