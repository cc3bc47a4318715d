# The commands about the cluster's members: how they are, who leaves or
# pauses, which release they run, and what their clocks show.
from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

import click

from idunno.cli.common import attention, render
from idunno.cli.common.options import NODE, Section, Until, command, settings
from idunno.cli.common.running import agree, can_ask, note, result, usage, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.coordinator.api import GoneNode, Member, NodePause, StatusResponse
    from idunno.scheduler.api.calls import ModelInfo

REFUSED_S = 1.0
"""If the user lacks the permission, or names a node that does not exist, the refusal comes within
this time. No other message is shown before that."""
TOLD_S = 30.0
"""The limit for all nodes to tell a new scheduler what they have. It takes a second, unless a disk
hangs."""


@command("members", section=Section.CLUSTER, brief="nodes and their states", example="idunno members")
@click.option("--self", "only_self", is_flag=True, help="Show only the node that answers.")
@click.option(
    "--events", is_flag=True, help="Show the last changes of their states, with the reason and who reported it."
)
def members(only_self: bool, events: bool) -> None:
    """List the members as the node that answers sees them."""
    if events:
        if only_self:
            raise usage("give either --events or --self, not both")
        changes = work(lambda cluster: cluster.member_events())
        titles = ["time", "event", "name", "reason", "accuser"]
        result(changes, lambda: render.table(titles, [[getattr(row, title) for title in titles] for row in changes]))
        return

    async def body(cluster: Cluster) -> list[Member]:
        rows = await cluster.members()
        if not only_self:
            return rows
        me = (await cluster.status()).node
        return [row for row in rows if me in (row.name, row.id)]

    rows = work(body)
    columns = ["name", "id", "address", "state", "role", "version", "slots"]  # --json shows all columns
    columns += [extra for extra in ("zone", "problem", "paused") if any(getattr(row, extra) for row in rows)]
    spare = ("paused", "slots", "version", "id", "zone", "role")
    cells = [[getattr(row, column) for column in columns] for row in rows]
    result(rows, lambda: render.table(columns, cells, spare=spare, reason="paused"))


@command("status", section=Section.CLUSTER, brief="show cluster health", example="idunno status")
def status() -> None:
    """Show whether the cluster is healthy, and if not, why."""
    answer = work(lambda cluster: cluster.status())
    result(answer, lambda: _status_page(answer))


def _status_page(answer: StatusResponse) -> None:
    def counts(values: dict[str, Any]) -> str:
        return ", ".join(f"{count} {name}" for name, count in values.items() if count) or "none"

    loading = answer.models_loading
    models = answer.models | {"undeployed": answer.models.get("undeployed", 0) - loading, "loading": loading}
    lines: list[tuple[str, Any]] = [
        ("healthy", "yes" if answer.healthy else f"no: {answer.why}"),
        ("cluster", answer.cluster),
        ("asked", answer.node),
        ("scheduler", f"{answer.scheduler or 'none'} (term {answer.term})"),
        ("voters", answer.voters),
        ("learners", answer.learners or "none"),
        ("members", counts(answer.members)),
        ("log", f"{answer.applied} applied, {answer.commit} committed"),
        ("files", f"{answer.files}, {attention.copies(answer)}"),
        ("models", counts(models)),
        ("queue", counts(answer.queue)),
        ("rates", ", ".join(f"{model} {rate:.1f}/s" for model, rate in answer.rates.items()) or "none"),
    ]
    behind = {name: entries for name, entries in answer.lag.items() if entries}
    if behind:
        lines.append(
            (
                "behind",
                ", ".join(
                    f"{name} by {render.counted(entries, 'entry', 'entries')}" for name, entries in behind.items()
                ),
            )
        )
    lines.extend(("waiting", f"jobs of {model}: {why}") for model, why in answer.jobs_wait.items())
    if answer.paused:
        lines.append(("paused", "; ".join(f"{name} {says}" for name, says in answer.paused.items())))
    if answer.degraded:
        lines.append(("degraded", answer.degraded))
    if answer.recovering:
        lines.append(("recovering", "not every present node has reported to this scheduler yet"))
    lines.extend(("warning", warning) for warning in answer.warnings)
    for title, value in lines:
        click.echo(f"{title:<11} {render.cell(value)}")
    if answer.attention:
        click.echo("\n".join(["", "needs a decision:", *attention.lines(answer.attention)]))


def _names_one_node() -> bool:
    """Whether WHERE is the directory of one node. Otherwise "the node of WHERE" would be any node
    that answers first."""
    from idunno.client.connection.locate import expanded

    where = settings().cluster or os.environ.get("IDUNNO_CLUSTER", "")
    return bool(where) and (expanded(where) / "node.toml").exists()


@command("leave", section=Section.CLUSTER, brief="decommission a node", example="idunno leave n3")
@click.argument("name", type=NODE, metavar="[NODE]", required=False)
def leave(name: str | None) -> None:
    """Make NODE leave the cluster for good. Its copies are moved to other nodes first. [default:
    the node of WHERE]"""
    if name is None and not _names_one_node():
        raise usage("which node? Name it as `idunno members` does: `idunno leave NODE`")

    async def body(cluster: Cluster) -> GoneNode:
        import asyncio

        going = name if name is not None else (await cluster.status()).node
        leaving = asyncio.create_task(cluster.leave(going))
        await asyncio.wait([leaving], timeout=REFUSED_S)
        if not leaving.done():
            note(f"{going} is leaving: first its copies are moved, then its vote; `idunno repair` shows the progress")
        return await leaving

    answer = work(body)
    result(answer, lambda: click.echo(f"{answer.name} has left: {answer.text}"))


