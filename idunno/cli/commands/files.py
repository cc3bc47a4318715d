# The commands about files: put, get and others.
from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click

from idunno.base.errors import Conflict, InvalidArgument, NotFound
from idunno.base.malloc import give_back_large_blocks
from idunno.base.os_errors import naming
from idunno.cli.common import render
from idunno.cli.common.options import FILE, LOCAL, NODE, PREFIX, Count, Moment, Section, as_name, command, settings
from idunno.cli.common.running import confirm, note, protect_inputs, result, seconds_since, usage, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.client.files.folders import FolderDeleted, FolderPut
    from idunno.sdfs.core.api import DeleteResponse, PutResponse

STREAM = "-"
SOME = 5
"""The number of files that are named where there may be thousands."""
ASK_FILES = 1_000
"""On a terminal, a folder with more files than this is deleted only after confirmation, because its
name may be a typo."""
IN_TRASH = "in the trash for a day, or until the disks need the space"
QUORUM_MAX = 4
"""The same as COPIES_WANTED, whose module is too heavy to load for each `--help`. A test compares
them."""


def _shown(local: str) -> str:
    """The name of the target of a `get` in messages."""
    return "standard output" if local == STREAM else local


@command("put", section=Section.FILES, brief="store a file or folder", example="idunno put photo.jpg photos/1.jpg")
@click.argument("local", type=LOCAL)
@click.argument("name", type=FILE)
@click.argument("more", nargs=-1, metavar="")  # hidden from the usage: a shell turns `put *` into this
@click.option(
    "--write-quorum",
    type=Count(min=1, max=QUORUM_MAX),
    metavar="N",
    help="The number of synced copies to wait for. [default: 4]",
)
@click.option(
    "--if-version", type=Count(min=0), metavar="V", help="Store only if NAME is at version V; 0: if it does not exist."
)
@click.option("--list", "listed", is_flag=True, help="For a folder, list each stored file.")
@click.option("--skip-unreadable", "skip", is_flag=True, help="For a folder, skip unreadable files.")
def put(
    local: str,
    name: str,
    more: tuple[str, ...],
    listed: bool,
    skip: bool,
    write_quorum: int | None,
    if_version: int | None,
) -> None:
    """Store the file LOCAL as the next version of NAME. A folder is stored with everything below
    it; - is standard input.

    If NAME ends in /, the file is stored below it under its own name.
    """
    import msgspec

    if more:
        raise usage("put takes one LOCAL and one NAME; to store many files, put their folder: `idunno put FOLDER NAME`")
    give_back_large_blocks()
    if local != STREAM and Path(local).is_dir():
        if if_version is not None:
            raise usage("--if-version is for one file, not for a folder")
        _put_folder(local, name, write_quorum, listed=listed, skip=skip)
        return
    if listed or skip:
        raise usage(f"{'--list' if listed else '--skip-unreadable'} needs a folder; {local} is a file")
    if name.endswith("/"):
        if local == STREAM:
            raise usage(f"standard input has no file name to store below {name}: give the full NAME")
        name += Path(local).name
    began = time.monotonic()

    async def body(cluster: Cluster) -> PutResponse:
        with render.bar(name, in_bytes=True) as progress:
            if local != STREAM:
                return await cluster.put(
                    local, name, progress=progress, write_quorum=write_quorum, if_version=if_version
                )
            with _standard_input() as stdin, naming("standard input"):
                return await cluster.put(
                    stdin, name, progress=progress, write_quorum=write_quorum, if_version=if_version
                )

    response = work(body)
    _warn_degraded(response)
    result(
        msgspec.to_builtins(response) | {"seconds": seconds_since(began)},
        f"{response.name} version {response.version}: {render.size(response.size)} on {', '.join(response.replicas)}",
    )


def _standard_input() -> IO[bytes]:
    """Standard input without a buffer. A thread that reads a buffered file holds a lock, and the
    end of the program would wait for that."""
    with naming("standard input"):
        return open(0, "rb", buffering=0, closefd=False)


def _warn_degraded(response: PutResponse) -> None:
    if response.degraded:
        note(
            f"degraded: {response.name} version {response.version}: "
            f"{response.why or render.counted(response.copies, 'copy', 'copies')}"
        )


