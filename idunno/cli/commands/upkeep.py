# The commands retain, trash, repair and scrub: how long files are kept, and
# whether all copies are there.
from __future__ import annotations

from typing import TYPE_CHECKING

import click

from idunno.base.errors import WHEN_FULL, Conflict, NotFound
from idunno.cli.common import render
from idunno.cli.common.options import ANY, NODE, PREFIX, Count, Duration, Section, command, group
from idunno.cli.common.running import confirm, note, result, usage, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.client.files.folders import FolderRestored
    from idunno.sdfs.core.api import RestoreResponse, TrashRow


@command(
    "retain", section=Section.FILES, brief="set version retention", example="idunno retain logs/ --versions 10 --age 7d"
)
@click.argument("prefix", type=PREFIX)
@click.option("--versions", type=Count(min=1), metavar="N", help="Keep the last N versions of each file.")
@click.option(
    "--age", type=Duration(), metavar="TIME", help="Keep versions that were replaced less than TIME ago, e.g. 7d."
)
@click.option(
    "--none",
    "none",
    is_flag=True,
    help="Remove the rule for PREFIX: everything is kept. An admin removes all users' rules for it.",
)
def retain(prefix: str, versions: int | None, age: float | None, none: bool) -> None:
    """Set the retention rule for files whose names begin with PREFIX, or without options show it. A
    version expires when it exceeds every limit given.

    This is not for jobs and their results: use `idunno retention`.
    """
    if none and (versions is not None or age is not None):
        raise usage("give either --none, or --versions and --age")
    show = not none and versions is None and age is None
    rows = work(lambda cluster: cluster.retain(prefix, versions=versions or 0, age_s=age or 0.0, show=show))
    document = [
        {
            "prefix": row.prefix,
            "owner": row.owner or None,
            "versions": row.versions or None,
            "age": row.age_ms / 1000 or None,
        }
        for row in rows
    ]
    cells = [(row["prefix"], row["owner"], row["versions"], row["age"] and f"{row['age']:,g} s") for row in document]
    result(document, lambda: render.table(["prefix", "owner", "versions", "age"], cells))
    if prefix and not prefix.endswith("/") and not show and not none:
        note(f"this is for all names that begin with {prefix}, not for those below {prefix}/ alone")


@group("trash", section=Section.FILES, brief="undelete files", example="idunno trash restore notes.txt")
def trash() -> None:
    """List and restore deleted or expired files. They are kept for a day."""


@trash.command("ls", example="idunno trash ls logs/")
@click.argument("prefix", type=PREFIX, default="")
def trash_ls(prefix: str) -> None:
    """List the files in the trash whose names begin with PREFIX, oldest first."""
    rows = work(lambda cluster: cluster.trash(prefix))
    by: render.Column[TrashRow] = ("by", lambda row: "retention" if row.expired else row.by)
    spare = ("deleted", "by", "versions")
    result(rows, lambda: render.table_of(rows, "name", "versions", "size", "deleted", by, "purged", spare=spare))


@trash.command("restore", example="idunno trash restore notes.txt")
@click.argument("name", type=ANY)
def trash_restore(name: str) -> None:
    """Restore all versions of NAME; NAME/ restores every file below it."""
    if name.endswith("/"):
        _restore_folder(name)
        return

    async def body(cluster: Cluster) -> RestoreResponse:
        try:
            return await cluster.restore(name)
        except NotFound:
            if await cluster.trash(f"{name}/"):
                raise NotFound(
                    f"{name} is a folder; to restore everything below it: `idunno trash restore {name}/`"
                ) from None
            raise

    response = work(body)
    result(response, f"{response.name}: {render.counted(response.versions, 'version')} restored")


def _restore_folder(name: str) -> None:

    async def body(cluster: Cluster) -> FolderRestored:
        with render.bar(name) as progress:
            return await cluster.restore_folder(name, progress=progress)

    response = work(body)
    document = {
        "files": len(response.files),
        "versions": sum(file.versions for file in response.files),
        "refused": {file: str(error) for file, error in response.refused.items()},
    }
    result(document, f"{render.counted(len(response.files), 'file')} below {name} restored")
    if response.refused:
        why, kept = next(iter(response.refused.values())), render.counted(len(response.refused), "file")
        raise Conflict(f"{kept} below {name} could not be restored, the first because: {why}")


