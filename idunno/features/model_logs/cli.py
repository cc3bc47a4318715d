"""What `idunno logs --model` prints."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import click

from idunno.cli.common.options import settings
from idunno.cli.common.running import json_line, note

if TYPE_CHECKING:
    from idunno.client.api import Cluster

FOLLOW_S: Final = 0.5


async def show_model_log(cluster: Cluster, model: str, *, follow: bool) -> None:
    import asyncio

    log, silent = await cluster.model_logs(model), set[str]()
    if not log.lines:
        note(f"{model} has printed nothing since its workers started")
    while True:
        for node in sorted(log.unreachable.keys() - silent):
            note(f"no response from {node}: {log.unreachable[node]}")
        if log.truncated:
            note("earlier lines are no longer kept")
        if not settings().json:
            for line in log.lines:
                click.echo(f"{line.time} {line.node} v{line.version} [{line.process}] {line.text}")
        elif log.lines or not follow:
            json_line(log)
        if not follow:
            return
        await asyncio.sleep(FOLLOW_S)
        log, silent = await cluster.model_logs(model, after=log.cursor), set(log.unreachable)
