"""The commands for locations."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from idunno.cli.common import render
from idunno.cli.common.options import TEXT, Section, group, repeated
from idunno.cli.common.running import note, result, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.features.locations.api import Location, LocationCheck


@group("location", section=Section.JOBS, brief="S3 and shared folders", example="idunno location ls")
def location() -> None:
    """Manage locations: the folders in S3, or on all nodes, that dataset jobs may use."""


@location.command("add", example="idunno location add s3://lake/ --write s3://lake/scores/")
@click.argument("url", type=TEXT)
@repeated("--write", metavar="URL", help="A folder in it that may be written. Repeatable.")
@repeated("--user", "users", metavar="NAME", help="Who may use it beside admins. Repeatable.")
def add(url: str, write: tuple[str, ...], users: tuple[str, ...]) -> None:
    """Add or replace the location URL, which is s3://BUCKET/PREFIX/ or file:///FOLDER/.

    Only admins may. Every node tries it, with the credentials of its own environment. If one fails,
    nothing changes.
    """
    from idunno.features.locations.client import location_of

    new = location_of(url, write, users)

    async def body(cluster: Cluster) -> LocationCheck:
        old = next((known for known in await cluster.locations() if known.url == new.url), new)
        check = await cluster._add_location(new)
        if old != new:
            note(f"replaced {_described(old)}")
        return check

    check = work(body)
    text = f"{_described(new)}; checked on {render.counted(len(check.nodes), 'node')}"
    result(check, render.printable(text))
    for warning in check.warnings:
        note(f"warning: {warning}")


def _described(known: Location) -> str:
    access = f"may write {', '.join(known.write)}" if known.write else "may only read"
    return f"{known.url}: {', '.join(('admins', *known.users))} {access}"


@location.command("ls", example="idunno location ls")
def ls() -> None:
    """List the locations that you may use."""
    locations = work(lambda cluster: cluster.locations())
    rows = [(known.url, known.write or None, known.users or None) for known in locations]
    result(locations, lambda: render.table(["url", "write", "users"], rows))


@location.command("rm", example="idunno location rm s3://lake/")
@click.argument("url", type=TEXT)
def rm(url: str) -> None:
    """Remove the location URL. Its files stay, and jobs that need it fail."""
    work(lambda cluster: cluster.remove_location(url))
    result({"url": url}, render.printable(f"{url} removed"))


COMMANDS = (location,)
