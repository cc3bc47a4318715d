"""The parts of `down` and `volume get` for discarded files."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from idunno.base.errors import IdunnoError
from idunno.cli.common import render
from idunno.cli.common.running import connect, note, result, work

CONNECT_S: Final = 3.0
SETTLE_S: Final = 10.0


def before_down(directory: Path) -> None:
    """Let the apps of a local cluster get their volumes, so that each starts again where its files
    are. A cluster that does not respond must still stop."""
    import asyncio

    from idunno.sandbox.volumes.layout import CONTAINERS, RECORD, SANDBOXES

    async def body() -> None:
        from idunno.features.discarded.client.settling import settle_node

        with suppress(IdunnoError, TimeoutError):  # its nodes check their sets at their next start
            async with asyncio.timeout(SETTLE_S), await connect(str(directory), CONNECT_S) as cluster:
                await settle_node(cluster)

    if any(any(directory.glob(f"*/{folder}/*/{RECORD}")) for folder in (SANDBOXES, CONTAINERS)):
        asyncio.run(body())


def get_sets(name: str, folder: Path) -> None:
    """`idunno volume get --discarded`."""
    from idunno.models.hosted.volumes import listed

    sets = work(lambda cluster: cluster.get_discarded(name, folder))

    def show() -> None:
        for one in sets:
            facts = f"version {one.version}, ended on {one.node} at {one.ended[:19]}Z, {render.size(one.size)}"
            click.echo(f"saved {folder / one.name}: {facts}")
            click.echo(f"  changed: {render.printable(listed(one.files))}")

    result(sets, show)
    note("to give them to the app again, see `idunno docs volumes`")
