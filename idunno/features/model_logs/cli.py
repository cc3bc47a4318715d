"""What `idunno logs --model` prints."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import click

from idunno.cli.common.options import settings
from idunno.cli.common.running import json_line, note

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.features.model_logs.api import ModelLog

FOLLOW_S: Final = 0.5
PAGES_MAX: Final = 1_000
"""A model may print faster than its log is read."""
LOOK_S: Final = 1.0


async def show_model_log(cluster: Cluster, model: str, *, follow: bool) -> None:
    import asyncio

    log = await cluster.model_logs(model) if follow else await _whole_log(cluster, model)
    silent = set[str]()
    if not log.lines and not log.unreachable:
        note(f"{model} has printed nothing since its workers started")
    while True:
        for node in sorted(log.unreachable.keys() - silent):
            note(f"no response from {node}: {log.unreachable[node]}")
        if log.truncated:
            note("some earlier lines are left out" if follow else "earlier lines are no longer kept, except errors")
        if not settings().json:
            for line in log.lines:
                click.echo(f"{line.time} {line.node} v{line.version} [{line.process}] {line.text}")
        elif log.lines or not follow:
            json_line(log)
        if not follow:
            return
        await asyncio.sleep(FOLLOW_S)
        log, silent = await cluster.model_logs(model, after=log.cursor), set(log.unreachable)


async def point_to_model_log(cluster: Cluster, pattern: str) -> None:
    """If the pattern of a search is a model's name, say where that model's log is."""
    import asyncio

    from idunno.base.errors import IdunnoError
    from idunno.base.ids import check_label

    with suppress(IdunnoError, TimeoutError):  # a search needs no quorum, but this does
        async with asyncio.timeout(LOOK_S):
            await cluster.model(check_label("model", pattern))
        note(
            f"this searches the nodes' logs; for the prints and errors of {pattern}, run `idunno logs --model {pattern}`"
        )


async def _whole_log(cluster: Cluster, model: str) -> ModelLog:
    from msgspec.structs import replace

    pages = [await cluster.model_logs(model, oldest_first=True)]
    while pages[-1].has_more and len(pages) < PAGES_MAX:
        pages.append(await cluster.model_logs(model, after=pages[-1].cursor, oldest_first=True))
    if pages[-1].has_more:
        pages.append(await cluster.model_logs(model, after=pages[-1].cursor))
    lines = [line for page in pages for line in page.lines]
    return replace(pages[-1], lines=lines, truncated=any(page.truncated for page in pages))
