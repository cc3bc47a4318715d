# Commands for the cluster's members: status, leaving, pausing, upgrades and clocks.
from __future__ import annotations

import math
import time
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

import click

from idunno.base.errors import Conflict, IdunnoError
from idunno.base.text import some_of
from idunno.cli.common import attention, render
from idunno.cli.common.options import FOR_ONE, NODE, Section, Until, command, settings
from idunno.cli.common.places import full_path, lost_own_address, named_cluster
from idunno.cli.common.running import confirm, note, result, usage, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.coordinator.api import GoneNode, GpuInfo, Member, NodePause, StatusResponse
    from idunno.scheduler.api.calls import ModelInfo

WAIT_S = 300.0
POLL_S = 1.0
SETTLE_S = 6.0
"""Two rounds of the nodes' health reports, so that `status --check` passes right after a start."""
REFUSED_S = 1.0
"""If the user lacks the permission, or names a node that does not exist, the refusal comes within
this time. No other message is shown before that."""


@command("members", section=Section.CLUSTER, brief="nodes and their states", example="idunno members")
@click.option("--self", "only_self", is_flag=True, help="Show only the connected node.")
@click.option("--events", is_flag=True, help="Show recent state changes, with their reasons and the reporting nodes.")
def members(only_self: bool, events: bool) -> None:
    """List the nodes with their states, CPUs, memory, containers and labels, as the connected node
    sees them, and each GPU with its holders and use."""
    if events:
        if only_self:
            raise usage("give either --events or --self, not both")
        changes = work(lambda cluster: cluster.member_events())
        result(changes, lambda: render.table_of(changes, "time", "event", "name", "reason", "accuser"))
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
    resources = [_resources(row) for row in rows]
    reported = [
        column for column in ("cpus", "memory", "labels", "containers") if any(row[column] for row in resources)
    ]
    cells = [
        [*(getattr(row, column) for column in columns), *(has[column] or None for column in reported)]
        for row, has in zip(rows, resources, strict=True)
    ]
    same = ["version"] if len({row.version for row in rows}) == 1 else []  # during an upgrade it matters
    spare = ("paused", "slots", *same, "containers", "id", "zone", "cpus", "memory", "version", "role")

    def show() -> None:
        render.table([*columns, *reported], cells, spare=spare, reason="paused")
        _show_gpus(rows)

    result(rows, show)


def _resources(member: Member) -> dict[str, object]:
    return {
        "cpus": member.cpus,
        "memory": member.memory_bytes and render.size(member.memory_bytes),
        "containers": f"{member.containers} ({member.architecture})" if member.containers in ("admins", "all") else "",
        "labels": ",".join(member.labels),
    }


def _show_gpus(members: Sequence[Member]) -> None:
    cells = [
        [
            member.name,
            number,
            gpu.name,
            gpu.id,
            render.size(gpu.memory_bytes),
            "unknown" if gpu.used_bytes is None else render.size(gpu.used_bytes),
            "unknown" if gpu.utilization is None else f"{gpu.utilization * 100:.0f} %",
            _holders(gpu) or None,
        ]
        for member in members
        for number, gpu in enumerate(member.gpus)
    ]
    if cells:
        click.echo()
        render.table(["node", "gpu", "name", "id", "memory", "used", "busy", "holders"], cells, spare=("id",))


def _holders(gpu: GpuInfo) -> list[str]:
    reserved = [
        f"{one.model} version {one.version}"
        + (f" ({render.size(one.memory_bytes)})" if one.memory_bytes < gpu.memory_bytes else "")
        for one in gpu.holders
    ]
    return [*reserved, *(f"{model} (loaded)" for model in gpu.loaded)]


@command("status", section=Section.EVERYDAY, brief="show cluster health", example="idunno status", if_named=FOR_ONE)
@click.option("--check", is_flag=True, help="Exit with 1 on an urgent problem, or until nodes and models are ready.")
@click.option(
    "--wait",
    type=click.FloatRange(0),
    is_flag=False,
    flag_value=math.inf,
    metavar="[SECONDS]",
    help=f"Like --check, but first wait this long for it to pass (default: --timeout, or {WAIT_S:g}).",
)
def status(check: bool, wait: float | None) -> None:
    """Show whether the cluster is healthy, and if not, why."""
    response = _await_status((settings().timeout_s or WAIT_S) if wait == math.inf else wait or 0.0)
    if check and wait is None and response.unsettled and not response.attention:
        response = _await_status(SETTLE_S)
    if not response.healthy:
        response = _with_own_address(response)
    result(response, lambda: _status_page(response))
    if (check or wait is not None) and (obstacles := _obstacles(response)):
        raise click.ClickException(f"the check has failed: {obstacles}")
    if (check or wait is not None) and response.uncalled:
        by_node = [f"{some_of(models)} on {node}" for node, models in sorted(response.uncalled.items())]
        note(render.printable(f"the check could not call {'; '.join(by_node)}: see `idunno docs problems`"))


