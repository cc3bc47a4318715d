# The commands that create, start and stop the nodes of this machine.
from __future__ import annotations

import os
import re
import shlex
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import click

from idunno.base.errors import Conflict, InvalidArgument
from idunno.base.ids import LOGIN_VARIABLE, parse_address
from idunno.base.text import document_text
from idunno.cli.common import render, running
from idunno.cli.common.options import LOCAL, TEXT, Count, Section, command, group, repeated, settings, stated, together
from idunno.cli.common.places import dir_option, full_path, home_directory, named_cluster
from idunno.cli.common.running import can_ask, confirm, note, result, usage
from idunno.features.dashboard import cli as dashboard

new_directory_option: Final = dir_option("The node's directory, which is created.", required=True)


def _labels(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> str:
    """As the setting has them."""
    from idunno.models.hosted.needs import checked_labels

    return ", ".join(checked_labels(",".join(given)))


def _zone(ctx: click.Context, param: click.Parameter, given: str | None) -> str | None:
    """The roster would refuse the node only once its directory exists."""
    if given and (len(given) > 63 or not given.isprintable()):
        raise click.BadParameter("a zone has at most 63 printable characters")
    return given


new_node_options: Final = together(
    click.option("--name", type=TEXT, metavar="NAME", help="The node's name. [default: host name and port]"),
    click.option(
        "--advertise",
        type=TEXT,
        metavar="HOST:PORT",
        help="The address that other nodes use, if it differs from --listen.",
    ),
    repeated(
        "--label",
        "labels",
        callback=_labels,
        metavar="LABEL",
        help="A word or KEY=VALUE that models may require. May be repeated.",
    ),
    click.option("--zone", callback=_zone, metavar="ZONE", help="The node's failure domain, such as a room or rack."),
    click.option(
        "--http", type=TEXT, metavar="HOST:PORT", help="Where to serve HTTP, as in node.toml. [default: on loopback]"
    ),
    click.option("--exist-ok", is_flag=True, help="If DIR already has a node, succeed and change nothing."),
)


def _report_existing(directory: Path, token: str | None = None) -> bool:
    """Make the node that `directory` already has the command's result. False if it has none."""
    from idunno.node.admin.init_and_join import existing

    if (found := existing(directory, token)) is not None:
        text = f"{directory} already has the node {found['name']}; the settings in its node.toml were not changed"
        result({**found, "existed": True}, lambda: note(text))
    return found is not None


def local_directory(given: str | None) -> Path:
    """The directory for `up` or `down`: --dir, or else the cluster that all other commands use.

    Raises UsageError if that is an address.
    """
    if given is not None:
        return full_path(given)
    chosen = named_cluster() or str(home_directory() / "local")
    path = full_path(chosen)
    if not path.is_dir() and re.fullmatch(r"[^/]*:[0-9]+", chosen):
        named = f"--cluster {chosen}" if settings().cluster else f"$IDUNNO_CLUSTER is {chosen}, which"
        raise usage(f"{named} is an address; a cluster on this machine is a directory: name it with --dir")
    return path


def _how_to_reach(path: Path) -> str:
    """What to type so that commands without --cluster find the cluster in `path`; "" if they do."""
    from idunno.client.connection.locate import export_line, remember

    if LOGIN_VARIABLE in os.environ:
        return f"unset {LOGIN_VARIABLE}; {export_line(path)}"
    at_home = home_directory()
    if full_path(os.environ.get("IDUNNO_CLUSTER") or at_home / "local") == path:
        return ""
    with suppress(OSError):  # a home that cannot be written to: only a hint in later errors is lost
        remember(at_home, path)
    return export_line(path)


@command("up", section=Section.EVERYDAY, brief="start a local cluster", example="idunno up --nodes 5")
@click.option("--nodes", type=Count(min=1), metavar="N", help="The number of nodes. [default: 5]")
@dir_option("The cluster's directory. [default: WHERE]")
@click.option("--port", type=click.IntRange(1, 65535), metavar="PORT", help="The first node's port. [default: 7400]")
@click.option(
    "--http",
    type=click.IntRange(1, 65535),
    metavar="PORT",
    help="The first node's HTTP port. [default: the first free one from 8000]",
)
@repeated(
    "--serve",
    metavar="PROTOCOL@PORT",
    help="From now on, also serve grpc, boat, clipper, hydro, mlbuffet, mlbuffet2, torchserve, mlflow:MODEL or "
    "web:MODEL at PORT (or HOST:PORT) of the first node. A range such as boat@8080-8084 gives each node one port. "
    "May be repeated.",
)
@repeated(
    "--label",
    "labels",
    metavar="NODE:LABEL",
    help="Set a node's labels, as in n2:ssd, or remove them with n2:none. This restarts it. May be repeated.",
)
@click.option("--restart", is_flag=True, help="Restart nodes that die, until `idunno down`.")
@click.option(
    "--models", type=LOCAL, metavar="DIR", help="Deploy the models in DIR, and watch it for new or changed ones."
)
def up(
    nodes: int | None,
    directory: str | None,
    port: int | None,
    http: int | None,
    models: str | None,
    serve: tuple[str, ...],
    labels: tuple[str, ...],
    restart: bool,
) -> None:
    """Start a cluster on this machine, or those of its nodes that are not running, and wait until
    it is ready.

    Up to 100 nodes start, a few at a time. The default --timeout is a minute for each ten nodes.
    """
    from idunno.features.watched_folder import cli as model_folder
    from idunno.node.admin import up_and_down

    path = local_directory(directory)
    folder = None if models is None else model_folder.checked(models, path)
    response = up_and_down.up(
        path, nodes, port, http, restart=restart, serve=serve, labels=labels, timeout_s=settings().timeout_s
    )
    _warn_of_kills(response)
    if folder is not None:
        response["models"] = model_folder.deploy_folder(path, folder)
    first = next((member["name"] for member in response["members"] if member["http"]), "")
    response["dashboard"] = first and dashboard.link_of(path / first if (path / first).is_dir() else path)
    is_default = directory is None and settings().cluster is None and LOGIN_VARIABLE not in os.environ
    export = "" if is_default else _how_to_reach(path)

    def show() -> None:
        columns = ["name", "id", "address", "state", "role"]
        cells = [[member[column] for column in columns] for member in response["members"]]
        render.table(columns, cells, spare=("id", "role"))
        if response["started"]:
            note(
                f"{render.counted(response['started'], 'node')} started in {response['seconds']:.1f} s; data in {path}"
            )
        else:
            note(f"all nodes of {path} are running already")
        if address := next((member["http"] for member in response["members"] if member["http"]), ""):
            link = urlsplit(response["dashboard"] or f"http://{address.split()[0]}")  # only a link has the scheme
            note(f"models are served at {link.scheme}://{link.netloc}/models/NAME, on every node")
            note(f"API documentation: {link.scheme}://{link.netloc}/docs")
        for name, moved in response["moved"].items():
            note(f"{name} serves HTTP at {moved['now']} for now, because its own address {moved['own']} is in use")
        for name, addresses in response["served"].items():
            if addresses:
                note(f"{name} also serves {', '.join(addresses)}")
        if response["dashboard"]:
            note(f"dashboard: {response['dashboard']}")
        if response["restart"]:
            note("nodes that die are restarted, until `idunno down`")
        if export:
            note(f"for other commands to find it: `{export}`")
        if response["held_back"]:
            note(f"the state machine version stays {response['machine_version']}: {response['held_back']}")
        for name in response["gone"]:
            note(f"{name} is not a member any more and was not started; {path / name} may be deleted")
        for name in response["outlived"]:
            note(
                f"{name} was not started: its cluster was recovered without it; to bring it back "
                "with its blocks: `idunno token new --role node`, then `idunno join "
                f"{response['members'][0]['address']} --adopt --token TOKEN --dir "
                f"{shlex.quote(str(path / name))}`"
            )

    result(response, show)


@command("down", section=Section.CLUSTER, brief="stop a local cluster", example="idunno down")
@dir_option("The cluster's directory. [default: WHERE]")
@click.option("--purge", is_flag=True, help="Delete DIR afterwards, with all data of the cluster.")
@click.option("--yes", is_flag=True, help="Confirm --purge, as --dir does in a script.")
def down(directory: str | None, purge: bool, yes: bool) -> None:
    """Stop the cluster of this machine. Its data stays, and `idunno up` starts it again."""
    from idunno.features.discarded.cli import before_down
    from idunno.node.admin import up_and_down
    from idunno.node.directory.holder import ELSEWHERE

    where = local_directory(directory)
    what = _purged(where, named=directory is not None, yes=yes) if purge else ""
    if not purge:
        before_down(where)
    response = up_and_down.down(where, purge)
    _warn_of_kills(response)
    result(response, _stopped(response, where, what))
    if response["elsewhere"]:
        names = ", ".join(response["elsewhere"])
        kept = "; nothing was stopped or deleted" if purge else ""
        raise Conflict(f"some nodes of {where} run {ELSEWHERE}: {names}; stop them there{kept}")


def _warn_of_kills(response: dict[str, Any]) -> None:
    for line in response.get("warnings", ()):
        note(f"warning: {line}")


def _purged(where: Path, *, named: bool, yes: bool) -> str:
    """Ask the user to agree to a purge; a script does so by naming the directory. Returns what it
    deletes. Raises InvalidArgument, Exit."""
    from idunno.node.admin.purge import content

    found = content(where)
    counts = [render.counted(found.nodes, "node")]
    counts += [render.counted(found.files, "file")] if found.files is not None else []
    what = f"{', '.join(counts)}, {'' if found.whole else 'more than '}{render.size(found.bytes)}"
    what += f", and {render.size(found.log_bytes)} that the replicated log holds or reserves" if found.log_bytes else ""
    is_agreed = yes or (named and not can_ask())
    confirm(f"delete the cluster in {where} with all its data ({what})", yes=is_agreed, refusal=InvalidArgument)
    return what


def _stopped(response: dict[str, Any], where: Path, what: str) -> str:
    done = response["stopped"] + response["killed"]
    text = f"{render.counted(done, 'node')} of {where} stopped" if done else f"no node of {where} was stopped"
    text += f", {response['killed']} of them killed" if response["killed"] else ""
    if response["purged"]:
        text += f"; its data was deleted: {what}"
        text += f"; {where} was kept, because it contains other files" if where.exists() else ""
    return text


@command(
    "init",
    section=Section.CLUSTER,
    brief="create a cluster",
    example="idunno init --dir /var/lib/idunno --listen 192.168.1.10:7400",
)
@new_directory_option
@click.option(
    "--listen", required=True, type=TEXT, metavar="HOST:PORT", help="The address to listen on, for TCP and UDP."
)
@new_node_options
def init(
    directory: str, listen: str, name: str | None, advertise: str | None, exist_ok: bool, **options: str | None
) -> None:
    """Create a cluster and its first node's directory, and print a token for joining it."""
    from idunno.node.admin import init_and_join
    from idunno.node.system.bind_host import is_loopback

    path, given = Path(directory).absolute(), {key: value for key, value in options.items() if value}
    if exist_ok and _report_existing(path):
        return
    response = init_and_join.init(path, listen, name, advertise or "", **given)

    def show() -> None:
        click.echo(response["token"])
        host, port = parse_address(response["address"])
        others, their_port = ("other nodes of this machine", "PORT") if is_loopback(host) else ("other machines", port)
        note(f"start it with `idunno node run --dir {shlex.quote(directory)}`; {others} join with")
        note(f"  idunno join {shlex.quote(response['address'])} --token TOKEN --dir DIR --listen HOST:{their_port}")
        _say_how_to_reach(path, listen, response["address"])

    result(response, show)


def _say_how_to_reach(directory: Path, listen: str, address: str) -> None:
    """What other machines and this user's commands need, to reach a new node."""
    from idunno.node.system.bind_host import bind_host, is_loopback

    host, port = parse_address(address)
    listen_host = parse_address(listen)[0]
    if bind_host(listen_host) != listen_host:
        note(f"/etc/hosts or DNS gives {listen_host} a local address here, so the node listens on all addresses")
    elif bind_host(host) != host and listen_host not in ("0.0.0.0", "::"):
        note(f"this machine cannot reach the node as {host}: map that name to {listen_host} in /etc/hosts")
    if not is_loopback(host):
        note(f"keep port {port} open to all nodes, for TCP and UDP, and over TCP to the machines of users")
    with suppress(InvalidArgument):  # a user without a home has to name the cluster anyway
        if export := _how_to_reach(directory):
            note(f"for other commands to find it: `{export}`")


@command(
    "join",
    section=Section.CLUSTER,
    brief="add this machine",
    example="idunno join 192.168.1.10:7400 --token TOKEN --dir /var/lib/idunno --listen 192.168.1.11:7400",
)
@click.argument("address", type=TEXT, required=False)
@click.option(
    "--token",
    type=TEXT,
    metavar="TOKEN",
    help="A token from `idunno init` or `idunno token new --role node`, or - to read it from standard input.",
)
@new_directory_option
@click.option(
    "--listen",
    type=TEXT,
    metavar="HOST:PORT",
    help="The address to listen on, for TCP and UDP. [default: a free port, or that of ADDRESS behind a firewall]",
)
@new_node_options
@click.option(
    "--adopt", is_flag=True, help="Reuse DIR, a stopped node of another cluster, and keep its blocks and settings."
)
def join(
    address: str | None,
    token: str | None,
    directory: str,
    listen: str | None,
    name: str | None,
    advertise: str | None,
    exist_ok: bool,
    adopt: bool,
    **options: str | None,
) -> None:
    """Make this machine a member of the cluster that has a node at ADDRESS (HOST:PORT).

    Without ADDRESS, it joins the cluster that --cluster or $IDUNNO_CLUSTER names, or else the one
    whose nodes run on this machine. ADDRESS may also be the directory of one of them. None of these
    needs a token.

    It first tests the link in both directions. It fails if TCP, UDP or full-size packets do not
    pass, and warns of a long round trip.
    """
    from idunno.cli.commands.local_join import end_token, find_local_node, join_at_open_port
    from idunno.node.admin import init_and_join, local_ports

    given = {key: value for key, value in options.items() if value}
    if adopt and given:
        raise usage(f"--adopt keeps the node's settings: set `{'`, `'.join(given)}` in its node.toml")
    if adopt and exist_ok:
        raise usage("--adopt changes the node in DIR, and --exist-ok keeps it: give only one of them")
    if token == "-":
        token = _read_token()
    path, beside = Path(directory).absolute(), None
    where = address or named_cluster()
    if address is None or full_path(address).is_dir():
        beside = find_local_node(where, settings().timeout_s)
        address, token = beside.address, token or beside.token
    if token is None:
        raise usage("--token TOKEN is missing")
    try:
        if adopt:
            _adopt(address, token, path, listen=listen, name=name, advertise=advertise)
            return
        if exist_ok and _report_existing(path, token):
            return
        if beside is not None and "http" not in given:
            given["http"] = str(next(local_ports.free_addresses(())))  # not that of a neighbour

        def join_at(own_address: str) -> dict[str, str]:
            return init_and_join.join(address, token, path, own_address, name, advertise or "", **given)

        response = join_at(listen) if listen else join_at_open_port(address, join_at)
    finally:
        if beside is not None:
            end_token(where, beside)

    def show() -> None:
        click.echo(f"{response['name']} has joined; start it with `idunno node run --dir {shlex.quote(directory)}`")
        if beside is None:
            _say_how_to_reach(path, listen or response["address"], response["address"])

    result(response, show)


def _read_token() -> str:
    if sys.stdin.isatty():
        return str(click.prompt("token", hide_input=True, err=True))
    try:
        return document_text(sys.stdin.buffer.read(4096))  # many times a token's length
    except UnicodeDecodeError:
        raise usage("standard input is not text: `--token -` reads the token from it") from None


def _adopt(address: str, token: str, directory: Path, **options: str | None) -> None:
    from idunno.node.admin.adopt import adopt

    response = adopt(address, token, directory, **stated(options))

    def show() -> None:
        click.echo(
            f"{response['name']} has joined with {render.counted(response['blocks'], 'block')}; "
            f"start it: `idunno node run --dir {shlex.quote(str(directory))}`"
        )
        if response["quarantined"]:
            corrupt = render.counted(response["quarantined"], "block")
            note(f"the contents of {corrupt} did not match the name: moved to {directory}/quarantine")
        note(f"the old data was moved to {directory / response['aside']}; delete it when you no longer need it")

    result(response, show)


@group("node", section=Section.CLUSTER, brief="run a node", example="idunno node run --dir /var/lib/idunno")
def node() -> None:
    """Run one node of a cluster."""


@node.command("run", example="idunno node run --dir /var/lib/idunno")
@dir_option("The node's directory, created by `init` or `join`.", required=True)
@click.option(
    "--seed", type=TEXT, metavar="HOST:PORT", help="The member to contact first. [default: the known members]"
)
@click.option("--shell", is_flag=True, help="On a terminal, also open a shell; leaving it stops the node.")
@click.pass_context
def node_run(ctx: click.Context, directory: str, seed: str | None, shell: bool) -> None:
    """Run a node in the foreground. Ctrl-C stops it: it gives its tasks back, and keeps its data
    and membership."""
    path = Path(directory).absolute()
    if shell:
        from idunno.cli.commands.node_shell import let_commands_find

        let_commands_find(path)
    if shell and can_ask() and not running.in_shell:
        from idunno.cli.commands.node_shell import run_with_shell

        root = ctx.find_root().command
        assert isinstance(root, click.Group)
        ctx.exit(run_with_shell(path, seed, root))
    os.environ.pop(LOGIN_VARIABLE, None)
    if running.in_shell:
        from idunno.node.run import run

        run(path, seed)
        return
    # The node replaces this process, so that it does not keep the command line in memory for
    # months.
    sys.stdout.flush()
    # -P: Python imports nothing from the user's current directory.
    arguments = [sys.executable, "-P", "-m", "idunno.node", "--dir", str(path)]
    os.execv(sys.executable, arguments + (["--seed", seed] if seed is not None else []))


COMMANDS = [up, down, init, join, node]
