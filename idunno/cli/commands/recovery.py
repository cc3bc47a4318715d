# The commands for a lost quorum, for backups, and for bug reports.
#
# Rule: a command shows what will be lost or replaced before it does anything, and asks the user.
#       With --json, or without a terminal, it cannot ask, so the user has to give --yes.
from __future__ import annotations

import contextlib
import os
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from idunno.base.errors import InvalidArgument
from idunno.base.os_errors import naming
from idunno.base.text import some_of
from idunno.cli.commands.tokens_and_users import key_command
from idunno.cli.common import render
from idunno.cli.common.options import LOCAL, TEXT, Section, command, settings
from idunno.cli.common.places import dir_option, full_path, home_directory, named_cluster
from idunno.cli.common.running import confirm, note, protect_inputs, result, usage, work

if TYPE_CHECKING:
    from idunno.node.admin.recover import Report
    from idunno.node.admin.restore_blocks import BlockSource

SHOWN_MAX = 20
"""How many lost versions are shown to the user. --json has all of them."""
passphrase_option: Final = click.option(
    "--passphrase-file",
    type=LOCAL,
    metavar="FILE",
    help="Read the passphrase from the first line of FILE. [default: $IDUNNO_PASSPHRASE, or a prompt]",
)


@command(
    "recover",
    section=Section.CLUSTER,
    brief="recover a lost quorum",
    example="idunno recover --dir /mnt/n4 --dir /mnt/n5",
)
@dir_option("The directory of a surviving node; may be repeated.", "directories", multiple=True, required=True)
@click.argument("more", type=LOCAL, nargs=-1, metavar="[DIR]...")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--dry-run", is_flag=True, help="Only show what would be done and what would be lost.")
@click.option(
    "--again", is_flag=True, help="Discard a recovery that was prepared with other nodes and has not begun here."
)
def recover(directories: tuple[str, ...], more: tuple[str, ...], yes: bool, dry_run: bool, again: bool) -> None:
    """Create a new cluster from the directories (DIR) of the stopped surviving nodes, after more
    than half of the voters are permanently lost.

    The newest log is used, and blocks stay in place. Other nodes rejoin with `idunno join --adopt`.

    This does not read a backup: use `idunno restore`. If the lost nodes can come back, start them
    instead.
    """
    from idunno.node.admin.recover import recover as make

    paths = [full_path(directory) for directory in (*directories, *more)]

    def agree(report: Report) -> bool:
        if not settings().json:
            _show(report)
        action = f"make a new cluster of {render.counted(len(report.survivors), 'node')}"
        confirm(action, yes=yes or dry_run, refusal=InvalidArgument)
        return not dry_run

    response = make(paths, agree, again=again)
    result(response, lambda: _done(response))


def _show(report: Report) -> None:
    import msgspec

    note(f"cluster {report.cluster}")
    for found in report.survivors:
        said = (
            f"{found.name}: log up to entry {found.index}, term {found.term}; {render.counted(found.blocks, 'block')}"
        )
        dropped = render.counted(found.dropped, "entry", "entries")
        said += f"; dropped: {dropped}, never acknowledged" if found.dropped else ""
        note(said + (f"; {found.problem}" if found.problem else ""))
    last = report.last
    note(f"the newest entry is {last.index}, term {last.term}, of {last.time} ({last.age_s} s ago)")
    words = {
        "all-there": "nothing that was acknowledged is missing",
        "there-unless-cut-off": "nothing that was acknowledged should be missing",
        "may-be-missing": "the last acknowledged entries MAY BE MISSING",
    }
    note(f"{words[report.acknowledged]}: {report.why}")
    if report.acknowledged == "all-there":
        note("these nodes are a majority: start them, and they continue as before; all logins stay valid")
    if report.gone:
        note(f"out of the cluster: {', '.join(report.gone)}")
    for model in report.volumes_gone:
        note(f"warning: no survivor holds the volume of {model}, so it loses all writes since its last copy")
    if report.users:
        note(f"must log in again: {', '.join(report.users)}")
    if report.blocks_unnamed:
        note(f"{render.counted(report.blocks_unnamed, 'block')} that no file names will be removed")
    note(render.counted(report.files, "file"))
    _lost(report.versions_lost, [msgspec.to_builtins(row) for row in report.lost])