def _with_own_address(response: StatusResponse) -> StatusResponse:
    """A node that has lost its address takes the others for failed, so only the cause is listed."""
    import msgspec

    from idunno.coordinator.api import Attention

    if (lost := lost_own_address()) is None:
        return response
    title, why = f"{lost.node} has lost its address", f"{lost.text}: {lost.next}"
    entry = Attention("now", title, why, "idunno doctor", lost.node, kind="node-address")
    return msgspec.structs.replace(response, why=lost.text, attention=[entry])


def _obstacles(response: StatusResponse) -> str:
    """Why the check fails; "" if it passes."""
    return "; ".join([*(entry.title for entry in response.attention if entry.level == "now"), *response.unsettled])


def _await_status(wait_s: float) -> StatusResponse:
    """The first status that passes the check, or else the last. The node may still be starting."""
    deadline, shown = time.monotonic() + wait_s, ""
    while True:
        try:
            response = work(lambda cluster: cluster.status())
            obstacles = _obstacles(response)
            if not obstacles or not time.monotonic() < deadline:
                return response
        except IdunnoError as error:
            if not error.retryable or not time.monotonic() < deadline:
                raise
            obstacles = str(error)
        if obstacles != shown:
            note(f"waiting: {render.printable(obstacles)}")
            shown = obstacles
        time.sleep(POLL_S)


def _stored(response: StatusResponse) -> str:
    """Only models have a total of their own in which shared content counts once."""
    by_kind = response.stored_bytes | {"models": response.unique_model_bytes}
    parts = ", ".join(f"{kind} {render.size(size)}" for kind, size in by_kind.items() if size)
    summed, total = sum(by_kind.values()), response.unique_bytes
    if total < summed:
        parts += f", less {render.size(summed - total)} of duplicates"
    return render.size(total) + (parts and f": {parts}")


def _status_page(response: StatusResponse) -> None:
    def counts(values: dict[str, Any]) -> str:
        return ", ".join(f"{count} {name}" for name, count in values.items() if count) or "none"

    explained = {"loading": response.models_loading, "stopped": response.models_stopped}
    models = (
        response.models | {"undeployed": response.models.get("undeployed", 0) - sum(explained.values())} | explained
    )
    lines: list[tuple[str, Any]] = [
        ("healthy", "yes" if response.healthy else f"no: {response.why}"),
        ("cluster", response.cluster),
        ("connected", response.node),
        ("scheduler", f"{response.scheduler or 'none'} (term {response.term})"),
        ("voters", response.voters),
        ("learners", response.learners or "none"),
        ("members", counts(response.members)),
        ("log", f"{response.applied} applied, {response.commit} committed"),
        ("files", f"{response.files}, {attention.copies(response)}"),
        *([("stored", _stored(response))] if response.stored_bytes else []),
        ("models", counts(models)),
        ("queue", counts(response.queue)),
        ("rates", ", ".join(f"{model} {rate:.1f}/s" for model, rate in response.rates.items()) or "none"),
    ]
    behind = [f"{name} by {render.counted(lag, 'entry', 'entries')}" for name, lag in response.lag.items() if lag]
    if behind:
        lines.append(("behind", behind))
    lines.extend(("waiting", f"jobs of {model}: {why}") for model, why in response.jobs_wait.items())
    lines.extend(("stream", render.stream_state(one)) for one in response.streams)
    if response.paused:
        lines.append(("paused", "; ".join(f"{name} {says}" for name, says in response.paused.items())))
    if response.degraded:
        lines.append(("degraded", response.degraded))
    if response.recovering:
        lines.append(("recovering", "not every present node has reported to this scheduler yet"))
    lines.extend(("warning", warning) for warning in response.warnings)
    for title, value in lines:
        click.echo(f"{title:<11} {render.cell(value)}")
    if response.attention:
        click.echo("\n".join(["", "needs attention:", *attention.lines(response.attention)]))


@command("leave", section=Section.CLUSTER, brief="decommission a node", example="idunno leave n3")
@click.argument("name", type=NODE, metavar="[NODE]", required=False)
@click.option("--yes", is_flag=True, help="Confirm changing an app's paths, or deleting its files outside a volume.")
def leave(name: str | None, *, yes: bool) -> None:
    """Decommission NODE (default: the node whose directory is given with --cluster). Its copies are
    moved to other nodes first."""
    # Unless WHERE is the directory of one node, its node would be whichever responds first.
    where = named_cluster()
    if name is None and not (where and (full_path(where) / "node.toml").exists()):
        raise usage("which node? Name it as `idunno members` does: `idunno leave NODE`")

    async def body(cluster: Cluster) -> GoneNode:
        import asyncio

        from idunno.client.admin.departures import confirm_leaving

        going = name if name is not None else (await cluster.status()).node
        await confirm_leaving(cluster, going, await cluster.members(), yes=yes)
        leaving = asyncio.create_task(cluster.leave(going, yes=True))
        await asyncio.wait([leaving], timeout=REFUSED_S)
        if not leaving.done():
            note(f"{going} is leaving: first its copies are moved, then its vote; `idunno repair` shows the progress")
        return await leaving

    response = work(body)
    result(response, f"{response.name} has left: {response.text}")


