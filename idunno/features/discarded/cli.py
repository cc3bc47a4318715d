"""The parts of `down` and `volume get` for discarded files."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import click

from idunno.base.errors import IdunnoError
from idunno.cli.common import render
from idunno.cli.common.options import settings
from idunno.cli.common.running import LossPrompt, connect, note, result, work

CONNECT_S: Final = 3.0


def before_down(directory: Path, *, yes: bool) -> None:
    """Name the files of a local cluster's apps. One that does not respond must still stop."""
    import asyncio

    from idunno.sandbox.volumes.layout import CONTAINERS, RECORD, SANDBOXES

    async def body() -> None:
        from idunno.features.discarded.client.endings import before_nodes_end

        try:
            cluster = await connect(str(directory), CONNECT_S)
        except IdunnoError:
            note("the apps' files outside a volume are not known, since no node responds: their nodes keep them")
            return
        async with cluster:
            cluster._timeout_s, cluster._loss_prompt = settings().timeout_s, LossPrompt(cluster, yes=yes)
            await before_nodes_end(cluster, note)

    if any(any(directory.glob(f"*/{folder}/*/{RECORD}")) for folder in (SANDBOXES, CONTAINERS)):
        asyncio.run(body())


def get_sets(name: str, folder: Path) -> None:
    """`idunno volume get --discarded`."""
    from idunno.models.hosted.changed_files import listed

    sets = work(lambda cluster: cluster.get_discarded(name, folder))

    def show() -> None:
        for one in sets:
            facts = f"version {one.version}, ended on {one.node} at {one.ended[:19]}Z, {render.size(one.size)}"
            click.echo(f"saved {folder / one.name}: {facts}")
            click.echo(f"  changed: {render.printable(listed(one.files))}")

    result(sets, show)
    note("to give them to the app again, see `idunno docs discarded-files`")
