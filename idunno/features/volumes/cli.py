"""The commands for volumes."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from idunno.base.text import escaped, some_of
from idunno.cli.common import render
from idunno.cli.common.options import LOCAL, MODEL, NODE, Count, Section, group
from idunno.cli.common.running import confirm, note, result, usage, work
from idunno.features.volumes.core.words import FLAWS, age, contents, cost_of_loss, in_words
from idunno.models.hosted.sizes import exact_size

if TYPE_CHECKING:
    from idunno.features.volumes.api import VolumeCopyInfo, VolumeInfo


yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation. A script needs this.")


@group("volume", section=Section.MODELS, brief="files that last", example="idunno volume ls")
def volume() -> None:
    """Manage the files that apps keep. An app gets a volume when it first writes data."""


@volume.command("ls", example="idunno volume ls")
def ls() -> None:
    """List the volumes of your models. Admins see all."""
    volumes = work(lambda cluster: cluster.volumes())
    result(volumes, lambda: _show_all(volumes))


@volume.command("show", example="idunno volume show notes")
@click.argument("name", type=MODEL)
def show(name: str) -> None:
    """Show the volume of the model NAME, with its secondary, size and copies."""
    info = work(lambda cluster: cluster.volume(name))
    result(info, lambda: _show(info))


@volume.command("get", example="idunno volume get notes saved")
@click.argument("name", type=MODEL)
@click.argument("folder", type=LOCAL)
@click.option("--copy", type=Count(min=1), metavar="N", help="A stored copy. [default: a fresh one]")
@click.option("--discarded", is_flag=True, help="Instead, the files of ended processes that no volume has.")
def get(name: str, folder: Path, copy: int | None, discarded: bool) -> None:
    """Save the files of the volume of NAME in FOLDER, which must be new or empty.

    --discarded needs no volume, and saves one subfolder for each process: see
    `idunno docs volumes`.
    """
    if discarded and copy:
        raise usage("discarded files are no copy of a volume: give --discarded or --copy")
    if discarded:
        from idunno.features.discarded.cli import get_sets

        get_sets(name, Path(folder))
        return
    saved = work(lambda cluster: cluster.get_volume(name, folder, copy=copy or 0))
    what = in_words(saved) if copy else "the present files"
    result(saved, f"saved {what} in {folder}: {render.size(saved.size)}")


@volume.command("put", example="idunno volume put notes saved")
@click.argument("name", type=MODEL)
@click.argument("folder", type=LOCAL)
@yes_option
def put(name: str, folder: Path, yes: bool) -> None:
    """Replace all files of the volume of NAME with FOLDER, as `volume get` writes it. The app
    restarts, and its present files are kept as a copy."""
    ask = partial(confirm, f"replace all files of {name} with those in {folder}", yes=yes)
    work(lambda cluster: cluster.put_volume(name, folder, confirm=ask))
    info = work(lambda cluster: cluster.volume(name))
    result(info, f"the volume of {name} has the files of {folder}")
    _show_undo(info)


@volume.command("reset", example="idunno volume reset notes data/prices.csv")
@click.argument("name", type=MODEL)
@click.argument("paths", metavar="PATH...", nargs=-1, required=True)
@yes_option
def reset(name: str, paths: tuple[str, ...], yes: bool) -> None:
    """Give NAME the shipped file or folder at each PATH, in the place of its own. The app
    restarts, and its present files are kept as a copy.

    A file that is not shipped, such as a stale index, is deleted. A shipped one that the app has
    deleted is back. Write PATH as the app sees it: data/x.csv, '~/.store' or /data.
    """
    done = work(lambda cluster: cluster.reset_volume(name, *paths, yes=yes))
    result(done, f"{name} has given up its own {escaped(some_of(done))}")
    _show_undo(work(lambda cluster: cluster.volume(name)))


@volume.command("move", example="idunno volume move notes n2")
@click.argument("name", type=MODEL)
@click.argument("node", type=NODE, required=False)
@click.option("--yes", is_flag=True, help="Confirm changing the app's paths.")
def move(name: str, node: str | None, yes: bool) -> None:
    """Move NAME with its volume to NODE, or to any other worker. No write is lost, and requests
    wait."""
    info = work(lambda cluster: cluster.move_volume(name, node, yes=yes))
    result(info, f"the volume of {name} is on {info.node}")


@volume.command("restore", example="idunno volume restore notes --copy 4")
@click.argument("name", type=MODEL)
@click.option("--copy", type=Count(min=1), metavar="N", help="The copy. [default for a lost volume: the last one]")
@click.option("--rollback", is_flag=True, help="Also go back to the version that served at that copy.")
@yes_option
def restore(name: str, copy: int | None, rollback: bool, yes: bool) -> None:
    """Restart NAME with the files of a copy. Its present files are kept as another copy.

    If its machine is lost and no secondary has taken over, run `idunno remove` first. Writes after
    the copy are then lost.
    """
    from idunno.features.volumes.api import HELD_STATES
    from idunno.features.volumes.client.notices import warn_if_marked
    from idunno.features.volumes.client.path_changes import warn_of_paths

    is_held = work(lambda cluster: cluster.volume(name)).state in HELD_STATES
    options = {"overwrite": is_held, "rollback": rollback}
    planned = work(lambda cluster: cluster.restore_volume(name, copy=copy or 0, dry_run=True, **options))
    work(lambda cluster: warn_if_marked(cluster, name, planned))
    if is_held:
        _note_version(name, planned, rollback=rollback)
        confirm(f"replace all files of {name} with {in_words(planned)}", yes=yes)
    else:
        work(lambda cluster: warn_of_paths(cluster, name))
        note(f"{name} starts from {in_words(planned)}; whatever it wrote after that is lost")
        confirm(f"restore the volume of {name}", yes=yes)
        note("this waits up to 35 s, until a removed node can no longer run the app")
    restored = work(lambda cluster: cluster.restore_volume(name, copy=planned.number, **options))
    result(restored, f"the volume of {name} is restored from {in_words(restored)}")
    if is_held:
        _show_undo(work(lambda cluster: cluster.volume(name)), rollback=rollback)


@volume.command("delete", example="idunno volume delete notes")
@click.argument("name", type=MODEL)
@click.option("--copy", type=Count(min=1), metavar="N", help="Delete only this copy.")
@yes_option
def delete(name: str, copy: int | None, yes: bool) -> None:
    """Permanently delete the files and copies of the volume of NAME. An app that uses it
    restarts without them."""
    info = work(lambda cluster: cluster.volume(name))
    if copy is not None:
        confirm(f"permanently delete copy {copy} of {name}", yes=yes)
        work(lambda cluster: cluster.delete_volume_copy(name, copy))
        result(work(lambda cluster: cluster.volume(name)), f"copy {copy} of {name} is deleted")
        return
    if not yes:
        note(f"`idunno volume get {name} FOLDER` saves its files")
    confirm(f"permanently delete the volume of {name}, with its copies", yes=yes)
    work(lambda cluster: cluster.delete_volume(name))
    restart = "; the app restarts with a new one" if info.paths else "; the app restarts without its files" * info.keeps
    result(info, f"the volume of {name} is deleted{restart}")


def _note_version(name: str, copy: VolumeCopyInfo, *, rollback: bool) -> None:
    serving = work(lambda cluster: cluster.model(name)).version
    if rollback:
        note(f"version {copy.version} will serve")
    elif copy.version not in (0, serving):
        note(
            f"version {serving} will start with these files of version {copy.version}; --rollback also goes back to that"
        )


def _show_undo(info: VolumeInfo, *, rollback: bool = False) -> None:
    if before := next((one for one in info.copies if one.precedes_restore), None):
        command = f"idunno volume restore {info.model} --copy {before.number}" + " --rollback" * rollback
        note(f"to get its earlier files back: `{command}`")


def _show_all(volumes: list[VolumeInfo]) -> None:
    if not volumes:
        click.echo("there are no volumes: an app gets one when it first writes data")
        return
    last_copy = ("last copy", lambda one: f"{age(one.copies[0])} ago" if one.copies else "none")
    secondary = ("secondary", lambda one: one.secondary or "none")
    reason = ("reason", lambda one: one.reason or (one.why_no_secondary and f"no secondary: {one.why_no_secondary}"))
    columns = ("model", "state", "node", secondary, ("paths", contents), last_copy, reason)
    render.table_of(volumes, *columns, reason="reason")


def _show(info: VolumeInfo) -> None:
    from idunno.features.volumes.api import HELD_STATES

    size = "unknown" if info.size is None else render.size(info.size)
    lines = {
        "paths": contents(info),
        "node": info.node or "none yet",
        "state": info.state + (info.reason and f": {info.reason}"),
        "secondary": info.secondary or "none" + (info.why_no_secondary and f": {info.why_no_secondary}"),
    }
    if info.state in HELD_STATES:
        lines["at risk"] = f"a loss of {info.node} would cost {cost_of_loss(info)}"
    lines["size"] = f"{size}, of at most {exact_size(info.limit)}"
    if info.copies_size:
        lines["copies"] = f"{render.size(info.copies_size)} together; old ones go above {exact_size(info.copies_limit)}"
    for title, text in lines.items():
        click.echo(f"{title:<10} {escaped(text)}")
    for copy in info.copies:
        click.echo(f"{in_words(copy)}: {', '.join(_facts(copy))}")
    if not info.copies:
        click.echo("it has no copy yet")


def _facts(copy: VolumeCopyInfo) -> list[str]:
    facts = (
        render.size(copy.size),
        f"version {copy.version}" if copy.version else "",
        "before a rollout" if copy.precedes_rollout else "",
        "before a restore, put or reset" if copy.precedes_restore else "",
        FLAWS.get(copy.consistency, copy.consistency),
    )
    return [fact for fact in facts if fact]


COMMANDS = (volume,)
