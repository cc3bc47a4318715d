"""The part of `volume get` for discarded files."""

from __future__ import annotations

from pathlib import Path

import click

from idunno.cli.common import render
from idunno.cli.common.running import note, result, work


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
