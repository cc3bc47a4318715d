"""Tells what a new path of a volume has taken over."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.text import some_of
from idunno.client.connection.base import Base, log
from idunno.features.discarded import api
from idunno.models.hosted.volumes import listed

REPORT_S: Final = 10.0


async def report_of(client: Base, model: str) -> api.DiscardedReport:
    """The model's sets, for a notice. An error gives an empty report, so the command goes on."""
    try:
        return await client.session.call(api.DISCARDED, api.AskSets(model), timeout_s=REPORT_S)
    except IdunnoError as error:
        log.debug("the discarded files of %s are not known: %s", model, error)
        return api.DiscardedReport()


async def report_takeover(client: Base, model: str, name: str, inform: Callable[[str], None]) -> None:
    """After paths were added: what the volume has of the set of this name."""
    report = await report_of(client, model)
    for one in report.sets:
        if one.name == name and one.taken_over:
            inform(f"the volume has taken over {some_of(one.taken_over)}")
        elif one.name == name and one.is_kept and not report.running:
            inform(f"at its next start, the volume takes over what its paths have of {listed(one.files)}")