@command("remove", section=Section.CLUSTER, brief="remove a dead node", example="idunno remove n3")
@click.argument("name", type=NODE, metavar="NODE")
@click.option(
    "--yes",
    "--give-up-files",
    "yes",
    is_flag=True,
    help="Confirm losing the last copy of a file, or writes to a volume.",
)
def remove(name: str, *, yes: bool) -> None:
    """Remove NODE, which is down and will not come back, from the cluster. Its certificate no
    longer works.

    This is not for a running node, a model or a file: use `idunno leave`, `idunno undeploy` or
    `idunno delete`.
    """
    response = work(lambda cluster: cluster.remove(name, yes=yes))
    result(response, f"{response.name} was removed: {response.text}")


@command("pause", section=Section.CLUSTER, brief="give a node no work", example="idunno pause n3 --until 18:00")
@click.argument("name", type=NODE, metavar="NODE")
@click.option(
    "--until",
    type=Until(),
    metavar="T",
    help="When it resumes: 18:00 or '2026-12-24 08:00' in this machine's time zone, or how long from now, as 2h. "
    "[default: after `idunno resume`]",
)
def pause(name: str, until: datetime | timedelta | None) -> None:
    """Stop assigning tasks to NODE. Its running tasks finish. It keeps its models loaded, and still
    serves files and HTTP requests.

    This does not pause a model, a web app or a job. `idunno undeploy` deletes a model or web app,
    and `idunno cancel` ends a job. Schedules and streams have `idunno schedule pause` and `idunno
    stream pause`.
    """

    async def body(cluster: Cluster) -> NodePause:
        members, models = await cluster.members(), await cluster.models()
        named = {row.name for row in members if name in (row.name, row.id)}
        resting = {row.name for row in members if row.paused} | named
        if named and (waiting := without_workers(models, resting)):
            note(f"no other unpaused node has these models, so their jobs will wait: {', '.join(waiting)}")
        return await cluster.pause(name, until)

    response = work(body)
    ends = f"until {_local_time(response.until)}" if response.until else f"until `idunno resume {response.name}`"
    result(response, f"{response.name} gets no work {ends}")


def without_workers(models: Sequence[ModelInfo], resting: Collection[str]) -> list[str]:
    """The models that only nodes of `resting` have ready."""
    ready = {row.model: {worker.node for worker in row.workers if worker.state == "ready"} for row in models}
    return [model for model, nodes in ready.items() if nodes and nodes <= set(resting)]


def _local_time(iso: str) -> str:
    return datetime.fromisoformat(iso).astimezone().isoformat(" ", "seconds")


@command("resume", section=Section.CLUSTER, brief="resume a paused node", example="idunno resume n3")
@click.argument("name", type=NODE, metavar="NODE")
def resume(name: str) -> None:
    """Assign tasks to NODE again after `idunno pause`.

    This does not start a stopped node: use `idunno up` or `idunno node run`. Schedules and streams
    have `idunno schedule resume` and `idunno stream resume`.
    """
    response = work(lambda cluster: cluster.resume(name))
    result(response, f"{response.name} gets work")


@command("upgrade", section=Section.CLUSTER, brief="finish an upgrade", example="idunno upgrade --check")
@click.option("--check", is_flag=True, help="Only check whether all nodes support the next state machine version.")
def upgrade(*, check: bool) -> None:
    """Raise the state machine version to the newest that all nodes support. Run this after every
    node runs the new release.

    This does not install a release: see `idunno docs upgrade`. For a new version of a model, use
    `idunno deploy`.
    """
    response = work(lambda cluster: cluster.upgrade(check=check))

    def show() -> None:
        render.table_of(response.nodes, "name", "software", "supports", "why")
        click.echo(f"state machine version {response.version}, newest known {response.next}")
        note(response.why)

    result(response, show)
    if not response.ready:
        raise Conflict(response.why)


@command("clock", section=Section.CLUSTER, brief="check the clocks", example="idunno clock")
@click.option("--fix", is_flag=True, help="Set the cluster's time back to what the nodes' clocks show.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def clock(*, fix: bool, yes: bool) -> None:
    """Show the cluster's time, and which nodes' clocks are wrong."""
    response = work(lambda cluster: cluster.clock(fix=fix and yes))
    if fix and not yes and response.ahead_s > 1:
        note(f"the cluster's time is {response.time}, but the nodes' clocks show {response.clocks}")
        confirm("set it back for good, and all that was made later would count as made at that time", yes=False)
        response = work(lambda cluster: cluster.clock(fix=True))

    def show() -> None:
        render.table(["node", "time", "problem"], [[row.name, row.time or "-", row.problem] for row in response.nodes])
        click.echo(f"the cluster's time is {response.time}")
        note(
            "it was set back; files, jobs and tokens that were made later now count as made at that time"
            if response.set_back
            else response.why
        )

    result(response, show)


COMMANDS = [status, members, pause, resume, leave, remove, upgrade, clock]