async def _check_files(cluster: Cluster, name: str) -> None:
    """Raises Conflict if a node that is down may have the last copy of a file."""
    import asyncio

    from idunno.base.errors import Conflict

    loop = asyncio.get_running_loop()
    end_s = loop.time() + TOLD_S
    while (found := await cluster.repair()).recovering:  # until then the scheduler reports nothing as lost
        if loop.time() >= end_s:
            raise Conflict(
                f"not all nodes have reported their blocks to the scheduler yet, and {name} may "
                "have the last copy of a file: see `idunno status`, or give up such files with "
                "--give-up-files"
            )
        await asyncio.sleep(0.5)
    if files := found.lost_files:
        raise Conflict(
            f"no present node has all blocks of {render.counted(len(files), 'file')} (the first "
            f"is {render.printable(files[0])}), and {name} may have them: start it once more, or "
            "give up the files with --give-up-files; see `idunno repair`"
        )


@command("remove", section=Section.CLUSTER, brief="remove a dead node", example="idunno remove n3")
@click.argument("name", type=NODE, metavar="NODE")
@click.option("--give-up-files", is_flag=True, help="Remove it even if some files lose their last copy.")
def remove(name: str, *, give_up_files: bool) -> None:
    """Remove NODE, which is down and will not come back, from the cluster. Its certificate no
    longer works."""

    async def body(cluster: Cluster) -> GoneNode:
        if not give_up_files:
            await _check_files(cluster, name)
        return await cluster.remove(name)

    answer = work(body)
    result(answer, lambda: click.echo(f"{answer.name} was removed: {answer.text}"))


@command("pause", section=Section.CLUSTER, brief="give a node no work", example="idunno pause n3 --until 18:00")
@click.argument("name", type=NODE, metavar="NODE")
@click.option(
    "--until",
    type=Until(),
    metavar="T",
    help="When it works again: 18:00 or '2026-12-24 08:00' in this machine's time zone, or how long from now, as 2h. "
    "[default: after `idunno resume`]",
)
def pause(name: str, until: datetime | timedelta | None) -> None:
    """Give NODE no more tasks. Those that it has end there. It keeps its models loaded, and still
    serves files and answers over HTTP."""

    async def body(cluster: Cluster) -> NodePause:
        members, models = await cluster.members(), await cluster.models()
        named = {row.name for row in members if name in (row.name, row.id)}
        resting = {row.name for row in members if row.paused} | named
        if named and (waiting := without_workers(models, resting)):
            note(f"no other node that works has these models, so their jobs will wait: {', '.join(waiting)}")
        return await cluster.pause(name, until)

    answer = work(body)
    ends = f"until {_local_time(answer.until)}" if answer.until else f"until `idunno resume {answer.name}`"
    result(answer, lambda: click.echo(f"{answer.name} gets no work {ends}"))


def without_workers(models: Sequence[ModelInfo], resting: Collection[str]) -> list[str]:
    """The models that only nodes of `resting` have ready."""
    ready = {row.model: {worker.node for worker in row.workers if worker.state == "ready"} for row in models}
    return [model for model, nodes in ready.items() if nodes and nodes <= set(resting)]


def _local_time(iso: str) -> str:
    return datetime.fromisoformat(iso).astimezone().isoformat(" ", "seconds")


@command("resume", section=Section.CLUSTER, brief="resume a paused node", example="idunno resume n3")
@click.argument("name", type=NODE, metavar="NODE")
def resume(name: str) -> None:
    """Give NODE work again after `idunno pause`."""
    answer = work(lambda cluster: cluster.resume(name))
    result(answer, lambda: click.echo(f"{answer.name} gets work"))


@command("upgrade", section=Section.CLUSTER, brief="finish an upgrade", example="idunno upgrade --check")
@click.option(
    "--check", is_flag=True, help="Only say whether all nodes know the next machine version, and which ones do not."
)
def upgrade(*, check: bool) -> None:
    """Raise the machine version to the newest that all nodes know, after the last of them runs the
    new release."""
    answer = work(lambda cluster: cluster.upgrade(check=check))

    def show() -> None:
        columns = ["name", "software", "supports", "why"]
        render.table(columns, [[getattr(row, column) for column in columns] for row in answer.nodes])
        click.echo(f"machine version {answer.version}, newest known {answer.next}")
        note(answer.why)

    result(answer, show)
    if not answer.ready:
        from idunno.base.errors import Conflict

        raise Conflict(answer.why)


@command("clock", section=Section.CLUSTER, brief="check the clocks", example="idunno clock")
@click.option(
    "--fix", "--mend", "fix", is_flag=True, help="Set the cluster's time back to what the nodes' clocks show."
)
@click.option("--yes", is_flag=True, help="Do not ask first.")
def clock(*, fix: bool, yes: bool) -> None:
    """Show the cluster's time, and which nodes' clocks are wrong."""
    if fix and not yes and not can_ask():
        raise usage("there is no terminal to ask on: look with `idunno clock`, then give --fix --yes")
    answer = work(lambda cluster: cluster.clock(fix=fix and yes))
    if fix and not yes and answer.ahead_s > 1:
        note(f"the cluster's time is {answer.time}, but the nodes' clocks show {answer.clocks}")
        note("everything made after that will count as made at that time, and this cannot be undone")
        agree("are these clocks right?")
        answer = work(lambda cluster: cluster.clock(fix=True))

    def show() -> None:
        render.table(["node", "time", "problem"], [[row.name, row.time or "-", row.problem] for row in answer.nodes])
        click.echo(f"the cluster's time is {answer.time}")
        note(
            "it was set back; files, jobs and tokens that were made later now count as made at that time"
            if answer.set_back
            else answer.why
        )

    result(answer, show)


COMMANDS = [status, members, pause, resume, leave, remove, upgrade, clock]
