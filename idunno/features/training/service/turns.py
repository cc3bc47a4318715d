# Which worker may claim which training. All nodes compute the same result from the roster and the
# records.
#
# Rule 1: a machine runs one training at a time. Nodes with the same host in their address are one
#         machine.
# Rule 2: a training whose worker is lost waits again. A worker that has failed gets GRACE_MS to
#         come back, because a training may have run for days.
# Rule 3: no worker claims a training whose deploy a stop would refuse.
# Rule 4: a worker that lacks the training's Python leaves it to the present workers that have not
#         tried. It waits as long as one of them is busy, and GRACE_MS if they are free. Its second
#         attempt then fails the training.
from __future__ import annotations

import zlib
from collections.abc import Sequence
from typing import Final

from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.schema.records import NodeRecord, may_work
from idunno.coordinator.state_machine.state.registry import Registry
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.features.training.service.records import Training

GRACE_MS: Final = 30_000


def worker_of(training: Training, roster: Roster, now_ms: int) -> NodeRecord | None:
    """The node that works on it; None if it waits or has ended."""
    node = roster.find(training.node) if training.node is not None else None
    if node is None or training.has_ended or training.state == "waiting" or node.boot > training.boot:
        return None
    may_return = node.presence == "failed" and now_ms < node.since_ms + GRACE_MS
    return node if node.presence == "present" or may_return else None


def awaits_start(training: Training, registry: Registry) -> bool:
    """Whether only its deploy is left, and its model is stopped."""
    return bool(training.made) and registry.is_stopped(training.model)


def free_workers(
    training: Training, all_trainings: Sequence[Training], eligible: Sequence[NodeId], roster: Roster, now_ms: int
) -> list[NodeId]:
    """Those that may take it now, in an order that differs for each attempt."""
    busy = {_host(node) for one in all_trainings if (node := worker_of(one, roster, now_ms)) is not None}
    able = [node for node in map(roster.node, eligible) if may_work(node, now_ms)]
    if any(_host(node) in busy for node in able if node.node not in training.lacks_python):  # it may have the Python
        able = [node for node in able if node.node not in training.lacks_python]

    def turn(node: NodeId) -> tuple[bool, bool, int]:
        return node in training.lacks_python, node == training.node, zlib.crc32(f"{training.training}{node}".encode())

    return sorted((node.node for node in able if _host(node) not in busy), key=turn)


def leaves_to_others(node: NodeId, training: Training, free: Sequence[NodeId]) -> bool:
    """Whether this free worker lacks the training's Python, and another one may have it."""
    return node in training.lacks_python and free[0] not in training.lacks_python


def _host(node: NodeRecord) -> str:
    return node.address.rpartition(":")[0]