def _put_folder(local: str, name: str, write_quorum: int | None, *, listed: bool, skip: bool) -> None:
    from idunno.client.files.local_folder import scan_folder

    began = time.monotonic()
    found = scan_folder(local, name)
    if found.unreadable and not skip:
        raise InvalidArgument(f"{found.why_unreadable()}: nothing was stored; --skip-unreadable stores the rest")
    _say_some("links to folders are not followed", found.linked)
    _say_some("empty folders are not stored", found.empty)

    async def body(cluster: Cluster) -> FolderPut:
        with render.bar(name, in_bytes=True) as progress:
            # A file that changes or disappears meanwhile must not stop the others.
            return await cluster.put_folder(
                local, name, write_quorum=write_quorum, skip_unreadable=True, progress=progress
            )

    response = work(body)
    for degraded in [file for file in response.files if file.degraded][:SOME]:
        _warn_degraded(degraded)
    _say_some("not stored", [f"{path} ({why})" for path, why in response.left_out.items()])
    document: dict[str, Any] = {"files": len(response.files), "size": response.size, "seconds": seconds_since(began)}
    if response.left_out:
        document["left_out"] = response.left_out
    if listed:
        document["list"] = response.files

    def show() -> None:
        if listed:
            for file in response.files:
                click.echo(f"{file.name} version {file.version}: {render.size(file.size)}")
        stored = render.counted(len(response.files), "file")
        click.echo(f"{stored}, {render.size(response.size)}, below {name.rstrip('/')}/")

    result(document, show)
    if response.left_out and not skip:
        missing = render.counted(len(response.left_out), "file")
        raise InvalidArgument(
            f"{missing} of {local} could not be stored, the others are stored; put it again when nothing writes there"
        )


def _say_some(what: str, paths: list[str]) -> None:
    """Write one line that names the first few paths."""
    if paths:
        more = f", and {len(paths) - SOME:,} more" if len(paths) > SOME else ""
        note(f"{what}: {', '.join(render.printable(path) for path in paths[:SOME])}{more}")


@command("get", section=Section.FILES, brief="fetch a file or folder", example="idunno get photos/1.jpg photo.jpg")
@click.argument("name", type=FILE)
@click.argument("local", type=LOCAL)
@click.option("--version", type=Count(min=1), metavar="V", help="Fetch this version instead of the latest.")
@click.option(
    "--as-of",
    type=Moment(),
    metavar="TIME",
    help="Fetch the version that was current at TIME: ISO time (UTC), or 2h for 2 hours ago.",
)
def get(name: str, local: str, version: int | None, as_of: int | None) -> None:
    """Fetch NAME into the file LOCAL and verify it; - is standard output. NAME/ fetches everything
    below it into a folder."""
    if version is not None and as_of is not None:
        raise usage("give either --version or --as-of, not both")
    give_back_large_blocks()
    if name.endswith("/"):
        if version is not None or as_of is not None or local == STREAM:
            raise usage(f"{name} is a folder: leave out --version and --as-of, and give a local folder")
        _get_folder(name, local)
        return
    _check_output(name, local)
    began = time.monotonic()

    async def body(cluster: Cluster) -> Any:
        target = sys.stdout.buffer if local == STREAM else local
        with render.bar(name, in_bytes=True) as progress:
            try:
                with naming(_shown(local)):
                    return await cluster.get(name, target, version=version, as_of_ms=as_of, progress=progress)
            except NotFound:
                if await _is_folder(cluster, name) and not await _is_file(cluster, name):
                    raise NotFound(
                        f"{name} is a folder; to get everything below it: `idunno get {name}/ DIRECTORY`"
                    ) from None
                raise

    info = work(body)
    if local == STREAM:
        return
    document = {"name": info.name, "version": info.version, "size": info.size, "seconds": seconds_since(began)}
    where = os.path.join(local, os.path.basename(info.name)) if os.path.isdir(local) else local
    result(document, f"{info.name} version {info.version}: {render.size(info.size)} in {where}")


async def _is_file(cluster: Cluster, name: str) -> bool:
    return any(row.name == name for row in (await cluster.file_client.ls_page(name, limit=1)).files)


async def _is_folder(cluster: Cluster, name: str) -> bool:
    return bool((await cluster.file_client.ls_page(f"{name.rstrip('/')}/", limit=1)).files)


def _check_output(name: str, local: str) -> None:
    from idunno.client.files.local_files import target_path

    if local != STREAM:
        protect_inputs(target_path(name, local))
    elif settings().json:
        raise usage("with --json, standard output carries only the JSON document: give a path instead of -")


def _get_folder(name: str, local: str) -> None:
    began = time.monotonic()

    async def body(cluster: Cluster) -> Any:
        with render.bar(name, in_bytes=True) as progress:
            return await cluster.get_folder(name, local, progress=progress)

    got = work(body)
    document = {"files": len(got.files), "size": got.size, "seconds": seconds_since(began)}
    result(document, f"{render.counted(len(got.files), 'file')}, {render.size(got.size)}, in {local}")


@command(
    "get-versions",
    section=Section.FILES,
    brief="fetch several versions",
    example="idunno get-versions notes.txt 3 history.txt",
)
@click.argument("name", type=FILE)
@click.argument("count", type=Count(min=1), metavar="K")
@click.argument("local", type=LOCAL)
def get_versions(name: str, count: int, local: str) -> None:
    """Write the last K versions of NAME into one file LOCAL, newest first, each after a line that
    names it."""
    give_back_large_blocks()
    _check_output(name, local)
    began = time.monotonic()

    async def body(cluster: Cluster) -> Any:
        target = sys.stdout.buffer if local == STREAM else local
        with render.bar(name, in_bytes=True) as progress, naming(_shown(local)):
            return await cluster.get_versions(name, count, target, progress=progress)

    infos = work(body)
    if local == STREAM:
        return
    document = {
        "name": name,
        "versions": [info.version for info in infos],
        "size": sum(info.size for info in infos),
        "seconds": seconds_since(began),
    }
    result(document, f"{render.counted(len(infos), 'version')} of {name} in {local}")