@trash.command("empty", example="idunno trash empty logs/")
@click.argument("prefix", type=PREFIX, required=False)
@click.option("--yes", is_flag=True, help="Confirm a PREFIX that also matches names beside the folder or file PREFIX.")
def trash_empty(prefix: str | None, yes: bool) -> None:
    """Permanently delete your files in the trash: those whose names begin with PREFIX, or all."""
    if prefix == "":  # an empty prefix would empty all of the trash
        raise usage("PREFIX is empty; is a variable unset? To empty all of your trash leave it out")
    if prefix and not prefix.endswith("/") and not yes:
        rows = work(lambda cluster: cluster.trash(prefix))
        # The user has most likely forgotten the / after the name of a folder.
        if beside := [row.name for row in rows if row.name != prefix and not row.name.startswith(f"{prefix}/")]:
            more = f" and {len(beside) - 1} more" if len(beside) > 1 else ""
            example = render.printable(beside[0])
            confirm(f"also delete {example}{more}, unlike the prefix {prefix}/", yes=False)
    response = work(lambda cluster: cluster.empty_trash(prefix or ""))
    document = {"versions": response.versions, "size": response.size}
    gone = render.counted(response.versions, "version")
    result(document, f"{gone}, {render.size(response.size)}, permanently deleted")


@command("repair", section=Section.FILES, brief="show missing copies", example="idunno repair")
def repair() -> None:
    """Show which blocks lack copies, how much is still to be copied, about how long that takes, and
    each node's disk.

    This does not start a repair: the cluster restores missing copies by itself. To check the
    machines, use `idunno doctor`.
    """
    response = work(lambda cluster: cluster.repair())

    def show() -> None:
        about = "time unknown" if response.seconds is None else f"about {response.seconds:.0f} s"
        if response.recovering:
            click.echo("recovering: not every present node has reported to this scheduler yet")
        if response.blocks:
            missing = render.counted(response.copies, "copy is", "copies are")
            short = f"{missing} missing, of {render.counted(response.blocks, 'block')}"
            click.echo(f"{short}; {render.size(response.bytes)} to be copied, {about}; {response.running} in progress")
            if response.begins_s:
                click.echo(
                    f"the next copies begin in {response.begins_s:.0f} s: while 3 copies are left, "
                    "a short absence is waited out"
                )
            waits = response.bytes or response.running or response.waiting_for or response.recovering
            if not waits and response.blocks > response.lost_blocks:
                away = [node.node for node in response.nodes if node.presence != "present"]
                steps = [f"start {', '.join(away)} again"] if away else []
                steps += [WHEN_FULL] if not away or any(node.problem for node in response.nodes) else ["add a node"]
                click.echo(f"no other node can take them now: {', or '.join(steps)}")
        elif not response.recovering:
            click.echo("every block has its copies")
        if response.waiting_for:
            click.echo(f"waiting for {', '.join(response.waiting_for)} to come back")
        if response.lost_blocks:
            files = ", ".join(render.printable(name) for name in response.lost_files)
            lost = render.counted(response.lost_blocks, "block")
            click.echo(f"{lost} without a copy on a present node: {files}")
        render.table(
            ["node", "presence", "blocks", "free", "corrupt", "problem"],
            [(n.node, n.presence, n.blocks, render.size(n.free_bytes), n.rotten, n.problem) for n in response.nodes],
        )

    result(response, show)


@command("scrub", section=Section.FILES, brief="verify stored blocks", example="idunno scrub n2")
@click.argument("node", type=NODE, required=False)
def scrub(node: str | None) -> None:
    """Verify all blocks on NODE (default: every node), at its configured rate. Corrupt blocks are
    replaced."""
    response = work(lambda cluster: cluster.scrub(node or ""))
    for why in response.failed:
        note(f"not started on {why}")
    result(response, f"started on {', '.join(response.nodes) or 'no node'}; see `idunno repair`")


COMMANDS = [trash, retain, repair, scrub]
