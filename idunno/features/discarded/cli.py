"""The prompt before a command discards an app's files, and what commands show of sets."""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

import click

from idunno.base.errors import IdunnoError
from idunno.cli.common import render
from idunno.cli.common.options import settings
from idunno.cli.common.running import agree, can_ask, choose, connect, note, result, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster

CONNECT_S: Final = 3.0

T = TypeVar("T")

yes_option = click.option("--yes", is_flag=True, help="Do not ask before discarding files outside a volume.")


def ending_work(body: Callable[[Cluster], Awaitable[T]], *, yes: bool, offers_volume: bool = True) -> T:
    """As `work`, for a command that may end an app's process. A terminal is asked first. One that
    would undo a new path of the volume must not offer that."""

    async def asking(cluster: Cluster) -> T:
        prompt = _prompt_for(yes=yes)
        cluster._confirm_loss = prompt if offers_volume else lambda model, paths: prompt(model, ())
        return await body(cluster)

    return work(asking)


def _prompt_for(*, yes: bool) -> Callable[[str, Sequence[str]], bool]:
    return _confirm_loss if can_ask() and not yes else lambda model, paths: False


def _confirm_loss(model: str, paths: Sequence[str]) -> bool:
    """Returns whether the user wants a volume with these paths. Raises Exit."""
    prompt = f"Go on without these files of {model}?"
    if not paths:
        agree(prompt)
        return False
    flags = " ".join(f"--volume {shlex.quote(path)}" for path in paths)
    note(f"answer v to keep them: that first sets {flags}, and the volume takes them over")
    return choose(prompt, "v") == "v"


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
            cluster._timeout_s, cluster._confirm_loss = settings().timeout_s, _prompt_for(yes=yes)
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
