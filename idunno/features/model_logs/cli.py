"""What `idunno logs --model` prints."""

from __future__ import annotations

from collections.abc import Container
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import click

from idunno.cli.common.options import settings
from idunno.cli.common.running import json_line, note

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.features.model_logs.api import ModelLog, ModelLogLine
    from idunno.features.model_logs.core.reading import Read
    from idunno.features.model_logs.core.selection import LogFilter, Selector

FOLLOW_S: Final = 0.5
LOOK_S: Final = 1.0


async def show_model_log(cluster: Cluster, model: str, wanted: LogFilter | None = None, *, follow: bool) -> None:
    """Print what is kept of a model's log, or follow it."""
    from idunno.features.model_logs.core.reading import read_selected
    from idunno.features.model_logs.core.selection import Selector

    read, selector = partial(cluster.model_logs, model), None
    if wanted is None or wanted.takes_all:
        log = await (read() if follow else _read_all(read))
    else:
        selector = Selector(wanted)
        log = await read_selected(read, {}, selector, wanted.last)
    if not log.cursor and not log.unreachable:
        note(f"{model} has printed nothing since its workers started")
    elif selector is not None and not (log.lines or follow):
        note(f"no line in the log of {model} matches")
    if follow:
        await _follow(read, log, selector)
        return
    if settings().json:
        json_line(log)
    else:
        _print(log.lines)
    _note_unreachable(log)
    if log.truncated:
        note("earlier lines are no longer kept, except errors")
    if log.hint:
        note(log.hint)


async def is_deployed(cluster: Cluster, name: str) -> bool:
    """False also if that is not known soon: a search of the nodes' logs needs no quorum."""
    import asyncio

    from idunno.base.errors import IdunnoError
    from idunno.base.ids import check_label

    with suppress(IdunnoError, TimeoutError):
        async with asyncio.timeout(LOOK_S):
            await cluster.model(check_label("model", name))
        return True
    return False


async def point_to_model_log(cluster: Cluster, pattern: str) -> None:
    """If the pattern of a search is a model's name, say where that model's log is."""
    if await is_deployed(cluster, pattern):
        note(
            f"this searches the nodes' logs; for the prints and errors of {pattern}, run "
            f"`idunno logs --model {pattern}`, which also takes a pattern, --since, --level, -n and -f"
        )


async def _read_all(read: Read) -> ModelLog:
    """All that is kept. Without --json, its lines are printed page by page, and not returned."""
    from msgspec.structs import replace

    from idunno.features.model_logs.core.reading import pages

    lines: list[ModelLogLine] = []
    truncated, hint = False, ""
    async for page in pages(read, {}):
        truncated, hint = truncated or page.truncated, hint or page.hint
        if settings().json:
            lines += page.lines
        else:
            _print(page.lines)
    return replace(page, lines=lines, truncated=truncated, hint=hint)


async def _follow(read: Read, log: ModelLog, selector: Selector | None) -> None:
    """Without a filter, it skips what a flood has printed between two reads."""
    import asyncio

    from idunno.features.model_logs.core.reading import read_selected

    _note_unreachable(log)
    has_hinted = False
    while True:
        if log.truncated:
            note("some earlier lines are left out")
        if not settings().json:
            _print(log.lines)
        elif log.lines:
            json_line(log)
        if log.hint and not has_hinted:
            note(log.hint)
            has_hinted = True
        await asyncio.sleep(FOLLOW_S)
        known = log.unreachable
        log = await (read(after=log.cursor) if selector is None else read_selected(read, log.cursor, selector, None))
        _note_unreachable(log, known)


def _print(lines: list[ModelLogLine]) -> None:
    for line in lines:
        click.echo(f"{line.time} {line.node} v{line.version} [{line.process}] {line.text}")


def _note_unreachable(log: ModelLog, known: Container[str] = ()) -> None:
    for node, reason in sorted(log.unreachable.items()):
        if node not in known:
            note(f"no response from {node}: {reason}")