def _lost(count: int, rows: list[dict[str, Any]]) -> None:
    note(f"{render.counted(count, 'version')} without all blocks on these nodes")
    for row in rows[:SHOWN_MAX]:
        note(f"  {render.printable(row['name'])} version {row['version']}: {row['missing']} of {row['blocks']} blocks")
    if count > SHOWN_MAX:
        note(f"  and {count - SHOWN_MAX} more; --json has them")


def _done(response: dict[str, Any]) -> None:
    if not response["recovered"]:
        return
    click.echo(f"cluster {response['cluster']} of {', '.join(response['nodes'])}")
    if response["unfinished"]:
        note(
            f"the recovery was begun together with {', '.join(response['unfinished'])} and may be "
            "unfinished there; give their directories, too"
        )
    if response.get("finished"):
        note(f"a {response['finished']} that was interrupted is finished")
    else:
        click.echo(response["token"])
        note("the token lets nodes in: `idunno join ADDRESS --token TOKEN --dir DIR --adopt`")
        _missing_access(response)
    note(
        f"start them with `idunno node run --dir DIR`; the old data is in DIR/{response['aside']}; "
        "delete it when you no longer need it"
    )


def _missing_access(response: dict[str, Any]) -> None:
    """What to do about the users and keys that the new cluster lacks."""
    reserved, logins = response["names_reserved"], response["logins_missing"]
    named = {login["name"] for login in logins}.intersection(reserved)
    commands = [
        f"idunno token new --role {login['role']} {'--name' if login['name'] in named else '  # for'} {login['name']}"
        for login in logins
    ]
    commands += [f"idunno token new --ci {user}" for user in response["ci_missing"]]
    commands += filter(None, (key_command(key, time.time()) for key in response["keys_missing"]))
    if reserved:
        note(f"names that own something or were revoked cannot be taken: {some_of(reserved, SHOWN_MAX)}")
    if not commands:
        return
    note("the old logins and HTTP keys are not valid here; once the cluster runs, create them again:")
    for line in commands[:SHOWN_MAX]:
        note(f"  {line}")
    if len(commands) > SHOWN_MAX:
        note(f"  and {len(commands) - SHOWN_MAX} more; --json has them")


@command(
    "snapshot", section=Section.CLUSTER, brief="back up the cluster", example="idunno snapshot s3://backups/idunno"
)
@click.argument("file", type=LOCAL, metavar="TARGET")
@click.option(
    "--metadata-only", is_flag=True, help="TARGET is one file, without the contents of files, models and volumes."
)
@click.option("--with-keys", is_flag=True, help="Include the cluster's keys, encrypted with a passphrase.")
@passphrase_option
def snapshot(file: str, metadata_only: bool, with_keys: bool, passphrase_file: str | None) -> None:
    """Back up all files, models, volumes and jobs to TARGET: a folder, or s3://BUCKET/PREFIX.

    A later backup to the same TARGET copies only what is new.
    """
    _check_output(file, passphrase_file)
    passphrase = _passphrase(with_keys, passphrase_file, twice=True)
    with render.bar("backup", in_bytes=True) as bar:
        response = work(
            lambda cluster: cluster.snapshot(file, passphrase=passphrase, metadata_only=metadata_only, progress=bar)
        )

    def show() -> None:
        files = f"{render.counted(response.files, 'file')} as of entry {response.index}"
        if metadata_only:
            click.echo(f"only the metadata of {files}, {response.size:,} bytes in {response.location}")
        else:
            whole, new = (render.size(response.size + size) for size in (response.block_bytes, response.copied_bytes))
            click.echo(f"{files}, {whole} with their contents ({new} new) in {response.location}")
        if response.smalls_missing:
            note(f"{response.smalls_missing} contents of small files are on no node; see `idunno repair`")
        if not with_keys:
            note("logins, HTTP keys and secrets must be created again after a restore; --with-keys keeps them")

    result(response, show)


