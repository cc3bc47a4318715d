# Waits until the nodes that `idunno up` started are a cluster.
#
# Rule 1: a process that ends while `up` waits is reported with the last line it wrote, not as a
#         timeout.
# Rule 2: `up` does not wait for a node that left or was removed, and does not leave it running. It
#         counts as gone once it knows that itself, or once the scheduler's roster does not have it.
# Rule 3: what delays the cluster is printed while `up` still waits, not only when it gives up.
from __future__ import annotations

import asyncio
import subprocess
import time
from pathlib import Path
from typing import Final

import msgspec

from idunno.base.errors import Conflict, DeadlineExceeded, IdunnoError, Unavailable
from idunno.base.ids import NodeId
from idunno.coordinator.api import MEMBERS, STATUS, UPGRADE, Member, Members, Status, StatusResponse, Upgrade
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION
from idunno.node.admin.background import last_output
from idunno.node.directory.identity import load_identity
from idunno.node.members.self_fencing import has_left
from idunno.node.services.announcements import to_terminal
from idunno.wire.rpc import Connection, connect_unix

READY_TIMEOUT_S: Final = 60.0
STALLED_S: Final = 2.0
"""After this long without progress, `up` prints what it waits for. A usual start is faster."""
UPGRADE_S: Final = 10.0
POLL_S: Final = 0.1
ALL_LEFT: Final = "all nodes here have left their cluster: `idunno down --purge` deletes what is left of them"


class NodeView(msgspec.Struct, frozen=True):
    """What a node reports about its cluster."""

    members: list[Member]
    status: StatusResponse


async def until_ready(
    nodes: list[Path], processes: dict[Path, subprocess.Popen[bytes]]
) -> tuple[list[Member], str, str, list[str]]:
    """Wait until every node responds, sees all others active, and knows the same scheduler.

    Returns the members, the scheduler's name, the cluster's id, and the names of nodes that are no
    longer members. If this `up` started such a node, it is stopped again.
    """
    ids = {node: load_identity(node).node for node in nodes}
    gone: list[str] = []
    waits_for = told = "the nodes to respond"
    since_s = time.monotonic()
    try:
        async with asyncio.timeout(READY_TIMEOUT_S):
            while True:
                for node, process in processes.items():
                    if process.poll() is not None and not has_left(node):
                        raise Unavailable(
                            f"node {node.name} ended with status {process.returncode}: {last_output(node)}"
                        )
                seen = await asyncio.gather(*(view_of(node) for node in nodes))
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
                    return responses[0].members, first.scheduler, first.cluster, gone
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        raise DeadlineExceeded(
            f"the cluster is not ready after {READY_TIMEOUT_S:.0f} s, still waiting for {waits_for}; "
            f"see {nodes[0].parent}/n*/logs/"
        ) from None


async def raise_version(node: Path) -> tuple[int, str]:
    """Raise the state machine version to the newest one that all of its nodes support.

    Returns the version that is in use now, and the reason why it is not newer ("" when it is the
    newest). A node of an older release, or one that is away, holds it back. A later `up` or
    `idunno upgrade` raises it then.
    """
    view = await view_of(node)
    if isinstance(view, IdunnoError):
        return 0, str(view)
    version = view.status.machine_version
    if version >= STATE_MACHINE_VERSION:
        return version, ""
    connection: Connection | None = None
    try:
        connection = await connect_unix(str(node / "node.sock"), timeout_s=1.0)
        return (await connection.call(UPGRADE, Upgrade(check=False), timeout_s=UPGRADE_S)).version, ""
    except IdunnoError as error:
        return version, str(error)
    finally:
        if connection is not None:
            await connection.close()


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
        active = sum(member.state == "active" for member in response.members)
        if active < len(nodes):
            return f"node {node.name} to see all members: {active} of {len(nodes)} are active there"
    return "" if len(schedulers) == 1 else f"one scheduler: there are {' and '.join(sorted(schedulers))}"


async def view_of(node: Path) -> NodeView | IdunnoError:
    """What the node of this directory reports about the cluster, or why it does not respond."""
    connection: Connection | None = None
    try:
        connection = await connect_unix(str(node / "node.sock"), timeout_s=1.0)
        status = await connection.call(STATUS, Status(), timeout_s=2.0)
        # Without a scheduler the node may not have heard of any other node since its start. Then it
        # cannot name the members.
        if status.scheduler is None:
            return NodeView([], status)
        members = await connection.call(MEMBERS, Members(), timeout_s=2.0)
        return NodeView(members.members, status)
    except IdunnoError as error:
        return error
    finally:
        if connection is not None:
            await connection.close()
