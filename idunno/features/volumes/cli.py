"""The commands for volumes."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from idunno.base.text import escaped
from idunno.cli.common import render
from idunno.cli.common.options import LOCAL, MODEL, NODE, Count, Section, group
from idunno.cli.common.running import agree, can_ask, note, result, usage, work
from idunno.models.hosted.sizes import exact_size

if TYPE_CHECKING:
    from idunno.features.volumes.api import VolumeCopyInfo, VolumeInfo


@group("volume", section=Section.MODELS, brief="files that last", example="idunno volume ls")
def volume() -> None:
    """Manage the files that apps keep. `idunno config NAME --volume PATH` gives an app a volume."""


@volume.command("ls", example="idunno volume ls")
def ls() -> None:
    """List the volumes of your models. Admins see all."""
    volumes = work(lambda cluster: cluster.volumes())
    result(volumes, lambda: _show_all(volumes))


@volume.command("show", example="idunno volume show notes")
@click.argument("name", type=MODEL)
def show(name: str) -> None:
    """Show the volume of the model NAME, with its size and copies."""
    info = work(lambda cluster: cluster.volume(name))
    result(info, lambda: _show(info))


@volume.command("get", example="idunno volume get notes saved")
@click.argument("name", type=MODEL)
@click.argument("folder", type=LOCAL)
@click.option("--copy", type=Count(min=1), metavar="N", help="A stored copy. [default: a fresh one]")
def get(name: str, folder: Path, copy: int | None) -> None:
    """Save the files of the volume of NAME in FOLDER, which must be new or empty."""
    saved = work(lambda cluster: cluster.get_volume(name, folder, copy=copy or 0))
    what = _in_words(saved) if copy else "the present files"
    result(saved, f"saved {what} in {folder}: {render.size(saved.size)}")


@volume.command("move", example="idunno volume move notes n2")
@click.argument("name", type=MODEL)
@click.argument("node", type=NODE, required=False)
def move(name: str, node: str | None) -> None:
    """Move NAME with its volume to NODE, or to any other worker. No write is lost, and requests
    wait."""
    info = work(lambda cluster: cluster.move_volume(name, node))
    result(info, f"the volume of {name} is on {info.node}")


@volume.command("restore", example="idunno volume restore notes")
@click.argument("name", type=MODEL)
@click.option("--copy", type=Count(min=1), metavar="N", help="The copy to start from. [default: the last one]")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def restore(name: str, copy: int | None, yes: bool) -> None:
    """Start NAME from a copy of its lost volume, after `idunno remove` of its node. Later writes
    are lost. On a terminal, this asks first."""
    planned = work(lambda cluster: cluster.restore_volume(name, copy=copy or 0, dry_run=True))
    note(f"{name} starts from {_in_words(planned)}; whatever it wrote after that is lost")
    if can_ask() and not yes:
        agree(f"Restore the volume of {name}?")
    note("this waits up to 35 s, until a removed node can no longer run the app")
    restored = work(lambda cluster: cluster.restore_volume(name, copy=planned.number))
    result(restored, f"the volume of {name} is restored from {_in_words(restored)}")


@volume.command("delete", example="idunno volume delete notes")
@click.argument("name", type=MODEL)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation. A script needs this.")
def delete(name: str, yes: bool) -> None:
    """Permanently delete the files and copies of the volume of NAME. If its paths are still set,
    the app restarts with a new volume."""
    info = work(lambda cluster: cluster.volume(name))
    if not yes:
        if not can_ask():
            raise usage(f"this permanently deletes the files of {name}: confirm it with --yes")
        note(f"`idunno volume get {name} FOLDER` saves its files")
        agree(f"Permanently delete the volume of {name}, with its copies?")
    work(lambda cluster: cluster.delete_volume(name))
    result(info, f"the volume of {name} is deleted" + ("; the app restarts with a new one" if info.paths else ""))


def _show_all(volumes: list[VolumeInfo]) -> None:
    if not volumes:
        click.echo("there are no volumes: `idunno config NAME --volume PATH` gives an app one")
        return
    last_copy = ("last copy", lambda one: f"{_age(one.copies[0])} ago" if one.copies else "none")
    render.table_of(volumes, "model", "state", "node", "paths", last_copy, "reason", reason="reason")


def _show(info: VolumeInfo) -> None:
    size = "unknown" if info.size is None else render.size(info.size)
    click.echo(f"paths  {', '.join(info.paths) or 'none are set, but its files are kept'}")
    click.echo(f"node   {info.node or 'none yet'}")
    click.echo(f"state  {info.state}" + (info.reason and f": {escaped(info.reason)}"))
    click.echo(f"size   {size}, of at most {exact_size(info.limit)}")
    for copy in info.copies:
        click.echo(f"{_in_words(copy)}: {render.size(copy.size)}" + ", before a rollout" * copy.precedes_rollout)
    if not info.copies:
        click.echo("it has no copy yet")


def _in_words(copy: VolumeCopyInfo) -> str:
    return f"copy {copy.number} of {copy.time} ({_age(copy)} old)"


def _age(copy: VolumeCopyInfo) -> str:
    for unit, seconds in (("day", 86_400), ("hour", 3_600), ("minute", 60)):
        if copy.age_s >= 2 * seconds:
            return render.counted(round(copy.age_s / seconds), unit)
    return render.counted(round(copy.age_s), "second")


COMMANDS = (volume,)
