# Waits until the nodes that `idunno up` started are a cluster.
#
# Rule 1: a process that ends while `up` waits is reported with the last line it wrote, not as a
#         timeout.
# Rule 2: `up` does not wait for a node that left or was removed, and does not leave it running. It
#         counts as gone once it knows that itself, or once the scheduler's roster does not have it.
# Rule 3: what delays the cluster is printed while `up` still waits, not only when it gives up.
from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.errors import Conflict, DeadlineExceeded, IdunnoError, Incompatible, Unavailable
from idunno.base.ids import NodeId
from idunno.coordinator.api import MEMBERS, STATUS, UPGRADE, Member, Members, Status, StatusResponse, Upgrade
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION
from idunno.node.admin.background import NodeProcess, last_output
from idunno.node.directory.identity import load_identity
from idunno.node.members.self_fencing import has_left
from idunno.node.services.announcements import to_terminal
from idunno.node.system.cores import usable_cores
from idunno.wire.calls import Method
from idunno.wire.rpc import connect_unix

READY_TIMEOUT_S: Final = 60.0
"""The default timeout, for each ten nodes."""
FIRST_NODES: Final = 7
"""So many start together: the voters, which need each other for an election."""
STALLED_S: Final = 2.0
"""After this long without progress, `up` prints what it waits for. A usual start is faster."""
VIEW_S: Final = 2.0
CALL_S: Final = 10.0
POLL_S: Final = 0.1
ALL_LEFT: Final = "all nodes here have left their cluster: `idunno down --purge` deletes what is left of them"


class NodeView(msgspec.Struct, frozen=True):
    """What a node reports about its cluster."""

    members: list[Member]  # only the scheduler is asked for them
    status: StatusResponse


async def until_ready(
    nodes: list[Path],
    processes: dict[Path, NodeProcess],
    starts: Iterable[tuple[Path, NodeProcess]] = (),
    timeout_s: float | None = None,
) -> tuple[list[Member], str, str, list[str]]:
    """Wait until every node responds, sees all others active, and knows the same scheduler.

    `starts` starts one more node whenever it is advanced; its processes are added to `processes`.
    Returns the members, the scheduler's name, the cluster's id, and the names of nodes that are no
    longer members. If this `up` started such a node, it is stopped again.
    """
    ids = {node: load_identity(node).node for node in nodes}
    gone: list[str] = []
    waits_for = told = "the nodes to respond"
    since_s = time.monotonic()
    if timeout_s is None:
        timeout_s = READY_TIMEOUT_S * max(1, len(nodes) / 10)
    try:
        async with asyncio.timeout(timeout_s):
            async for count in _start_paced(starts, processes):
                waits_for = f"the nodes to start: {count} of {len(nodes)} have started"
                if count < len(nodes) and waits_for != told and time.monotonic() - since_s >= STALLED_S:
                    told, since_s = waits_for, time.monotonic()
                    to_terminal(f"started {count} of {len(nodes)} nodes")
            while True:
                _check_running(processes)
                seen = [await view_of(node) for node in nodes]  # in turn, since each one asks the scheduler
                if refusal := next((one for one in seen if isinstance(one, Incompatible)), None):
                    raise refusal  # the node was started from another release, and waiting does not help
                responses = [response for response in seen if isinstance(response, NodeView)]
                if left := [node for node in nodes if has_left(node)] or _left(ids, responses):
                    for node in left:
                        if (started := processes.pop(node, None)) is not None:
                            started.terminate()
                    gone += [node.name for node in left]
                    nodes = [node for node in nodes if node not in left]
                    ids = {node: ids[node] for node in nodes}
                    if not nodes:
                        raise Conflict(ALL_LEFT)
                    continue
                before, waits_for = waits_for, _missing(nodes, seen)
                if waits_for != before or len(responses) < len(nodes):  # a process may take long to start
                    since_s = time.monotonic()
                elif waits_for != told and time.monotonic() - since_s >= STALLED_S:
                    told = waits_for
                    to_terminal(f"still waiting for {waits_for}")
                if not waits_for:
                    first = responses[0].status
                    assert first.scheduler is not None
                    listed = next((one.members for one in responses if one.members), None)
                    members = listed or (await ask(nodes[0], MEMBERS, Members())).members
                    return members, first.scheduler, first.cluster, gone
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        raise DeadlineExceeded(
            f"the cluster is not ready after {timeout_s:.0f} s, still waiting for {waits_for}; "
            f"see {nodes[0].parent}/n*/logs/, or allow more time with --timeout"
        ) from None