def _check_output(file: str, passphrase_file: str | None = None) -> None:
    if file == "-":
        raise usage("the output is written atomically, so it cannot be standard output: name a file")
    protect_inputs(Path(file), [] if passphrase_file is None else [Path(passphrase_file)])


@command(
    "restore",
    section=Section.CLUSTER,
    brief="restore a backup",
    example="idunno restore /mnt/backups --dir /var/lib/idunno --listen 192.168.1.10:7400",
)
@click.argument("file", type=LOCAL, metavar="BACKUP")
@dir_option("The directory of a stopped node; may be repeated. [default: WHERE]", "directories", multiple=True)
@click.option(
    "--listen",
    type=TEXT,
    metavar="HOST:PORT",
    help="Make DIR the first node of a new cluster, listening on this address.",
)
@click.option("--name", type=TEXT, metavar="NAME", help="The new node's name. [default: host name and port]")
@click.option("--allow-missing", is_flag=True, help="Restore the rest if blocks of the backup are missing or corrupt.")
@click.option("--with-keys", is_flag=True, help="Restore the cluster's keys as well.")
@passphrase_option
def restore(
    file: str,
    directories: tuple[str, ...],
    listen: str | None,
    name: str | None,
    allow_missing: bool,
    with_keys: bool,
    passphrase_file: str | None,
) -> None:
    """Restore BACKUP into a cluster that is stopped and empty, or into a new one.

    BACKUP is s3://BUCKET/PREFIX or a folder, for the newest backup there, or one of its
    snapshots/NAME. If it is a file of `snapshot --metadata-only`, nodes that join with
    `idunno join --adopt` supply the blocks.

    This is not for one file, model or volume: use `idunno trash restore`, `idunno rollback` or
    `idunno volume restore`.
    """
    from idunno.node.admin.init_and_join import default_name
    from idunno.node.admin.restore import restore as make
    from idunno.node.directory.config import NodeConfig

    if listen is None and name is not None:
        raise usage("--name goes with --listen: it names a new node")
    paths = [full_path(directory) for directory in directories] or ([] if listen else _all_nodes())
    if listen is not None and len(paths) != 1:
        raise usage("--listen makes one new node: give its directory with --dir")
    passphrase = _passphrase(with_keys, passphrase_file, twice=False)
    new = None if listen is None else NodeConfig(name=name or default_name(listen), listen=listen)
    with _opened(file, allow_missing) as (path, blocks):
        response = make(path, paths, new=new, passphrase=passphrase, blocks=blocks)
    result(response, lambda: _restored(response))


@contextlib.contextmanager
def _opened(source: str, allow_missing: bool) -> Iterator[tuple[Path, BlockSource | None]]:
    """A backup's snapshot as a local file, and its blocks if it has them."""
    import asyncio
    import tempfile

    from idunno.client.admin.archive import find_archive, open_archive
    from idunno.client.connection.locate import expanded
    from idunno.node.admin.restore_blocks import BlockSource

    found = find_archive(os.path.expanduser(source))
    if found is None:
        yield expanded(source), None
        return
    where, name = found
    archive = asyncio.run(open_archive(where))
    with tempfile.TemporaryDirectory(prefix="idunno-") as folder, render.bar("restore", in_bytes=True) as bar:
        path = Path(folder, "snapshot")
        with naming(path), open(path, "wb") as file:
            url = asyncio.run(archive.download_snapshot(name, file))
        yield path, BlockSource(url, archive.read_block, archive.block_url, allow_missing, bar)


