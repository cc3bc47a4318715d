# A membership view of two nodes.
from __future__ import annotations

from idunno.base.ids import NodeId
from idunno.membership.core.events import MemberView

ME, OTHER = NodeId("n1"), NodeId("n2")


def view(state: str, boot: int = 3, reason: str = "n3 and n4 accuse it") -> list[MemberView]:
    return [MemberView(OTHER, "n2", "h:2", state, 1, boot, 0, reason)]
