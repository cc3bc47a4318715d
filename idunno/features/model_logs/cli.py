"""What `idunno logs --model` prints."""

from __future__ import annotations

from collections.abc import AsyncIterator, Container
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import click

from idunno.cli.common.options import settings
from idunno.cli.common.running import json_line, note

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.features.model_logs.api import ModelLog, ModelLogLine

FOLLOW_S: Final = 0.5
PAGES_MAX: Final = 1_000
"""Some two million lines."""
LOOK_S: Final = 1.0


async def show_model_log(cluster: Cluster, model: str, *, follow: bool) -> None:
    """Print all that is kept of a model's log, or follow it from its newest lines and errors."""
    from msgspec.structs import replace

    newest = await cluster.model_logs(model)
    if not newest.lines and not newest.unreachable:
        note(f"{model} has printed nothing since its workers started")
    if follow:
        await _follow(cluster, model, newest)
        return
    lines: list[ModelLogLine] = []
    truncated = False
    async for page in _pages(cluster, model, until=newest.lines[-1].time if newest.lines else ""):
        truncated |= page.truncated
        if settings().json:
            lines += page.lines
        else:
            _print(page.lines)
    if settings().json:
        json_line(replace(page, lines=lines, truncated=truncated))
    _note_unreachable(page)
    if truncated:
        note("earlier lines are no longer kept, except errors")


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


async def _pages(cluster: Cluster, model: str, *, until: str) -> AsyncIterator[ModelLog]:
    """The log up to that time, if one is given. A model may print faster than its log is read."""
    cursor: dict[str, int] = {}
    for _ in range(PAGES_MAX):
        page = await cluster.model_logs(model, after=cursor, oldest_first=True)
        yield page
        is_past_end = until and page.lines and page.lines[-1].time > until
        if is_past_end or not page.has_more:
            return
        cursor = page.cursor
    yield await cluster.model_logs(model, after=cursor)  # skips to the newest lines


async def _follow(cluster: Cluster, model: str, log: ModelLog) -> None:
    import asyncio

    _note_unreachable(log)
    while True:
        if log.truncated:
            note("some earlier lines are left out")
        if not settings().json:
            _print(log.lines)
        elif log.lines:
            json_line(log)
        await asyncio.sleep(FOLLOW_S)
        known = log.unreachable
        log = await cluster.model_logs(model, after=log.cursor)
        _note_unreachable(log, known)


def _print(lines: list[ModelLogLine]) -> None:
    for line in lines:
        click.echo(f"{line.time} {line.node} v{line.version} [{line.process}] {line.text}")


def _note_unreachable(log: ModelLog, known: Container[str] = ()) -> None:
    for node, reason in sorted(log.unreachable.items()):
        if node not in known:
            note(f"no response from {node}: {reason}")