def _all_nodes() -> list[Path]:
    """The directories of all nodes in WHERE."""
    from idunno.node.admin.up_directory import existing_nodes

    where = named_cluster() or str(home_directory() / "local")
    path = full_path(where)
    if not path.is_dir():
        raise usage(
            f"there is no stopped cluster in {where}: make an empty one with `idunno up` and `idunno down`, "
            "or a first node with --dir DIR --listen HOST:PORT"
        )
    return [path] if (path / "node.toml").exists() else existing_nodes(path) or [path]


def _passphrase(with_keys: bool, file: str | None, *, twice: bool) -> str | None:
    if not with_keys:
        if file is not None:
            raise usage("--passphrase-file goes with --with-keys")
        return None
    if file is not None:
        with open(file, "rb") as opened:
            line = opened.readline(4096)
        try:
            return line.decode().rstrip("\r\n")
        except UnicodeDecodeError:
            raise usage(f"the first line of {file} is not text: give the file that holds the passphrase") from None
    if "IDUNNO_PASSPHRASE" in os.environ:
        return os.environ["IDUNNO_PASSPHRASE"]
    if not sys.stdin.isatty():
        raise usage("there is no terminal to ask for the passphrase: give --passphrase-file or $IDUNNO_PASSPHRASE")
    return str(click.prompt("passphrase", hide_input=True, confirmation_prompt=twice, err=True))


def _restored(response: dict[str, Any]) -> None:
    if "from" not in response:
        note(f"a {response['finished']} that was interrupted is finished; run this again if you want another one")
        click.echo(f"cluster {response['cluster']}")
        return
    was = response["from"]
    files = render.counted(response["files"], "file")
    click.echo(f"cluster {response['cluster']} holds {files}, as of {was['time']} in {was['cluster'][:8]}")
    click.echo(response["token"])
    note(f"the backup was taken by idunno {was['release']}")
    if "backup" in response:
        note(f"restored {render.size(response['block_bytes'])} of contents from {response['backup']}")
        note("start the cluster; the token lets more nodes in: `idunno join ADDRESS --token TOKEN --dir DIR`")
    else:
        note(
            "the token lets nodes in: `idunno join ADDRESS --token TOKEN --dir DIR --adopt` brings blocks of old nodes"
        )
    _missing_access(response)
    if response["logins_missing"] and not response["has_users"]:
        note("this backup does not tell roles, keys or revoked names: leave out those users who were revoked")
    if domain := response["domain"]:
        note(f"the cluster serves {domain}: point its DNS records at the new nodes, or run `idunno domain unset`")
    if response["certificate_missing"]:
        note(f"its certificate's key is not restored: run `idunno domain set {domain} --certificate FILE --key FILE`")
    if response["jobs_cancelled"]:
        note(f"cancelled: {render.counted(response['jobs_cancelled'], 'unfinished job')}")
    for row in response.get("blocks_lost", [])[:SHOWN_MAX]:
        note(f"{row['block']} is {row['fault']}")
    if response["versions_lost"]:
        _lost(response["versions_lost"], response["lost"])


@command("dump", section=Section.CLUSTER, brief="state for a bug report", example="idunno dump report.zip")
@click.argument("file", type=LOCAL)
def dump(file: str) -> None:
    """Write the state of all reachable nodes to FILE, a zip for a bug report. It contains names,
    but no file contents, keys, values of variables or errors of users' code.

    This is not a backup: use `idunno snapshot`.
    """
    _check_output(file)
    response = work(lambda cluster: cluster.dump(file))

    def show() -> None:
        nodes = render.counted(len(response.nodes), "node")
        click.echo(f"{nodes}, the state machine as of entry {response.index}, {response.size:,} bytes in {file}")
        for name, why in response.missing.items():
            note(f"{name} is not in it: {why}")
        if not response.complete:
            note("the metadata is too large for a report: only its beginning is in it")

    result(response, show)


COMMANDS = [snapshot, restore, recover, dump]