async def _start_paced(
    starts: Iterable[tuple[Path, NodeProcess]], processes: dict[Path, NodeProcess]
) -> AsyncIterator[int]:
    """Start one node for each core at a time, and yield how many were started while others wait.

    If all started at once, those that run would miss their pings and elections.
    """
    loading: list[Path] = []
    for node, process in starts:
        processes[node] = process
        loading.append(node)
        while len(processes) >= FIRST_NODES and len(loading) >= usable_cores():
            yield len(processes)
            await asyncio.sleep(POLL_S)
            _check_running(processes)
            loading = [one for one in loading if not has_left(one) and isinstance(await view_of(one), IdunnoError)]


def _check_running(processes: dict[Path, NodeProcess]) -> None:
    """Raises Unavailable for a node that has ended without leaving its cluster."""
    for node, process in processes.items():
        if (status := process.poll()) is not None and not has_left(node):
            raise Unavailable(f"node {node.name} ended with status {status}: {last_output(node)}")


async def raise_version(node: Path) -> tuple[int, str]:
    """Raise the state machine version to the newest one that all of its nodes support.

    Returns the version that is in use now, and the reason why it is not newer ("" when it is the
    newest). A node of 0.8.0, or one that is away, holds it back. A later `up` or
    `idunno upgrade` raises it then.
    """
    view = await view_of(node)
    if isinstance(view, IdunnoError):
        return 0, str(view)
    version = view.status.machine_version
    if version >= STATE_MACHINE_VERSION:
        return version, ""
    try:
        return (await ask(node, UPGRADE, Upgrade(check=False))).version, ""
    except IdunnoError as error:
        return version, str(error)


def _left(ids: dict[Path, NodeId], responses: list[NodeView]) -> list[Path]:
    """The nodes that are no longer members.

    Only a scheduler whose roster is up to date can tell; the responses of other nodes do not count.
    """
    for response in responses:
        status = response.status
        if status.node == status.scheduler and not status.recovering and status.applied == status.commit:
            members = {member.id for member in response.members}
            if status.node not in {member.name for member in response.members}:
                continue  # a scheduler that does not list itself yet cannot tell who else is a member
            return [node for node, its_id in ids.items() if its_id not in members]
    return []


def _missing(nodes: list[Path], seen: list[NodeView | IdunnoError]) -> str:
    """The thing that is not ready yet; "" when everything is."""
    schedulers = set()
    for node, response in zip(nodes, seen, strict=True):
        if isinstance(response, IdunnoError):
            return f"node {node.name} to respond: {response}"
        scheduler = response.status.scheduler
        if scheduler is None:
            return f"node {node.name} to know a scheduler: {response.status.why}"
        if response.status.recovering:
            return "the scheduler to hear from all nodes"
        schedulers.add(scheduler)
        active = response.status.members.get("active", 0)
        if active < len(nodes):
            return f"node {node.name} to see all members: {active} of {len(nodes)} are active there"
    return "" if len(schedulers) == 1 else f"one scheduler: there are {' and '.join(sorted(schedulers))}"


async def view_of(node: Path) -> NodeView | IdunnoError:
    """What the node of this directory reports about the cluster, or why it does not respond."""
    try:
        status = await ask(node, STATUS, Status(), VIEW_S)
        # To list the members, a node connects to all others. Of a large cluster, only one may.
        is_scheduler = status.node == status.scheduler
        return NodeView((await ask(node, MEMBERS, Members(), VIEW_S)).members if is_scheduler else [], status)
    except IdunnoError as error:
        return error


async def ask[Q: msgspec.Struct, A: msgspec.Struct](
    node: Path, method: Method[Q, A], request: Q, timeout_s: float = CALL_S
) -> A:
    """Call the node of this directory. Raises what the call does."""
    async with await connect_unix(str(node / "node.sock"), timeout_s=timeout_s) as connection:
        return await connection.call(method, request, timeout_s=timeout_s)
