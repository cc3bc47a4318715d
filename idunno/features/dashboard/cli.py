# `idunno dashboard`, and the link that `idunno up` prints.
from __future__ import annotations

from pathlib import Path
from typing import Final

import click

from idunno.base.errors import IdunnoError
from idunno.cli.common import running
from idunno.cli.common.options import FOR_ONE, Section, command
from idunno.cli.common.running import note, result, work

LINK_S: Final = 5.0


@command(
    "dashboard", section=Section.CLUSTER, brief="get a dashboard link", example="idunno dashboard", if_named=FOR_ONE
)
@click.option("--sign-out", is_flag=True, help="Invalidate all links and sign out all users (admins only).")
def dashboard(sign_out: bool) -> None:
    """Print a link to the dashboard. It is valid for an hour, and signs a browser in as you for a
    week."""
    if sign_out:
        work(lambda cluster: cluster.end_sign_ins())
        result({"signed_out": True}, "all links are invalid, and all users are signed out")
        return
    link = work(lambda cluster: cluster.dashboard_link())

    def show() -> None:
        click.echo(link.url)
        if link.note:
            note(link.note)
        note("whoever opens it within an hour acts as you; `idunno dashboard --sign-out` ends that")

    result(link, show)


def link_of(directory: Path) -> str:
    """The dashboard link of the cluster just started in `directory`; "" if there is none."""
    import asyncio

    async def ask() -> str:
        async with await running.connect(str(directory), LINK_S) as cluster:
            return (await cluster.dashboard_link()).url

    try:
        return asyncio.run(ask())
    except IdunnoError as error:
        note(f"there is no link to the dashboard: {error}")
        return ""


COMMANDS = [dashboard]