@command("versions", section=Section.FILES, brief="list a file's versions", example="idunno versions notes.txt")
@click.argument("name", type=FILE)
def versions(name: str) -> None:
    """List the versions of the file NAME, newest first, and the nodes that hold each.

    This is not for models. `idunno models NAME` lists a model's versions, and `idunno --version`
    shows idunno's release.
    """
    try:
        rows = work(lambda cluster: cluster.versions(name))
    except NotFound as error:
        raise NotFound(f"{error}, or for the versions of an app or model `idunno models {as_name(name)}`") from None
    result(rows, lambda: render.table_of(rows, "version", "size", "created", "replicas", "owner"))


@command("ls", section=Section.FILES, brief="list files", example="idunno ls photos/")
@click.argument("prefix", type=PREFIX, default="")
@click.option("--system", is_flag=True, help="Include the system files below .idunno/.")
@click.option(
    "-l", "--long", "long", is_flag=True, help="Show the bytes of all versions: logical, and stored (one copy)."
)
def ls(prefix: str, system: bool, long: bool) -> None:
    """List the files whose names begin with PREFIX.

    This does not list models, jobs or nodes: use `idunno models`, `idunno jobs` or `idunno
    members`.
    """
    rows = work(lambda cluster: cluster.ls(prefix, system=system, long=long))
    columns = ["name", "version", "size", "created"] + (["versions", "logical", "stored"] if long else []) + ["owner"]
    result(rows, lambda: render.table_of(rows, *columns, spare=("created", "version", "owner") if long else ("owner",)))


@command("where", section=Section.FILES, brief="nodes that have a file", example="idunno where photos/1.jpg")
@click.argument("name", type=FILE)
def where(name: str) -> None:
    """Show the nodes that hold each block of NAME, and how many copies are wanted and found.

    This does not show where a model runs: use `idunno models`.
    """
    response = work(lambda cluster: cluster.where(name))
    document = {
        "name": response.name,
        "version": response.version,
        "copies": {"wanted": response.copies_wanted, "found": response.copies_found},
        "blocks": response.blocks,
    }

    def show() -> None:
        wanted, found = response.copies_wanted, response.copies_found
        copies = f"{found} of {wanted} copies" if found <= wanted else f"{found} copies, {wanted} are wanted"
        click.echo(f"{render.printable(response.name)} version {response.version}: {copies}")
        render.table_of(response.blocks, ("block", lambda row: row.block[:16]), "size", "nodes")

    result(document, show)


@command("store", section=Section.FILES, brief="files that a node has", example="idunno store n2")
@click.argument("node", type=NODE, required=False)
def store(node: str | None) -> None:
    """List the files that have a block on NODE (default: the connected node).

    This does not store a file: use `idunno put`.
    """
    response = work(lambda cluster: cluster.store(node or ""))
    result(response.files, lambda: render.table_of(response.files, "name", "version", "size"))


@command("delete", section=Section.FILES, brief="move to the trash", example="idunno delete photos/1.jpg")
@click.argument("name", type=FILE)
@click.option("--yes", is_flag=True, help=f"Confirm deleting more than {ASK_FILES:,} files.")
def delete(name: str, yes: bool) -> None:
    """Delete all versions of the file NAME. NAME/ deletes every file below it.

    For a day, `idunno trash restore NAME` brings them back, unless the disks need the space.

    This does not delete a model or a job: use `idunno undeploy` or `idunno forget`.
    """
    if name.endswith("/"):
        _delete_folder(name, yes=yes)
        return

    async def body(cluster: Cluster) -> DeleteResponse:
        try:
            return await cluster.delete(name)
        except NotFound:
            if await _is_folder(cluster, name):
                raise NotFound(f"{name} is a folder; to delete everything below it: `idunno delete {name}/`") from None
            raise

    response = work(body)
    deleted = f"{response.name}: {render.counted(response.versions, 'version')} deleted"
    result(response, f"{deleted}, {IN_TRASH}")


def _delete_folder(name: str, *, yes: bool) -> None:
    if not yes and (files := len(work(lambda cluster: cluster.ls(name)))) > ASK_FILES:
        confirm(f"delete {files:,} files below {name}", yes=False)

    async def body(cluster: Cluster) -> FolderDeleted:
        with render.bar(name) as progress:
            return await cluster.delete_folder(name, progress=progress)

    response = work(body)
    document = {
        "name": name,
        "files": len(response.files),
        "versions": sum(file.versions for file in response.files),
        "refused": {file: str(error) for file, error in response.refused.items()},
        "added": response.added,
    }
    deleted = f"{render.counted(len(response.files), 'file')} below {name} deleted"
    result(document, f"{deleted}, {IN_TRASH}")
    if why := response.why_not_all(name):
        raise Conflict(why)


COMMANDS = [put, get, ls, delete, versions, get_versions, where, store]
