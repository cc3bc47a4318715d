# Workers that cannot sandbox a process, and the code that they may run.
#
# Rule 1: Such a worker runs only the code of admins, who could run anything on it anyway. The
#         worker enforces that; the scheduler only avoids assignments that it would refuse.
# Rule 2: This is soft state: each poll repeats it.
from __future__ import annotations

from idunno.base.errors import InvalidArgument
from idunno.base.ids import NodeId
from idunno.coordinator.state_machine.permissions import present_actor
from idunno.coordinator.state_machine.state.roster import Roster
from idunno.models import kinds
from idunno.wire.calls import Role


def runs_code(kind: str) -> bool:
    """Whether the model kind runs user code. An unknown kind is assumed to."""
    try:
        return kinds.kind(kind).runs_code
    except InvalidArgument:
        return True


def is_trusted(roster: Roster, owner: str) -> bool:
    return present_actor(roster, owner).may(Role.ADMIN)


def refusal(why: str, owner: str) -> str:
    return f"this worker has no sandbox, because {why}; so it runs only the code of admins, and {owner} is not an admin"


class Unconfined:
    def __init__(self) -> None:
        self._why: dict[NodeId, str] = {}

    def record(self, node: NodeId, why: str) -> bool:
        """Record the reason from a poll. Returns whether it has changed."""
        changed = self._why.pop(node, "") != why
        if why:
            self._why[node] = why
        return changed

    def by_name(self, roster: Roster) -> dict[str, str]:
        return {roster.name(node): why for node, why in self._why.items() if roster.find(node) is not None}

    def candidates(self, nodes: list[NodeId], roster: Roster, owner: str, kind: str) -> list[NodeId]:
        """Those of the nodes that would take this owner's model. If none would, all are named, so
        that the owner sees their reason instead of waiting."""
        if not self._why or not runs_code(kind) or is_trusted(roster, owner):
            return nodes
        return [node for node in nodes if node not in self._why] or nodes
